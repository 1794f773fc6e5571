//! Tests which connections are closed to make room when the limit is exceeded. This test has its
//! own process, because the limits depend on the process's limit on open files.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test that fails may panic"
)]

mod harness;

use harness::Harness;
use harness::client::{Client, noise};
use object_http::limits::ConnectionLimits;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::net::TcpStream;
use std::sync::Mutex;

/// The limit on open files when the front end starts. The clients in this process need more
/// afterwards.
const FILES: u64 = 600;

/// The limit applies to the whole process, so only one test may run at a time.
static SERIAL: Mutex<()> = Mutex::new(());

fn start() -> (Harness, ConnectionLimits) {
    let all = getrlimit(Resource::Nofile);
    let few = Rlimit {
        current: Some(FILES),
        maximum: all.maximum,
    };
    setrlimit(Resource::Nofile, few).unwrap();
    let harness = Harness::start();
    let enough = Rlimit {
        current: all.maximum.or(Some(20_000)),
        maximum: all.maximum,
    };
    setrlimit(Resource::Nofile, enough).unwrap();
    (harness, ConnectionLimits::within(FILES))
}

/// Whether the front end has closed the connection.
fn is_closed(stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).unwrap();
    let closed = match stream.peek(&mut [0]) {
        Ok(bytes) => bytes == 0,
        Err(error) => error.kind() != std::io::ErrorKind::WouldBlock,
    };
    stream.set_nonblocking(false).unwrap();
    closed
}

#[test]
fn new_connections_replace_idle_ones_only() {
    let _one = SERIAL.lock();
    let (harness, limits) = start();
    let mut client = harness.client();
    client.put("/bucket", b"").expect(200);
    let body = noise(100_000, 1);
    let mut slow: Vec<(Client, Vec<u8>)> = (0..10)
        .map(|number| {
            let mut one = harness.client();
            let mut request = one.request("PUT", &format!("/bucket/{number}"), &[], &body);
            let rest = request.split_off(request.len() - 1_000);
            one.send(&request);
            (one, rest)
        })
        .collect();
    let visit = || {
        let mut one = harness.client();
        one.get("/bucket?location").expect(200);
        one
    };
    let mut early: Vec<Client> = (0..limits.connections - 11).map(|_| visit()).collect();
    let mut late: Vec<Client> = (0..60).map(|_| visit()).collect();
    harness.eventually("only the excess connections are closed", |_| {
        let closed = |one: &mut Client| usize::from(is_closed(one.stream()));
        early.iter_mut().map(closed).sum::<usize>() >= 60
    });
    for one in late.iter_mut().rev().take(20) {
        one.get("/bucket?location").expect(200);
    }
    for (one, rest) in &mut slow {
        one.send(rest);
        one.receive(false).expect(200);
    }
    assert!(harness.is_alive());
}

#[test]
fn more_parallel_requests_than_slots_all_succeed() {
    let _one = SERIAL.lock();
    let (harness, limits) = start();
    let mut client = harness.client();
    client.put("/bucket", b"").expect(200);
    client.put("/bucket/k", &noise(20_000, 2)).expect(200);
    let mut clients: Vec<Client> = (0..limits.active_max * 2)
        .map(|_| harness.client())
        .collect();
    for _ in 0..3 {
        for one in &mut clients {
            let request = one.request("GET", "/bucket/k", &[], b"");
            one.send(&request);
        }
        for one in &mut clients {
            assert_eq!(one.receive(false).expect(200).body.len(), 20_000);
        }
    }
    assert!(harness.is_alive());
}
