//! A fake bus, a fake metadata with pending events, and webhooks whose behaviour a test chooses.

use crate::alerts::{AlertTiming, Alerts};
use crate::delivery::{Delivery, Timing};
use crate::receivers::{Receiver, ReceiverSettings, Target};
use outside::Tls;
use protocol::Channel;
use protocol::bus::{BusError, Connect, ConnectAnswer, ConnectCall};
use protocol::metadata::{
    Answer, Call, EVENTS_PAGE_MAX, Event, EventId, EventKind, Metadata, MetadataError, Operation,
    Reply,
};
use protocol::monitor::{self, Finding, Findings, ReportAnswer, Reports};
use protocol::wire::{self, Conversation, Numbered};
use runtime::{AsyncChannel, Bus, Link};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with};
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// No test may depend on these values; a test shortens only the timeout that it tests.
pub(super) fn timing() -> Timing {
    Timing {
        poll_interval: Duration::from_millis(5),
        first_poll_interval: Duration::from_millis(5),
        backoff: Duration::from_millis(2),
        backoff_max: Duration::from_millis(20),
        response_timeout: Duration::from_secs(120),
        drain_timeout: Duration::from_secs(120),
        removal_interval: Duration::from_secs(1),
    }
}

/// The state of the fake metadata and the fake bus.
#[derive(Default)]
pub(super) struct Fixture {
    /// Pending events, by webhook.
    waiting: RefCell<BTreeMap<String, BTreeMap<EventId, Event>>>,
    /// How many NextEvents calls metadata has received.
    pub(super) polls: Cell<u32>,
    /// How many ForgetEvents calls metadata has received.
    pub(super) removals: Cell<u32>,
    /// The number of upcoming calls that metadata executes but does not respond to: it closes the
    /// connection instead.
    pub(super) hang_ups: Cell<u32>,
    addresses: RefCell<BTreeMap<String, SocketAddr>>,
    /// Another notifier has the duty to deliver.
    pub(super) another_delivers: Cell<bool>,
    /// The note of the duty. An empty one does not replace it.
    pub(super) note: RefCell<String>,
    pub(super) lacks_quorum: Cell<bool>,
    /// How many connections to webhooks the bus was asked for.
    pub(super) connects: Cell<u32>,
}

impl Fixture {
    /// Adds a webhook and `count` pending events in each of `shards`.
    pub(super) fn add_webhook(&self, name: &str, address: SocketAddr, shards: u32, count: u64) {
        self.addresses.borrow_mut().insert(name.into(), address);
        for (shard, number) in (0..shards).flat_map(|shard| (0..count).map(move |n| (shard, n))) {
            self.add_event(name, EventId { shard, number });
        }
    }

    pub(super) fn add_event(&self, name: &str, id: EventId) {
        let event = Event {
            kind: EventKind::Put,
            rule: "rule".into(),
            bucket: "bucket".into(),
            key: format!("{}/{}", id.shard, id.number),
            version: None,
            created: Some((id.number, "etag".into())),
            at_ms: 0,
        };
        let mut waiting = self.waiting.borrow_mut();
        waiting.entry(name.into()).or_default().insert(id, event);
    }

    pub(super) fn pending(&self, name: &str) -> usize {
        self.waiting.borrow().get(name).map_or(0, BTreeMap::len)
    }

    /// Starts a delivery loop for one webhook with these credentials (`-`: none).
    pub(super) fn start(
        self: &Rc<Self>,
        name: &str,
        credentials: &str,
        timing: Timing,
    ) -> JoinHandle<()> {
        let Receiver::Webhook(webhook) = receiver(name, credentials) else {
            panic!("not a webhook")
        };
        let tls = Tls::new("").unwrap();
        let bus = self.bus();
        let metadata = Rc::new(Link::new(bus.clone(), "metadata"));
        let delivery = Delivery::new(webhook, "us-east-1", (bus, tls), metadata, 1, timing);
        tokio::task::spawn_local(delivery.run())
    }

    /// The alerts to one webhook. The monitor always has one finding.
    pub(super) fn alerts(self: &Rc<Self>, name: &str, delays: AlertTiming) -> Alerts {
        let bus = self.bus();
        let metadata = Rc::new(Link::new(bus.clone(), "metadata"));
        let network = (bus, Tls::new("").unwrap());
        Alerts::new(receiver(name, "-"), network, metadata, 1, timing(), delays)
    }

