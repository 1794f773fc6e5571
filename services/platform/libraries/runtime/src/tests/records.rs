//! Tests of streams whose TLS records the service handles itself.

use super::*;
use crate::{Bus, Link};
use protocol::bus::{BusError, Connect, ConnectAnswer, ConnectCall};
use protocol::tls::{Cipher, RecordKeys, SessionKeys, TlsVersion};
use tls_records::{Opened, Opener, Sealer};

/// The keys of the two ends of a connection.
fn keys() -> [SessionKeys; 2] {
    let direction = |byte| RecordKeys {
        version: TlsVersion::Tls13,
        cipher: Cipher::Aes128Gcm([byte; 16]),
        iv: [byte; 12],
        sequence: 1,
    };
    [(1, 2), (2, 1)].map(|(seal, open)| SessionKeys {
        seal: direction(seal),
        open: direction(open),
    })
}

/// The frames of `messages` as the other end sends them, with a record for each `record_bytes`.
fn sealed(messages: &[Vec<u8>], record_bytes: usize) -> Vec<u8> {
    let frames = messages.iter().flat_map(|one| stream::frame(one).unwrap());
    let (mut sealer, mut records) = (Sealer::new(&keys()[1].seal).unwrap(), Vec::new());
    for plain in frames.collect::<Vec<u8>>().chunks(record_bytes) {
        sealer.seal(plain, &mut records).unwrap();
    }
    sealer.close(&mut records).unwrap();
    records
}

fn open_all(bytes: &[u8]) -> Result<Vec<Vec<u8>>, ReceiveError> {
    read_all_with(bytes, |socket| {
        Stream::with_keys(socket, &keys()[0]).unwrap()
    })
}

#[test]
fn server_and_client_with_keys_exchange_long_messages() {
    with_service(async |door| {
        let ((ours, theirs), [our_keys, their_keys]) = (pair(), keys());
        let accept = Accept {
            client: "tester".into(),
            conversation: "echo".into(),
            origin: member(),
        };
        door.send_message::<Door>(&(accept, their_keys), &[theirs.as_fd()], SendFlags::empty())
            .unwrap();
        let echo = Client::<Echo>::over(AsyncChannel::with_keys(ours, &our_keys).unwrap());
        let long: Vec<u8> = (0..600_000_u32).map(|at| (at % 251) as u8).collect();
        let short = vec![1];
        let (first, second) = tokio::join!(echo.call(&long, &[]), echo.call(&short, &[]));
        assert!(first.unwrap().0 == long && second.unwrap().0 == short);
    });
}

#[test]
fn batch_is_one_record_and_close_notify_follows_once() {
    let ((ours, theirs), [our_keys, their_keys]) = (pair(), keys());
    let writer = Stream::with_keys(ours, &our_keys).unwrap();
    writer.begin_all(&[b"one", b"", b"two"]).unwrap();
    writer.hang_up();
    drop(writer);
    let mut bytes = Vec::new();
    UnixStream::from(theirs).read_to_end(&mut bytes).unwrap();
    let mut opener = Opener::new(&their_keys.open).unwrap();
    let (opened, first) = opener.open(&mut bytes).unwrap().unwrap();
    assert_eq!(opened, Opened::Data(b"\x03\0\0\0one\0\0\0\0\x03\0\0\0two"));
    let (opened, second) = opener.open(&mut bytes[first..]).unwrap().unwrap();
    assert_eq!(opened, Opened::Closed);
    assert_eq!(first + second, bytes.len());
}

#[test]
fn changed_or_truncated_records_end_the_stream() {
    let bytes = sealed(&[b"message".to_vec()], 6);
    assert_eq!(open_all(&bytes).unwrap(), [b"message"]);
    let close_notify_at = bytes.len() - sealed(&[], 1).len();
    for at in 1..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(open_all(&changed).is_err(), "{at}");
        match open_all(&bytes[..at]) {
            Ok(_) => assert_eq!(at, close_notify_at),
            Err(error) => assert!(matches!(error, ReceiveError::Cut), "{at} {error}"),
        }
    }
}

/// A service's bus channel, and the bus's end of it.
fn bus() -> (Bus, AsyncChannel) {
    let (near, far) = Channel::pair().unwrap();
    (Bus::new(near).unwrap(), AsyncChannel::new(far).unwrap())
}

/// Cancels `caller` when its request has reached the bus. Returns the number of the request.
async fn cancelled_request(caller: impl Future, far: &AsyncChannel) -> u32 {
    let request = tokio::select! {
        _ = caller => panic!("the bus has not answered"),
        request = far.receive() => request.unwrap().unwrap(),
    };
    let request = wire::decode::<Connect, Numbered<ConnectCall>>(&request.bytes);
    request.unwrap().id
}

/// Answers a request. Returns the peer, and the bus's duplicate of the service's end.
async fn grant(far: &AsyncChannel, id: u32) -> (AsyncChannel, OwnedFd) {
    let ((duplicate, peer), [our_keys, their_keys]) = (pair(), keys());
    let body = Ok::<_, BusError>(ConnectAnswer::OpenedWithKeys(our_keys));
    let answer = wire::encode::<Connect>(&Numbered { id, body }).unwrap();
    far.send(&answer, &[duplicate.as_fd()]).await.unwrap();
    let peer = AsyncChannel::with_keys(peer, &their_keys).unwrap();
    (peer, duplicate)
}

#[test]
fn connection_for_a_cancelled_caller_is_shut_down() {
    run(async {
        let (bus, far) = bus();
        let id = cancelled_request(bus.open_on("echo", "echo", "n2"), &far).await;
        let (peer, _duplicate) = grant(&far, id).await;
        assert!(peer.receive().await.unwrap().is_none());
    });
}

#[test]
fn link_keeps_the_first_connection_that_arrives_too_late() {
    run(async {
        let (bus, far) = bus();
        let link = Link::<Echo>::on(bus, "echo", "n2");
        let slow = cancelled_request(link.client(), &far).await;
        let quick = cancelled_request(link.client(), &far).await;
        let (kept, _duplicate) = grant(&far, quick).await;
        let (surplus, _duplicate) = grant(&far, slow).await;
        assert!(surplus.receive().await.unwrap().is_none());

        let call = vec![7];
        tokio::select! {
            _ = link.call(&call) => panic!("the peer has not answered"),
            _ = far.receive() => panic!("the link has requested a third connection"),
            received = kept.receive() => assert!(received.unwrap().is_some()),
        }
        drop(link);
        assert!(kept.receive().await.unwrap().is_none());
    });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn frames_survive_any_split_into_records(
        lengths in proptest::collection::vec(0..40_000_usize, 0..4),
        record_bytes in 100..20_000_usize,
    ) {
        let messages: Vec<Vec<u8>> = lengths.iter().map(|bytes| vec![*bytes as u8; *bytes]).collect();
        prop_assert!(open_all(&sealed(&messages, record_bytes)).unwrap() == messages);
    }
}
