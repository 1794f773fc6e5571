//! Tests of which thread serves a connection.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::*;
use crate::limits::{LENDING_THRESHOLD, LENT_MAX, PARK_DELAY_S, SMALL_BYTES_MAX};
use crate::response::{self, Response};
use http::{Request, StatusCode};
use hyper::body::Incoming;
use std::io::{BufRead, BufReader, Write};

/// Responds with the name of its thread and the request's size, which it takes from the path.
#[derive(Clone, Copy)]
struct EchoHandler;

impl Handler for EchoHandler {
    async fn respond(
        self,
        _: Rc<Worker>,
        _: Peer,
        request: Request<Incoming>,
        _: &str,
    ) -> Response {
        let bytes = request.uri().path().trim_start_matches('/');
        let mut response = response::empty(StatusCode::OK);
        response::set(
            &mut response,
            "thread",
            std::thread::current().name().unwrap(),
        );
        response::set(&mut response, "bytes", bytes);
        response
            .body_mut()
            .set_request_bytes(bytes.parse().unwrap());
        response
    }
}

struct Pool {
    pool: ThreadPool,
    threads: Threads,
    listener: StdTcpListener,
}

impl Pool {
    fn start(count: usize) -> Self {
        let (limits, settings) = (ConnectionLimits::within(1_024), Settings::default());
        let mut pool = ThreadPool::start_with(count, limits, &settings, EchoHandler).unwrap();
        let threads = Threads {
            handles: RefCell::new(std::mem::take(&mut pool.handles)),
            shared: pool.shared.clone(),
        };
        Self {
            pool,
            threads,
            listener: StdTcpListener::bind("127.0.0.1:0").unwrap(),
        }
    }

    /// Opens connections, which are assigned to the threads round-robin.
    fn connect<const N: usize>(&self) -> [Client; N] {
        std::array::from_fn(|_| {
            let ours = StdTcpStream::connect(self.listener.local_addr().unwrap()).unwrap();
            ours.set_read_timeout(Some(Duration::from_secs(30)))
                .unwrap();
            ours.set_nodelay(true).unwrap();
            let (theirs, address) = self.listener.accept().unwrap();
            theirs.set_nonblocking(true).unwrap();
            let peer = Peer {
                address: address.ip(),
                uses_tls: false,
                tls_version: None,
            };
            let taken = self.threads.take(theirs, None, peer, None);
            self.pool.runtime.block_on(taken);
            Client(BufReader::new(ours))
        })
    }
}

struct Client(BufReader<StdTcpStream>);

impl Client {
    fn send(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
    }

    /// The number of the thread that responded, and the size of the request.
    fn receive(&mut self) -> (u64, u64) {
        let lines = (&mut self.0).lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let number = |name| {
            let value = head.iter().find_map(|line| line.strip_prefix(name));
            value.unwrap().parse().unwrap()
        };
        (number("thread: serve-"), number("bytes: "))
    }

    fn thread_of(&mut self, bytes: u64) -> u64 {
        self.send(&request(bytes));
        self.receive().0
    }

    /// The thread that serves this connection after enough small requests.
    fn settle(&mut self) -> u64 {
        for _ in 0..LENDING_THRESHOLD {
            self.thread_of(0);
        }
        self.thread_of(0)
    }
}

fn request(bytes: u64) -> String {
    format!("GET /{bytes} HTTP/1.1\r\n\r\n")
}

const LARGE: u64 = SMALL_BYTES_MAX + 1;

#[test]
fn small_requests_use_the_first_thread_of_each_pair() {
    let pool = Pool::start(5);
    let mut clients = pool.connect::<5>();
    assert_eq!(clients.each_mut().map(Client::settle), [0, 0, 2, 2, 4]);
    // Lending a connection does not make a thread receive more new connections.
    let first_threads = pool.connect::<5>().each_mut().map(|one| one.thread_of(0));
    assert_eq!(first_threads, [0, 1, 2, 3, 4]);
}

#[test]
fn connection_returns_after_a_large_request_or_a_pause() {
    let pool = Pool::start(2);
    let [_first, mut client] = pool.connect();
    for _ in 0..3 {
        for _ in 1..LENDING_THRESHOLD {
            assert_eq!(client.thread_of(SMALL_BYTES_MAX), 1);
        }
        assert_eq!(client.thread_of(LARGE), 1);
    }
    // Repeat more than `LENT_MAX` times, to show that loans are released.
    for _ in 0..=LENT_MAX {
        assert_eq!(client.settle(), 0);
        assert_eq!([LARGE, LARGE].map(|bytes| client.thread_of(bytes)), [0, 1]);
    }
    assert_eq!(client.settle(), 0);
    std::thread::sleep(Duration::from_secs(PARK_DELAY_S + 3));
    assert_eq!(client.thread_of(0), 1);
}

#[test]
fn lending_is_capped_and_stops_if_many_connections_are_active() {
    for (are_all_active, lent) in [(false, LENT_MAX), (true, 0)] {
        let pool = Pool::start(2);
        let all = pool.connect::<{ 2 * (LENT_MAX + 1) }>();
        let mut second_thread_clients: Vec<_> = all.into_iter().skip(1).step_by(2).collect();
        if are_all_active {
            assert!(
                second_thread_clients
                    .iter_mut()
                    .all(|one| one.thread_of(0) == 1)
            );
        }
        let threads = second_thread_clients.iter_mut().map(Client::settle);
        assert_eq!(threads.filter(|thread| *thread == 0).count(), lent);
    }
}

#[test]
fn no_request_is_lost_when_a_connection_moves() {
    let pool = Pool::start(2);
    let [_first, mut client] = pool.connect();
    let size = |number: u64| number + if number % 23 == 22 { LARGE } else { 0 };
    let requests: Vec<String> = (0..400).map(size).map(request).collect();
    // Each write extends this many bytes past the end of a request, into a later request.
    for ahead in [1, 7, 19, 30, 1_000] {
        let all = requests.concat();
        let (mut sent, mut needed, mut threads) = (0, 0, Vec::new());
        for (number, request) in (0..).zip(&requests) {
            needed += request.len();
            if sent < needed {
                let end = (needed + ahead).min(all.len());
                client.send(all.get(sent..end).unwrap());
                sent = end;
            }
            let (thread, bytes) = client.receive();
            assert_eq!(bytes, size(number), "{ahead} bytes ahead");
            threads.push(thread);
        }
        threads.dedup();
        assert!(ahead > 19 || threads.len() > 20, "{ahead}: {threads:?}");
    }
}

#[test]
fn connection_with_an_unread_body_closes_instead_of_moving() {
    let pool = Pool::start(2);
    let [_first, mut client] = pool.connect();
    for _ in 1..LENDING_THRESHOLD {
        client.thread_of(0);
    }
    // On another thread, these five bytes would be the start of a request.
    client.send("PUT /5 HTTP/1.1\r\ncontent-length: 5\r\n\r\n");
    assert_eq!(client.receive(), (1, 5));
    assert_eq!(client.0.read_line(&mut String::new()).unwrap(), 0);
}

#[test]
fn lent_connection_does_not_delay_a_stop() {
    let mut pool = Pool::start(2);
    let [_first, mut client] = pool.connect();
    assert_eq!(client.settle(), 0);
    pool.threads.end();
    assert_eq!(client.0.read_line(&mut String::new()).unwrap(), 0);
    assert_eq!(pool.pool.ended.blocking_recv(), None);
}
