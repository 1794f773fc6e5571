//! Tests of the table's limits and timeouts.
#![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
use super::*;
use crate::limits::{
    BUSY_HEAD_TIMEOUT_S, HEAD_TIMEOUT_S, IDLE_TIMEOUT_S, PARK_DELAY_S, WRITE_TIMEOUT_S,
};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

fn table(connections: usize, active_max: usize) -> Rc<Connections> {
    Connections::new(ConnectionLimits {
        connections,
        active_max,
    })
}

fn instruction(entry: &Entry) -> Option<Instruction> {
    entry.activity.instruction()
}

/// A slot that must be available immediately.
fn activate(entry: &Entry) -> ActiveSlot {
    let mut context = Context::from_waker(Waker::noop());
    match pin!(entry.activate()).poll(&mut context) {
        Poll::Ready(Some(slot)) => slot,
        _ => panic!("no slot"),
    }
}

/// Handles a whole request, after which the connection is idle.
fn request(entry: &Entry) {
    entry.activity.on_read();
    entry.activity.on_request();
    entry.activity.on_response_end();
    entry.activity.on_flush();
}

#[test]
fn longest_idle_connection_makes_room() {
    let table = table(4, 4);
    let busy = table.enter().unwrap();
    let _busy = activate(&busy);
    busy.activity.on_request();
    let slow = table.enter().unwrap();
    let _slow = activate(&slow);
    slow.activity.on_read();
    table.tick(1);
    let used_later = table.enter().unwrap();
    let slot = activate(&used_later);
    let parked = table.enter().unwrap();
    table.tick(2);
    request(&used_later);
    let newest = table.enter().unwrap();
    assert_eq!(
        instruction(&parked),
        Some(Instruction::CloseNow),
        "idle since second 1"
    );
    drop(parked);
    used_later.park(slot);
    let newer = table.enter().unwrap();
    assert_eq!(
        instruction(&used_later),
        Some(Instruction::CloseNow),
        "the older of two connections idle since second 2"
    );
    drop(used_later);
    let slots = [activate(&newest), activate(&newer)];
    request(&newest);
    newer.activity.on_read();
    let last = table.enter().unwrap();
    assert_eq!(
        instruction(&newest),
        Some(Instruction::CloseNow),
        "idle, with a slot"
    );
    drop((newest, slots));
    let _last = activate(&last);
    last.activity.on_read();
    assert!(table.enter().is_none(), "busy and slow ones are not closed");
    for one in [&busy, &slow, &newer, &last] {
        assert_eq!(instruction(one), None);
    }
    assert_eq!(table.count(), 4);
}

#[test]
fn time_limits_close_connections() {
    let table = table(10, 10);
    let all: [Entry; 5] = std::array::from_fn(|_| table.enter().unwrap());
    let [parked, idle, head, busy, stalled] = &all;
    let _slots = [idle, head, busy, stalled].map(activate);
    head.activity.on_read();
    busy.activity.on_request();
    stalled.activity.on_request();
    stalled.activity.on_write_blocked();
    let is_closed = |entry| instruction(entry) == Some(Instruction::CloseNow);
    table.tick(HEAD_TIMEOUT_S);
    // More header bytes do not extend the timeout.
    head.activity.on_read();
    assert!(!is_closed(head));
    table.tick(HEAD_TIMEOUT_S + 1);
    assert!(is_closed(head) && !is_closed(idle) && !is_closed(stalled));
    table.tick(WRITE_TIMEOUT_S + 1);
    assert!(is_closed(stalled) && !is_closed(idle));
    table.tick(IDLE_TIMEOUT_S + 1);
    assert!(is_closed(idle) && is_closed(parked) && !is_closed(busy));
}

#[test]
fn only_idle_connections_park() {
    let table = table(10, 10);
    let all: [Entry; 3] = std::array::from_fn(|_| table.enter().unwrap());
    let [idle, slow, busy] = &all;
    let [slot, ..] = [idle, slow, busy].map(activate);
    request(idle);
    slow.activity.on_read();
    busy.activity.on_request();
    table.tick(PARK_DELAY_S);
    assert_eq!(instruction(idle), None);
    table.tick(PARK_DELAY_S + 1);
    assert_eq!(instruction(idle), Some(Instruction::Park));
    assert_eq!((instruction(slow), instruction(busy)), (None, None));
    idle.park(slot);
    assert_eq!(table.parked.borrow().len(), 1);
    assert_eq!(idle.activity.since_s(), 0, "idle since its last request");
}

