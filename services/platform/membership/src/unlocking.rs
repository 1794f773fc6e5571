//! Unlocks encrypted disks with the help of members in other zones. It performs no I/O.
//!
//! A node wraps its volume key with one *share* for each *helper*. The share is a hash of the
//! node's key and of an X25519 exchange between the helper's gossip key and a random secret. The
//! node keeps only the public point of that secret, so only the helper can compute the share again,
//! and it does so only for the node that has authenticated the request.
//!
//! A helper may have missed a revocation. So it first asks the other members for theirs.

use crate::datagram_cipher::{SENDER_BYTES, sender_of};
use curve25519_dalek::montgomery::MontgomeryPoint;
use protocol::cluster::{NodeEntry, NodeKey, NodeStatus, Roster};
use protocol::encryption::{Challenge, Share};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Distinguishes these messages from those of SWIM, which begin with the sender's key.
const PREFIX: &[u8] = b"trousseau unlock";
/// The contexts of BLAKE3's key derivation. They must never change, or no disk would unlock.
const SHARE_CONTEXT: &str = "trousseau 2026 unlock share";
const MASK_CONTEXT: &str = "trousseau 2026 unlock mask";
/// Requests and inquiries are repeated at least once a second, but no more often than this.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long a helper waits for members that do not respond to its inquiry.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it waits after its start, or if none responds, because it may have no links yet.
const LINK_TIMEOUT: Duration = Duration::from_secs(30);

type Point = [u8; 32];

/// A message between two members. New variants go to the end.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// From a locked node to a helper.
    Request(Request),
    /// The share, masked for the request's ephemeral key. A thief who has recorded the datagram and
    /// has the node's gossip key still cannot read it.
    Share { ephemeral: Point, masked: Share },
    /// Asks for a [`Report`].
    Inquiry(Stamp),
    /// The response to an inquiry.
    Report(Report),
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Request {
    point: Point,
    ephemeral: Point,
}

/// Says when an inquiry was sent, so that a replayed report does not count as new.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    /// The ephemeral key of the process.
    process: Point,
    uptime: Duration,
}

/// The former members in a member's roster. Keys are abbreviated, so that all fit in a datagram.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    stamp: Stamp,
    version: u64,
    former: Vec<([u8; SENDER_BYTES], NodeStatus)>,
}

impl Message {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = PREFIX.to_vec();
        postcard::to_extend(self, &mut bytes).map_or_else(|_| Vec::new(), |()| bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(PREFIX)?).ok()
    }
}

impl Report {
    fn has(&self, key: &NodeKey, status: NodeStatus) -> bool {
        self.former.contains(&(sender_of(key), status))
    }

    /// A revocation is final, but a node that has left may have joined again.
    fn excludes(&self, key: &NodeKey, own: &Roster) -> bool {
        self.has(key, NodeStatus::Revoked)
            || (self.has(key, NodeStatus::Left) && self.version > own.version)
    }
}

/// The members that may unlock the node `own`: those in other zones. None if it is not a member.
pub fn helpers_of<'a>(own: &NodeKey, roster: &'a Roster) -> impl Iterator<Item = &'a NodeEntry> {
    let zone = roster.member(own).map(|own| &own.zone);
    roster
        .members()
        .filter(move |other| zone.is_some_and(|zone| *zone != other.zone))
}

/// Creates a share that `helper` can compute for the node `own`, without contacting it. `random`
/// and the share must be discarded. `None` if the helper's key is invalid.
pub fn enrol(own: &NodeKey, helper: &NodeEntry, random: [u8; 32]) -> Option<(Challenge, Share)> {
    let point = MontgomeryPoint::mul_base_clamped(random).to_bytes();
    let share = derive(SHARE_CONTEXT, random, helper.gossip_key.0, own, &point)?;
    let helper = helper.key;
    Some((Challenge { helper, point }, share))
}

