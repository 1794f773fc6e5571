//! Clients use all nodes, while nodes are killed, started, disconnected and slowed down, and their
//! clocks jump. The observations of the clients must be linearizable, and no acknowledged write may
//! be lost. `SEED=n` runs one seed.

use super::linearizability::{Observation, Operation, is_linearizable};
use super::*;
use std::collections::HashMap;

/// The duration of the faults, in virtual time.
const FAULT_DURATION: Duration = Duration::from_secs(40);
const CLIENTS: u64 = 6;
const KEYS: u64 = 5;

/// The observations of all clients, by key.
#[derive(Default)]
struct History {
    by_key: RefCell<HashMap<u64, Vec<Operation>>>,
    logical_time: Cell<u64>,
    value: Cell<u64>,
    acknowledged: Cell<u64>,
    unanswered: Cell<u64>,
}

impl History {
    fn next_timestamp(&self) -> u64 {
        self.logical_time.set(self.logical_time.get() + 1);
        self.logical_time.get()
    }

    fn record(&self, key: u64, from: u64, observation: Observation) {
        let to = self.next_timestamp();
        let counter = match observation {
            Observation::MayHaveWritten(_)
            | Observation::MayHaveWrittenIfAbsent(_)
            | Observation::MayHaveRemoved => &self.unanswered,
            _ => &self.acknowledged,
        };
        counter.set(counter.get() + 1);
        let operation = Operation {
            observation,
            from,
            to,
        };
        self.by_key
            .borrow_mut()
            .entry(key)
            .or_default()
            .push(operation);
    }
}

/// Runs an operation on the key `number` through a node, and records the result. Of the ten kinds,
/// 0 to 4 are reads.
async fn run_operation(
    world: &World,
    history: &History,
    bucket: BucketId,
    node: &str,
    (number, kind): (u64, u64),
) {
    let key = format!("key-{number}");
    history.value.set(history.value.get() + 1);
    let value = history.value.get();
    let from = history.next_timestamp();
    let observation = match kind {
        0..=4 => match world.call(node, get(bucket, &key)).await {
            Ok(reply) => Observation::Read(Some(value_of(&reply))),
            Err(MetadataError::NoSuchKey) => Observation::Read(None),
            // A read without a response gives no information.
            Err(MetadataError::Unavailable(_)) => return,
            Err(error) => panic!("{error:?}"),
        },
        5 | 6 => match world
            .call(node, put(bucket, &key, value, Precondition::None))
            .await
        {
            Ok(_) => Observation::Wrote(value),
            Err(MetadataError::Unavailable(_)) => Observation::MayHaveWritten(value),
            Err(error) => panic!("{error:?}"),
        },
        7 | 8 => match world
            .call(node, put(bucket, &key, value, Precondition::Absent))
            .await
        {
            Ok(_) => Observation::WroteIfAbsent(value),
            Err(MetadataError::PreconditionFailed) => Observation::AlreadyExists,
            Err(MetadataError::Unavailable(_)) => Observation::MayHaveWrittenIfAbsent(value),
            Err(error) => panic!("{error:?}"),
        },
        _ => match world.call(node, delete(bucket, &key)).await {
            Ok(_) => Observation::Removed,
            Err(MetadataError::Unavailable(_)) => Observation::MayHaveRemoved,
            Err(error) => panic!("{error:?}"),
        },
    };
    history.record(number, from, observation);
}

/// Injects a random fault, or repairs one.
async fn inject_fault(world: &World, nodes: u64) {
    let name = |number: u64| format!("n{}", number + 1);
    let (one, other) = (name(world.net.roll(nodes)), name(world.net.roll(nodes)));
    let running = world.names();
    match world.net.roll(10) {
        0 | 1 if running.len() as u64 == nodes => world.kill(&one),
        0..=3 => {
            for number in 0..nodes {
                if !running.contains(&name(number)) {
                    world.start(&name(number)).await;
                }
            }
        }
        4 => world.isolate(&one),
        5 if one != other => world.cut(&one, &other),
        6 => {
            let slow = world.net.roll(120);
            world.net.to_ms.set(1 + slow);
        }
        7 => {
            // Up to a minute, a day or three years, forwards or backwards.
            let most = [60, 86_400, 100_000_000][world.net.roll(3) as usize] * 1_000;
            world.set_clock(&one, world.net.roll(2 * most) as i64 - most as i64);
        }
        _ => world.heal(),
    }
}

