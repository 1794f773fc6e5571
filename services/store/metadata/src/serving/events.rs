//! Pending notification events: pages through all shards' queues, and removes delivered events.

use crate::error::{refused, unavailable};
use crate::proposer::{Failure, Proposer};
use protocol::metadata::{reply::Events, request::NextEvents};

use metadata_state::{AnyChange, Outcome, PageBudget};
use protocol::metadata::scope::EVENTS;
use protocol::metadata::{EVENTS_PAGE_MAX, Event, EventId, MetadataError, Reply, Request};
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for another node's page of events.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node is not asked after a timeout.
const SKIP_TIME: Duration = Duration::from_secs(10);

/// The nodes whose page of events has recently timed out, and when. Each would delay every page.
/// Their events stay queued, and a queue is always read from its start, so the order is kept.
#[derive(Default)]
pub(crate) struct HungNodes(RefCell<BTreeMap<String, Instant>>);

impl HungNodes {
    fn remove_from(&self, nodes: &mut BTreeSet<String>) {
        let mut hung = self.0.borrow_mut();
        hung.retain(|_, timed_out| timed_out.elapsed() < SKIP_TIME);
        nodes.retain(|node| !hung.contains_key(node));
    }

    fn insert(&self, node: &str) {
        self.0.borrow_mut().insert(node.to_owned(), Instant::now());
    }
}

/// See [`protocol::metadata::Operation::NextEvents`]: the events of all shards whose leaders
/// answer. If any node runs the first release, returns only the events of the shards that this node
/// leads, because each node then delivers its own.
pub(crate) async fn next_from_cluster(
    proposer: &Proposer,
    hung: &HungNodes,
    webhook: &str,
) -> Outcome {
    let Events { events, mut lost } = NextEvents::unpack(next(proposer, webhook).await?)?;
    if proposer.is_alone() || !proposer.all_support(release::V0_2) {
        return Ok(Reply::Events { events, lost });
    }
    let mut pages = vec![events];
    let webhook = webhook.to_owned();
    let call = PeersCall::Ask {
        client: EVENTS.into(),
        call: NextEvents { webhook }.into(),
    };
    let mut nodes = possible_leaders(proposer);
    hung.remove_from(&mut nodes);
    let (links, call, began) = (proposer.peer_links(), &call, Instant::now());
    let calls = nodes.iter().map(|node| async move {
        let answer = links.call(node, call, CALL_TIMEOUT).await;
        if answer.is_err() && began.elapsed() >= CALL_TIMEOUT {
            hung.insert(node);
        }
        answer
    });
    for answer in futures_util::future::join_all(calls).await {
        // An unreachable node's events stay queued.
        if let Ok(PeersAnswer::Asked(answer)) = answer
            && let Ok(page) = answer.result.and_then(NextEvents::unpack)
        {
            lost = lost.saturating_add(page.lost);
            pages.push(page.events);
        }
    }
    Ok(Reply::Events {
        events: interleave(pages),
        lost,
    })
}

/// The other nodes that may lead a shard. A node knows only the leaders of the groups that it is a
/// member of.
fn possible_leaders(proposer: &Proposer) -> BTreeSet<String> {
    let followed = proposer.groups().iter().filter(|group| !group.is_leader());
    let known: Option<BTreeSet<String>> = followed.map(|group| group.recent_leader()).collect();
    let mut nodes = known.unwrap_or_else(|| proposer.others().into_iter().collect());
    nodes.remove(proposer.store().name());
    nodes
}

/// The events of the shards that this node leads.
pub(crate) async fn next(proposer: &Proposer, webhook: &str) -> Outcome {
    let mut queues = Vec::new();
    let mut lost: u64 = 0;
    for (shard, group) in (0_u32..).zip(proposer.groups()) {
        if !group.is_leader() {
            continue;
        }
        let rows = match proposer.read(group).await {
            Err(Failure::NotLeader(_)) => continue,
            rows => rows?,
        };
        let (waiting, lost_here) = metadata_state::next_events(rows, webhook).map_err(failed)?;
        lost = lost.saturating_add(lost_here);
        let number = |(number, event)| (EventId { shard, number }, event);
        queues.push(waiting.into_iter().map(number).collect());
    }
    Ok(Reply::Events {
        events: interleave(queues),
        lost,
    })
}

