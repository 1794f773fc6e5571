//! Tests of several messages in one packet.

use super::*;
use crate::batch::{self, BATCH_MESSAGES_MAX};
use proptest::prelude::*;
use rustix::net::Shutdown;
use tokio::task::{JoinHandle, spawn_local};

/// Like [`Echo`], with batching enabled.
pub(super) enum Batched {}

impl Conversation for Batched {
    type Call = Vec<u8>;
    type Answer = Vec<u8>;
    const NAME: &'static str = "batched";
    const NUMBER: u8 = 202;
    const VERSION: u8 = 1;
    const BATCHES: bool = true;
}

impl Serve<Batched> for Both {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(&self, (): &(), call: Vec<u8>, _: Vec<OwnedFd>) -> (Vec<u8>, Vec<OwnedFd>) {
        (call, Vec::new())
    }
}

fn message<C: Conversation>(id: u8) -> Vec<u8> {
    let (id, body) = (id.into(), vec![id]);
    wire::encode::<C>(&Numbered { id, body }).unwrap()
}

fn connect_to_server(door: &Channel, conversation: &str) -> AsyncChannel {
    let (ours, theirs) = Channel::pair().unwrap();
    connect(door, conversation, Origin::Here, &theirs.into_socket());
    AsyncChannel::new(ours).unwrap()
}

fn call(client: &Client<Batched>, body: Vec<u8>) -> JoinHandle<Result<Vec<u8>, CallError>> {
    let client = client.clone();
    spawn_local(async move { Ok(client.call(&body, &[]).await?.0) })
}

async fn packet(channel: &AsyncChannel) -> Option<Vec<u8>> {
    Some(channel.receive().await.unwrap()?.bytes)
}

#[test]
fn calls_of_one_iteration_share_a_packet() {
    run(async {
        let (ours, theirs) = Channel::pair().unwrap();
        let client = Client::new(ours).unwrap();
        let server = AsyncChannel::new(theirs).unwrap();
        let calls = [0, 1, 2].map(|id| call(&client, vec![id]));
        let all = [0, 1, 2].map(message::<Batched>).concat();
        assert_eq!(packet(&server).await.unwrap(), all);
        server.send(&all, &[]).await.unwrap();
        for (id, call) in (0..).zip(calls) {
            assert_eq!(call.await.unwrap().unwrap(), [id]);
        }
    });
}

#[test]
fn calls_to_another_node_share_a_write_and_keep_their_frames() {
    run(async {
        // Unlike a stream, this socket shows where each write ends.
        let (ours, theirs) = Channel::pair().unwrap();
        let client = Client::over(AsyncChannel::on_stream(ours.into_socket()).unwrap());
        let _calls = [0, 1, 2].map(|id| call(&client, vec![id]));
        let frame = |id| protocol::stream::frame(&message::<Batched>(id)).unwrap();
        let written = packet(&AsyncChannel::new(theirs).unwrap()).await;
        assert_eq!(written.unwrap(), [0, 1, 2].map(frame).concat());
    });
}

#[test]
fn call_that_follows_a_new_event_joins_the_batch() {
    run(async {
        let (ours, theirs) = Channel::pair().unwrap();
        let client = Client::<Batched>::new(ours).unwrap();
        let (near, far) = Channel::pair().unwrap();
        let (events, second) = (AsyncChannel::new(near).unwrap(), client.clone());
        spawn_local(async move {
            packet(&events).await;
            second.call(&vec![1], &[]).await
        });
        spawn_local(async move {
            far.send(b"request", &[], SendFlags::empty()).unwrap();
            client.call(&vec![0], &[]).await
        });
        let both = [0, 1].map(message::<Batched>).concat();
        assert_eq!(
            packet(&AsyncChannel::new(theirs).unwrap()).await.unwrap(),
            both
        );
    });
}

#[test]
fn call_that_is_cancelled_in_the_queue_is_never_sent() {
    run(async {
        let (ours, theirs) = Channel::pair().unwrap();
        let client = Client::new(ours).unwrap();
        let body = vec![0];
        tokio::select! {
            biased;
            _ = client.call(&body, &[]) => panic!("nobody answers"),
            () = async {} => {}
        }
        let _second = call(&client, vec![1]);
        let sent = packet(&AsyncChannel::new(theirs).unwrap()).await;
        assert_eq!(sent.unwrap(), message::<Batched>(1));
    });
}

