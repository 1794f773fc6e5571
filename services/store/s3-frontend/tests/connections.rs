//! Connections: thousands of idle ones, slow and faulty clients, and an orderly stop.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test that fails may panic"
)]

mod harness;

use harness::Harness;
use harness::client::{Client, noise};
use object_http::limits;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

#[test]
fn thousand_idle_connections_are_cheap() {
    let harness = Harness::start();
    let mut client = harness.client();
    client.put("/bucket", b"").expect(200);
    let mut idle: Vec<Client> = (0..1000).map(|_| harness.client()).collect();
    for one in &mut idle {
        one.stream();
    }
    client.put("/bucket/k", &noise(100_000, 1)).expect(200);
    for one in idle.iter_mut().step_by(50) {
        assert_eq!(one.get("/bucket/k").expect(200).body.len(), 100_000);
    }
    assert!(harness.is_alive());
}

#[test]
fn slow_request_headers_close_the_connection() {
    let harness = Harness::start();
    let mut slow = TcpStream::connect(harness.address).unwrap();
    slow.set_read_timeout(Some(Duration::from_millis(500)))
        .unwrap();
    let started_at = Instant::now();
    for byte in b"GET / HTTP/1.1\r\nx-slow: ".iter().cycle() {
        let mut response = [0; 100];
        let gone = slow.write_all(&[*byte]).is_err()
            || matches!(slow.read(&mut response), Ok(0))
            || slow.take_error().unwrap().is_some();
        if gone {
            break;
        }
        assert!(
            started_at.elapsed() < Duration::from_secs(120),
            "the connection is still open"
        );
    }
    assert!(
        started_at.elapsed() > Duration::from_secs(10),
        "closed too early"
    );
    assert!(harness.is_alive());
}

#[test]
fn missing_body_is_a_request_timeout() {
    let harness = Harness::start();
    let mut client = harness.client();
    client.put("/bucket", b"").expect(200);
    let request = client.request("PUT", "/bucket/k", &[], &noise(200_000, 1));
    client.send(&request[..request.len() - 100_000]);
    client.receive(false).refused(400, "RequestTimeout");
    harness.eventually("nothing is held", |harness| {
        let blocks = harness.blocks.lock().unwrap();
        blocks.writers.is_empty() && blocks.pinned.is_empty()
    });
}

#[test]
fn parked_connection_continues_a_partial_request() {
    let harness = Harness::start();
    let mut client = harness.client();
    client.put("/bucket", b"").expect(200);
    let rest = Duration::from_secs(limits::PARK_DELAY_S + 3);
    std::thread::sleep(rest);
    client.put("/bucket/k", b"here").expect(200);
    // The first bytes of the second request arrive with the first request, so no more bytes arrive
    // before the connection parks.
    let mut both = client.request("GET", "/bucket/k", &[], b"");
    let mut second = client.request("GET", "/bucket/k", &[], b"");
    let remainder = second.split_off(20);
    both.extend_from_slice(&second);
    client.send(&both);
    assert_eq!(client.receive(false).expect(200).body, b"here");
    std::thread::sleep(rest);
    client.send(&remainder);
    assert_eq!(client.receive(false).expect(200).body, b"here");
}

#[test]
fn invalid_http_is_answered_and_closed() {
    let harness = Harness::start();
    for (sent, status) in [
        (b"nonsense\r\n\r\n".to_vec(), 400),
        (b"GET / HTTP/1.1\r\nbroken header\r\n\r\n".to_vec(), 400),
        (
            format!("GET / HTTP/1.1\r\nx: {}\r\n\r\n", "y".repeat(100_000)).into_bytes(),
            431,
        ),
        (
            format!("GET / HTTP/1.1\r\n{}\r\n", "x: y\r\n".repeat(1000)).into_bytes(),
            431,
        ),
    ] {
        let mut client = harness.client();
        client.send(&sent);
        let response = client.receive(false).expect(status);
        assert_eq!(response.header("connection"), Some("close"));
    }
    let mut client = harness.client();
    client.send(b"GET /%ZZ HTTP/1.1\r\nhost: x\r\n\r\n");
    client.receive(false).refused(400, "InvalidURI");
    assert!(harness.is_alive());
}

#[test]
fn stop_waits_for_current_requests() {
    let harness = Harness::start();
    let mut client = harness.client();
    let mut idle = harness.client();
    client.put("/bucket", b"").expect(200);
    idle.get("/bucket?location").expect(200);
    harness.faults.hold_puts.store(true, Ordering::SeqCst);
    let request = client.request("PUT", "/bucket/k", &[], &noise(100_000, 1));
    client.send(&request);
    harness.wait_for_held_puts(1);
    let (faults, metadata) = (harness.faults.clone(), harness.metadata.clone());
    let stopping = std::thread::spawn(move || harness.stop());
    assert!(
        matches!(idle.stream().read(&mut [0; 10]), Ok(0)),
        "idle connections are closed"
    );
    faults.hold_puts.store(false, Ordering::SeqCst);
    client.receive(false).expect(200);
    stopping.join().unwrap().unwrap();
    assert_eq!(metadata.lock().unwrap().objects.len(), 1);
}
