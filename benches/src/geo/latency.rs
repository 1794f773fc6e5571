//! The latency of each operation, for clients in the zone of the bucket's shard leader and in
//! another zone.

use super::zones::{Zones, address};
use crate::client::{Connection, Request};
use crate::cluster::{Cluster, ClusterNode, label};
use crate::error::Error;
use crate::load::worker::{plain, signed};
use crate::threads::run_in_threads;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::time::{Duration, Instant};

const BUCKET: &str = "geography";
/// The number of objects that stay in the bucket for the listing benchmark.
const LISTED_OBJECTS: usize = 20;
/// The size of a small object, which is stored with its metadata.
const SMALL_BYTES: usize = 4 << 10;
/// The size of an object that is stored as a block.
const BLOCK_BYTES: usize = 256 << 10;
/// Rounds per batch. A batch counts only if the same node led the shard before and after it.
const BATCH: usize = 10;
/// The run fails after this many invalid batches.
const INVALID_MAX: usize = 20;
/// The number of PUTs used to identify the bucket's shard.
const TRACER_PUTS: u64 = 60;
/// The time allowed for establishing connections and leases.
const WARM_UP: Duration = Duration::from_secs(5);
/// The pause between the reads that make the bucket a mostly read one.
const READ_PAUSE: Duration = Duration::from_millis(100);
/// The port of the echo server that measures the round trip.
const ECHO_PORT: u16 = 4520;