/// Hashes an X25519 exchange for `node`. `None` for a point of small order.
fn derive(
    context: &str,
    secret: [u8; 32],
    public: Point,
    node: &NodeKey,
    point: &Point,
) -> Option<Share> {
    let shared = MontgomeryPoint(public).mul_clamped(secret).to_bytes();
    let material = [shared, node.0, *point].concat();
    (shared != [0; 32]).then(|| Share(blake3::derive_key(context, &material)))
}

fn xor(Share(mut share): Share, mask: Share) -> Share {
    for (byte, mask) in share.iter_mut().zip(mask.0) {
        *byte ^= mask;
    }
    Share(share)
}

/// Both sides of the protocol: a locked node is a helper, too.
pub(crate) struct Unlocking {
    own: NodeKey,
    gossip_secret: [u8; 32],
    ephemeral_secret: [u8; 32],
    ephemeral: Point,
    /// What this node requests; empty unless it is locked.
    challenges: Vec<Challenge>,
    /// The latest request of each member, and the uptime at its first one.
    requests: BTreeMap<NodeKey, (Request, Duration)>,
    /// The latest report of each member.
    reports: BTreeMap<NodeKey, Report>,
    /// The last refusal that was logged for each member.
    refusals: BTreeMap<NodeKey, String>,
    started: Instant,
    next_tick: Instant,
    /// The messages to send.
    pub(crate) outgoing: Vec<(NodeKey, Message)>,
    /// The shares that helpers have sent, for init.
    pub(crate) shares: Vec<Share>,
}

impl Unlocking {
    pub(crate) fn new(
        own: NodeKey,
        gossip_secret: [u8; 32],
        random: [u8; 32],
        challenges: Vec<Challenge>,
        now: Instant,
    ) -> Self {
        Self {
            own,
            gossip_secret,
            ephemeral_secret: random,
            ephemeral: MontgomeryPoint::mul_base_clamped(random).to_bytes(),
            challenges,
            requests: BTreeMap::new(),
            reports: BTreeMap::new(),
            refusals: BTreeMap::new(),
            started: now,
            next_tick: now,
            outgoing: Vec::new(),
            shares: Vec::new(),
        }
    }

    /// Handles a message that `sender` has authenticated.
    pub(crate) fn receive(
        &mut self,
        sender: NodeKey,
        message: Message,
        roster: &Roster,
        now: Instant,
    ) {
        match message {
            Message::Request(request) => {
                let first = (request, now - self.started);
                self.requests.entry(sender).or_insert(first).0 = request;
            }
            Message::Share { ephemeral, masked } if ephemeral == self.ephemeral => {
                let share = self.unmask(&sender, masked, roster);
                self.shares.extend(share);
            }
            Message::Inquiry(stamp) => {
                let former = roster.nodes.iter();
                let former = former.filter(|node| node.standing != NodeStatus::Member);
                let report = Report {
                    stamp,
                    version: roster.version,
                    former: Vec::from_iter(former.map(|one| (sender_of(&one.key), one.standing))),
                };
                self.outgoing.push((sender, Message::Report(report)));
            }
            Message::Report(report)
                if report.stamp.process == self.ephemeral
                    && !self.has_reported_since(&sender, report.stamp.uptime) =>
            {
                self.reports.insert(sender, report);
            }
            Message::Share { .. } | Message::Report(_) => {}
        }
    }

