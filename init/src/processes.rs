//! The node's processes as the kernel lists them in /proc (proc(5)). Only init may read the files
//! of all of them.

use crate::{Error, sockets};
use protocol::inspect::{LIST_MAX, Process};
use rustix::fs::{Dir, Mode, OFlags, open, openat, readlinkat};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// Enough for a typical `status` file. An empty buffer would need eight reads for each.
const STATUS_BYTES: usize = 2_048;
/// The kernel truncates the name of a process to this length.
const NAME_BYTES_MAX: usize = 15;
const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);

/// The host's /proc, opened at start.
pub(crate) struct Processes {
    proc: OwnedFd,
    /// Init's pid in the PID namespace of that /proc.
    own: u32,
    /// The killed jobs of the boot stage or of the previous node, which wait for a hung drive.
    inherited: Vec<u32>,
}

impl Processes {
    pub(crate) fn new() -> Result<Self, Error> {
        let context = |errno| Error::Host("/proc", errno);
        let proc = open("/proc", DIRECTORY, Mode::empty()).map_err(context)?;
        let own = readlinkat(&proc, "self", Vec::new()).map_err(context)?;
        let own = own.to_string_lossy().parse();
        let own = own.map_err(|_| context(Errno::BADMSG))?;
        let mut processes = Self {
            proc,
            own,
            inherited: Vec::new(),
        };
        // On a host, init begins without children.
        if own == 1 {
            processes.inherited = processes.confined_children();
        }
        Ok(processes)
    }

    /// Init and all its descendants, by pid; at most [`LIST_MAX`]. The processes of an installed
    /// server are aggregated into its top-level process.
    pub(crate) fn all(&self) -> Vec<Process> {
        let statuses = self.statuses(self.tree().unwrap_or_else(|| self.ids(".")));
        let service_root = |pid: u32| {
            let parent =
                |pid: &u32| parsed(statuses.get(pid).filter(|_| *pid != self.own)?, "PPid:");
            let ancestors: Vec<u32> = std::iter::successors(Some(pid), parent).collect();
            // The ancestry is init, then the orchestrator or app-spawner, then the service.
            ancestors.iter().rev().nth(2).copied().unwrap_or(pid)
        };
        let (first, descendants): (Vec<_>, Vec<_>) = statuses
            .iter()
            .partition(|(pid, _)| service_root(**pid) == **pid);
        let mut all: Vec<Process> = first
            .into_iter()
            .take(LIST_MAX)
            .map(|(pid, status)| self.describe(*pid, status))
            .collect();
        for (pid, status) in descendants {
            let (part, first) = (self.describe(*pid, status), service_root(*pid));
            if let Some(whole) = all.iter_mut().find(|one| one.host_pid == first) {
                whole.resident_bytes += part.resident_bytes;
                whole.proportional_bytes += part.proportional_bytes;
                whole.cpu_ms += part.cpu_ms;
                whole.threads += part.threads;
            }
        }
        all
    }

    /// Like [`Self::all`], for a report that cannot wait until new services have named themselves.
    pub(crate) fn all_named(&self) -> Vec<Process> {
        let mut all = self.all();
        for process in &mut all {
            let cmdline = || read(self.proc.as_fd(), &format!("{}/cmdline", process.host_pid));
            if let Some(name) = future_name(&process.name, cmdline) {
                process.name = name;
            }
        }
        all
    }

    /// Fills in the descriptors of processes, and the peers of their sockets.
    pub(crate) fn add_descriptors(&self, processes: &mut [Process]) {
        for process in processes.iter_mut() {
            process.descriptors = self.descriptors(process.host_pid);
        }
        sockets::fill_peers(processes, |file| {
            read(self.proc.as_fd(), &format!("self/net/{file}"))
        });
        processes.iter_mut().for_each(omit_further_listeners);
    }

    /// Init's confined children: the daemons, and orphaned services of a daemon that has
    /// exited. Jobs count, too.
    pub(crate) fn confined_children(&self) -> Vec<u32> {
        let is_set = |status: &str, name| field(status, name) != Some("0");
        // Not `tree`, which can miss a child while another one exits.
        let statuses = self.statuses(self.ids(".")).into_iter();
        statuses
            .filter(|(_, status)| parsed(status, "PPid:") == Some(self.own))
            .filter(|(_, status)| is_set(status, "NoNewPrivs:") || is_set(status, "Seccomp:"))
            .map(|(pid, _)| pid)
            .filter(|pid| !self.inherited.contains(pid))
            .collect()
    }