/// A measured operation with its latency targets, in round trips.
pub(crate) struct Operation {
    pub(crate) name: &'static str,
    pub(crate) goal_leader_zone: Option<u32>,
    pub(crate) goal_other_zone: Option<u32>,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    ListBuckets,
    ListObjects,
    Put(usize),
    PutIfAbsent,
    Get(usize),
    Delete,
    /// A read of an object that nobody changes, with this method.
    ReadKept(&'static str),
}

const fn operation(name: &'static str, goal: Option<(u32, u32)>, kind: Kind) -> Operation {
    let (goal_leader_zone, goal_other_zone) = match goal {
        Some((leader_zone, other_zone)) => (Some(leader_zone), Some(other_zone)),
        None => (None, None),
    };
    Operation {
        name,
        goal_leader_zone,
        goal_other_zone,
        kind,
    }
}

/// The order matters: each operation depends on the state that the previous ones leave.
const OPERATIONS: &[Operation] = &[
    operation("ListBuckets", Some((0, 0)), Kind::ListBuckets),
    operation("ListObjects", Some((0, 2)), Kind::ListObjects),
    operation("PutObject 4 KiB", Some((1, 2)), Kind::Put(SMALL_BYTES)),
    operation("GetObject 4 KiB", Some((0, 2)), Kind::Get(SMALL_BYTES)),
    operation("DeleteObject", Some((1, 2)), Kind::Delete),
    operation(
        "PutObject, If-None-Match: *",
        Some((1, 2)),
        Kind::PutIfAbsent,
    ),
    operation("PutObject 256 KiB", Some((2, 3)), Kind::Put(BLOCK_BYTES)),
    operation("GetObject 256 KiB", None, Kind::Get(BLOCK_BYTES)),
];

/// Reads of a bucket that all nodes have read for a while, without a write.
const MOSTLY_READ: &[Operation] = &[
    operation(
        "GetObject 4 KiB, mostly read",
        Some((0, 0)),
        Kind::ReadKept("GET"),
    ),
    operation(
        "HeadObject, mostly read",
        Some((0, 0)),
        Kind::ReadKept("HEAD"),
    ),
];
/// The first write to such a bucket. It ends that state, so it is measured only once per batch.
const FIRST_WRITE: &Operation =
    &operation("PutObject 4 KiB, mostly read", None, Kind::Put(SMALL_BYTES));

/// The measurements of one operation, in milliseconds.
pub(crate) struct Series {
    pub(crate) operation: &'static Operation,
    pub(crate) leader_zone: Vec<f64>,
    pub(crate) other_zone: Vec<f64>,
}

/// The measurements of all operations and of the round trip.
pub(crate) struct Latencies {
    pub(crate) series: Vec<Series>,
    /// The round-trip times of a one-byte echo between zones, in milliseconds.
    pub(crate) round_trip: Vec<f64>,
    pub(crate) shard: usize,
    /// The leaders and the nodes that the clients used, as text; one line per combination.
    pub(crate) placements: Vec<String>,
}

/// Measures each operation `rounds` times from a node in the leader's zone and from one in another
/// zone.
pub(crate) fn measure(
    zones: &Zones,
    cluster: &Cluster<'_>,
    rounds: usize,
) -> Result<Latencies, Error> {
    let round_trip = echo(zones, rounds)?;
    let mut client = connect(zones, cluster.first()?)?;
    client.expect(&plain("PUT", &format!("/{BUCKET}"), ""), &[200])?;
    for number in 0..LISTED_OBJECTS {
        let body = body_of(SMALL_BYTES, number);
        client.expect(&signed(&format!("/{BUCKET}/kept-{number}"), &body), &[200])?;
    }
    let shard = shard_of_bucket(cluster, &mut client)?;
    let mut latencies = Latencies {
        series: Vec::new(),
        round_trip,
        shard,
        placements: Vec::new(),
    };
    for operation in OPERATIONS.iter().chain(MOSTLY_READ).chain([FIRST_WRITE]) {
        let (leader_zone, other_zone) = (Vec::new(), Vec::new());
        latencies.series.push(Series {
            operation,
            leader_zone,
            other_zone,
        });
    }
    let (mut done, mut invalid) = (0, 0);
    while done < rounds {
        let leader = cluster.leader(shard)?;
        let (leader_zone, other_zone) = choose_nodes(cluster, leader)?;
        let count = BATCH.min(rounds - done);
        let measured = batch(
            zones,
            cluster,
            [leader_zone, other_zone],
            done..done + count,
        )?;
        if cluster.leader(shard)? != leader {
            invalid += 1;
            if invalid > INVALID_MAX {
                let why = "the leader of the bucket's shard changes too often";
                return Err(Error::Node(why.to_owned()));
            }
            continue;
        }
        done += count;
        for (series, [leader_zone, other_zone]) in latencies.series.iter_mut().zip(measured) {
            series.leader_zone.extend(leader_zone);
            series.other_zone.extend(other_zone);
        }
        let placement = describe(cluster, leader, leader_zone, other_zone);
        if !latencies.placements.contains(&placement) {
            latencies.placements.push(placement);
        }
    }
    Ok(latencies)
}

/// Chooses a node in the leader's zone, if possible not the leader, and one in another zone.
fn choose_nodes<'a>(
    cluster: &'a Cluster<'_>,
    leader: usize,
) -> Result<(&'a ClusterNode, &'a ClusterNode), Error> {
    let all = || cluster.all().iter().enumerate();
    let zone = cluster.all().get(leader).map(|node| node.zone);
    let near = || all().filter(|(_, node)| Some(node.zone) == zone);
    let leader_zone = near()
        .find(|(index, _)| *index != leader)
        .or_else(|| near().next());
    let other_zone = all().find(|(_, node)| Some(node.zone) != zone);
    match (leader_zone, other_zone) {
        (Some((_, leader_zone)), Some((_, other_zone))) => Ok((leader_zone, other_zone)),
        _ => Err(Error::Node("all nodes are in one zone".to_owned())),
    }
}

fn describe(
    cluster: &Cluster<'_>,
    leader: usize,
    leader_zone: &ClusterNode,
    other_zone: &ClusterNode,
) -> String {
    let leader = cluster.all().get(leader).map(label).unwrap_or_default();
    format!(
        "leader: {leader}; client in its zone: {}; client in another zone: {}",
        label(leader_zone),
        label(other_zone)
    )
}

