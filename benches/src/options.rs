//! The command line.

use clap::{ArgAction, ArgGroup, Parser, ValueEnum, value_parser};
use std::num::ParseIntError;
use std::path::PathBuf;

/// The mutually exclusive options. `--attach` supports only the default measurement.
const MODES: [&str; 9] = [
    "attach",
    "objects",
    "idle",
    "visitors",
    "floors",
    "geo",
    "growth",
    "functions",
    "volumes",
];

/// The number of metadata shards. As many consecutive buckets use all that take new buckets.
pub(crate) const SHARDS: usize = 8;

/// Measures CPU time, memory and latency of a whole node or cluster per S3 operation.
#[derive(Clone, Debug, Parser)]
#[command(args_override_self = true, group = ArgGroup::new("mode").args(MODES))]
pub(crate) struct Options {
    /// Start this `trousseau` on a new directory and a free port
    #[arg(long, value_name = "PATH", required_unless_present = "attach")]
    #[arg(conflicts_with_all = ["attach", "pid", "access_key", "secret_key"])]
    pub(crate) binary: Option<PathBuf>,
    /// Create the data directory below DIR
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    pub(crate) data: PathBuf,
    /// Measure a running S3 server instead
    #[arg(
        long,
        value_name = "HOST:PORT",
        requires = "access_key",
        requires = "secret_key"
    )]
    pub(crate) attach: Option<String>,
    /// With --attach: the server's main PID; CPU time and memory include its descendants
    #[arg(long)]
    pub(crate) pid: Option<i32>,
    /// With --attach: the access key
    #[arg(long)]
    pub(crate) access_key: Option<String>,
    /// With --attach: the secret key
    #[arg(long)]
    pub(crate) secret_key: Option<String>,
    /// With --attach: the region
    #[arg(long, default_value = "us-east-1")]
    pub(crate) region: String,
    /// Keep-alive connections, one thread each; at least one per node
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = at_least_one)]
    pub(crate) connections: usize,
    /// Repetitions of all measurements; the table shows medians
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = at_least_one)]
    pub(crate) passes: usize,
    /// Multiply the number of operations; with --geo, a factor below 1 also shrinks the large
    /// object
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0)]
    pub(crate) scale: f64,
    /// How the body of a PUT is protected
    #[arg(long, value_name = "KIND", default_value = "signed")]
    pub(crate) payload: Payload,
    /// Measure only these sizes, separated by commas
    #[arg(long, value_name = "SIZES", value_delimiter = ',', action = ArgAction::Set)]
    #[arg(ignore_case = true, value_parser = crate::load::SIZES.map(|size| size.name))]
    pub(crate) only: Option<Vec<String>>,
    /// Measure a cluster of N nodes on loopback, with three copies, and with the connections
    /// spread over the nodes; also with --functions
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=64))]
    #[arg(conflicts_with_all = modes_except("functions"), conflicts_with = "slow")]
    pub(crate) nodes: Option<u16>,
    /// With --nodes: distribute them over N zones [default: one zone each]
    #[arg(long, value_name = "N", requires = "nodes", conflicts_with_all = MODES)]
    #[arg(value_parser = value_parser!(u16).range(3..))]
    zones: Option<u16>,
    /// Spread the objects over N buckets [default: 1; with more than 3 nodes 8]
    #[arg(long, value_name = "N", value_parser = at_least_one)]
    buckets: Option<usize>,
    /// Read for this long before each "mostly read" case; 0 omits these cases. The other reads
    /// directly follow a write
    #[arg(long, value_name = "SECONDS", default_value_t = 3)]
    pub(crate) warm_up: u64,
    /// Also show the CPU time of each role, summed over the nodes
    #[arg(long)]
    pub(crate) by_process: bool,
    /// Print JSON instead of a table
    #[arg(long)]
    pub(crate) json: bool,

    /// Measure PUTs, listing, memory and startup with N objects of 128 bytes in one bucket, and on
    /// a second node with a tenth of them
    #[arg(long, value_name = "N")]
    pub(crate) objects: Option<usize>,
    /// Measure latency and memory with N idle keep-alive connections
    #[arg(long, value_name = "N")]
    pub(crate) idle: Option<usize>,
    /// Measure latency and memory with N connections that send one byte of a request every five
    /// seconds
    #[arg(long, value_name = "N", conflicts_with_all = modes_except("idle"))]
    pub(crate) slow: Option<usize>,
    /// Measure `web` and nginx (if installed) with N concurrent visitors, each of which fetches the
    /// 8 files of a page on its own connection
    #[arg(long, value_name = "N", value_parser = at_least_one)]
    pub(crate) visitors: Option<usize>,
    /// With --visitors: also with TLS, and a full handshake for each visitor
    #[arg(long, requires = "visitors", conflicts_with_all = modes_except("visitors"))]
    pub(crate) tls: bool,
    /// With --tls: startup, handshakes and memory with 10 and with N sites, each a bucket with an
    /// alias and a certificate
    #[arg(long, value_name = "N", requires = "tls")]
    #[arg(conflicts_with_all = modes_except("visitors"))]
    pub(crate) sites: Option<usize>,
    /// Also measure lower bounds: hashes and a synced write, nginx (if installed) with the same
    /// bytes as files, and a signed no-op request
    #[arg(long)]
    pub(crate) floors: bool,
    /// Compare with this Garage program, in turns; also with --nodes or --floors
    #[arg(long, value_name = "PATH", conflicts_with_all = ["json", "slow"])]
    #[arg(conflicts_with_all = modes_except("floors"))]
    pub(crate) garage: Option<PathBuf>,
    /// Compare a single node with this MinIO program
    #[arg(long, value_name = "PATH", conflicts_with_all = ["json", "slow", "nodes"])]
    #[arg(conflicts_with_all = modes_except("floors"))]
    pub(crate) minio: Option<PathBuf>,
    /// Compare a single node with this SeaweedFS program (`weed`)
    #[arg(long, value_name = "PATH", conflicts_with_all = ["json", "slow", "nodes"])]
    #[arg(conflicts_with_all = modes_except("floors"))]
    pub(crate) seaweedfs: Option<PathBuf>,
    /// Measure five nodes in three zones that are 100 ms apart: the round trips of each operation,
    /// and a large object over slow uplinks; needs root
    #[arg(long)]
    pub(crate) geo: bool,
    /// With --geo: write the plot to FILE
    #[arg(long, value_name = "FILE", default_value = "geo.svg")]
    pub(crate) plot: PathBuf,
    /// Measure 11 nodes in 5 zones with N objects and with a tenth of them: an idle hour, a reboot,
    /// a long absence, sweeps and an unchanged backup; --scale shortens the hour; needs root
    #[arg(long, value_name = "N", value_parser = at_least_one, conflicts_with = "json")]
    growth: Option<usize>,
    /// Compare a replicated volume with a local disk, in three zones that are 20 ms apart; needs
    /// root, cc and tar
    #[arg(long, conflicts_with = "json")]
    pub(crate) volumes: bool,
    /// Measure cold starts, rate, memory and isolation of functions, and the connections of an
    /// installed server; needs root, cc and tar
    #[arg(long)]
    pub(crate) functions: bool,
}

