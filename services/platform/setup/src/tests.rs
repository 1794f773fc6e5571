//! Tests of the code, of mDNS, and of the client against the server.

use crate::calls::{Action, Answer, Call, Credential, Stage, State};
use crate::client::{Client, Error};
use crate::mdns::{self, Responder};
use crate::server::Server;
use crate::{Certificate, Code};
use protocol::Channel;
use runtime::AsyncChannel;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

fn code() -> Code {
    "0123-4567-89AB".parse().unwrap()
}

/// Serves on the loopback interface. Its init accepts any client, and proves that it knows `code`.
fn serve(code: Code) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    let serve = async move || {
        let certificate = Certificate::generate("test").unwrap();
        let (ours, theirs) = Channel::pair().unwrap();
        let [ours, theirs] = [ours, theirs].map(|end| AsyncChannel::new(end).unwrap());
        let server = Server::new(certificate.server_config().unwrap(), theirs);
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        tokio::task::spawn_local(server.serve_https(listener));
        while let Some(packet) = ours.receive().await.unwrap() {
            let call: Call = postcard::from_bytes(&packet.bytes).unwrap();
            assert!(matches!(call.request.credential, Credential::Proof(_)));
            let answer = Answer::State(State {
                host: "test".into(),
                proof: code.server_proof(&certificate.der).into(),
                stage: Stage::Joining { problem: None },
                recovery_key: None,
            });
            let answer = postcard::to_vec(&answer).unwrap();
            ours.send(&answer, &[]).await.unwrap();
        }
    };
    std::thread::spawn(move || {
        tokio::task::LocalSet::new().block_on(&runtime::event_loop().unwrap(), serve());
    });
    address
}

#[test]
fn client_trusts_only_the_appliance_with_the_code() {
    let (genuine, impostor) = (serve(code()), serve(Code::generate([7; 12])));
    let opened = Client::open(|| TcpStream::connect(impostor), code());
    assert!(matches!(opened, Err(Error::Unauthenticated)));

    let mut addresses = [genuine, genuine, serve(code())].into_iter();
    let connect = || TcpStream::connect(addresses.next().unwrap());
    let (mut client, state) = Client::open(connect, code()).unwrap();
    assert_eq!(state.host, "test");
    assert!(client.call(Action::Status).is_ok());
    let other_certificate = client.call(Action::Status);
    std::assert_matches!(other_certificate, Err(Error::Unauthenticated));
}

#[test]
fn code_tolerates_typing_variants() {
    let accepts = |text: &str| code().accepts(&Credential::Code(text.into()), b"certificate");
    assert!(accepts("o l23 4567 89ab\r\n") && accepts(&code().to_string()));
    assert!(!accepts("0123-4567-89AC") && !accepts("0123-4567") && !accepts(""));
    assert!("a".repeat(65).parse::<Code>().is_err());
}

#[test]
fn proof_is_valid_for_one_certificate_and_direction() {
    let accepts = |proof: blake3::Hash| code().accepts(&Credential::Proof(proof.into()), b"own");
    assert!(accepts(code().client_proof(b"own")));
    assert!(!accepts(code().client_proof(b"other")));
    assert!(!accepts(code().server_proof(b"own")));
}

#[test]
fn query_finds_the_appliance_and_responses_are_not_answered() {
    let (responder, query) = (Responder::new("trousseau-abc"), mdns::query());
    let query = responder.matching_query(&query);
    assert!(query.is_some());
    let response = responder.response(&[Ipv4Addr::new(10, 0, 0, 7)], query);
    assert_eq!(mdns::host_in(&response).as_deref(), Some("trousseau-abc"));
    assert!(response.ends_with(&[10, 0, 0, 7]));
    assert!(responder.matching_query(&response).is_none());
}

proptest::proptest! {
    #[test]
    fn damaged_datagrams_do_not_panic(at in 0_usize..200, byte: u8, length in 0_usize..300) {
        let responder = Responder::new("trousseau-abc");
        for mut datagram in [mdns::query(), responder.response(&[Ipv4Addr::LOCALHOST], None)] {
            let at = at % datagram.len();
            datagram[at] = byte;
            datagram.truncate(length);
            mdns::host_in(&datagram);
            responder.response(&[], responder.matching_query(&datagram));
        }
    }

    #[test]
    fn generated_code_is_accepted_as_displayed(random: [u8; 12]) {
        let code = Code::generate(random);
        assert!(code.accepts(&Credential::Code(code.to_string()), b""));
    }
}