#[test]
fn server_stops_reading_while_its_batches_are_not_read() {
    with_service(async |door| {
        let channel = connect_to_server(&door, "batched");
        let (id, body) = (0, vec![0; 8_000]);
        let one = wire::encode::<Batched>(&Numbered { id, body }).unwrap();
        let (two, timeout) = (one.repeat(2), std::time::Duration::from_millis(200));
        let mut calls = 0;
        while let Ok(sent) = tokio::time::timeout(timeout, channel.send(&two, &[])).await {
            sent.unwrap();
            calls += 2;
            assert!(
                calls < 8 * crate::CALLS_MAX,
                "the server buffers without limit"
            );
        }
        let mut bytes = 0;
        while bytes < calls * one.len() {
            bytes += packet(&channel).await.unwrap().len();
        }
    });
}

#[test]
fn server_sends_batches_only_after_it_has_read_one() {
    with_service(async |door| {
        let channel = connect_to_server(&door, "batched");
        let messages = [0, 1].map(message::<Batched>);
        for one in &messages {
            channel.send(one, &[]).await.unwrap();
        }
        for one in &messages {
            assert_eq!(&packet(&channel).await.unwrap(), one);
        }
        channel.send(&messages.concat(), &[]).await.unwrap();
        assert_eq!(packet(&channel).await.unwrap(), messages.concat());
    });
}

#[test]
fn invalid_batch_ends_the_connection() {
    with_service(async |door| {
        let not_batched = [0, 1].map(message::<Echo>).concat();
        let mixed = [message::<Batched>(0), message::<Echo>(1)].concat();
        for (conversation, bytes) in [("echo", not_batched), ("batched", mixed)] {
            let channel = connect_to_server(&door, conversation);
            channel.send(&bytes, &[]).await.unwrap();
            assert_eq!(packet(&channel).await, None, "{conversation}");
        }
    });
}

#[test]
fn calls_in_a_batch_that_fails_were_not_sent() {
    run(async {
        // The client notices this on its next send, or earlier on a receive.
        for closed in [Shutdown::Read, Shutdown::Write] {
            let (ours, theirs) = Channel::pair().unwrap();
            rustix::net::shutdown(&theirs, closed).unwrap();
            let client = Client::new(ours).unwrap();
            for call in [0, 1, 2].map(|id| call(&client, vec![id])) {
                assert_eq!(call.await.unwrap(), Err(CallError::NotSent));
            }
        }
    });
}

#[test]
fn full_queue_and_cancelled_calls_lose_no_other_call() {
    with_service(async |door| {
        let (ours, theirs) = Channel::pair().unwrap();
        let client = Client::new(ours).unwrap();
        let body = |number: usize| vec![number as u8; number * 97 % 40_000];
        let calls: Vec<_> = (0..600).map(|number| call(&client, body(number))).collect();
        // Nobody reads yet, so most batches wait for room.
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        calls.iter().step_by(3).for_each(JoinHandle::abort);
        connect(&door, "batched", Origin::Here, &theirs.into_socket());
        for (number, call) in calls.into_iter().enumerate() {
            if number % 3 != 0 {
                assert_eq!(call.await.unwrap().unwrap(), body(number));
            }
        }
    });
}

fn read_all(packet: &[u8]) -> Option<Vec<Vec<u8>>> {
    batch::messages(packet, wire::take::<Batched, Vec<u8>>).ok()
}

#[test]
fn batch_with_too_many_messages_is_refused() {
    let one = wire::encode::<Batched>(&Vec::<u8>::new()).unwrap();
    let count = |sent| read_all(&one.repeat(sent)).map(|all| all.len());
    assert_eq!(count(BATCH_MESSAGES_MAX), Some(BATCH_MESSAGES_MAX));
    assert_eq!(count(BATCH_MESSAGES_MAX + 1), None);
    assert_eq!(count(0), None);
}

proptest! {
    #[test]
    fn batch_decodes_completely_or_not_at_all(
        bodies in prop::collection::vec(any::<Vec<u8>>(), 1..9),
        rest in any::<Vec<u8>>(),
    ) {
        let encode = |body| wire::encode::<Batched>(body).unwrap();
        let packet: Vec<u8> = bodies.iter().flat_map(encode).collect();
        prop_assert_eq!(read_all(&packet), Some(bodies.clone()));
        prop_assert_eq!(read_all(&packet[..packet.len() - 1]), None);
        let header = [Batched::NUMBER, Batched::VERSION];
        if let Some(messages) = read_all(&[&packet[..], &header, &rest].concat()) {
            prop_assert!(messages.starts_with(&bodies) && messages.len() > bodies.len());
        }
    }
}
