//! Makes SWIM's routine probes cheap. A full ping names both members with their addresses and
//! services, and travels both by UDP and on the bus's path.
//!
//! So a ping is first sent in a *short form*, in which a hash replaces the two identities: by UDP,
//! then on the bus's path, and only then in full. The acknowledgement has the form and the
//! transport of its ping.

use crate::identity::NodeId;
use foca::{Header, Message};
use protocol::cluster::NodeKey;
use protocol::release;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How long one form of a ping waits for its acknowledgement. All three precede indirect probes.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// How a datagram travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    /// By UDP, unless the member has no usable address.
    Udp,
    Bus,
    /// Twice, because either may be blocked.
    Both,
}

/// A message for another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Outgoing {
    pub(crate) to: NodeKey,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) message: Vec<u8>,
    pub(crate) transport: Transport,
}

/// Translates between foca's messages and those on the network.
#[derive(Default)]
pub(crate) struct Probes {
    /// The remaining forms of the unacknowledged ping, with their times. The next one is last.
    retries: Vec<(Instant, Outgoing)>,
    /// The members whose short ping awaits its acknowledgement, and how that ping arrived.
    short_pings: BTreeMap<NodeKey, Transport>,
}

impl Probes {
    /// Returns the form in which to send a message of foca now.
    pub(crate) fn send(&mut self, full: Outgoing, now: Instant) -> Outgoing {
        let Some((header, message)) = shorten(&full.message) else {
            return full;
        };
        let short = |transport| Outgoing {
            message: message.clone(),
            transport,
            ..full
        };
        match header.message {
            Message::Ping(_) if release::of_version(&header.dst.version) >= release::V0_4 => {
                self.retries = vec![
                    (now + 2 * RETRY_DELAY, full.clone()),
                    (now + RETRY_DELAY, short(Transport::Bus)),
                ];
                short(Transport::Udp)
            }
            Message::Ack(_) => self.short_pings.remove(&full.to).map(short).unwrap_or(full),
            _ => full,
        }
    }

    /// Returns the full form of an authentic message from the member `known` to `own`. `None` for
    /// a short form that is invalid, or that stands for other identities.
    pub(crate) fn receive(
        &mut self,
        sender: NodeKey,
        (known, own): (Option<&NodeId>, &NodeId),
        message: &[u8],
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let is_short = message.first() == Some(&marker(&sender));
        let full = match is_short {
            true => expand(known?, own, message)?,
            false => message.to_vec(),
        };
        match postcard::from_bytes::<Header<NodeId>>(&full).map(|header| header.message) {
            Ok(Message::Ping(_)) if is_short => _ = self.short_pings.insert(sender, transport),
            Ok(Message::Ping(_)) => _ = self.short_pings.remove(&sender),
            Ok(Message::Ack(_)) => self.retries.retain(|(_, ping)| ping.to != sender),
            _ => {}
        }
        Some(full)
    }

    /// The time of the next retry.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.retries.last().map(|(at, _)| *at)
    }

    /// The next form of the unacknowledged ping, if it is due.
    pub(crate) fn take_retry(&mut self, now: Instant) -> Option<Outgoing> {
        Some(self.retries.pop_if(|(at, _)| *at <= now)?.1)
    }
}

/// The first byte of a short form. A full message begins with its sender's key.
fn marker(NodeKey([first, ..]): &NodeKey) -> u8 {
    !first
}

/// The bytes that stand for these identities in a short form.
fn prefix(from: &NodeId, to: &NodeId) -> Option<Vec<u8>> {
    let hash = blake3::hash(&postcard::to_vec(&(from, to)).ok()?);
    let [a, b, c, d, ..] = *hash.as_bytes();
    Some(vec![marker(&from.key), a, b, c, d])
}

