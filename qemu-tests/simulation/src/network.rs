//! The simulated network. It carries byte streams as TCP does: in order and without loss, but with
//! any delay, until the connection breaks.

use crate::node::Node;
use crate::random;
use crate::world::world;
use protocol::copies::Copies;
use protocol::peers::Peers;
use protocol::stream::Frames;
use protocol::wire::{self, Conversation, Numbered};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// A connection breaks after this long without a working line (the bus's TCP_USER_TIMEOUT).
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(20);
/// The round trips of TCP, TLS and the buses before a connection is ready.
const HANDSHAKE_ROUND_TRIPS: u32 = 3;
/// The largest piece of a stream that travels as a unit.
const PIECE_BYTES_MAX: usize = 32 << 10;

/// One direction between two nodes. Call [`Network::notify`] after changing `cuts` or `resets`.
#[derive(Default)]
pub struct Line {
    /// The number of faults that block the line.
    pub cuts: Cell<u32>,
    /// Incrementing it breaks the connections that were opened in this direction.
    pub resets: Cell<u32>,
    /// The additional delay.
    pub delay_ms: Cell<u64>,
    /// The bandwidth, which all connections share; `None`: unlimited.
    pub bytes_per_ms: Cell<Option<u64>>,
    /// The bytes that all connections have sent so far.
    pub sent_bytes: Cell<u64>,
    busy_until: Cell<Option<Instant>>,
}

/// All lines.
#[derive(Default)]
pub struct Network {
    lines: RefCell<BTreeMap<(usize, usize), Rc<Line>>>,
    /// When the uplink of each zone has sent all that is queued.
    uplinks: RefCell<BTreeMap<&'static str, Instant>>,
    changed: watch::Sender<()>,
}

impl Network {
    /// The line from one node to another.
    pub fn line(&self, from: &Node, to: &Node) -> Rc<Line> {
        self.lines
            .borrow_mut()
            .entry((from.index, to.index))
            .or_default()
            .clone()
    }

    /// Makes all connections check their lines and nodes again.
    pub fn notify(&self) {
        self.changed.send_replace(());
    }

    async fn wait_until(&self, condition: impl Fn() -> bool) {
        let _ = self.changed.subscribe().wait_for(|()| condition()).await;
    }

    fn latency(&self, from: &Node, to: &Node) -> Duration {
        let is_near = from.shape.zone == to.shape.zone;
        let usual_ms = if is_near { 0 } else { world().shape.latency_ms };
        let ms = usual_ms + self.line(from, to).delay_ms.get();
        random::duration(ms..=ms + ms / 4 + 1)
    }

    /// Queues bytes on the uplink of the sender's first zone, and returns when the last one has left.
    fn use_uplink(&self, from: &'static Node, to: &Node, bytes: usize) -> Instant {
        let (rate, now) = (world().shape.uplink_bytes_per_ms, Instant::now());
        let Some(rate) = rate.filter(|_| from.shape.zone != to.shape.zone) else {
            return now;
        };
        let mut uplinks = self.uplinks.borrow_mut();
        let busy_until = uplinks.entry(&from.shape.zone).or_insert(now);
        *busy_until = now.max(*busy_until) + transmission_time(bytes, rate);
        *busy_until
    }

    /// Waits as long as opening a connection takes.
    pub(crate) async fn handshake(&self, from: &Node, to: &Node) {
        for _ in 0..HANDSHAKE_ROUND_TRIPS {
            self.wait_until(|| world().knowledge.has_route(from, to))
                .await;
            sleep(self.latency(from, to) + self.latency(to, from)).await;
        }
    }