/// Measures each operation from both nodes alternately.
fn batch(
    zones: &Zones,
    cluster: &Cluster<'_>,
    nodes: [&ClusterNode; 2],
    rounds: Range<usize>,
) -> Result<Vec<[Vec<f64>; 2]>, Error> {
    let [leader_zone, other_zone] = nodes;
    let mut clients = [connect(zones, leader_zone)?, connect(zones, other_zone)?];
    // The measurements exclude the setup of connections and leases.
    std::thread::sleep(WARM_UP);
    for (index, client) in clients.iter_mut().enumerate() {
        for operation in OPERATIONS {
            execute(client, operation.kind, &format!("warm-{index}"))?;
        }
    }
    let mut measured = alternate(&mut clients, OPERATIONS, rounds.clone())?;
    read_everywhere(zones, cluster)?;
    measured.extend(alternate(&mut clients, MOSTLY_READ, rounds.clone())?);
    let [near, far] = &mut clients;
    let near = execute(near, FIRST_WRITE.kind, &format!("first-0-{}", rounds.start))?;
    read_everywhere(zones, cluster)?;
    let far = execute(far, FIRST_WRITE.kind, &format!("first-1-{}", rounds.start))?;
    measured.push([vec![near], vec![far]]);
    Ok(measured)
}

/// Reads through every node for [`WARM_UP`], so that each can get a read lease for the bucket.
fn read_everywhere(zones: &Zones, cluster: &Cluster<'_>) -> Result<(), Error> {
    let until = Instant::now() + WARM_UP;
    let readers = cluster.all().iter().map(|node| {
        let client = connect(zones, node);
        move || {
            let mut client = client?;
            while Instant::now() < until {
                execute(&mut client, Kind::ReadKept("HEAD"), "")?;
                std::thread::sleep(READ_PAUSE);
            }
            Ok(())
        }
    });
    run_in_threads("warm-up", readers).map(drop)
}

/// Returns the latencies of each operation for each of the two clients, which take turns.
fn alternate(
    clients: &mut [Connection; 2],
    operations: &[Operation],
    rounds: Range<usize>,
) -> Result<Vec<[Vec<f64>; 2]>, Error> {
    let mut measured: Vec<[Vec<f64>; 2]> = operations.iter().map(|_| [vec![], vec![]]).collect();
    for round in rounds {
        for (operation, samples) in operations.iter().zip(&mut measured) {
            for (index, (client, samples)) in clients.iter_mut().zip(samples).enumerate() {
                samples.push(execute(
                    client,
                    operation.kind,
                    &format!("{index}-{round}"),
                )?);
            }
        }
    }
    Ok(measured)
}

/// Executes one operation on the object with this name; returns milliseconds.
fn execute(client: &mut Connection, kind: Kind, name: &str) -> Result<f64, Error> {
    let bucket = format!("/{BUCKET}");
    let path = |bytes: usize| format!("{bucket}/new-{bytes}-{name}");
    // Each object has its own content, so that no node already has its block.
    let body = |bytes: usize| {
        let content = name.bytes().chain(body_of(bytes, bytes));
        content.take(bytes).collect::<Vec<u8>>()
    };
    let response = match kind {
        Kind::ListBuckets => client.expect(&plain("GET", "/", ""), &[200])?,
        Kind::ListObjects => {
            let request = plain("GET", &bucket, "list-type=2&prefix=kept-");
            let response = client.expect(&request, &[200])?;
            let listed = String::from_utf8_lossy(client.body())
                .matches("<Contents>")
                .count();
            if listed != LISTED_OBJECTS {
                return Err(Error::Response(format!("a listing of {listed} keys")));
            }
            response
        }
        Kind::Put(bytes) => client.expect(&signed(&path(bytes), &body(bytes)), &[200])?,
        Kind::PutIfAbsent => {
            let absent = [("if-none-match", "*".to_owned())];
            let (path, body) = (path(SMALL_BYTES), body(SMALL_BYTES));
            let request = Request {
                headers: &absent,
                ..signed(&path, &body)
            };
            let response = client.expect(&request, &[200])?;
            client.expect(&plain("DELETE", &path, ""), &[204])?;
            response
        }
        Kind::Get(bytes) => {
            let response = client.expect(&plain("GET", &path(bytes), ""), &[200])?;
            if client.body() != body(bytes) {
                return Err(Error::Response(
                    "the object's content differs from what was put".to_owned(),
                ));
            }
            response
        }
        Kind::ReadKept(method) => {
            client.expect(&plain(method, &format!("{bucket}/kept-0"), ""), &[200])?
        }
        Kind::Delete => client.expect(&plain("DELETE", &path(SMALL_BYTES), ""), &[204])?,
    };
    Ok(milliseconds(Duration::from_nanos(response.elapsed_ns)))
}

