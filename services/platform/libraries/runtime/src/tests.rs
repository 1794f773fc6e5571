//! Tests of clients and servers over both transports, in one thread. The test acts as the bus and
//! the supervisor.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

mod batches;
mod records;

use crate::{
    AsyncChannel, CallError, Client, Conversations, Given, PollServer, Serve, Stream, Supervisor,
};
use proptest::prelude::*;
use protocol::bus::{Accept, Door, Origin};
use protocol::channel::{MessageError, ReceiveBuffer, ReceiveError};
use protocol::cluster::NodeKey;
use protocol::start::{Start, StartupGrants, SupervisorMessage};
use protocol::stream::FRAME_BYTES_MAX;
use protocol::wire::{Conversation, MESSAGE_BYTES_MAX, Numbered};
use protocol::{Channel, stream, wire};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags,
    SocketType, sendmsg, socketpair,
};
use std::io::{IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use tokio::task::LocalSet;

/// Returns each message unchanged.
enum Echo {}

impl Conversation for Echo {
    type Call = Vec<u8>;
    type Answer = Vec<u8>;
    const NAME: &'static str = "echo";
    const NUMBER: u8 = 200;
    const VERSION: u8 = 1;
    const BYTES_MAX: usize = FRAME_BYTES_MAX;
}

/// Returns the origin of the client.
enum WhoAmI {}

impl Conversation for WhoAmI {
    type Call = ();
    type Answer = String;
    const NAME: &'static str = "whence";
    const NUMBER: u8 = 201;
    const VERSION: u8 = 1;
}

struct Both;

impl Serve<Echo> for Both {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(&self, (): &(), call: Vec<u8>, _: Vec<OwnedFd>) -> (Vec<u8>, Vec<OwnedFd>) {
        (call, Vec::new())
    }
}

impl Serve<WhoAmI> for Both {
    type Session = Origin;

    fn connected(&self, accept: Accept) -> Origin {
        accept.origin
    }

    async fn answer(
        &self,
        client_origin: &Origin,
        (): (),
        _: Vec<OwnedFd>,
    ) -> (String, Vec<OwnedFd>) {
        (format!("{client_origin:?}"), Vec::new())
    }
}

fn pair() -> (OwnedFd, OwnedFd) {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    socketpair(AddressFamily::UNIX, SocketType::STREAM, flags, None).unwrap()
}

/// A client over a byte stream, as for another node.
fn stream_client<C: Conversation>(socket: OwnedFd) -> Client<C> {
    Client::over(AsyncChannel::on_stream(socket).unwrap())
}

/// The supervisor's end of the channel, which must live as long as the service.
fn supervisor() -> (Channel, Supervisor) {
    let (ours, theirs) = Channel::pair().unwrap();
    let packed = SupervisorMessage::Packed(StartupGrants {
        service: "both".into(),
        grants: vec![],
        settings: vec![],
    });
    ours.send_message::<Start>(&packed, &[], SendFlags::empty())
        .unwrap();
    (ours, Given::over(theirs).unwrap().finish().unwrap())
}

fn member() -> Origin {
    Origin::Member {
        name: "n2".into(),
        key: NodeKey([7; 32]),
    }
}

/// Connects a client with this origin to the server, for this conversation.
fn connect(door: &Channel, conversation: &str, origin: Origin, end: &OwnedFd) {
    let accept = Accept {
        client: "tester".into(),
        conversation: conversation.into(),
        origin,
    };
    door.send_message::<Door>(&accept, &[end.as_fd()], SendFlags::empty())
        .unwrap();
}

fn run(test: impl Future<Output = ()>) {
    LocalSet::new().block_on(&crate::event_loop().unwrap(), test);
}

/// Runs a service with all conversations during the test.
fn with_service(test: impl AsyncFnOnce(Channel)) {
    run(async {
        let (door, theirs) = Channel::pair().unwrap();
        let (_supervisor_end, supervisor) = supervisor();
        let service = Rc::new(Both);
        let conversations = Conversations::of::<Echo, _>(service.clone())
            .and::<WhoAmI, _>(service.clone())
            .and::<batches::Batched, _>(service);
        tokio::select! {
            ended = crate::serve_all(theirs, supervisor, conversations) => panic!("{ended:?}"),
            () = test(door) => {}
        }
    });
}

#[test]
fn door_serves_all_conversations_over_both_transports() {
    with_service(async |door| {
        let (ours, theirs) = Channel::pair().unwrap();
        connect(&door, "whence", Origin::Here, &theirs.into_socket());
        let here = Client::<WhoAmI>::new(ours).unwrap();
        assert_eq!(here.call(&(), &[]).await.unwrap().0, "Here");
        let (ours, theirs) = pair();
        connect(&door, "whence", member(), &theirs);
        drop(theirs);
        let there = stream_client::<WhoAmI>(ours);
        let origin = there.call(&(), &[]).await.unwrap().0;
        assert!(origin.starts_with("Member { name: \"n2\""), "{origin}");
        let (ours, theirs) = pair();
        connect(&door, "echo", member(), &theirs);
        drop(theirs);
        let echo = stream_client::<Echo>(ours);
        assert_eq!(echo.call(&vec![1], &[]).await.unwrap().0, [1]);
        // A client that requests another conversation sees a hang-up. The other clients are not
        // affected.
        let (ours, theirs) = pair();
        connect(&door, "blocks", member(), &theirs);
        drop(theirs);
        let blocks = stream_client::<Echo>(ours);
        assert!(blocks.call(&vec![1], &[]).await.is_err());
        assert_eq!(echo.call(&vec![2], &[]).await.unwrap().0, [2]);
    });
}

#[test]
fn long_concurrent_calls_over_a_stream_are_answered() {
    with_service(async |door| {
        let (ours, theirs) = pair();
        connect(&door, "echo", member(), &theirs);
        drop(theirs);
        let echo = stream_client::<Echo>(ours);
        let tasks: Vec<_> = (0..40_u8)
            .map(|number| {
                let echo = echo.clone();
                tokio::task::spawn_local(async move {
                    let call = vec![number; 3 * MESSAGE_BYTES_MAX + usize::from(number)];
                    assert_eq!(echo.call(&call, &[]).await.unwrap().0, call);
                })
            })
            .collect();
        for task in tasks {
            task.await.unwrap();
        }
        let long = vec![0; FRAME_BYTES_MAX];
        assert_eq!(echo.call(&long, &[]).await.unwrap_err(), CallError::TooLong);
        assert_eq!(echo.call(&vec![5], &[]).await.unwrap().0, [5]);
    });
}

#[test]
fn cancelled_call_does_not_disturb_the_next() {
    with_service(async |door| {
        let (ours, theirs) = pair();
        let echo = stream_client::<Echo>(ours);
        // Nobody reads yet, so only a part of this frame is sent.
        let long = vec![3; FRAME_BYTES_MAX - 100];
        let begun = tokio::time::timeout(std::time::Duration::from_millis(50), async {
            echo.call(&long, &[]).await
        });
        assert!(begun.await.is_err());
        connect(&door, "echo", member(), &theirs);
        drop(theirs);
        assert_eq!(echo.call(&vec![4], &[]).await.unwrap().0, [4]);
    });
}

/// The result of reading a stream with these bytes to EOF.
fn read_all(bytes: &[u8]) -> Result<Vec<Vec<u8>>, ReceiveError> {
    read_all_with(bytes, Stream::new)
}

fn read_all_with(
    bytes: &[u8],
    stream: impl FnOnce(OwnedFd) -> Stream,
) -> Result<Vec<Vec<u8>>, ReceiveError> {
    let (ours, theirs) = UnixStream::pair().unwrap();
    let reader = stream(ours.into());
    let mut writer = theirs;
    let mut found = Vec::new();
    // Write in chunks, because the socket buffer is limited.
    for piece in bytes.chunks(1_000) {
        writer.write_all(piece).unwrap();
        loop {
            match reader.receive_with(<[u8]>::to_vec) {
                Ok(Some(frame)) => found.push(frame),
                Ok(None) | Err(ReceiveError::System(Errno::AGAIN)) => break,
                Err(error) => return Err(error),
            }
        }
    }
    drop(writer);
    while let Some(frame) = reader.receive_with(<[u8]>::to_vec)? {
        found.push(frame);
    }
    assert!(
        matches!(reader.receive_with(<[u8]>::to_vec), Ok(None)),
        "EOF is reported again"
    );
    Ok(found)
}

#[test]
fn stream_may_end_only_between_frames() {
    let frame = stream::frame(b"message").unwrap();
    let twice = [frame.as_slice(), &frame].concat();
    assert_eq!(read_all(&twice).unwrap(), [b"message", b"message"]);
    assert_eq!(read_all(&[]).unwrap(), Vec::<Vec<u8>>::new());
    for cut in (1..twice.len()).filter(|cut| *cut != frame.len()) {
        let ended = read_all(&twice[..cut]).unwrap_err();
        assert!(matches!(ended, ReceiveError::Cut), "{cut} {ended}");
    }
    let too_long = (FRAME_BYTES_MAX as u32 + 1).to_le_bytes();
    let refused = read_all(&too_long).unwrap_err();
    assert!(matches!(refused, ReceiveError::Truncated), "{refused}");
}

#[test]
fn streams_carry_no_descriptors() {
    run(async {
        let (ours, theirs) = pair();
        let channel = AsyncChannel::on_stream(ours).unwrap();
        let (descriptor, other_end) = pair();
        let frame = stream::frame(b"with a gift").unwrap();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        let rights = [descriptor.as_fd()];
        assert!(control.push(SendAncillaryMessage::ScmRights(&rights)));
        let parts = [IoSlice::new(&frame)];
        sendmsg(&theirs, &parts, &mut control, SendFlags::empty()).unwrap();
        drop(descriptor);
        let packet = channel.receive().await.unwrap().unwrap();
        assert_eq!(packet.bytes, b"with a gift");
        assert!(packet.descriptors.is_empty());
        let mut byte = [0];
        let end = UnixStream::from(other_end).read(&mut byte).unwrap();
        assert_eq!(end, 0, "the received descriptor was closed");
        let refused = channel.send(b"message", &[theirs.as_fd()]).await;
        let unsent = matches!(refused, Err(MessageError::Send(Errno::OPNOTSUPP)));
        assert!(unsent, "{refused:?}");
    });
}

/// Responds with a descriptor.
enum WithDescriptor {}

impl Conversation for WithDescriptor {
    type Call = ();
    type Answer = ();
    const NAME: &'static str = "gift";
    const NUMBER: u8 = 202;
    const VERSION: u8 = 1;
}

impl Serve<WithDescriptor> for Both {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(&self, (): &(), (): (), _: Vec<OwnedFd>) -> ((), Vec<OwnedFd>) {
        ((), vec![pair().0])
    }
}

#[test]
fn descriptor_for_another_node_is_refused_at_once() {
    with_service(async |door| {
        let (ours, theirs) = pair();
        connect(&door, "echo", member(), &theirs);
        let echo = stream_client::<Echo>(ours);
        let refused = echo.call(&vec![1], &[theirs.as_fd()]).await;
        assert_eq!(refused.unwrap_err(), CallError::Descriptors);
        assert_eq!(
            echo.call(&vec![2], &[]).await.unwrap().0,
            [2],
            "the connection stays open"
        );
    });
    run(async {
        let (door, theirs) = Channel::pair().unwrap();
        let (_supervisor_end, supervisor) = supervisor();
        let (here, there) = (Channel::pair().unwrap(), pair());
        connect(&door, "gift", Origin::Here, &here.1.into_socket());
        connect(&door, "gift", member(), &there.1);
        drop(there.1);
        let test = async {
            let here = Client::<WithDescriptor>::new(here.0).unwrap();
            assert_eq!(here.call(&(), &[]).await.unwrap().1.len(), 1);
            let lost = stream_client::<WithDescriptor>(there.0)
                .call(&(), &[])
                .await;
            assert_eq!(
                lost.unwrap_err(),
                CallError::Lost,
                "the response is not sent without its descriptor"
            );
        };
        tokio::select! {
            ended = crate::serve::<WithDescriptor, _>(theirs, supervisor, Rc::new(Both)) => panic!("{ended:?}"),
            () = test => {}
        }
    });
}

#[test]
fn poll_server_refuses_clients_on_other_nodes() {
    let (door, theirs) = Channel::pair().unwrap();
    let mut server = PollServer::<Echo>::new(theirs);
    let (near, end) = Channel::pair().unwrap();
    connect(&door, "echo", Origin::Here, &end.into_socket());
    let (far, end) = pair();
    connect(&door, "echo", member(), &end);
    drop(end);
    let call = Numbered {
        id: 1,
        body: vec![7_u8],
    };
    near.send_message::<Echo>(&call, &[], SendFlags::empty())
        .unwrap();
    let mut buffer = ReceiveBuffer::new();
    let turned = server.turn(&mut buffer, |granted, call, _| {
        assert_eq!(granted, "echo");
        call
    });
    turned.unwrap();
    let answer = near.receive_message::<Echo, Numbered<Vec<u8>>>(&mut buffer, RecvFlags::DONTWAIT);
    assert_eq!(answer.unwrap().unwrap().0.body, [7]);
    let ended = UnixStream::from(far).read(&mut [0]);
    assert_eq!(ended.unwrap(), 0, "it sees the end at once");
}

#[test]
fn long_message_is_flushed_in_chunks_without_tokio() {
    let (ours, theirs) = pair();
    let (writer, reader) = (Stream::new(ours), Stream::new(theirs));
    let long = vec![9_u8; FRAME_BYTES_MAX - 10];
    writer.send_message::<Echo>(&long).unwrap();
    assert!(writer.is_sending());
    let refused = writer.send_message::<Echo>(&vec![1_u8]).unwrap_err();
    assert!(refused.would_block());
    let found = loop {
        match reader.receive_message::<Echo, Vec<u8>>() {
            Err(error) if error.would_block() => {
                let _ = writer.flush();
            }
            other => break other.unwrap().unwrap(),
        }
    };
    assert!(found == long && !writer.is_sending());
    writer.send_message::<Echo>(&vec![1_u8]).unwrap();
    drop(writer);
    let last = reader.receive_message::<Echo, Vec<u8>>().unwrap();
    assert_eq!(last.unwrap(), [1]);
    let ended = reader.receive_message::<Echo, Vec<u8>>().unwrap();
    assert_eq!(ended, None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn invalid_bytes_disconnect_only_the_sender(
        bytes in proptest::collection::vec(any::<u8>(), 1..400),
        framed: bool,
    ) {
        with_service(async |door| {
            let (good, theirs) = pair();
            connect(&door, "echo", member(), &theirs);
            let (bad_client, theirs) = pair();
            connect(&door, "echo", member(), &theirs);
            drop(theirs);
            let echo = stream_client::<Echo>(good);
            let mut bad_client = UnixStream::from(bad_client);
            let bytes = if framed { stream::frame(&bytes).unwrap() } else { bytes };
            bad_client.write_all(&bytes).unwrap();
            bad_client.shutdown(std::net::Shutdown::Write).unwrap();
            assert_eq!(echo.call(&vec![8], &[]).await.unwrap().0, [8]);
            // The server must have closed the connection, unless the bytes happened to be a valid
            // call.
            let call = wire::decode::<Echo, Numbered<Vec<u8>>>(bytes.get(4..).unwrap_or_default());
            if call.is_err() {
                let bad_client = AsyncChannel::on_stream(bad_client.into()).unwrap();
                let ended = bad_client.receive().await;
                assert!(!matches!(ended, Ok(Some(_))), "{ended:?}");
            }
        });
    }
}
