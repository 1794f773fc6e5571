//! Tests of the DHCP client with simulated time and a simulated server.

#![allow(clippy::indexing_slicing, reason = "a panic is how a test fails")]
use super::*;
use crate::samples::{MAC, answer, answer_with_ip};

const OFFER: u8 = 2;
const ACK: u8 = 5;
const NAK: u8 = 6;
const FIRST: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 15);
const OTHER: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 16);
/// The position of the last byte of the mask in a response.
const MASK_END: usize = 240 + 1 + 3 + 2 + 3;

fn client(now: Instant) -> Client {
    Client::new(MAC, "attic", None, now, 1)
}

fn sent(actions: &[Action]) -> (&[u8], Ipv4Addr) {
    match actions {
        [.., Action::Send(bytes, to)] => (bytes, *to),
        other => panic!("nothing is sent: {other:?}"),
    }
}

/// Runs the client until it sends something. Returns all actions and the time.
fn until_sent(client: &mut Client) -> (Vec<Action>, Instant) {
    let mut all = Vec::new();
    loop {
        let now = client.deadline();
        all.extend(client.tick(now));
        if let Some(Action::Send(..)) = all.last() {
            return (all, now);
        }
    }
}

/// Runs the address conflict check that follows an ACK; no conflict is found.
fn finish_conflict_check(
    client: &mut Client,
    ip: Ipv4Addr,
    actions_on_ack: &[Action],
) -> Vec<Action> {
    assert_eq!(actions_on_ack, [Action::Probe(ip)]);
    assert_eq!(client.tick(client.deadline()), [Action::CheckProbe(ip)]);
    client.tick(client.deadline())
}

/// A client with a lease of one hour, the time at which the lease began, and the lease.
fn bound_client() -> (Client, Instant, Lease) {
    let now = Instant::now();
    let mut client = client(now);
    let discover = client.tick(now);
    let request = client.receive(&answer(sent(&discover).0, OFFER, 3_600), now);
    let actions_on_ack = client.receive(&answer(sent(&request).0, ACK, 3_600), now);
    let configured = finish_conflict_check(&mut client, FIRST, &actions_on_ack);
    let [Action::Configure(lease)] = configured.as_slice() else {
        panic!("{configured:?}");
    };
    (client, now, lease.clone())
}

fn held_address(lease: &Lease, since: Instant) -> HeldAddress {
    HeldAddress {
        ip: lease.ip,
        prefix: lease.prefix,
        until: since + Duration::from_secs(lease.lease_seconds.into()),
    }
}

#[test]
fn offer_is_requested_and_its_acknowledgement_configured() {
    let (client, since, lease) = bound_client();
    assert_eq!(lease.ip, FIRST);
    assert_eq!(client.deadline(), since + Duration::from_secs(1_800));
}

#[test]
fn discovery_continues_with_growing_intervals() {
    let start = Instant::now();
    let mut client = client(start);
    let mut now = start;
    let mut waits = Vec::new();
    for _ in 0..20 {
        assert_eq!(sent(&client.tick(now)).1, Ipv4Addr::BROADCAST);
        waits.push(client.deadline() - now);
        now = client.deadline();
    }
    assert!(waits[0] < Duration::from_secs(2) && waits[3] > waits[0]);
    assert!(waits.iter().all(|wait| *wait <= RETRY_MAX * 5 / 4));
}

#[test]
fn lease_is_renewed_then_rebound_then_expires() {
    let (mut client, _, lease) = bound_client();
    let renewal = client.deadline();
    let requested = client.tick(renewal);
    assert_eq!(sent(&requested).1, lease.server);
    let renewed = client.receive(&answer(sent(&requested).0, ACK, 3_600), renewal);
    assert_eq!(renewed, [Action::Configure(lease.clone())]);
    assert_eq!(client.deadline(), renewal + Duration::from_secs(1_800));
    // From now on the server does not respond.
    let mut seen = Vec::new();
    let end = renewal + Duration::from_secs(3_600);
    loop {
        let now = client.deadline();
        let actions = client.tick(now);
        if actions.contains(&Action::Withdraw(held_address(&lease, renewal))) {
            assert!(now >= end);
            break;
        }
        seen.push(sent(&actions).1);
        assert!(seen.len() < 50 && now < end);
    }
    assert!(seen.contains(&lease.server) && seen.ends_with(&[Ipv4Addr::BROADCAST]));
}

#[test]
fn refused_lease_is_removed_and_discovery_restarts() {
    let (mut client, since, lease) = bound_client();
    let now = client.deadline();
    let requested = client.tick(now);
    let actions = client.receive(&answer(sent(&requested).0, NAK, 0), now);
    assert_eq!(actions, [Action::Withdraw(held_address(&lease, since))]);
    assert!(client.deadline() > now);
    assert_eq!(sent(&client.tick(client.deadline())).1, Ipv4Addr::BROADCAST);
}

#[test]
fn answers_to_old_requests_are_ignored() {
    let now = Instant::now();
    let mut client = client(now);
    let first = client.tick(now);
    let stale = answer(sent(&first).0, OFFER, 3_600);
    let later = client.deadline();
    client.tick(later);
    assert_eq!(client.receive(&stale, later), []);
}