/// The header and the short form of a full message.
fn shorten(full: &[u8]) -> Option<(Header<NodeId>, Vec<u8>)> {
    let (header, updates) = postcard::take_from_bytes::<Header<NodeId>>(full).ok()?;
    let kept = (header.src_incarnation, &header.message);
    let mut short = prefix(&header.src, &header.dst)?;
    postcard::to_extend(&kept, &mut short).ok()?;
    short.extend_from_slice(updates);
    Some((header, short))
}

fn expand(from: &NodeId, to: &NodeId, short: &[u8]) -> Option<Vec<u8>> {
    let rest = short.strip_prefix(prefix(from, to)?.as_slice())?;
    let ((src_incarnation, message), updates) = postcard::take_from_bytes(rest).ok()?;
    let header = Header {
        src: from.clone(),
        src_incarnation,
        dst: to.clone(),
        message,
    };
    Some([postcard::to_vec(&header).ok()?.as_slice(), updates].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use Transport::{Both, Bus, Udp};
    use proptest::prelude::*;

    fn id(number: u8, starts: u64, version: &str) -> NodeId {
        NodeId::new(NodeKey([number; 32]), starts, version, "metadata")
    }

    fn full(from: &NodeId, to: &NodeId, message: Message<NodeId>) -> Outgoing {
        let header = Header {
            src: from.clone(),
            src_incarnation: 3,
            dst: to.clone(),
            message,
        };
        Outgoing {
            to: to.key,
            address: None,
            message: postcard::to_vec(&(header, [0_u8; 2])).unwrap(),
            transport: Both,
        }
    }

    /// The transports of all messages of one probe. The target runs `version`, and knows the
    /// prober from its start `known_start` of 2.
    fn probe(version: &str, known_start: u64, has_udp: bool) -> Vec<Transport> {
        let (a, known, b) = (
            id(1, 2, "0.4.0"),
            id(1, known_start, "0.4.0"),
            id(2, 1, version),
        );
        let (ping, ack) = (
            full(&a, &b, Message::Ping(7)),
            full(&b, &a, Message::Ack(7)),
        );
        let (mut prober, mut target, now) = (Probes::default(), Probes::default(), Instant::now());
        let (mut next, mut all) = (Some(prober.send(ping.clone(), now)), Vec::new());
        while let Some(sent) = next {
            all.push(sent.clone());
            if (has_udp || sent.transport != Udp)
                && let Some(got) =
                    target.receive(a.key, (Some(&known), &b), &sent.message, sent.transport)
            {
                assert_eq!(got, ping.message);
                let reply = target.send(ack.clone(), now);
                let got = prober.receive(b.key, (Some(&b), &a), &reply.message, reply.transport);
                assert_eq!(got.as_ref(), Some(&ack.message));
                all.push(reply);
            }
            assert_eq!(prober.take_retry(now), None);
            next = prober.deadline().and_then(|at| prober.take_retry(at));
        }
        assert!(
            all.iter()
                .all(|one| (one.message.len() == 10) == (one.transport != Both))
        );
        all.iter().map(|one| one.transport).collect()
    }

    #[test]
    fn probe_uses_the_cheapest_form_that_works() {
        assert_eq!(probe("0.4.0", 2, true), [Udp, Udp]);
        assert_eq!(probe("0.4.0", 2, false), [Udp, Bus, Bus]);
        assert_eq!(probe("0.4.0", 1, true), [Udp, Bus, Both, Both]);
        assert_eq!(probe("0.3.0", 2, true), [Both, Both]);
    }

    proptest! {
        #[test]
        fn short_form_cannot_name_other_identities(rest in prop::collection::vec(0..12_u8, 0..80)) {
            let (a, b) = (id(1, 1, "0.4.0"), id(2, 1, "0.4.0"));
            let short = [prefix(&a, &b).unwrap(), rest].concat();
            prop_assert_eq!(expand(&id(1, 2, "0.4.0"), &b, &short), None);
            if let Some(full) = expand(&a, &b, &short) {
                let header = shorten(&full).unwrap().0;
                prop_assert_eq!((header.src, header.dst), (a, b));
            }
        }
    }
}