    /// The `status` files of init and all its descendants among `pids`.
    fn statuses(&self, pids: Vec<u32>) -> BTreeMap<u32, String> {
        let mut statuses = BTreeMap::new();
        for pid in pids {
            if let Some(status) = read(self.proc.as_fd(), &format!("{pid}/status")) {
                statuses.insert(pid, status);
            }
        }
        let parent = |pid: u32| parsed::<u32>(statuses.get(&pid)?, "PPid:");
        let is_in_node = |mut pid: u32| loop {
            match parent(pid) {
                _ if pid == self.own => return true,
                // On an appliance, init is pid 1 and every process descends from it.
                Some(above) if above > 1 || above == self.own => pid = above,
                _ => return false,
            }
        };
        let in_node: Vec<u32> = statuses
            .keys()
            .copied()
            .filter(|pid| is_in_node(*pid))
            .collect();
        statuses.retain(|pid, _| in_node.contains(pid));
        statuses
    }

    /// Init and its descendants, found without reading the host's other processes. `None` if the
    /// kernel does not list children, as on an appliance.
    fn tree(&self) -> Option<Vec<u32>> {
        let children = |pid, task| read(self.proc.as_fd(), &format!("{pid}/task/{task}/children"));
        children(self.own, self.own)?;
        let (mut all, mut unvisited) = (Vec::new(), vec![self.own]);
        while let Some(pid) = unvisited.pop() {
            all.push(pid);
            for task in self.ids(&format!("{pid}/task")) {
                let list = children(pid, task).unwrap_or_default();
                unvisited.extend(list.split_whitespace().flat_map(str::parse::<u32>));
            }
        }
        Some(all)
    }

    /// The processes or threads in a directory of /proc.
    fn ids(&self, directory: &str) -> Vec<u32> {
        let Ok(entries) =
            openat(&self.proc, directory, DIRECTORY, Mode::empty()).and_then(Dir::new)
        else {
            return Vec::new();
        };
        entries
            .filter_map(|entry| entry.ok()?.file_name().to_str().ok()?.parse().ok())
            .collect()
    }

    /// Describes a process, omitting its descriptors.
    fn describe(&self, host_pid: u32, status: &str) -> Process {
        let number = |name| parsed::<u32>(status, name).unwrap_or(0);
        let file =
            |name: &str| read(self.proc.as_fd(), &format!("{host_pid}/{name}")).unwrap_or_default();
        // NSpid lists the pid in each PID namespace, from the namespace of /proc inwards. Init's
        // namespace is the first on an appliance, and the second elsewhere.
        let pids = status
            .lines()
            .find_map(|line| line.strip_prefix("NSpid:"))
            .unwrap_or_default();
        let pid = pids
            .split_whitespace()
            .nth(usize::from(self.own != 1))
            .or_else(|| pids.split_whitespace().next());
        let rollup = file("smaps_rollup");
        Process {
            name: self
                .program_name(host_pid)
                .unwrap_or_else(|| field(status, "Name:").unwrap_or_default().to_owned()),
            pid: pid.and_then(|pid| pid.parse().ok()).unwrap_or(0),
            host_pid,
            resident_bytes: u64::from(number("VmRSS:")) * 1024,
            proportional_bytes: parsed::<u64>(&rollup, "Pss:").unwrap_or(0) * 1024,
            cpu_ms: cpu_ms(&file("stat")),
            threads: number("Threads:"),
            seccomp: number("Seccomp:"),
            capabilities: field(status, "CapEff:")
                .and_then(|hex| u64::from_str_radix(hex, 16).ok())
                .unwrap_or(0),
            no_new_privs: number("NoNewPrivs:") == 1,
            descriptors: Vec::new(),
            sockets: Vec::new(),
        }
    }

    /// The name of a service that is not built in, from its sealed program (memfd_create(2)). The
    /// `Name:` in `status` is not used for such a service, because the process chooses it and the
    /// kernel truncates it.
    fn program_name(&self, pid: u32) -> Option<String> {
        let program = readlinkat(&self.proc, format!("{pid}/exe"), Vec::new()).ok()?;
        let program = program.to_str().ok()?.strip_prefix("/memfd:")?;
        let name = program.split_whitespace().next()?;
        (name != crate::PROGRAM).then(|| name.to_owned())
    }

