//! Accepts SSH connections, with one task for each, and configures the SSH library: its algorithms
//! and limits.

use crate::connection::SshConnection;
use crate::connection_limits::{ConnectionLimits, Refusal};
use crate::console::Console;
use crate::keys::AuthorizedKeys;
use crate::login_guard::{LOGIN_TIMEOUT, LoginGuard};
use russh::keys::{Algorithm, EcdsaCurve, HashAlg, PrivateKey};
use russh::server::Config;
use russh::{MethodKind, MethodSet, Preferred, SshId, cipher, compression, kex, mac};
use std::borrow::Cow;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;

/// A connection that is idle for this long is closed. The longest command, `trace`, takes a minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The delay before a key is refused: within the login timeout, a client can try at most sixty
/// keys.
const REJECT_DELAY: Duration = Duration::from_millis(300);
/// The pause after a failed accept, for example for lack of descriptors.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);
/// The SSH channel window: the maximum number of unread bytes from a client.
const WINDOW_BYTES: u32 = 64 * 1024;

/// Key exchange: post-quantum first, then curve25519. The last two names are extensions; strict kex
/// protects the handshake against packet deletion (Terrapin).
const KEX: &[kex::Name] = &[
    kex::MLKEM768X25519_SHA256,
    kex::CURVE25519,
    kex::CURVE25519_PRE_RFC_8731,
    kex::EXTENSION_SUPPORT_AS_SERVER,
    kex::EXTENSION_OPENSSH_STRICT_KEX_AS_SERVER,
];

/// Authenticated ciphers only.
const CIPHERS: &[cipher::Name] = &[
    cipher::CHACHA20_POLY1305,
    cipher::AES_256_GCM,
    cipher::AES_128_GCM,
];

/// The state that all connections share.
pub(crate) struct Server {
    /// The node's name, for the prompt.
    pub(crate) node: String,
    pub(crate) authorized_keys: AuthorizedKeys,
    pub(crate) console: Console,
    pub(crate) limits: Arc<ConnectionLimits>,
}

/// The library's configuration. Only public key authentication is enabled, and compression is off.
pub(crate) fn config(host_key: PrivateKey) -> Config {
    let ecdsa = |curve| Algorithm::Ecdsa { curve };
    let rsa = |hash| Algorithm::Rsa { hash: Some(hash) };
    let keys = vec![
        Algorithm::Ed25519,
        ecdsa(EcdsaCurve::NistP256),
        ecdsa(EcdsaCurve::NistP384),
        ecdsa(EcdsaCurve::NistP521),
        rsa(HashAlg::Sha512),
        rsa(HashAlg::Sha256),
    ];
    let mut config = Config::default();
    // The banner hides the library and its version.
    config.server_id = SshId::Standard(Cow::Borrowed("SSH-2.0-Trousseau"));
    config.methods = MethodSet::from(&[MethodKind::PublicKey][..]);
    config.auth_rejection_time = REJECT_DELAY;
    config.auth_rejection_time_initial = Some(Duration::ZERO);
    config.keys = vec![host_key];
    config.window_size = WINDOW_BYTES;
    config.maximum_packet_size = 16 * 1024;
    config.channel_buffer_size = 4;
    config.event_buffer_size = 4;
    config.preferred = Preferred {
        kex: Cow::Borrowed(KEX),
        key: Cow::Owned(keys),
        cipher: Cow::Borrowed(CIPHERS),
        // These ciphers need no MAC, but the list must not be empty.
        mac: Cow::Borrowed(&[mac::HMAC_SHA256_ETM]),
        compression: Cow::Borrowed(&[compression::NONE]),
        ..Preferred::DEFAULT
    };
    config.max_auth_attempts = 6;
    config.inactivity_timeout = Some(IDLE_TIMEOUT);
    config.nodelay = true;
    config
}

/// Accepts connections forever. Errors only if the listener fails.
pub(crate) async fn serve(
    listener: TcpListener,
    config: Arc<Config>,
    server: Arc<Server>,
) -> io::Result<()> {
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            // The client hung up, or resources ran out: the listener still works.
            Err(error) if is_temporary(&error) => {
                tokio::time::sleep(ACCEPT_DELAY).await;
                continue;
            }
            Err(error) => return Err(error),
        };
        let slot = match server.limits.acquire(peer.ip(), Instant::now()) {
            Ok(slot) => slot,
            Err(refused) => {
                log_refusal(peer.ip(), &refused);
                continue;
            }
        };
        // Echoes of typed characters are small packets, which must not wait for the client's
        // acknowledgement.
        let _ = stream.set_nodelay(true);
        let logged_in = Arc::new(AtomicBool::new(false));
        let guard = LoginGuard::new(stream, logged_in.clone(), LOGIN_TIMEOUT);
        let connection = SshConnection::new(server.clone(), peer, slot, logged_in);
        let config = config.clone();
        tokio::spawn(async move {
            // Errors are not logged here: refusals are logged where they happen, and clients may
            // hang up at any time.
            if let Ok(session) = russh::server::run_stream(config, guard, connection).await {
                let _ = session.await;
            }
        });
    }
}

fn is_temporary(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(
        Errno::from_io_error(error),
        Some(
            Errno::CONNABORTED
                | Errno::MFILE
                | Errno::NFILE
                | Errno::NOBUFS
                | Errno::NOMEM
                | Errno::PROTO
                | Errno::TIMEDOUT
                | Errno::INTR
        )
    )
}

fn log_refusal(address: std::net::IpAddr, refused: &Refusal) {
    match refused {
        Refusal::Full => runtime::warn!("{address} refused: too many connections"),
        Refusal::AddressFull => {
            runtime::warn!("{address} refused: too many unauthenticated connections");
        }
        Refusal::RateLimited { logged: false } => runtime::warn!(
            "{address} refused: too many failed logins; further refusals are not logged for a minute"
        ),
        Refusal::RateLimited { logged: true } => {}
    }
}
