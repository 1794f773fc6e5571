//! Tests of connections to the control socket.

use super::*;
use crate::sessions::ControlSocket;
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use protocol::inspect::{Operator, Outcome};
use protocol::wire::{Conversation, Numbered};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketAddrUnix, SocketFlags, SocketType, bind, connect,
    listen, socket_with,
};
use std::path::Path;
use std::time::Duration;

fn socket(flags: SocketFlags) -> std::os::fd::OwnedFd {
    socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None).unwrap()
}

/// A `console` service that listens at `path`.
fn open(mock: &Rc<MockNode>, path: &Path) {
    let listener = socket(SocketFlags::CLOEXEC | SocketFlags::NONBLOCK);
    bind(&listener, &SocketAddrUnix::new(path).unwrap()).unwrap();
    listen(&listener, 64).unwrap();
    let console = console(mock);
    tokio::task::spawn_local(async move {
        let control = ControlSocket::new(listener).unwrap();
        control.serve(console).await.unwrap();
    });
}

fn client(path: &Path) -> Channel {
    let client = socket(SocketFlags::CLOEXEC);
    connect(&client, &SocketAddrUnix::new(path).unwrap()).unwrap();
    client.into()
}

fn send(client: &Channel, words: &[&str], json: bool) {
    let words = words.iter().map(|word| (*word).to_owned()).collect();
    let role = Role::Admin;
    let body = OperatorCommand {
        words,
        json,
        input: None,
        role,
    };
    client
        .send_message::<Operator>(&Numbered { id: 3, body }, &[], SendFlags::empty())
        .unwrap();
}

/// The chunks of one response; `None` if the `console` service has closed the connection.
async fn receive(client: &Channel) -> Option<Vec<Outcome>> {
    let mut chunks = Vec::new();
    let mut buffer = ReceiveBuffer::new();
    loop {
        let chunk =
            client.receive_message::<Operator, Numbered<Outcome>>(&mut buffer, RecvFlags::DONTWAIT);
        match chunk {
            Ok(None) => return None,
            Ok(Some((Numbered { id, body }, _))) => {
                assert_eq!(id, 3);
                assert!(body.text.len() <= TEXT_BYTES_MAX);
                let more = body.more;
                chunks.push(body);
                if !more {
                    return Some(chunks);
                }
            }
            Err(error) if error.would_block() => {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn long_response_is_split_at_character_boundaries() {
    run(async {
        let mock = MockNode::new();
        let line = "ä€😀".repeat(7); // near the limit for init's response
        mock.log.borrow_mut().extend(vec![line.clone(); LIST_MAX]);
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("control");
        open(&mock, &path);
        let client = client(&path);
        send(&client, &["logs", "--lines", "1000"], true);
        let chunks = receive(&client).await.unwrap();
        assert!(chunks.len() > 1);
        let text: String = chunks.iter().map(|chunk| chunk.text.as_str()).collect();
        let lines: Vec<String> = serde_json::from_str(&text).unwrap();
        assert_eq!(lines, vec![line; LIST_MAX]);
        // The connection stays open for more commands.
        send(&client, &["status"], false);
        let chunks = receive(&client).await.unwrap();
        assert_eq!((chunks.len(), chunks[0].status), (1, 0));
    });
}

#[test]
fn malformed_message_closes_only_its_connection() {
    run(async {
        let mock = MockNode::new();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("control");
        open(&mock, &path);
        let other = client(&path);
        let header = [Operator::NUMBER, Operator::VERSION];
        let malformed: [&[u8]; 4] = [
            b"x",
            &header,
            &[header[0], 99, 0, 0],
            &[header[0], header[1], 0, 255],
        ];
        for bytes in malformed {
            let attacker = client(&path);
            attacker.send(bytes, &[], SendFlags::empty()).unwrap();
            assert!(receive(&attacker).await.is_none(), "{bytes:?}");
        }
        send(&other, &["members"], false);
        assert_eq!(receive(&other).await.unwrap()[0].status, 0);
    });
}

#[test]
fn connection_above_the_limit_waits() {
    run(async {
        let mock = MockNode::new();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("control");
        open(&mock, &path);
        let idle: Vec<Channel> = (0..40).map(|_| client(&path)).collect();
        let next = client(&path);
        send(&next, &["members"], false);
        tokio::time::sleep(Duration::from_millis(50)).await;
        drop(idle);
        assert_eq!(receive(&next).await.unwrap()[0].status, 0);
    });
}
