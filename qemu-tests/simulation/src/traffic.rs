//! The budget of bytes between zones. Traffic must follow what has changed, not what is stored.

use crate::checks::{SERVICE_TIMEOUT, eventually};
use crate::node::Node;
use crate::workload::{Client, Precondition};
use crate::world::{fail, now, world};
use crate::{event, random};
use std::time::Duration;

const INVARIANT: &str = "traffic stays within its budget";
/// The bytes that an idle node may send each second to each node in another zone, without the
/// headers of TCP and TLS.
const IDLE_BYTES_PER_SECOND: u64 = 300;
/// The longest interval of the frequent background tasks. Even a short period may include them.
const BACKGROUND_INTERVAL: Duration = Duration::from_secs(30);
/// The size of the measured upload.
const UPLOAD_BYTES: u64 = 1 << 20;
/// The time in which a healthy cluster makes the last copy of an acknowledged block.
const COPY_TIME: Duration = Duration::from_secs(2);
/// A node that was slow during the faults is not asked to forward blocks for five minutes.
const FORWARDING_TIMEOUT: Duration = Duration::from_secs(6 * 60);

/// Counts the bytes that some nodes send to other zones.
pub struct Meter {
    since: Duration,
    /// The sender and the receiver of each line, and its count at the start.
    lines: Vec<(&'static Node, &'static Node, u64)>,
}

impl Meter {
    /// Starts to count on the lines between running members, for the chosen senders.
    pub fn start(is_sender: impl Fn(&Node) -> bool) -> Self {
        let mut nodes = world().members();
        nodes.retain(|node| node.is_up());
        let mut lines = Vec::new();
        for from in nodes.iter().filter(|from| is_sender(from)) {
            let others = nodes.iter().filter(|to| to.zone() != from.zone());
            lines.extend(others.map(|to| (*from, *to, sent_bytes(from, to))));
        }
        let since = now();
        Self { since, lines }
    }

    /// Fails the run if `what` has cost more than `allowed_bytes` beyond the idle traffic.
    pub fn check(&self, what: &str, allowed_bytes: u64) {
        if let Err(excess) = self.compare(what, allowed_bytes) {
            fail(INVARIANT, excess);
        }
    }

    fn compare(&self, what: &str, allowed_bytes: u64) -> Result<(), String> {
        let seconds = (now() - self.since + BACKGROUND_INTERVAL).as_secs();
        let budget = allowed_bytes + self.lines.len() as u64 * seconds * IDLE_BYTES_PER_SECOND;
        let (mut total, mut details) = (0, String::new());
        for (from, to, before) in &self.lines {
            let bytes = sent_bytes(from, to) - before;
            total += bytes;
            details += &format!(" {from}>{to} {bytes}");
        }
        let since = self.since.as_secs_f64();
        let text = format!("{what} since {since:.3} s: {total} of {budget} bytes:{details}");
        event!("traffic of {text}");
        if total > budget { Err(text) } else { Ok(()) }
    }
}

fn sent_bytes(from: &Node, to: &Node) -> u64 {
    world().network.line(from, to).sent_bytes.get()
}

/// In a healthy cluster, a large block reaches each node once, and uses a slow uplink once.
pub async fn check_upload() {
    let node = world().any_node();
    let mut others = world().members();
    others.retain(|other| other.zone() != node.zone() && other.shape.capacity_bytes > 0);
    if others.len() < 2 {
        return;
    }
    // The lines follow the first zone of each node.
    let is_slow = world().shape.uplink_bytes_per_ms.is_some()
        && others
            .iter()
            .all(|other| other.shape.zone != node.shape.zone);
    let bucket = random::pick(&world().history.buckets());
    let client = Client::new(node, &bucket, SERVICE_TIMEOUT);
    eventually(INVARIANT, FORWARDING_TIMEOUT, async || {
        let value = world().history.new_value(UPLOAD_BYTES);
        let all = Meter::start(|_| true);
        let uplink = Meter::start(|from| from.zone() == node.zone());
        client.put(0, &value, Precondition::None).await?;
        tokio::time::sleep(COPY_TIME).await;
        let blocks = value.blocks(&bucket);
        let has_copy = |one: &&&Node| world().knowledge.intact_blocks(one).contains(&blocks[0]);
        let copies = others.iter().filter(has_copy).count() as u64;
        all.compare("an upload", copies * UPLOAD_BYTES)?;
        let departures = if is_slow { copies.min(1) } else { copies };
        uplink.compare("an upload from its zone", departures * UPLOAD_BYTES)
    })
    .await;
}