/// The protection of a PUT's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Payload {
    /// SHA-256 of the body, as SDKs send over HTTP
    Signed,
    /// UNSIGNED-PAYLOAD
    Unsigned,
    /// aws-chunked with a CRC64NVME trailer, as SDKs send over HTTPS
    Chunked,
}

impl Payload {
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// The kind of measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The cost of each operation.
    Operations,
    /// One bucket with this many objects.
    Objects(usize),
    /// Idle and slow connections.
    Connections { idle: usize, slow: usize },
    /// Lower bounds for any server.
    LowerBounds,
    /// This many concurrent visitors of a web site.
    Visitors(usize),
    /// Distant zones.
    Geo,
    /// Background costs with this many objects, and with a tenth of them.
    Growth(usize),
    /// Replicated volumes.
    Volumes,
    /// Functions, on this many nodes.
    Functions(u16),
}

impl Options {
    pub(crate) fn node_count(&self) -> usize {
        self.nodes.map_or(1, usize::from)
    }

    pub(crate) fn zone_count(&self) -> usize {
        let nodes = self.node_count();
        self.zones.map_or(nodes, usize::from).min(nodes)
    }

    /// The zero-based zone of each node.
    pub(crate) fn node_zones(&self) -> Vec<usize> {
        (0..self.node_count())
            .map(|node| node % self.zone_count())
            .collect()
    }