#[test]
fn waiting_request_gets_the_slot_of_an_idle_connection() {
    let table = table(10, 2);
    let all: [Entry; 4] = std::array::from_fn(|_| table.enter().unwrap());
    let [idle, slow, first, second] = &all;
    let (idle_slot, _slow) = (activate(idle), activate(slow));
    request(idle);
    slow.activity.on_read();
    let mut context = Context::from_waker(Waker::noop());
    let (mut first_waits, mut second_waits) =
        (Box::pin(first.activate()), Box::pin(second.activate()));
    assert!(first_waits.as_mut().poll(&mut context).is_pending());
    assert!(second_waits.as_mut().poll(&mut context).is_pending());
    assert_eq!(
        (instruction(idle), instruction(slow)),
        (Some(Instruction::Park), None),
        "a slow sender is not idle"
    );
    idle.park(idle_slot);
    let Poll::Ready(Some(slot)) = first_waits.as_mut().poll(&mut context) else {
        panic!("the slot is free");
    };
    assert!(second_waits.as_mut().poll(&mut context).is_pending());
    request(first);
    assert_eq!(
        instruction(first),
        Some(Instruction::Park),
        "another connection waits"
    );
    first.park(slot);
    assert!(second_waits.as_mut().poll(&mut context).is_ready());
    drop((first_waits, second_waits));
    assert_eq!(table.shared.waiting.get(), 0);
}

#[test]
fn waiting_for_a_slot_has_a_time_limit() {
    let table = table(10, 1);
    let (slow, waiting) = (table.enter().unwrap(), table.enter().unwrap());
    let _slot = activate(&slow);
    slow.activity.on_read();
    let mut context = Context::from_waker(Waker::noop());
    let mut waits = Box::pin(waiting.activate());
    assert!(waits.as_mut().poll(&mut context).is_pending());
    table.tick(HEAD_TIMEOUT_S + 1);
    assert_eq!(instruction(&waiting), Some(Instruction::CloseNow));
    drop(waits);
    drop(waiting);
    assert_eq!((table.shared.waiting.get(), table.count()), (0, 1));
}

#[test]
fn slow_sender_loses_its_slot_to_a_waiting_request() {
    let table = table(10, 1);
    let (slow, waiting) = (table.enter().unwrap(), table.enter().unwrap());
    let slot = activate(&slow);
    slow.activity.on_read();
    table.tick(BUSY_HEAD_TIMEOUT_S + 1);
    assert_eq!(instruction(&slow), None, "no connection waits");
    let mut context = Context::from_waker(Waker::noop());
    let mut waits = Box::pin(waiting.activate());
    assert!(waits.as_mut().poll(&mut context).is_pending());
    table.tick(BUSY_HEAD_TIMEOUT_S + 2);
    assert_eq!(
        (instruction(&slow), instruction(&waiting)),
        (Some(Instruction::CloseNow), None),
        "the waiting connection stays"
    );
    drop((slow, slot));
    assert!(waits.as_mut().poll(&mut context).is_ready());
}

#[test]
fn shutdown_reaches_parked_and_parking_connections() {
    let table = table(10, 10);
    let (parked, idle) = (table.enter().unwrap(), table.enter().unwrap());
    let slot = activate(&idle);
    table.finish();
    assert_eq!(instruction(&parked), Some(Instruction::CloseAfterRequest));
    // The connection consumes the close instruction, but still parks because of an earlier one.
    let mut context = Context::from_waker(Waker::noop());
    assert!(
        pin!(idle.activity.next_instruction())
            .poll(&mut context)
            .is_ready()
    );
    idle.park(slot);
    assert_eq!(instruction(&idle), Some(Instruction::CloseAfterRequest));
    assert_eq!(
        instruction(&table.enter().unwrap()),
        Some(Instruction::CloseAfterRequest)
    );
}

#[test]
fn proxied_request_does_not_reduce_the_free_slots() {
    let table = table(10, 1);
    let (proxied, other) = (table.enter().unwrap(), table.enter().unwrap());
    let proxied_slot = activate(&proxied);
    let reserved = table.reserve_upstream().unwrap();
    let other_slot = activate(&other);
    drop(reserved);
    drop(table.reserve_upstream().unwrap());
    assert_eq!(table.slots.available_permits(), 0);
    proxied.park(proxied_slot);
    assert_eq!(table.slots.available_permits(), 0, "the extra slot is gone");
    other.park(other_slot);
    assert_eq!(table.slots.available_permits(), 1);
}

#[test]
fn upgraded_connections_leave_room_for_requests() {
    let table = table(5, 1);
    let tunnels: [_; 2] = std::array::from_fn(|_| {
        let entry = table.enter().unwrap();
        let slot = activate(&entry);
        let (upstream, extra_slot) = table.reserve_upstream().unwrap();
        entry.upgrade(slot);
        drop(extra_slot);
        (entry, upstream)
    });
    assert!(table.reserve_upstream().is_none());
    let request = table.enter().unwrap();
    let _slot = activate(&request);
    request.activity.on_request();
    assert!(table.enter().is_none(), "each tunnel has two sockets");
    table.tick(u64::MAX);
    assert_eq!(instruction(&tunnels[0].0), None);
    table.finish();
    assert_eq!(
        instruction(&tunnels[0].0),
        Some(Instruction::CloseAfterRequest)
    );
    drop(tunnels);
    assert_eq!((table.count(), table.upstream_count.get()), (1, 0));
}