#[test]
fn old_address_is_removed_before_the_new_one_is_added() {
    let (mut client, since, lease) = bound_client();
    let reconnected_at = since + Duration::from_secs(100);
    client.link_restored(reconnected_at);
    // The former server is unreachable or has lost its state, and a new server grants a different
    // address.
    let requested = sent(&client.tick(reconnected_at)).0.to_vec();
    assert_eq!(
        client.receive(&answer(&requested, OFFER, 3_600), reconnected_at),
        []
    );
    client.tick(client.deadline());
    let (discover, now) = until_sent(&mut client);
    let offer = answer_with_ip(sent(&discover).0, OFFER, 3_600, OTHER.octets());
    let request = client.receive(&offer, now);
    let ack = answer_with_ip(sent(&request).0, ACK, 3_600, OTHER.octets());
    let actions_on_ack = client.receive(&ack, now);
    let next = Lease {
        ip: OTHER,
        ..lease.clone()
    };
    assert_eq!(
        finish_conflict_check(&mut client, OTHER, &actions_on_ack),
        [
            Action::Withdraw(held_address(&lease, since)),
            Action::Configure(next)
        ]
    );
}

#[test]
fn a_changed_mask_replaces_the_address() {
    let (mut client, since, lease) = bound_client();
    let now = client.deadline();
    let mut ack = answer(sent(&client.tick(now)).0, ACK, 3_600);
    ack[MASK_END] = 128;
    let next = Lease {
        prefix: 25,
        ..lease.clone()
    };
    assert_eq!(
        client.receive(&ack, now),
        [
            Action::Withdraw(held_address(&lease, since)),
            Action::Configure(next)
        ]
    );
}

#[test]
fn reconnected_client_requests_its_former_address() {
    let (mut client, since, lease) = bound_client();
    let reconnected_at = since + Duration::from_secs(100);
    client.link_restored(reconnected_at);
    let requested = client.tick(reconnected_at);
    let (bytes, to) = sent(&requested);
    assert_eq!(to, Ipv4Addr::BROADCAST);
    let same = crate::packet::encode(
        &ClientMessage::Reboot { ip: FIRST },
        MAC,
        client.xid,
        0,
        "attic",
    );
    assert_eq!(bytes, same);
    // The same network.
    let actions_on_ack = client.receive(&answer(bytes, ACK, 3_600), reconnected_at);
    assert_eq!(actions_on_ack, [Action::Configure(lease.clone())]);
    // Another network.
    client.link_restored(reconnected_at);
    let requested = client.tick(reconnected_at);
    let actions_on_ack = client.receive(&answer(sent(&requested).0, NAK, 0), reconnected_at);
    assert_eq!(
        actions_on_ack,
        [Action::Withdraw(held_address(&lease, reconnected_at))]
    );
}

#[test]
fn address_is_used_until_its_lease_expires() {
    let (mut client, since, lease) = bound_client();
    client.link_restored(since + Duration::from_secs(100));
    let end = since + Duration::from_secs(3_600);
    loop {
        let now = client.deadline();
        let actions = client.tick(now);
        if now >= end {
            assert_eq!(actions[0], Action::Withdraw(held_address(&lease, since)));
            break;
        }
        std::assert_matches!(actions.as_slice(), [Action::Send(..)]);
    }
    // The cable was disconnected when the lease expired.
    let (mut client, since, lease) = bound_client();
    let late = since + Duration::from_secs(4_000);
    client.link_restored(late);
    let actions = client.tick(late);
    assert_eq!(actions[0], Action::Withdraw(held_address(&lease, since)));
    assert_eq!(sent(&actions).1, Ipv4Addr::BROADCAST);
}

#[test]
fn address_in_use_by_another_host_is_declined() {
    let now = Instant::now();
    let mut client = client(now);
    let discover = client.tick(now);
    let request = client.receive(&answer(sent(&discover).0, OFFER, 3_600), now);
    client.receive(&answer(sent(&request).0, ACK, 3_600), now);
    let checked_at = client.deadline();
    assert_eq!(client.tick(checked_at), [Action::CheckProbe(FIRST)]);
    assert_eq!(client.handle_conflict(OTHER, checked_at), []);
    let declined = client.handle_conflict(FIRST, checked_at);
    let server = Ipv4Addr::new(10, 0, 2, 2);
    let message = ClientMessage::Decline { ip: FIRST, server };
    let bytes = crate::packet::encode(&message, MAC, client.xid, 1, "attic");
    assert_eq!(declined, [Action::Send(bytes, Ipv4Addr::BROADCAST)]);
    assert_eq!(client.deadline(), checked_at + DECLINE_DELAY);
}

#[test]
fn address_of_a_former_process_is_requested_again() {
    let now = Instant::now();
    let left = HeldAddress {
        ip: OTHER,
        prefix: 24,
        until: now + Duration::from_secs(600),
    };
    let mut client = Client::new(MAC, "attic", Some(left), now, 1);
    let requested = client.tick(now);
    let reboot = crate::packet::encode(
        &ClientMessage::Reboot { ip: OTHER },
        MAC,
        client.xid,
        0,
        "attic",
    );
    assert_eq!(sent(&requested).0, reboot);
    let actions_on_ack = client.receive(&answer(&reboot, ACK, 3_600), now);
    let actions = finish_conflict_check(&mut client, FIRST, &actions_on_ack);
    assert_eq!(actions[0], Action::Withdraw(left));
    std::assert_matches!(&actions[1], Action::Configure(lease) if lease.ip == FIRST);
}
