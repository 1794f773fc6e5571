//! Zones as network namespaces, and the slow network between them. The tests' network emulator
//! creates both: `qemu-tests/harness/wires.py`.

use crate::error::Error;
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Mutex;

/// The delay from zone to zone: half of the round trip.
pub(crate) const DELAY_MS: u64 = 50;
/// The maximum deviation from the delay, uniformly distributed per packet. Packets between the same
/// two zones keep their order.
pub(crate) const JITTER_MS: u64 = 10;
/// The seed of the jitter.
const SEED: u64 = 0x0067_656f;
const EMULATOR: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../qemu-tests/harness/wires.py"
);

/// The zones. They are removed when the emulator exits.
pub(crate) struct Zones {
    emulator: Child,
    pipes: Mutex<(ChildStdin, BufReader<ChildStdout>)>,
    /// The network namespace of each zone.
    namespaces: Vec<PathBuf>,
}

/// Cumulative traffic between the zones.
pub(crate) struct Traffic {
    /// Bytes sent by each zone, including IP headers.
    pub(crate) sent: Vec<u64>,
    /// Packets dropped because the queue of a rate-limited uplink was full.
    pub(crate) dropped: u64,
}

impl Zones {
    /// Creates `count` zones, numbered from 0. Needs root, `python3`,
    /// `ip` (iproute2), `nsenter` (util-linux) and `/dev/net/tun`.
    pub(crate) fn create(count: usize) -> Result<Zones, Error> {
        let mut emulator = Command::new("python3")
            .args([EMULATOR, &count.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(Error::io(EMULATOR))?;
        let (Some(input), Some(output)) = (emulator.stdin.take(), emulator.stdout.take()) else {
            return Err(Error::Node(format!("{EMULATOR}: no pipes")));
        };
        let mut output = BufReader::new(output);
        let descriptors = read_reply(&mut output)?;
        let descriptors = descriptors
            .get("homes")
            .and_then(Value::as_array)
            .into_iter();
        let namespace = |number: &Value| format!("/proc/{}/fd/{number}", emulator.id()).into();
        let zones = Zones {
            namespaces: descriptors.flatten().map(namespace).collect(),
            emulator,
            pipes: Mutex::new((input, output)),
        };
        zones.raise_priority();

        for zone in 0..count {
            // Appliances have the same setting (machine/src/boot.rs).
            zones.within(zone, || {
                let setting = "/proc/sys/net/ipv4/tcp_slow_start_after_idle";
                std::fs::write(setting, "0").map_err(Error::io(setting))
            })?;
        }
        Ok(zones)
    }

    /// Sets the delay from zone to zone, and the maximum deviation of each packet from it.
    pub(crate) fn set_delay(&self, delay_ms: u64, jitter_ms: u64) -> Result<(), Error> {
        let count = self.count();
        let pairs =
            (0..count).flat_map(|source| (0..count).map(move |destination| (source, destination)));
        let delay = json!({
            "delay": (delay_ms - jitter_ms) as f64 / 1_000.0,
            "jitter": (2 * jitter_ms) as f64 / 1_000.0,
        });
        let faults: Vec<Value> = pairs
            .map(|(source, destination)| json!([source, destination, delay]))
            .collect();
        self.request(&json!({"faults": faults, "seed": SEED}))
            .map(drop)
    }

    /// Gives the emulator real-time priority if permitted, because its own delays would add to
    /// every round trip.
    fn raise_priority(&self) {
        let result = Command::new("chrt")
            .args(["-f", "-p", "20", &self.emulator.id().to_string()])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        if !result.is_ok_and(|status| status.success()) {
            eprintln!("benches: chrt(1) failed: the emulated delays may be too long");
        }
    }

    /// The number of zones.
    pub(crate) fn count(&self) -> usize {
        self.namespaces.len()
    }

    /// Limits the uplink of a zone to this rate.
    pub(crate) fn limit_uplink(&self, zone: usize, bits_per_s: u64) -> Result<(), Error> {
        self.request(&json!({"uplink": [zone, bits_per_s]}))
            .map(drop)
    }

    /// Returns the traffic counters.
    pub(crate) fn traffic(&self) -> Result<Traffic, Error> {
        let response = self.request(&json!({"traffic": true}))?;
        let sent = response.get("sent").and_then(Value::as_array).into_iter();
        Ok(Traffic {
            sent: sent.flatten().filter_map(Value::as_u64).collect(),
            dropped: response.get("dropped").and_then(Value::as_u64).unwrap_or(0),
        })
    }

    /// Sends a command to the emulator and returns its reply.
    fn request(&self, request: &Value) -> Result<Value, Error> {
        let mut pipes = self
            .pipes
            .lock()
            .map_err(|_| Error::Node("a thread panicked".into()))?;
        let (input, output) = &mut *pipes;
        writeln!(input, "{request}").map_err(Error::io(EMULATOR))?;
        read_reply(output)
    }

    fn namespace(&self, zone: usize) -> PathBuf {
        self.namespaces.get(zone).cloned().unwrap_or_default()
    }

    /// A command that runs in a zone. Uses `nsenter`, because `ip netns exec` hides the cgroups.
    pub(crate) fn command(&self, zone: usize, program: &std::path::Path) -> Command {
        let mut command = Command::new("nsenter");
        let net = format!("--net={}", self.namespace(zone).display());
        command.arg(net).arg("--").arg(program);
        command
    }

    /// Moves this thread into a zone permanently.
    fn enter(&self, zone: usize) -> Result<(), Error> {
        let action = || format!("entering zone {}", zone + 1);
        let file = File::open(self.namespace(zone)).map_err(Error::io(action()))?;
        setns(file, CloneFlags::CLONE_NEWNET).map_err(|errno| Error::Io(action(), errno.into()))
    }

    /// Runs `work` in a zone; sockets that it creates stay in the zone.
    pub(crate) fn within<T: Send>(
        &self,
        zone: usize,
        work: impl FnOnce() -> Result<T, Error> + Send,
    ) -> Result<T, Error> {
        let done = std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                self.enter(zone)?;
                work()
            });
            thread.join()
        });
        done.map_err(|_| Error::Node(format!("a thread in zone {} panicked", zone + 1)))?
    }
}

impl Drop for Zones {
    fn drop(&mut self) {
        let _ = self.emulator.kill();
        let _ = self.emulator.wait();
    }
}

fn read_reply(output: &mut impl BufRead) -> Result<Value, Error> {
    let mut line = String::new();
    output.read_line(&mut line).map_err(Error::io(EMULATOR))?;
    let response: Value =
        serde_json::from_str(&line).map_err(|error| Error::Node(format!("{EMULATOR}: {error}")))?;
    match response.get("error") {
        Some(error) => Err(Error::Node(format!("{EMULATOR}: {error}"))),
        None => Ok(response),
    }
}

/// The address at which other zones reach a zone (zero-based); `mesh_address` in the emulator.
pub(crate) fn address(zone: usize) -> String {
    format!("198.18.0.{}", zone + 1)
}
