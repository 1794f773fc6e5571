//! The node's processes and the services that they belong to.

use crate::console::ReadOnlyConsole;
use crate::node::{processes, supervised};
use crate::report::CommandError;
use manifests::{Manifest, Policy};
use protocol::inspect::{IDLE, Process, Service};
use std::time::Duration;
use tokio::time::Instant;

/// How long a measurement is repeated while services start or exit. Then the last one is used.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// `SECCOMP_MODE_FILTER`, as /proc/PID/status shows it.
const SECCOMP_FILTER: u32 = 2;

/// The supervisors' view and the kernel's view of the node.
pub(crate) struct Inventory {
    pub(crate) services: Vec<Service>,
    /// All processes, and then a placeholder for each idle service: see [`is_idle`].
    pub(crate) processes: Vec<Process>,
}

impl Inventory {
    /// Queries init and the other supervisors once. Omits processes that have no name yet.
    pub(crate) async fn take(console: &ReadOnlyConsole) -> Result<Self, CommandError> {
        let processes = processes(console).await?;
        let services = supervised(console).await?;
        Ok(Self::of_named(
            &console.grants().policy,
            services,
            processes,
        ))
    }

    fn of_named(policy: &Policy, services: Vec<Service>, mut processes: Vec<Process>) -> Self {
        processes.retain(|one| !is_unnamed(one, &services));
        let mut idle = placeholders(policy, &services, &processes);
        // A service may have exited after its process was measured.
        idle.retain(|idle| !processes.iter().any(|one| one.name == idle.name));
        processes.extend(idle);
        Self {
            services,
            processes,
        }
    }

    /// Measures at a moment when no service starts or exits, so that a manifest accounts for each
    /// descriptor.
    pub(crate) async fn take_settled(console: &ReadOnlyConsole) -> Result<Self, CommandError> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let before = supervised(console).await?;
            let mut processes = processes(console).await?;
            let services = supervised(console).await?;
            if is_settled(&before, &processes, &services) || Instant::now() >= deadline {
                let idle = placeholders(&console.grants().policy, &services, &processes);
                processes.extend(idle);
                return Ok(Self {
                    services,
                    processes,
                });
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Whether this entry stands for a service that has no process until its next client connects. It
/// holds and uses nothing, and shows the confinement with which the service starts.
pub(crate) fn is_idle(process: &Process) -> bool {
    process.pid == 0 && process.host_pid == 0
}

/// Whether the processes were measured while no service started or exited. A new process has its
/// service's name only after its first instructions. Until then no manifest accounts for its
/// descriptors, or for the sockets connected to it.
fn is_settled(before: &[Service], processes: &[Process], after: &[Service]) -> bool {
    let pids = |services: &[Service]| Vec::from_iter(services.iter().map(|one| one.pid));
    pids(before) == pids(after) && !processes.iter().any(|one| is_unnamed(one, before))
}

/// Whether the process is so new that it does not have its own name yet.
fn is_unnamed(process: &Process, services: &[Service]) -> bool {
    let mut own = services.iter().filter(|one| one.pid == process.pid);
    // The kernel truncates long names.
    own.any(|service| service.state == "starting" && !service.name.starts_with(&process.name))
        // No supervisor lists the sandboxes of functions.
        || protocol::inspect::is_name_from_exec(&process.name)
}

/// An entry for each service that starts on demand and has no process, even if a client has just
/// connected.
fn placeholders(policy: &Policy, services: &[Service], processes: &[Process]) -> Vec<Process> {
    let services = services.iter();
    services
        .filter(|service| matches!(&*service.state, IDLE | "waiting" | "starting" | "ready"))
        .filter(|service| !processes.iter().any(|one| one.pid == service.pid))
        .filter_map(|service| policy.of_process(&service.name))
        .filter(|manifest| manifest.stops_when_idle)
        .map(placeholder)
        .collect()
}

fn placeholder(manifest: &Manifest) -> Process {
    let profile = sandbox_profiles::profile(&manifest.profile);
    let kept = profile.iter().flat_map(|profile| profile.capabilities);
    Process {
        name: manifest.name.clone(),
        seccomp: SECCOMP_FILTER,
        no_new_privs: true,
        capabilities: kept.fold(0, |all, one| all | one.set.bits()),
        ..Process::default()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use crate::node::is_waking;

    const BACKUP: &str = r#"name = "backup"
about = "x"
rank = 90
profile = "backup"
stops_when_idle = true
limits = { memory_mb = 1, processes = 1, open_files = 16 }
"#;

    fn backup(pid: u32, state: &str) -> [Service; 1] {
        [Service {
            name: "backup".into(),
            pid,
            state: state.into(),
            restarts: 0,
            last_reason: String::new(),
            crashes: 0,
            crash_loops: Vec::new(),
            volume: None,
            grants: Vec::new(),
            missing: Vec::new(),
            denied: Vec::new(),
        }]
    }

    #[test]
    fn service_is_listed_and_healthy_until_its_process_exists() {
        let policy = manifests::testing::policy(&[("backup.toml", BACKUP)]).unwrap();
        for (state, count) in [(IDLE, 1), ("waiting", 1), ("failed", 0), ("on attic", 0)] {
            let listed = placeholders(&policy, &backup(0, state), &[]);
            assert_eq!(listed.len(), count, "{state}");
            assert!(listed.iter().all(is_idle));
        }
        assert!(is_waking(&policy, "backup", "waiting", ""));
        assert!(is_waking(&policy, "backup", "starting", ""));
        assert!(!is_waking(&policy, "backup", "starting", "exit 1"));
        assert!(!is_waking(&policy, "metadata", "starting", ""));
    }

    #[test]
    fn single_measurement_lists_a_changing_service_once() {
        let policy = manifests::testing::policy(&[("backup.toml", BACKUP)]).unwrap();
        for (name, services) in [
            ("orchestrator", backup(7, "starting")),
            ("4", backup(7, "ready")),
            ("backup", backup(7, "ready")),
            ("backup", backup(0, IDLE)),
        ] {
            let process = Process {
                name: name.into(),
                pid: 7,
                ..Process::default()
            };
            let listed = Inventory::of_named(&policy, services.into(), vec![process]).processes;
            let names = Vec::from_iter(listed.into_iter().map(|one| one.name));
            assert_eq!(names, ["backup"], "{name}");
        }
    }

    #[test]
    fn measurement_during_a_start_or_an_exit_is_repeated() {
        let (idle, starting, ready) = (backup(0, IDLE), backup(7, "starting"), backup(7, "ready"));
        for (before, name, after, expected) in [
            (&idle, None, &idle, true),
            (&idle, Some("function"), &idle, true),
            (&idle, Some("4"), &idle, false),
            (&idle, Some("memfd:trousseau"), &idle, false),
            (&idle, Some("orchestrator"), &starting, false),
            (&starting, Some("orchestrator"), &starting, false),
            (&starting, Some("4"), &ready, false),
            (&starting, Some("backup"), &ready, true),
            (&ready, Some("backup"), &ready, true),
            (&ready, Some("backup"), &idle, false),
        ] {
            let processes = Vec::from_iter(name.map(|name| Process {
                name: name.into(),
                pid: 7,
                ..Process::default()
            }));
            let settled = is_settled(before, &processes, after);
            assert_eq!(settled, expected, "{before:?} {name:?} {after:?}");
        }
    }
}
