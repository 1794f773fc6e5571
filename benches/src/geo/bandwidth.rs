//! One large object over slow uplinks: how long the transfer takes, and how many bytes it sends.

use super::latency::{body_of, connect};
use super::zones::Zones;
use crate::cluster::{Cluster, ClusterNode, label};
use crate::error::Error;
use crate::load::worker::{plain, signed};
use std::time::{Duration, Instant};

/// The uplink rate of each zone, in bits per second.
pub(crate) const UPLINK_BITS_PER_S: u64 = 50_000_000;
/// The object's size at a scale of 1 or more.
const MIB_MAX: f64 = 64.0;
/// The number of copies sent to other zones. The third copy stays in the zone of the PUT.
pub(crate) const COPIES_SENT: usize = 2;
const BUCKET: &str = "bandwidth";
/// A transfer is complete when all zones together send fewer bytes than this within [`QUIET`].
const QUIET_BYTES: u64 = 200_000;
/// The sampling interval for [`QUIET_BYTES`].
const QUIET: Duration = Duration::from_secs(1);
/// How long the copies may take after the response.
const COPIES_TIMEOUT: Duration = Duration::from_secs(180);
/// The time allowed for a new node to connect to the cluster.
const JOIN_WAIT: Duration = Duration::from_secs(5);

/// One transfer.
pub(crate) struct Transfer {
    pub(crate) what: String,
    /// The time until the client received the response.
    pub(crate) latency: Duration,
    /// The approximate time until all copies were sent.
    pub(crate) completion: Duration,
    /// Bytes sent by each zone.
    pub(crate) sent: Vec<u64>,
    pub(crate) dropped: u64,
    /// The minimum number of bytes that the uplinks must carry.
    pub(crate) needed_bytes: u64,
}

impl Transfer {
    /// How long one uplink needs for `needed_bytes`.
    pub(crate) fn ideal(&self) -> Duration {
        let bits = (self.needed_bytes * 8) as f64;
        Duration::from_secs_f64(bits / UPLINK_BITS_PER_S as f64)
    }
}

/// Measures a PUT and a GET in the zone of the last node, and a GET through a gateway in another
/// zone, which this function starts.
pub(crate) fn measure(
    zones: &Zones,
    cluster: &mut Cluster<'_>,
    gateway_zone: usize,
    scale: f64,
) -> Result<Vec<Transfer>, Error> {
    let mib = (MIB_MAX * scale).clamp(1.0, MIB_MAX) as usize;
    let bytes = mib << 20;
    cluster.add(gateway_zone, Some("0"))?;
    std::thread::sleep(JOIN_WAIT);
    for zone in 0..zones.count() {
        zones.limit_uplink(zone, UPLINK_BITS_PER_S)?;
    }
    let [.., node, gateway] = cluster.all() else {
        return Err(Error::Node("too few nodes".to_owned()));
    };
    let body = body_of(bytes, bytes);
    let path = format!("/{BUCKET}/large");
    connect(zones, node)?.expect(&plain("PUT", &format!("/{BUCKET}"), ""), &[200])?;
    let put = measure_transfer(
        zones,
        format!("put {mib} MiB in {}", label(node)),
        bytes * COPIES_SENT,
        || {
            connect(zones, node)?.expect(&signed(&path, &body), &[200])?;
            Ok(())
        },
    )?;
    let get = |node: &ClusterNode| {
        let mut client = connect(zones, node)?;
        client.expect(&plain("GET", &path, ""), &[200])?;
        match client.body() == body {
            true => Ok(()),
            false => Err(Error::Response(
                "the object's content differs from what was put".to_owned(),
            )),
        }
    };
    let local_get = measure_transfer(zones, format!("get in {}", label(node)), 0, || get(node))?;
    let gateway_get = format!("get by the gateway {}", label(gateway));
    let gateway_get = measure_transfer(zones, gateway_get, bytes, || get(gateway))?;
    Ok(vec![put, local_get, gateway_get])
}

fn measure_transfer(
    zones: &Zones,
    what: String,
    needed_bytes: usize,
    transfer: impl FnOnce() -> Result<(), Error>,
) -> Result<Transfer, Error> {
    let before = zones.traffic()?;
    let begin = Instant::now();
    transfer()?;
    let latency = begin.elapsed();
    let mut completion = latency;
    let mut seen: u64 = zones.traffic()?.sent.iter().sum();
    let after = loop {
        std::thread::sleep(QUIET);
        let traffic = zones.traffic()?;
        let now = traffic.sent.iter().sum();
        if now - seen < QUIET_BYTES {
            break traffic;
        }
        seen = now;
        completion = begin.elapsed();
        if completion > latency + COPIES_TIMEOUT {
            return Err(Error::Node(format!("{what}: copies are still being sent")));
        }
    };
    let sent = after
        .sent
        .iter()
        .zip(&before.sent)
        .map(|(now, before)| now - before)
        .collect();
    Ok(Transfer {
        what,
        latency,
        completion,
        sent,
        dropped: after.dropped - before.dropped,
        needed_bytes: needed_bytes as u64,
    })
}
