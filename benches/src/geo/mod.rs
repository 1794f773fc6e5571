//! A cluster with distant zones: the round trips per operation, and the transfer of a large object
//! over slow uplinks.
//!
//! Five nodes in three network namespaces, one per [zone](zones). Needs root.

mod bandwidth;
pub(crate) mod growth;
mod latency;
mod plot;
mod report;
pub(crate) mod volumes;
pub(crate) mod zones;

use crate::cluster::Cluster;
use crate::error::Error;
use crate::options::Options;
use std::fs;
use std::path::Path;
use zones::Zones;

/// The number of zones with storage nodes.
const ZONES: usize = 3;
/// The zone of each node, counted from 0.
const NODE_ZONES: [usize; 5] = [0, 0, 1, 1, 2];
/// The zone of the gateway, which has no other node.
const GATEWAY_ZONE: usize = ZONES;
/// Measurements per operation at a scale of 1.
const ROUNDS: f64 = 100.0;

/// Starts the cluster, measures, stops it and returns the report. Writes the plot to the path in
/// the options.
pub(crate) fn run(options: &Options, binary: &Path) -> Result<String, Error> {
    let plot = &options.plot;
    let binary = fs::canonicalize(binary).map_err(Error::io(binary.display().to_string()))?;
    let zones = Zones::create(GATEWAY_ZONE + 1)?;
    zones.set_delay(zones::DELAY_MS, zones::JITTER_MS)?;
    let mut cluster = Cluster::start(Some(&zones), &NODE_ZONES, &binary, &options.data)?;
    let rounds = (ROUNDS * options.scale).ceil().max(1.0) as usize;
    let latencies = latency::measure(&zones, &cluster, rounds)?;
    let transfers = bandwidth::measure(&zones, &mut cluster, GATEWAY_ZONE, options.scale)?;
    drop(cluster);
    fs::write(plot, plot::svg(&latencies)).map_err(Error::io(plot.display().to_string()))?;
    Ok(match options.json {
        true => report::json(&latencies, &transfers).to_string(),
        false => report::markdown(&latencies, &transfers, plot),
    })
}