/// Content that differs for each number.
pub(super) fn body_of(bytes: usize, number: usize) -> Vec<u8> {
    let mut body = vec![0; bytes];
    blake3::Hasher::new()
        .update(&number.to_le_bytes())
        .finalize_xof()
        .fill(&mut body);
    body
}

pub(super) fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1_000.0
}

/// Finds the shard of the bucket: the only one that applies as many commands as there were PUTs.
fn shard_of_bucket(cluster: &Cluster<'_>, client: &mut Connection) -> Result<usize, Error> {
    // The most advanced replica has applied all commands.
    let applied = || -> Result<Vec<u64>, Error> {
        let shards = cluster.shards()?;
        let count = shards.first().map_or(0, Vec::len);
        let applied_max = |shard: usize| {
            let seen = shards.iter().filter_map(|node| node.get(shard));
            seen.map(|state| state.applied).max().unwrap_or(0)
        };
        Ok((0..count).map(applied_max).collect())
    };
    let before = applied()?;
    for _ in 0..TRACER_PUTS {
        client.expect(&signed(&format!("/{BUCKET}/tracer"), b"."), &[200])?;
    }
    let growth: Vec<u64> = applied()?
        .iter()
        .zip(&before)
        .map(|(after, before)| after - before)
        .collect();
    client.expect(&plain("DELETE", &format!("/{BUCKET}/tracer"), ""), &[204])?;
    let mut candidates = (0..growth.len()).filter(|shard| {
        growth
            .get(*shard)
            .is_some_and(|growth| *growth >= TRACER_PUTS)
    });
    match (candidates.next(), candidates.next()) {
        (Some(shard), None) => Ok(shard),
        _ => Err(Error::Node(format!(
            "cannot determine the bucket's shard: {growth:?}"
        ))),
    }
}

/// Connects to a node from its own zone.
pub(super) fn connect(zones: &Zones, node: &ClusterNode) -> Result<Connection, Error> {
    zones.within(node.zone, || Connection::open(&node.target))
}

/// Measures the echo of one byte to another zone over an established connection.
fn echo(zones: &Zones, times: usize) -> Result<Vec<f64>, Error> {
    let echo_address = format!("{}:{ECHO_PORT}", address(1));
    let action = || "an echo between zones".to_owned();
    let listener = zones.within(1, || {
        TcpListener::bind(&echo_address).map_err(Error::io(action()))
    })?;
    let server = std::thread::spawn(move || -> std::io::Result<()> {
        let (mut stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        let mut byte = [0];
        while stream.read(&mut byte)? > 0 {
            stream.write_all(&byte)?;
        }
        Ok(())
    });
    let mut stream = zones.within(0, || {
        TcpStream::connect(&echo_address).map_err(Error::io(action()))
    })?;
    stream.set_nodelay(true).map_err(Error::io(action()))?;
    let mut round_trip = || {
        let begin = Instant::now();
        stream.write_all(&[1])?;
        stream.read_exact(&mut [0])?;
        Ok(milliseconds(begin.elapsed()))
    };
    let measured: std::io::Result<Vec<f64>> = (0..times).map(|_| round_trip()).collect();
    drop(stream);
    let joined = server.join();
    joined
        .map_err(|_| Error::Node(action()))?
        .and(measured)
        .map_err(Error::io(action()))
}