async fn run_with_faults(world: Rc<World>, nodes: u8) {
    world.create_cluster(nodes).await;
    let bucket = world.bucket("n1", "home").await;
    world.net.lost.set(10);
    world.net.duplicated.set(30);
    let history = Rc::new(History::default());
    let deadline = Instant::now() + FAULT_DURATION;
    let mut clients = Vec::new();
    for client in 0..CLIENTS {
        let (world, history) = (world.clone(), history.clone());
        clients.push(tokio::task::spawn_local(async move {
            let node = format!("n{}", client % u64::from(nodes) + 1);
            while Instant::now() < deadline {
                let choice = (world.net.roll(KEYS), world.net.roll(10));
                run_operation(&world, &history, bucket, &node, choice).await;
                let pause = 100 + world.net.roll(900);
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
        }));
    }
    while Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(500 + world.net.roll(2_500))).await;
        inject_fault(&world, u64::from(nodes)).await;
    }
    world.heal();
    world.net.lost.set(0);
    for number in 1..=nodes {
        let name = format!("n{number}");
        if !world.names().contains(&name) {
            world.start(&name).await;
        }
    }
    for client in clients {
        client.await.unwrap();
    }
    // With the faults repaired, every read must succeed. These reads are added to the history.
    for key in 0..KEYS {
        for number in 1..=nodes {
            let from = history.next_timestamp();
            let read = world
                .call(&format!("n{number}"), get(bucket, &format!("key-{key}")))
                .await;
            let observation = match read {
                Ok(reply) => Some(value_of(&reply)),
                Err(MetadataError::NoSuchKey) => None,
                Err(error) => panic!("without faults: {error:?}"),
            };
            history.record(key, from, Observation::Read(observation));
        }
    }
    for (key, operations) in history.by_key.borrow().iter() {
        assert!(is_linearizable(operations), "key {key}: {operations:#?}");
    }
    let (known, unknown) = (history.acknowledged.get(), history.unanswered.get());
    println!("{known} operations completed, {unknown} writes without a response");
    assert!(known > 50, "only {known} operations succeeded");
}

/// All nodes read one key all the time. Every few seconds, when they have leases again, a fault or
/// a leadership transfer is followed at once by a write. Returns whether the history is
/// linearizable.
async fn run_mostly_reads(world: Rc<World>, nodes: u64, rounds: u64) -> bool {
    for number in 0..nodes {
        let (name, zone) = (format!("n{}", number + 1), format!("zone-{}", number % 3));
        world.join(&name, &zone, 1).await;
    }
    world
        .wait_until("three voters", || world.voters_are(3))
        .await;
    let bucket = world.bucket("n1", "home").await;
    world.net.lost.set(10);
    world.net.duplicated.set(30);
    let (history, is_done) = (History::default(), Cell::new(false));
    let any_node = || format!("n{}", world.net.roll(nodes) + 1);
    let read = async |node: String| {
        while !is_done.get() {
            run_operation(&world, &history, bucket, &node, (0, 0)).await;
            tokio::time::sleep(Duration::from_millis(20 + world.net.roll(300))).await;
        }
    };
    let readers = futures_util::future::join_all(world.names().into_iter().map(&read));
    let writer = async {
        let mut leased_rounds = 0;
        for round in 0..rounds {
            let before = world.leased_reads();
            tokio::time::sleep(Duration::from_millis(3_500 + world.net.roll(2_000))).await;
            leased_rounds += u64::from(world.leased_reads() > before);
            let shard = world.shard_of(bucket);
            let mut node = any_node();
            match world.voters(shard).filter(|_| round % 2 == 0) {
                // A connected follower applies a write within milliseconds, which would hide a
                // lease that lasts too long.
                Some((leader, mut followers)) => {
                    followers.retain(|voter| *voter != leader);
                    followers.rotate_left(world.net.roll(2) as usize);
                    world.isolate(&followers[0]);
                    node = followers[1].clone();
                }
                None => inject_fault(&world, nodes).await,
            }
            if round % 3 == 1 {
                world.transfer(shard, &node);
                tokio::time::sleep(Duration::from_millis(world.net.roll(100))).await;
            }
            run_operation(&world, &history, bucket, &node, (0, 5)).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            world.heal();
        }
        is_done.set(true);
        println!("leases were used before {leased_rounds} of {rounds} writes");
        assert!(leased_rounds >= rounds / 4, "leases were hardly used");
    };
    tokio::join!(readers, writer);
    is_linearizable(&history.by_key.borrow()[&0])
}

fn delete(bucket: BucketId, key: &str) -> protocol::metadata::Operation {
    Change::DeleteObject {
        bucket,
        key: key.into(),
        version: None,
        precondition: Precondition::None,
        bypass: false,
    }
    .into()
}

fn run_seeds(nodes: u8, seeds: std::ops::Range<u64>) {
    let one = std::env::var("SEED").ok().map(|seed| seed.parse().unwrap());
    let seeds = one.map_or(seeds, |seed: u64| seed..seed + 1);
    for seed in seeds {
        println!("SEED={seed}");
        World::run(seed, 2, |world| run_with_faults(world, nodes));
    }
}

#[test]
fn three_nodes_with_faults_are_linearizable() {
    run_seeds(3, 0..2);
}

#[test]
fn five_nodes_with_faults_are_linearizable() {
    run_seeds(5, 100..101);
}

#[test]
fn leased_reads_with_faults_are_linearizable() {
    for_seeds(200..202, |seed| {
        World::run(seed, 2, |world| async move {
            assert!(run_mostly_reads(world, 3 + seed % 2 * 2, 12).await);
        });
    });
}

#[test]
fn lease_that_is_not_revoked_breaks_linearizability() {
    World::run(200, 2, |world| async move {
        world.net.drops_revocations.set(true);
        assert!(!run_mostly_reads(world, 3, 6).await);
    });
}
