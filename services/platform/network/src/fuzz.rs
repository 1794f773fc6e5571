//! Entry points for the fuzzer: untrusted datagrams for the DHCP client.

use crate::lease::{Action, Client};
use crate::packet::Lease;
use crate::samples::{MAC, answer};
use std::time::{Duration, Instant};

/// The message types of responses (RFC 2132, 9.6).
const OFFER: u8 = 2;
const ACK: u8 = 5;
const NAK: u8 = 6;
/// The maximum number of loop iterations between two requests.
const IDLE_ITERATIONS_MAX: usize = 3;

/// Delivers the datagrams to a client, each after a request. Returns whether it got an address.
pub fn receive(datagrams: &[&[u8]]) -> bool {
    let mut configured = false;
    run_client(
        datagrams.iter(),
        |datagram, _| datagram.to_vec(),
        |lease| {
            configured = true;
            assert!((1..=32).contains(&lease.prefix), "{lease:?}");
            assert!(!lease.ip.is_unspecified() && !lease.ip.is_broadcast());
            assert!(lease.renew_seconds <= lease.lease_seconds, "{lease:?}");
            assert!(lease.rebind_seconds <= lease.lease_seconds, "{lease:?}");
        },
    );
    configured
}

/// Sequences of datagrams that result in a lease.
pub fn seeds() -> Vec<Vec<Vec<u8>>> {
    let kinds: [&[u8]; 3] = [
        &[OFFER, ACK],
        &[OFFER, ACK, ACK],
        &[OFFER, ACK, NAK, OFFER, ACK],
    ];
    let conversation = |kinds: &[u8]| {
        let mut all = Vec::new();
        let respond = |kind: &u8, query: &[u8]| {
            let bytes = answer(query, *kind, 3_600);
            all.push(bytes.clone());
            bytes
        };
        run_client(kinds.iter(), respond, |_| {});
        all
    };
    kinds.map(conversation).into()
}

/// Runs the client, and answers each request by calling `respond` with the next item.
fn run_client<'a, T: 'a>(
    items: impl Iterator<Item = &'a T>,
    mut respond: impl FnMut(&'a T, &[u8]) -> Vec<u8>,
    mut configured: impl FnMut(&Lease),
) {
    let mut now = Instant::now();
    let mut client = Client::new(MAC, "attic", None, now, 1);
    let mut query = Vec::new();
    let mut apply_actions = |actions: Vec<Action>, query: &mut Vec<u8>| {
        let mut sent_request = false;
        for action in actions {
            match action {
                Action::Send(bytes, _) => {
                    *query = bytes;
                    sent_request = true;
                }
                Action::Configure(lease) => configured(&lease),
                Action::Probe(_) | Action::CheckProbe(_) | Action::Withdraw(_) => {}
            }
        }
        sent_request
    };
    for item in items {
        // Some iterations send no request: they check for address conflicts or configure the
        // address.
        for _ in 0..IDLE_ITERATIONS_MAX {
            now = now.max(client.deadline());
            let sent_request = apply_actions(client.tick(now), &mut query);
            assert!(client.deadline() > now, "the client would loop forever");
            if sent_request {
                break;
            }
        }
        let actions = client.receive(&respond(item, &query), now);
        apply_actions(actions, &mut query);
        assert!(client.deadline() > now, "the client would loop forever");
        assert!(client.deadline() <= now + Duration::from_secs(u32::MAX.into()));
    }
    for _ in 0..IDLE_ITERATIONS_MAX {
        now = now.max(client.deadline());
        apply_actions(client.tick(now), &mut query);
    }
}