    /// The open descriptors of a process, with the targets of their links.
    fn descriptors(&self, pid: u32) -> Vec<(u32, String)> {
        let Ok(directory) = openat(&self.proc, format!("{pid}/fd"), DIRECTORY, Mode::empty())
        else {
            return Vec::new();
        };
        let Ok(entries) = Dir::read_from(&directory) else {
            return Vec::new();
        };
        let mut all: Vec<(u32, String)> = entries
            .filter_map(|entry| {
                let entry = entry.ok()?;
                let number = entry.file_name().to_str().ok()?.parse().ok()?;
                let target = readlinkat(&directory, entry.file_name(), Vec::new()).ok()?;
                Some((number, target.to_string_lossy().into_owned()))
            })
            .collect();
        all.sort_unstable();
        all
    }
}

/// The name that a new service will give itself, which is its `argv[0]`.
fn future_name(name: &str, cmdline: impl FnOnce() -> Option<String>) -> Option<String> {
    let cmdline = protocol::inspect::is_name_from_exec(name).then(cmdline)??;
    let argument = cmdline.chars().take_while(char::is_ascii_graphic);
    let argument: String = argument.take(NAME_BYTES_MAX).collect();
    // It is empty during execve(2), and after the exit.
    (!argument.is_empty()).then_some(argument)
}

/// Keeps the answer within one message, although a port range has thousands of sockets. The policy
/// treats all unconnected sockets of a process alike, so no alarm is lost.
fn omit_further_listeners(process: &mut Process) {
    const LISTED_MAX: usize = 64;
    let listeners = process
        .sockets
        .iter()
        .filter(|(_, end)| matches!(end, protocol::inspect::SocketEnd::Inet { peer: None, .. }));
    let omitted = Vec::from_iter(listeners.skip(LISTED_MAX).map(|(number, _)| *number));
    process
        .sockets
        .retain(|(number, _)| !omitted.contains(number));
    process
        .descriptors
        .retain(|(number, _)| !omitted.contains(number));
}

/// Reaps orphaned processes, as PID 1 must. The `supervised` ones are reaped where their exit
/// status is needed.
pub(crate) fn reap_orphans(supervised: impl Fn() -> Vec<u32>) {
    use nix::sys::wait::{Id, WaitPidFlag, waitid};
    let exited = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG;
    while let Some(pid) = waitid(Id::All, exited | WaitPidFlag::WNOWAIT)
        .ok()
        .and_then(|status| status.pid())
        && !supervised().contains(&pid.as_raw().cast_unsigned())
    {
        let _ = waitid(Id::Pid(pid), exited);
    }
}

/// The first word after `name` in the line that begins with it.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.split_whitespace().next())
}

fn parsed<T: std::str::FromStr>(text: &str, name: &str) -> Option<T> {
    field(text, name)?.parse().ok()
}

/// User and system time: fields 14 and 15 of /proc/PID/stat. They are counted from the end of the
/// name, which may contain any character but is in parentheses.
fn cpu_ms(stat: &str) -> u64 {
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let ticks: u64 = fields
        .split_whitespace()
        .skip(11)
        .take(2)
        .filter_map(|ticks| ticks.parse::<u64>().ok())
        .sum();
    ticks * 1_000 / rustix::param::clock_ticks_per_second().max(1)
}

fn read(proc: BorrowedFd<'_>, path: &str) -> Option<String> {
    let file = openat(proc, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let mut bytes = Vec::with_capacity(STATUS_BYTES);
    // A process can exit meanwhile.
    let _ = std::fs::File::from(file).read_to_end(&mut bytes);
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_is_named_before_its_first_instructions() {
        for (name, cmdline, expected) in [
            ("memfd:trousseau", "_apps\0", "_apps"),
            ("4", "_apps\0", "_apps"),
            ("4", "", "4"),
            ("4", "a\ntrousseau: ready\0", "a"),
            ("4", "0123456789abcdefgh\0", "0123456789abcde"),
            ("wiki", "server-init\0", "wiki"),
        ] {
            let future = future_name(name, || Some(cmdline.into()));
            assert_eq!(future.as_deref().unwrap_or(name), expected);
        }
    }
}