    fn bus(self: &Rc<Self>) -> Bus {
        let fixture = self.clone();
        let channel = serve::<Connect>(move |call| {
            let opened = |socket: OwnedFd| (Some(Ok(ConnectAnswer::Opened)), Some(socket));
            match call {
                ConnectCall::Open { service, .. } if service == "metadata" => {
                    opened(fixture.metadata().into_socket())
                }
                ConnectCall::Open { service, .. } if service == monitor::SERVICE => {
                    opened(serve::<Reports>(|_| (Some(report()), None)).into_socket())
                }
                ConnectCall::Dial { kind, name } if kind == "webhook" => {
                    fixture.connects.set(fixture.connects.get() + 1);
                    let address = fixture.addresses.borrow()[&name];
                    opened(dial(address))
                }
                _ => (Some(Err(BusError::Denied)), None),
            }
        });
        Bus::new(channel).unwrap()
    }

    fn metadata(self: &Rc<Self>) -> Channel {
        let fixture = self.clone();
        serve::<Metadata>(move |call: Call| {
            let result = match fixture.lacks_quorum.get() {
                true => Err(MetadataError::NoQuorum),
                false => Ok(fixture.answer(call.operation)),
            };
            let left = fixture.hang_ups.get();
            fixture.hang_ups.set(left.saturating_sub(1));
            let answer = Answer {
                revision: 1,
                result,
            };
            ((left == 0).then_some(answer), None)
        })
    }

    fn answer(&self, operation: Operation) -> Reply {
        let mut all = self.waiting.borrow_mut();
        match operation {
            Operation::NextEvents { webhook } => {
                self.polls.set(self.polls.get() + 1);
                let waiting = all.entry(webhook).or_default();
                let events = waiting.iter().take(EVENTS_PAGE_MAX);
                let events = events.map(|(id, event)| (*id, event.clone()));
                Reply::Events {
                    events: events.collect(),
                    lost: 0,
                }
            }
            Operation::ForgetEvents { webhook, events } => {
                assert!(!events.is_empty() && events.len() <= EVENTS_PAGE_MAX);
                self.removals.set(self.removals.get() + 1);
                let delivered = |id: &EventId| {
                    let mut events = events.iter();
                    events.any(|last| last.shard == id.shard && id.number <= last.number)
                };
                all.entry(webhook)
                    .or_default()
                    .retain(|id, _| !delivered(id));
                Reply::Done
            }
            Operation::TakeDuty { note, .. } => {
                let held = !self.another_delivers.get();
                if held && !note.is_empty() {
                    self.note.replace(note);
                }
                let note = self.note.borrow().clone();
                Reply::Duty { held, note }
            }
            other => panic!("unexpected operation {other:?}"),
        }
    }
}

fn receiver(name: &str, credentials: &str) -> Receiver {
    let settings = ReceiverSettings {
        name: name.into(),
        host: "hook.example:81".into(),
        target: Target::Http("/events?a=b".into()),
        credentials: (credentials != "-").then(|| credentials.into()),
    };
    Receiver::new(&settings).unwrap()
}

fn report() -> ReportAnswer {
    ReportAnswer::Findings(Findings {
        node: "n1".into(),
        summary: String::new(),
        findings: vec![Finding {
            level: "degraded".into(),
            what: "The application is not serving.".into(),
            todo: String::new(),
            subject: "application".into(),
        }],
        is_incomplete: false,
    })
}

/// Serves a conversation; closes the connection when `answer` returns `None`.
fn serve<C: Conversation>(
    answer: impl Fn(C::Call) -> (Option<C::Answer>, Option<OwnedFd>) + 'static,
) -> Channel {
    let (ours, theirs) = Channel::pair().unwrap();
    let channel = AsyncChannel::new(ours).unwrap();
    tokio::task::spawn_local(async move {
        let take = wire::take::<C, Numbered<C::Call>>;
        while let Some((calls, _)) = channel.receive_messages(take).await.unwrap() {
            for Numbered { id, body } in calls {
                let (Some(body), descriptor) = answer(body) else {
                    return;
                };
                let bytes = wire::encode::<C>(&Numbered { id, body }).unwrap();
                let lent: Vec<_> = descriptor.iter().map(AsFd::as_fd).collect();
                channel.send(&bytes, &lent).await.unwrap();
            }
        }
    });
    theirs
}

/// Connects as the bus does.
fn dial(address: SocketAddr) -> OwnedFd {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, flags, None).unwrap();
    match connect(&socket, &address) {
        Ok(()) | Err(Errno::INPROGRESS) => socket,
        Err(errno) => panic!("{errno}"),
    }
}

