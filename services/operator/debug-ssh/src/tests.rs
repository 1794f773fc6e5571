//! Uses russh's client to test logins that OpenSSH's client does not try: passwords,
//! keyboard-interactive, and too many keys. `qemu-tests/operations/test_debug_ssh.py` has all other
//! tests.

use crate::connection::SshConnection;
use crate::connection_limits::ConnectionLimits;
use crate::console::Console;
use crate::keys::{self, AuthorizedKeys};
use crate::login_guard::{LOGIN_TIMEOUT, LoginGuard};
use crate::server::{self, Server};
use protocol::Channel;
use runtime::Bus;
use russh::client::{self, AuthResult, KeyboardInteractiveAuthResponse};
use russh::keys::ssh_key::private::Ed25519Keypair;
use russh::keys::{PrivateKey, PrivateKeyWithHashAlg, PublicKeyOrCertificate};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;
use tokio::task::LocalSet;

struct TestClient;

impl client::Handler for TestClient {
    type Error = russh::Error;

    async fn check_server_key(
        &mut self,
        shown: &PublicKeyOrCertificate,
    ) -> Result<bool, Self::Error> {
        let expected = host_key();
        Ok(
            matches!(shown, PublicKeyOrCertificate::PublicKey { key, .. }
            if key.key_data() == expected.public_key().key_data()),
        )
    }
}

fn host_key() -> PrivateKey {
    keys::host_key("5a".repeat(32).as_bytes()).unwrap()
}

fn key(seed: u8) -> PrivateKeyWithHashAlg {
    let key = PrivateKey::from(Ed25519Keypair::from_seed(&[seed; 32]));
    PrivateKeyWithHashAlg::new(Arc::new(key), None)
}

/// A client that is connected to a node. The key generated from seed 1 may log in as admin.
async fn connect() -> client::Handle<TestClient> {
    let known = PrivateKey::from(Ed25519Keypair::from_seed(&[1; 32]));
    let line = format!("admin {}", known.public_key().to_openssh().unwrap());
    let (bus, _) = Channel::pair().unwrap();
    let server = Arc::new(Server {
        node: "n1".into(),
        authorized_keys: AuthorizedKeys::read(&line).0,
        console: Console::new(Bus::new(bus).unwrap()),
        limits: Arc::new(ConnectionLimits::default()),
    });
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    let peer = ([127, 0, 0, 1], 40_000).into();
    let slot = server.limits.acquire([127, 0, 0, 1].into(), Instant::now());
    let logged_in = Arc::new(AtomicBool::new(false));
    let guard = LoginGuard::new(theirs, logged_in.clone(), LOGIN_TIMEOUT);
    let connection = SshConnection::new(server, peer, slot.unwrap(), logged_in);
    let config = Arc::new(server::config(host_key()));
    tokio::spawn(async move {
        if let Ok(session) = russh::server::run_stream(config, guard, connection).await {
            let _ = session.await;
        }
    });
    let config = Arc::new(client::Config::default());
    client::connect_stream(config, ours, TestClient)
        .await
        .unwrap()
}

pub(crate) fn run(test: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, test);
}

#[test]
fn only_public_keys_can_log_in() {
    run(async {
        let mut client = connect().await;
        let AuthResult::Failure {
            remaining_methods, ..
        } = client
            .authenticate_password("root", "secret")
            .await
            .unwrap()
        else {
            panic!("a password was accepted");
        };
        assert_eq!(&remaining_methods[..], [russh::MethodKind::PublicKey]);
        let asked = client
            .authenticate_keyboard_interactive_start("root", None)
            .await
            .unwrap();
        std::assert_matches!(asked, KeyboardInteractiveAuthResponse::Failure { .. });
        assert!(client.channel_open_session().await.is_err());
    });
}

#[test]
fn right_key_logs_in_after_a_wrong_one() {
    run(async {
        let mut client = connect().await;
        let wrong = client.authenticate_publickey("root", key(2)).await.unwrap();
        assert!(!wrong.success());
        let right = client.authenticate_publickey("root", key(1)).await.unwrap();
        assert!(right.success());
        assert!(client.channel_open_session().await.is_ok());
    });
}

#[test]
fn connection_ends_after_too_many_keys() {
    run(async {
        let mut client = connect().await;
        let mut offered = 0;
        for seed in 2..100 {
            match client.authenticate_publickey("root", key(seed)).await {
                Ok(result) => assert!(!result.success()),
                Err(_) => break,
            }
            offered += 1;
        }
        assert!(offered < 10, "{offered} keys were checked");
    });
}
