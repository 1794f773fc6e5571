//! Leases and rolling restarts, without processes.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::*;
use crate::assignment::Definition;
use manifests::Manifest;
use protocol::schedule::{LEASE_MS, STOP_GRACE_MS};
use std::time::{Duration, Instant};

/// One service that runs on every node, and one with a placement.
fn services() -> Vec<ManagedService> {
    let manifest = |name: &str, rank: u8, more: &str| {
        let text = format!(
            "name = {name:?}\nabout = \"x\"\nrank = {rank}\nprofile = \"x\"\n{more}\n\
             [limits]\nmemory_mb = 1\nprocesses = 1\nopen_files = 16"
        );
        ManagedService::new(Definition {
            manifest: Manifest::parse("test", &text).unwrap(),
            settings: Vec::new(),
            program: None,
        })
    };
    let placed = "program = \"x\"\nplacement = { count = 1, zones = \"any\" }";
    vec![manifest("metadata", 5, ""), manifest("placed", 90, placed)]
}

fn run(
    schedule: &mut ClusterSchedule,
    services: &mut [ManagedService],
    here: &[&str],
    until_ms: u64,
    now_ms: u64,
) -> LocalServices {
    let call = ScheduleCall::Run {
        services: here.iter().map(|one| (*one).to_owned()).collect(),
        elsewhere: vec![("placed".into(), vec!["n2".into()])],
        until_ms,
    };
    let ScheduleAnswer::Here(here) = schedule.answer(services, call, now_ms);
    here
}

/// Whether each service is scheduled to start.
fn due(services: &[ManagedService]) -> Vec<bool> {
    let later = Instant::now() + Duration::from_secs(1);
    let due = |service: &ManagedService| service.process.due(later);
    services.iter().map(due).collect()
}

#[test]
fn placed_service_runs_while_its_lease_is_held() {
    let (mut schedule, mut services) = (ClusterSchedule::default(), services());
    assert_eq!(due(&services), [true, false], "no lease yet");
    let here = run(&mut schedule, &mut services, &[], LEASE_MS, 0);
    assert_eq!(here.offers.len(), 1);
    assert_eq!(here.running, [""; 0]);
    assert_eq!(schedule.nodes_of("placed"), ["n2"]);
    let elsewhere = [("placed".to_owned(), vec!["n2".to_owned()])];
    assert_eq!(schedule.take_change(), Some(&elsewhere[..]));
    run(&mut schedule, &mut services, &[], LEASE_MS, 0);
    assert_eq!(schedule.take_change(), None, "nothing new for the bus");

    let here = run(
        &mut schedule,
        &mut services,
        &["placed", "nobody"],
        LEASE_MS,
        0,
    );
    assert_eq!(here.running, ["placed"]);
    assert_eq!(due(&services), [true, true]);

    run(&mut schedule, &mut services, &["placed"], LEASE_MS - 1, 1);
    let last = LEASE_MS - STOP_GRACE_MS;
    services.iter_mut().for_each(|one| one.expire(last - 1));
    assert_eq!(
        due(&services),
        [true, true],
        "a renewal never shortens a lease"
    );
    services.iter_mut().for_each(|one| one.expire(last));
    assert_eq!(
        due(&services),
        [true, false],
        "the service stops before the lease ends"
    );
    let ScheduleAnswer::Here(here) = schedule.answer(&mut services, ScheduleCall::GetState, last);
    assert_eq!(here.running, [""; 0]);

    let here = run(&mut schedule, &mut services, &["placed"], LEASE_MS, last);
    assert_eq!(
        here.running, [""; 0],
        "the renewed lease is too short to start"
    );
    run(
        &mut schedule,
        &mut services,
        &["placed"],
        LEASE_MS + 1,
        last,
    );
    assert_eq!(due(&services), [true, true]);
    run(&mut schedule, &mut services, &[], 2 * LEASE_MS, last);
    assert_eq!(
        due(&services),
        [true, false],
        "the cluster has ended the lease"
    );
}

#[test]
fn restart_is_complete_once_every_service_is_ready() {
    let (mut schedule, mut services) = (ClusterSchedule::default(), services());
    let order = |schedule: &mut ClusterSchedule, services: &mut [ManagedService], number| {
        let ScheduleAnswer::Here(here) =
            schedule.answer(services, ScheduleCall::Restart { number }, 0);
        here.restarted
    };
    assert_eq!(order(&mut schedule, &mut services, 3), 0);
    schedule.continue_restart(&mut services);
    assert_eq!(
        order(&mut schedule, &mut services, 3),
        0,
        "metadata is not ready yet"
    );
    // The remaining service is placed elsewhere, so nothing has to be ready here.
    services.remove(0);
    schedule.continue_restart(&mut services);
    assert_eq!(order(&mut schedule, &mut services, 3), 3);
    assert!(schedule.restart.is_none());
    assert_eq!(
        order(&mut schedule, &mut services, 2),
        3,
        "an older restart is ignored"
    );
    assert!(schedule.restart.is_none());
}

#[test]
fn upgraded_node_does_not_restart_again() {
    let order = |schedule: &mut ClusterSchedule, number| {
        let ScheduleAnswer::Here(here) =
            schedule.answer(&mut [], ScheduleCall::Restart { number }, 0);
        (schedule.take_new_restart(), here.restarted)
    };
    let mut renewed = ClusterSchedule::new(3, 0);
    assert_eq!(order(&mut renewed, 3), (None, 0), "not ready yet");
    renewed.continue_restart(&mut []);
    assert_eq!(order(&mut renewed, 3), (None, 3));
    assert_eq!(order(&mut renewed, 4), (Some(4), 3));

    let mut returned = ClusterSchedule::new(0, 3);
    returned.continue_restart(&mut []);
    assert_eq!(order(&mut returned, 3), (None, 0), "it was rolled back");
    assert_eq!(order(&mut returned, 4), (Some(4), 0));
}