/// Fills a page from the queues, and keeps the order of each queue. Each round takes one event from
/// each queue, so a long queue does not delay a short one. Within a round the oldest events are
/// first, so no queue waits forever if there are more queues than fit in a page.
fn interleave(queues: Vec<Vec<(EventId, Event)>>) -> Vec<(EventId, Event)> {
    let mut budget = PageBudget::for_page(EVENTS_PAGE_MAX);
    let mut page = Vec::new();
    let mut queues: Vec<_> = queues.into_iter().map(Vec::into_iter).collect();
    loop {
        let mut round: Vec<_> = queues.iter_mut().filter_map(Iterator::next).collect();
        round.sort_by_key(|(_, event)| event.at_ms);
        if round.is_empty() {
            return page;
        }
        for (id, event) in round {
            if !budget.take(text_bytes(&event)) {
                return page;
            }
            page.push((id, event));
        }
    }
}

/// The total length of an event's strings, in bytes.
fn text_bytes(event: &Event) -> usize {
    let etag = event.created.as_ref().map_or(0, |(_, etag)| etag.len());
    event.rule.len() + event.bucket.len() + event.key.len() + etag
}

/// See [`protocol::metadata::Operation::ForgetEvents`]. If it is interrupted, some events are
/// delivered again.
pub(crate) async fn forget(proposer: &Proposer, webhook: &str, events: &[EventId]) -> Outcome {
    let mut last: BTreeMap<u32, u64> = BTreeMap::new();
    for EventId { shard, number } in events {
        let last = last.entry(*shard).or_default();
        *last = (*last).max(*number);
    }
    let mut proposals = Vec::new();
    for (shard, upto) in last {
        let group = usize::try_from(shard)
            .ok()
            .and_then(|shard| proposer.groups().get(shard))
            .ok_or_else(|| refused("no such shard"))?;
        let webhook = webhook.to_owned();
        proposals.push(proposer.propose(group, AnyChange::ForgetEvents { webhook, upto }));
    }
    // Proposed concurrently, so that they share one disk sync.
    for outcome in futures_util::future::join_all(proposals).await {
        outcome?;
    }
    Ok(Reply::Done)
}

fn failed(error: metadata_state::Error) -> MetadataError {
    runtime::error!("cannot read events: {error}");
    unavailable(error)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]

    use super::*;
    use protocol::metadata::{Answer, EventKind, Metadata};
    use protocol::wire::{self, Numbered};

    fn queue(shard: u32, count: u64, from_ms: u64, key: &str) -> Vec<(EventId, Event)> {
        let event = |number| {
            let event = Event {
                kind: EventKind::Put,
                rule: "r".repeat(1_020),
                bucket: "b".repeat(63),
                key: key.to_owned(),
                version: None,
                created: Some((u64::MAX, "e".repeat(128))),
                at_ms: from_ms + number,
            };
            (EventId { shard, number }, event)
        };
        (0..count).map(event).collect()
    }

    fn ids(page: &[(EventId, Event)]) -> Vec<(u32, u64)> {
        page.iter().map(|(id, _)| (id.shard, id.number)).collect()
    }

    #[test]
    fn long_queue_does_not_delay_short_one_and_order_is_kept() {
        let queues = vec![queue(0, 100, 50, "k"), queue(1, 2, 10, "k"), Vec::new()];
        let page = interleave(queues);
        assert_eq!(ids(&page[..5]), [(1, 0), (0, 0), (1, 1), (0, 1), (0, 2)]);
        assert!(page.len() <= EVENTS_PAGE_MAX);
        let long_queue_numbers: Vec<u64> =
            ids(&page[4..]).iter().map(|(_, number)| *number).collect();
        assert!(long_queue_numbers.is_sorted());
        assert_eq!(interleave(Vec::new()), []);
    }

    #[test]
    fn oldest_events_come_first_if_queues_exceed_a_page() {
        let queues = (0..200).map(|shard| queue(shard, 1, 1_000 - u64::from(shard), "k"));
        let page = interleave(queues.collect());
        let shards: Vec<u32> = page.iter().map(|(id, _)| id.shard).collect();
        let oldest: Vec<u32> = (0..200).rev().take(shards.len()).collect();
        assert_eq!(shards, oldest);
    }

    #[test]
    fn page_of_the_longest_events_fits_a_message() {
        let longest = "\u{10FFFF}".repeat(256);
        let page = interleave((0..8).map(|shard| queue(shard, 100, 0, &longest)).collect());
        assert!(page.len() > 8 && page.len() < EVENTS_PAGE_MAX);
        let answer = Answer {
            revision: u64::MAX,
            result: Ok(Reply::Events {
                events: page,
                lost: u64::MAX,
            }),
        };
        let body = Numbered {
            id: u32::MAX,
            body: answer,
        };
        assert!(wire::encode::<Metadata>(&body).is_ok());
    }
}
