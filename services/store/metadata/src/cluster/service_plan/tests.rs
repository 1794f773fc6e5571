//! The planner and the leases in a simulated cluster, with thousands of seeds. A seed that fails is
//! printed, and `SEED=n` runs only that seed. A tick is one second.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "tests: a panic is the failure"
)]

use super::*;
use crate::tests::{TestRng, for_seeds};
use protocol::schedule::{LEASE_MS, MARGIN_PERCENT};

const LEASE: u64 = LEASE_MS / 1_000;
const LEASE_WITH_MARGIN: u64 = LEASE * (100 + MARGIN_PERCENT) / 100;
const REPORT_TIMEOUT: u64 = 4;

fn offer(service: &str, count: u8, zones: ZoneRule) -> Offer {
    Offer {
        service: service.into(),
        count,
        zones,
    }
}

/// The real state of a node.
struct SimNode {
    key: NodeKey,
    zone: String,
    offers: Vec<Offer>,
    up: bool,
    connected: bool,
    draining: bool,
    /// The services with a process, and the seconds that each takes to stop.
    runs: BTreeMap<String, u64>,
    /// The services that it was ordered to run.
    assigned: Vec<String>,
    until: u64,
}

/// The leader's knowledge of a node.
struct LastReport {
    at: u64,
    may_run: BTreeSet<String>,
}