    /// Answers the requests that are due, and repeats requests and inquiries. `is_old` says whether
    /// a member runs a release without this protocol.
    pub(crate) fn tick(
        &mut self,
        roster: &Roster,
        is_old: impl Fn(&NodeKey) -> bool,
        now: Instant,
    ) {
        if now < self.next_tick {
            return;
        }
        self.next_tick = now + RETRY_DELAY;
        let (uptime, ephemeral) = (now - self.started, self.ephemeral);
        for &Challenge { helper, point } in &self.challenges {
            let request = Request { point, ephemeral };
            self.outgoing.push((helper, Message::Request(request)));
        }
        let mut asked = self.unconfirmed(roster, None);
        for (node, (request, since)) in std::mem::take(&mut self.requests) {
            if let Some(why) = self.refusal(&node, roster, &is_old) {
                if self.refusals.insert(node, why.clone()).as_ref() != Some(&why) {
                    runtime::warn!("refused to unlock {}: {why}", roster.name_of(&node));
                }
                continue;
            }
            // An old member never reports. Waiting for it gives the roster time to catch up.
            let witnesses = self.others(roster).filter(|other| *other != node);
            let (reported, silent): (Vec<_>, Vec<_>) =
                witnesses.partition(|other| self.has_reported_since(other, since));
            let timeout = if reported.is_empty() {
                LINK_TIMEOUT
            } else {
                INQUIRY_TIMEOUT
            };
            if silent.is_empty() || uptime >= LINK_TIMEOUT.max(since + timeout) {
                runtime::info!("helping {} to unlock its disk", roster.name_of(&node));
                let share = self.answer(&node, request);
                self.outgoing.extend(share.map(|share| (node, share)));
            } else {
                asked.extend(silent);
                self.requests.insert(node, (request, since));
            }
        }
        asked.sort();
        asked.dedup();
        let process = self.ephemeral;
        let inquiry = |to| (to, Message::Inquiry(Stamp { process, uptime }));
        self.outgoing.extend(asked.into_iter().map(inquiry));
    }

    /// The other members that have not confirmed each revocation in the roster, and that of `also`.
    pub(crate) fn unconfirmed(&self, roster: &Roster, also: Option<NodeKey>) -> Vec<NodeKey> {
        let nodes = roster.nodes.iter();
        let revoked = nodes.filter(|node| node.standing == NodeStatus::Revoked);
        let revoked = Vec::from_iter(revoked.map(|node| node.key).chain(also));
        let has_confirmed = |member: &NodeKey| {
            let report = self.reports.get(member);
            let knows = |key| report.is_some_and(|report| report.has(key, NodeStatus::Revoked));
            revoked.contains(member) || revoked.iter().all(knows)
        };
        Vec::from_iter(self.others(roster).filter(|one| !has_confirmed(one)))
    }

    fn others(&self, roster: &Roster) -> impl Iterator<Item = NodeKey> {
        let keys = roster.members().map(|node| node.key);
        keys.filter(|key| *key != self.own)
    }

    fn has_reported_since(&self, member: &NodeKey, uptime: Duration) -> bool {
        let report = self.reports.get(member);
        report.is_some_and(|report| report.stamp.uptime >= uptime)
    }

    /// Why `node` gets no share. A report never changes the roster, or any member could revoke all
    /// others.
    fn refusal(
        &self,
        node: &NodeKey,
        roster: &Roster,
        is_old: impl Fn(&NodeKey) -> bool,
    ) -> Option<String> {
        if helpers_of(node, roster).all(|helper| helper.key != self.own) {
            return Some("it is not a member in another zone".into());
        }
        // A locked node has no metadata, so it cannot learn what only an old member knows.
        if !self.challenges.is_empty() && self.others(roster).any(|other| is_old(&other)) {
            return Some("this node is locked, and cannot ask members of release 0.2".into());
        }
        let excludes = |other: &NodeKey| {
            let report = self.reports.get(other);
            report.is_some_and(|report| report.excludes(node, roster))
        };
        let witness = roster.name_of(&self.others(roster).find(excludes)?);
        Some(format!("{witness} reports that it is no longer a member"))
    }

    fn answer(&self, node: &NodeKey, Request { point, ephemeral }: Request) -> Option<Message> {
        let share = derive(SHARE_CONTEXT, self.gossip_secret, point, node, &point)?;
        let mask = derive(MASK_CONTEXT, self.gossip_secret, ephemeral, node, &point)?;
        let masked = xor(share, mask);
        Some(Message::Share { ephemeral, masked })
    }

    fn unmask(&self, helper: &NodeKey, masked: Share, roster: &Roster) -> Option<Share> {
        let challenge = self.challenges.iter().find(|one| one.helper == *helper)?;
        let (secret, public) = (self.ephemeral_secret, roster.member(helper)?.gossip_key.0);
        let mask = derive(MASK_CONTEXT, secret, public, &self.own, &challenge.point)?;
        Some(xor(masked, mask))
    }
}

#[cfg(test)]
mod tests;
