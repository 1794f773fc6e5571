//! The schedule of services: a change replaces exactly the version that its proposer has read.

use super::*;
use crate::SCHEDULED_MAX;
use protocol::cluster::NodeKey;
use std::collections::BTreeSet;

fn put(store: &mut MemoryStore, next: Schedule) -> Outcome {
    run(store, AnyChange::Schedule(ScheduleChange { next }))
}

#[test]
fn second_of_two_concurrent_changes_is_refused() {
    let mut store = MemoryStore::default();
    assert_eq!(schedule(&store).unwrap(), Schedule::default());
    let next = Schedule {
        version: 1,
        draining: BTreeSet::from([NodeKey([1; 32])]),
        ..Schedule::default()
    };
    put(&mut store, next.clone()).unwrap();
    let late = Schedule {
        version: 1,
        ..Schedule::default()
    };
    std::assert_matches!(put(&mut store, late), Err(MetadataError::Refused(_)));
    assert_eq!(schedule(&store).unwrap(), next);
}

#[test]
fn schedule_out_of_bounds_is_refused() {
    let mut store = MemoryStore::default();
    let services = |count: usize| (0..count).map(|one| (format!("s{one}"), BTreeSet::new()));
    let of = |count| Schedule {
        version: 1,
        services: services(count).collect(),
        ..Schedule::default()
    };
    let stopped = Schedule {
        version: 1,
        stopped: Some("x".repeat(ABORT_REASON_BYTES_MAX + 1)),
        ..Schedule::default()
    };
    for invalid in [of(SCHEDULED_MAX + 1), stopped] {
        std::assert_matches!(put(&mut store, invalid), Err(MetadataError::Refused(_)));
    }
    put(&mut store, of(SCHEDULED_MAX)).unwrap();
}

#[test]
fn node_is_told_to_restart_only_in_its_turn() {
    let [first, second] = [1, 2].map(|number| NodeKey([number; 32]));
    let mut schedule = Schedule {
        restarts: 7,
        draining: BTreeSet::from([second]),
        rolling: Some(RollingRestart {
            now: Some(first),
            ..RollingRestart::default()
        }),
        ..Schedule::default()
    };
    assert_eq!(
        schedule.restart_of(&first),
        None,
        "the node may still lead a shard"
    );
    assert_eq!(schedule.excluded_leaders(), BTreeSet::from([first, second]));
    schedule.rolling.as_mut().unwrap().is_ordered = true;
    assert_eq!(schedule.restart_of(&first), Some(7));
    assert_eq!(schedule.restart_of(&second), None);
}