struct World {
    rng: TestRng,
    now: u64,
    hosts: Vec<SimNode>,
    services: Services,
    reported: BTreeMap<NodeKey, LastReport>,
    unknown_until: u64,
    counts: BTreeMap<String, (u8, ZoneRule)>,
    changes: u64,
    /// The input of the last plan, if that plan changed nothing.
    stable_nodes: Option<Vec<Node>>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = TestRng(seed);
        let counts: BTreeMap<String, (u8, ZoneRule)> = (0..1 + rng.roll(3))
            .map(|number| {
                let zones = [ZoneRule::Distinct, ZoneRule::Any][rng.roll(2) as usize];
                (format!("s{number}"), (1 + rng.roll(3) as u8, zones))
            })
            .collect();
        let hosts = (0..1 + rng.roll(6)).map(|number| SimNode {
            key: NodeKey([number as u8; 32]),
            zone: format!("z{}", rng.roll(3)),
            offers: counts
                .iter()
                .filter(|_| rng.roll(5) > 0)
                .map(|(service, (count, zones))| offer(service, *count, *zones))
                .collect(),
            up: true,
            connected: true,
            draining: false,
            runs: BTreeMap::new(),
            assigned: Vec::new(),
            until: 0,
        });
        Self {
            hosts: hosts.collect(),
            rng,
            now: 1,
            services: Services::new(),
            reported: BTreeMap::new(),
            unknown_until: LEASE_WITH_MARGIN,
            counts,
            changes: 0,
            stable_nodes: None,
        }
    }

    /// One second: every node reports and follows its orders, and the leader plans.
    fn tick(&mut self, lossy: bool) {
        self.now += 1;
        for index in 0..self.hosts.len() {
            self.report(index, lossy);
            self.hosts[index].run_orchestrator(self.now);
        }
        if self.now >= self.unknown_until {
            self.plan();
        }
        self.check();
    }

    fn report(&mut self, index: usize, lossy: bool) {
        let mut lost = || lossy && self.rng.roll(4) == 0;
        let (no_report, no_answer) = (lost(), lost());
        let host = &mut self.hosts[index];
        if !host.up || !host.connected || no_report {
            return;
        }
        let services: Vec<String> = self
            .services
            .iter()
            .filter(|(_, nodes)| nodes.contains(&host.key))
            .map(|(service, _)| service.clone())
            .collect();
        let running = host.runs.keys().chain(&host.assigned).chain(&services);
        let reported = LastReport {
            at: self.now,
            may_run: running.cloned().collect(),
        };
        self.reported.insert(host.key, reported);
        if !no_answer {
            let slow = self.rng.roll(4);
            for service in &host.assigned {
                host.runs.insert(service.clone(), slow);
            }
            host.assigned = services;
            host.until = self.now + LEASE;
        }
    }

    fn plan(&mut self) {
        let nodes: Vec<Node> = self
            .hosts
            .iter()
            .filter_map(|host| {
                let reported = self.reported.get(&host.key)?;
                let unresponsive = self.now - reported.at;
                (unresponsive < LEASE_WITH_MARGIN).then(|| Node {
                    key: host.key,
                    zone: host.zone.clone(),
                    alive: unresponsive < REPORT_TIMEOUT,
                    draining: host.draining,
                    is_gateway: false,
                    offers: host.offers.clone(),
                    may_run: reported.may_run.clone(),
                })
            })
            .collect();
        // The planner is pure, and most ticks repeat its input.
        if self.stable_nodes.as_ref() == Some(&nodes) {
            return;
        }
        let next = next(&self.services, &nodes);
        for (service, chosen) in &next {
            let no_nodes = BTreeSet::new();
            let present = self.services.get(service).unwrap_or(&no_nodes);
            for key in chosen {
                let node = nodes.iter().find(|node| node.key == *key).unwrap();
                assert!(!node.draining && node.offers(service), "{service} on {key}");
                assert!(present.contains(key) || node.alive, "{service} on {key}");
            }
        }
        self.stable_nodes = (next == self.services).then_some(nodes);
        self.changes += u64::from(self.stable_nodes.is_none());
        self.services = next;
    }

    /// Checks the invariants that must hold after every tick.
    fn check(&self) {
        for (service, (count, _)) in &self.counts {
            let running = self.hosts.iter();
            let running = running.filter(|host| host.up && host.runs.contains_key(service));
            let running = running.count();
            assert!(running <= usize::from(*count), "{service} {running} times");
            let wanted = self.services.get(service).map_or(0, BTreeSet::len);
            assert!(wanted <= usize::from(*count), "{service} on {wanted}");
        }
    }

    fn inject_fault(&mut self) {
        let any = self.rng.roll(self.hosts.len() as u64) as usize;
        let host = &mut self.hosts[any];
        match self.rng.roll(10) {
            0 | 1 => {
                host.up = false;
                host.runs.clear();
                host.assigned.clear();
            }
            2..=4 => host.up = true,
            5 => host.connected = false,
            6 | 7 => host.connected = true,
            8 => host.draining ^= true,
            _ => {
                // A new leader, which knows nothing.
                self.reported.clear();
                self.unknown_until = self.now + LEASE_WITH_MARGIN;
            }
        }
    }

    /// Runs without further faults, and checks that the plan converges to a correct state.
    fn settle(&mut self) {
        for host in &mut self.hosts {
            (host.up, host.connected) = (true, true);
        }
        for _ in 0..3 * LEASE_WITH_MARGIN {
            self.tick(false);
        }
        for (service, (count, zones)) in &self.counts {
            let eligible = self
                .hosts
                .iter()
                .filter(|host| host.is_eligible_for(service));
            let eligible: Vec<&SimNode> = eligible.collect();
            let no_nodes = BTreeSet::new();
            let wanted = self.services.get(service).unwrap_or(&no_nodes);
            assert_eq!(wanted.len(), eligible.len().min(usize::from(*count)));
            for host in &self.hosts {
                let runs = host.runs.contains_key(service);
                assert_eq!(runs, wanted.contains(&host.key), "{service}");
            }
            if *zones == ZoneRule::Distinct {
                let available_zones: BTreeSet<&str> =
                    eligible.iter().map(|host| host.zone.as_str()).collect();
                let chosen = eligible.iter().filter(|host| wanted.contains(&host.key));
                let used: BTreeSet<&str> = chosen.map(|host| host.zone.as_str()).collect();
                assert_eq!(used.len(), available_zones.len().min(usize::from(*count)));
            }
        }
        let before = self.changes;
        for _ in 0..LEASE_WITH_MARGIN {
            self.tick(true);
        }
        assert_eq!(self.changes, before, "a service moved unnecessarily");
    }
}

impl SimNode {
    fn is_eligible_for(&self, service: &str) -> bool {
        !self.draining && self.offers.iter().any(|offer| offer.service == service)
    }

    /// The orchestrator of this node. It starts ordered services, stops the others after their
    /// shutdown delay, and stops all of them when the lease expires.
    fn run_orchestrator(&mut self, now: u64) {
        if !self.up {
            return;
        }
        if now >= self.until {
            self.assigned.clear();
            self.runs.clear();
        }
        let assigned = &self.assigned;
        self.runs.retain(|service, left| {
            let stays = assigned.contains(service) || *left > 0;
            *left = left.saturating_sub(u64::from(!assigned.contains(service)));
            stays
        });
        for service in assigned {
            self.runs.entry(service.clone()).or_insert(0);
        }
    }
}