/// How a webhook reacts to a request.
#[derive(Clone, Copy)]
pub(super) enum Behaviour {
    /// Responds with this status; 2xx counts as accepted.
    Status(u16),
    /// Responds 200 after a delay.
    Delayed(Duration),
    /// Responds 200, then closes the connection without `Connection: close`.
    CloseAfterResponse,
    /// Closes the connection without a response.
    CloseWithoutResponse,
    /// Responds 200 with an endless body.
    EndlessBody,
    /// Never responds, and keeps the connection open.
    NoResponse,
}

/// A request as it arrived.
#[derive(Debug, Clone)]
pub(super) struct ReceivedRequest {
    pub(super) head: String,
    pub(super) body: Value,
}

impl ReceivedRequest {
    pub(super) fn key(&self) -> String {
        self.body["Records"][0]["s3"]["object"]["key"]
            .as_str()
            .unwrap()
            .to_owned()
    }
}

/// An HTTP server; the test chooses its reaction to each request by the request's number.
pub(super) struct WebhookServer {
    pub(super) address: SocketAddr,
    pub(super) accepted: Rc<RefCell<Vec<ReceivedRequest>>>,
    /// All requests, accepted or not.
    pub(super) requests: Rc<Cell<usize>>,
    pub(super) connections: Rc<Cell<usize>>,
}

impl WebhookServer {
    pub(super) async fn start(behaviour: impl Fn(usize) -> Behaviour + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self {
            address: listener.local_addr().unwrap(),
            accepted: Rc::default(),
            requests: Rc::default(),
            connections: Rc::default(),
        };
        let (accepted, requests) = (server.accepted.clone(), server.requests.clone());
        let connections = server.connections.clone();
        let behaviour = Rc::new(behaviour);
        tokio::task::spawn_local(async move {
            while let Ok((stream, _)) = listener.accept().await {
                connections.set(connections.get() + 1);
                let (behaviour, accepted, requests) =
                    (behaviour.clone(), accepted.clone(), requests.clone());
                tokio::task::spawn_local(async move {
                    let _ = serve_connection(stream, &*behaviour, &accepted, &requests).await;
                });
            }
        });
        server
    }

    /// Waits until this many requests were accepted.
    pub(super) async fn wait_for_accepted(&self, count: usize) {
        while self.accepted.borrow().len() < count {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    pub(super) fn keys(&self) -> Vec<String> {
        self.accepted
            .borrow()
            .iter()
            .map(ReceivedRequest::key)
            .collect()
    }
}

async fn serve_connection(
    mut stream: TcpStream,
    behaviour: &dyn Fn(usize) -> Behaviour,
    accepted: &RefCell<Vec<ReceivedRequest>>,
    count: &Cell<usize>,
) -> std::io::Result<()> {
    loop {
        let Some(received) = request(&mut stream).await? else {
            return Ok(());
        };
        let behaviour = behaviour(count.get());
        count.set(count.get() + 1);
        if matches!(
            behaviour,
            Behaviour::Status(200..=299)
                | Behaviour::Delayed(_)
                | Behaviour::CloseAfterResponse
                | Behaviour::EndlessBody
        ) {
            accepted.borrow_mut().push(received);
        }
        match behaviour {
            Behaviour::Status(status) => {
                let rest = if status == 204 {
                    "\r\n"
                } else {
                    "content-length: 5\r\n\r\nhello"
                };
                let answer = format!("HTTP/1.1 {status} x\r\n{rest}");
                stream.write_all(answer.as_bytes()).await?;
            }
            Behaviour::Delayed(after) => {
                tokio::time::sleep(after).await;
                stream
                    .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
                    .await?;
            }
            Behaviour::CloseAfterResponse => {
                return stream
                    .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
                    .await;
            }
            Behaviour::CloseWithoutResponse => return Ok(()),
            Behaviour::EndlessBody => {
                stream
                    .write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
                    .await?;
                loop {
                    stream.write_all(b"5\r\nhello\r\n").await?;
                }
            }
            Behaviour::NoResponse => {
                // Returns when the client closes the connection.
                let _ = stream.read(&mut [0]).await?;
                return Ok(());
            }
        }
    }
}

async fn request(stream: &mut TcpStream) -> std::io::Result<Option<ReceivedRequest>> {
    let mut bytes = Vec::new();
    let end = loop {
        if let Some(at) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
            break at + 4;
        }
        if stream.read_buf(&mut bytes).await? == 0 {
            return Ok(None);
        }
    };
    let head = String::from_utf8(bytes[..end].to_vec()).unwrap();
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let length: usize = length.unwrap().parse().unwrap();
    while bytes.len() < end + length {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Ok(None);
        }
    }
    assert_eq!(bytes.len(), end + length, "one request at a time");
    let body = serde_json::from_slice(&bytes[end..]).unwrap();
    Ok(Some(ReceivedRequest { head, body }))
}