    /// Carries the bytes between a client's and a server's socket.
    pub(crate) fn carry(
        &'static self,
        (client, near): (&'static Node, StdUnixStream),
        (server, far): (&'static Node, StdUnixStream),
        conversation: &str,
    ) {
        let conversation = conversation.to_owned();
        let (client, server) = (End::of(client), End::of(server));
        tokio::task::spawn_local(async move {
            let register = |socket| UnixStream::from_std(socket).expect("registering a socket");
            let (mut near, mut far) = (register(near), register(far));
            let ((from_client, to_client), (from_server, to_server)) = (near.split(), far.split());
            let calls = self.pump(
                (client, from_client),
                (server, to_server),
                Printer::new(&conversation, true),
            );
            let answers = self.pump(
                (server, from_server),
                (client, to_client),
                Printer::new(&conversation, false),
            );
            // A separate task, because the pumps wake this one for each message.
            let mut failure = tokio::task::spawn_local(self.wait_for_failure(client, server));
            tokio::select! {
                biased;
                _ = &mut failure => {}
                _ = futures_util::future::join(calls, answers) => failure.abort(),
            }
        });
    }

    /// Returns when the connection breaks.
    async fn wait_for_failure(&self, client: End, server: End) {
        let knowledge = &world().knowledge;
        let line = self.line(client.node, server.node);
        let resets = line.resets.get();
        let is_trusted = || {
            knowledge.trusts(server.node, client.node) && knowledge.trusts(client.node, server.node)
        };
        let was_trusted = is_trusted();
        let has_route = || knowledge.has_route(client.node, server.node);
        let is_reset = || {
            let has_rebooted = has_route() && !(client.is_alive() && server.is_alive());
            has_rebooted || line.resets.get() != resets || (was_trusted && !is_trusted())
        };
        while !is_reset() {
            self.wait_until(|| is_reset() || !has_route()).await;
            let recovered = self.wait_until(|| is_reset() || has_route());
            if timeout(DEAD_PEER_TIMEOUT, recovered).await.is_err() {
                return;
            }
        }
    }

    /// Carries one direction of a connection, until it closes.
    async fn pump(
        &self,
        (from, mut reader): (End, ReadHalf<'_>),
        (to, mut writer): (End, WriteHalf<'_>),
        mut printer: Printer,
    ) {
        let line = self.line(from.node, to.node);
        let mut buffer = vec![0; PIECE_BYTES_MAX];
        // An empty piece is the end of the stream.
        let mut in_flight: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
        let mut is_reading = true;
        loop {
            let due = in_flight.front().map(|(due, _)| *due);
            let arrival = async {
                match due {
                    Some(due) => sleep_until(due).await,
                    None => std::future::pending().await,
                }
                let is_open = || line.cuts.get() == 0 && to.is_alive();
                if !is_open() {
                    self.wait_until(is_open).await;
                }
            };
            tokio::select! {
                biased;
                () = arrival => {
                    let (_, piece) = in_flight.pop_front().expect("a piece is due");
                    world().trace.add(&[&[from.node.index as u8, to.node.index as u8], &piece]);
                    printer.print(from.node, to.node, &piece);
                    if piece.is_empty() || writer.write_all(&piece).await.is_err() {
                        let _ = writer.shutdown().await;
                        return;
                    }
                }
                count = reader.read(&mut buffer), if is_reading => {
                    let piece = &buffer[..count.unwrap_or(0)];
                    is_reading = !piece.is_empty();
                    // A machine without power sends nothing, not even the end of the stream.
                    if from.is_alive() {
                        let left = self.use_uplink(from.node, to.node, piece.len());
                        let left = left.max(line.transmit(piece.len()));
                        let due = left + self.latency(from.node, to.node);
                        in_flight.push_back((due, piece.to_vec()));
                    }
                }
            }
        }
    }
}

impl Line {
    /// Whether bytes are waiting that were sent while the bandwidth was limited.
    pub fn has_queue(&self) -> bool {
        self.busy_until.get() > Some(Instant::now())
    }

    /// Queues bytes, and returns when the last one has left.
    fn transmit(&self, bytes: usize) -> Instant {
        self.sent_bytes.update(|sent| sent + bytes as u64);
        let Some(rate) = self.bytes_per_ms.get() else {
            return Instant::now();
        };
        let start = self
            .busy_until
            .get()
            .map_or(Instant::now(), |until| until.max(Instant::now()));
        let end = start + transmission_time(bytes, rate);
        self.busy_until.set(Some(end));
        end
    }
}

fn transmission_time(bytes: usize, bytes_per_ms: u64) -> Duration {
    Duration::from_micros(bytes as u64 * 1_000 / bytes_per_ms)
}

/// The kernel at one end of a connection.
#[derive(Clone, Copy)]
struct End {
    node: &'static Node,
    powered_since: Option<Duration>,
}

impl End {
    fn of(node: &'static Node) -> Self {
        let powered_since = node.powered_since();
        Self {
            node,
            powered_since,
        }
    }

    fn is_alive(self) -> bool {
        self.powered_since.is_some() && self.powered_since == self.node.powered_since()
    }
}

/// Prints the messages of one direction when they arrive.
struct Printer {
    frames: Frames,
    describe: fn(&[u8], bool) -> String,
    is_call: bool,
}

impl Printer {
    fn new(conversation: &str, is_call: bool) -> Self {
        let describe: fn(&[u8], bool) -> String = match conversation {
            Peers::NAME => describe::<Peers>,
            Copies::NAME => describe::<Copies>,
            _ => |frame, _| format!("{} bytes", frame.len()),
        };
        Self {
            frames: Frames::default(),
            describe,
            is_call,
        }
    }

    fn print(&mut self, from: &Node, to: &Node, piece: &[u8]) {
        let trace = &world().trace;
        if trace.is_printed {
            self.frames.push(piece);
            while let Ok(Some(frame)) = self.frames.next() {
                trace.print(format_args!(
                    "{from} -> {to} {}",
                    (self.describe)(frame, self.is_call)
                ));
            }
        }
    }
}

fn describe<C: Conversation>(frame: &[u8], is_call: bool) -> String {
    let text = match is_call {
        true => wire::take::<C, Numbered<C::Call>>(frame)
            .map(|(call, _)| format!("call {} {:?}", call.id, call.body)),
        false => C::take_answer(frame)
            .map(|(answer, _)| format!("answer {} {:?}", answer.id, answer.body)),
    };
    format!(
        "{} {}",
        C::NAME,
        text.unwrap_or_else(|error| error.to_string())
    )
}