    pub(crate) fn bucket_count(&self) -> usize {
        let default = if self.node_count() > 3 { SHARDS } else { 1 };
        self.buckets.unwrap_or(default)
    }

    /// The number of connections to a server.
    pub(crate) fn clients(&self) -> usize {
        self.connections.max(self.node_count())
    }

    pub(crate) fn mode(&self) -> Mode {
        let (idle, slow) = (self.idle.unwrap_or(0), self.slow.unwrap_or(0));
        match (self.objects, self.visitors, self.growth) {
            (Some(count), ..) => Mode::Objects(count),
            (_, Some(count), _) => Mode::Visitors(count),
            (.., Some(count)) => Mode::Growth(count),
            _ if self.idle.or(self.slow).is_some() => Mode::Connections { idle, slow },
            _ if self.floors => Mode::LowerBounds,
            _ if self.geo => Mode::Geo,
            _ if self.volumes => Mode::Volumes,
            _ if self.functions => Mode::Functions(self.nodes.unwrap_or(1)),
            _ => Mode::Operations,
        }
    }
}

/// `requires` is not enough: clap waives it if the required option conflicts with an option that
/// was given.
fn modes_except(own: &str) -> impl Iterator<Item = &'static str> {
    MODES.into_iter().filter(move |mode| *mode != own)
}

fn at_least_one(text: &str) -> Result<usize, ParseIntError> {
    text.parse().map(|number: usize| number.max(1))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use clap::error::ErrorKind;

    fn parse(line: &str) -> Result<Options, clap::Error> {
        Options::try_parse_from(format!("benches {line}").split_whitespace())
    }

    #[test]
    fn options_are_parsed_and_unknown_ones_refused() {
        let line = "--binary t --passes 5 --payload chunked --only 4KiB,1MiB --json";
        let options = parse(line).unwrap();
        assert_eq!(options.binary, Some(PathBuf::from("t")));
        assert_eq!(
            (options.passes, options.payload, options.json),
            (5, Payload::Chunked, true)
        );
        assert_eq!(options.only.unwrap(), ["4KiB", "1MiB"]);
        let mode = |line: &str| parse(line).unwrap().mode();
        assert_eq!(mode("--binary t --objects 10"), Mode::Objects(10));
        assert_eq!(mode("--binary t --growth 10"), Mode::Growth(10));
        let connections = Mode::Connections { idle: 5, slow: 2 };
        assert_eq!(mode("--binary t --slow 2 --idle 5"), connections);
        assert_eq!(mode("--visitors 7 --binary t --tls"), Mode::Visitors(7));
        let attach = "--attach a --access-key k --secret-key s";
        assert_eq!(mode(attach), Mode::Operations);
        let geo = parse("--geo --binary t --plot p").unwrap();
        assert_eq!((geo.mode(), geo.plot), (Mode::Geo, PathBuf::from("p")));
        let cluster = parse("--binary t --nodes 7 --zones 5").unwrap();
        assert_eq!(cluster.node_zones(), [0, 1, 2, 3, 4, 0, 1]);
        assert_eq!((cluster.clients(), cluster.bucket_count()), (7, 8));
        assert_eq!(mode("--binary t --functions --nodes 3"), Mode::Functions(3));
        assert_eq!(parse("--help").unwrap_err().kind(), ErrorKind::DisplayHelp);
        for invalid in [
            "",
            "--binary",
            "--binary t --fast",
            "--binary t --passes x",
            "--binary t --only 3KiB",
            "--attach a",
            "--binary t --pid 1",
            "--binary t --objects 1 --floors",
            "--binary t --visitors 1 --idle 1",
            "--binary t --tls",
            "--binary t --zones 3",
            "--binary t --nodes 3 --zones 2",
            "--binary t --nodes 3 --geo",
            "--binary t --nodes 3 --minio m",
            "--binary t --garage g --json",
            "--binary t --garage g --objects 1",
            "--binary t --tls --geo",
            "--binary t --geo --floors",
            "--attach a --access-key k --secret-key s --objects 1",
        ] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