fn run(seed: u64) {
    let mut world = World::new(seed);
    for _ in 0..3 {
        for _ in 0..world.rng.roll(60) {
            if world.rng.roll(3) == 0 {
                world.inject_fault();
            }
            world.tick(true);
        }
        world.settle();
    }
}

#[test]
fn services_get_placed_and_never_exceed_their_count() {
    for_seeds(0..2_000, run);
}

#[test]
fn services_of_dead_node_move_within_2_s_of_lease_end() {
    for seed in 0..500 {
        let mut world = World::new(seed);
        world.settle();
        let dead = world.rng.roll(world.hosts.len() as u64) as usize;
        let key = world.hosts[dead].key;
        let previous_services: Vec<String> = world
            .services
            .iter()
            .filter(|(_, nodes)| nodes.contains(&key))
            .map(|(service, _)| service.clone())
            .collect();
        let host = &mut world.hosts[dead];
        host.up = false;
        host.runs.clear();
        for _ in 0..LEASE_WITH_MARGIN + 2 {
            world.tick(false);
        }
        for service in previous_services {
            let eligible = world.hosts.iter().filter(|host| host.up);
            let eligible = eligible
                .filter(|host| host.is_eligible_for(&service))
                .count();
            let running = world.hosts.iter();
            let running = running.filter(|host| host.up && host.runs.contains_key(&service));
            let count = usize::from(world.counts[&service].0);
            assert_eq!(
                running.count(),
                eligible.min(count),
                "SEED={seed} {service}"
            );
        }
    }
}

fn node(number: u8, zone: &str, runs: &[&str]) -> Node {
    Node {
        key: NodeKey([number; 32]),
        zone: zone.into(),
        alive: true,
        draining: false,
        is_gateway: false,
        offers: vec![offer("s", 2, ZoneRule::Distinct)],
        may_run: runs.iter().map(|one| (*one).to_owned()).collect(),
    }
}

fn assigned_to(numbers: &[u8]) -> Services {
    let keys = numbers.iter().map(|number| NodeKey([*number; 32]));
    Services::from([("s".to_owned(), keys.collect())])
}

#[test]
fn services_move_only_if_they_must() {
    let [a, b, c] = [node(1, "x", &["s"]), node(2, "x", &[]), node(3, "y", &[])];
    assert_eq!(
        next(&assigned_to(&[]), &[a.clone(), b.clone(), c.clone()]),
        assigned_to(&[1]),
        "node 1 still runs the service, so only one slot is free, and node 1 is the best choice"
    );
    let all = [a.clone(), b.clone(), c.clone()];
    assert_eq!(next(&assigned_to(&[1]), &all), assigned_to(&[1, 3]));
    let twice = [a.clone(), node(2, "x", &["s"]), c.clone()];
    assert_eq!(
        next(&assigned_to(&[1, 2]), &twice),
        assigned_to(&[1]),
        "two nodes in one zone: one stops before the other zone gets the service"
    );
    assert_eq!(
        next(&assigned_to(&[1, 2]), &[a.clone(), b.clone()]),
        assigned_to(&[1, 2]),
        "there is no other zone"
    );
    let drained = Node {
        draining: true,
        ..a
    };
    assert_eq!(
        next(&assigned_to(&[1, 3]), &[drained, b.clone(), c.clone()]),
        assigned_to(&[3]),
        "the successor waits until the drained node has stopped"
    );
    assert_eq!(next(&assigned_to(&[1, 3]), &[b, c]), assigned_to(&[2, 3]));
}

#[test]
fn stricter_of_two_manifests_applies() {
    let (mut first, second) = (node(1, "x", &[]), node(2, "y", &[]));
    first.offers = vec![offer("s", 1, ZoneRule::Any)];
    assert_eq!(next(&assigned_to(&[]), &[first, second]), assigned_to(&[1]));
}

#[test]
fn replacement_is_scheduled_only_after_the_removal_is_committed() {
    let on = |nodes: &[u8]| {
        let keys = nodes.iter().map(|number| NodeKey([*number; 32]));
        Services::from([("db".to_owned(), BTreeSet::from_iter(keys))])
    };
    assert_eq!(postpone_replacements(&on(&[1]), on(&[2])), on(&[]));
    assert_eq!(postpone_replacements(&on(&[]), on(&[2])), on(&[2]));
    assert_eq!(postpone_replacements(&on(&[1, 2]), on(&[2, 3])), on(&[2]));
    assert_eq!(postpone_replacements(&on(&[2]), on(&[2, 3])), on(&[2, 3]));
}
