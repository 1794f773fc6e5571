//! Status information about an appliance, for its screen, its serial line and `trousseau status`:
//! privileged processes, executable files, addresses, memory.

use protocol::encryption::DiskEncryption;
use protocol::inspect::{LIST_MAX, Machine, Process};
use std::fs::read_to_string;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use system_service::{Board, NodeNotice};

/// A line for the screen with the privileges of all processes, as the kernel reports them.
pub(crate) fn privileges(processes: &[Process]) -> String {
    let is_confined =
        |one: &&Process| one.capabilities == 0 && one.seccomp == 2 && one.no_new_privs;
    let privileged = processes.iter().filter(|one| !is_confined(one));
    let named: Vec<String> = privileged
        .map(|one| {
            let filter = if one.seccomp == 2 {
                "filtered"
            } else {
                "unfiltered"
            };
            format!("{}={:x},{filter}", one.name, one.capabilities)
        })
        .collect();
    let confined = processes.iter().filter(is_confined).count();
    format!(
        "trousseau: capabilities {}; {confined} processes have none and are filtered",
        named.join(" ")
    )
}

/// A line for the screen that explains how the operator gets the access key, which is never logged.
/// `None` if the key is configured. `s3` is the client-facing S3 address.
pub(crate) fn key_hint(node: &NodeNotice, s3: &str) -> Option<String> {
    if node.has_access_key {
        return None;
    }
    let host = s3.rsplit_once(':').map_or(s3, |(host, _)| host);
    Some(match node.has_admin_key {
        true => format!("trousseau: `ssh root@{host} key first` shows the S3 access key"),
        false => "trousseau: the S3 access key cannot be retrieved: add a public key (`admin` in [ssh]) or `access_key` and `secret_key` (in [s3]) to node.toml".into(),
    })
}

/// A line for the screen with the file systems that allow execution, as the kernel reports them.
pub(crate) fn executables() -> String {
    let mounts = read_to_string("/proc/self/mounts").unwrap_or_default();
    match executable_mounts(&mounts).as_slice() {
        [] => "trousseau: no file can be executed in any file system".into(),
        mounts => format!("trousseau: files can be executed in {}", mounts.join(" ")),
    }
}

/// The mount points of proc_pid_mounts(5) that do not forbid execution. Empty input proves nothing,
/// so `/` is reported.
fn executable_mounts(mounts: &str) -> Vec<&str> {
    if mounts.is_empty() {
        return vec!["/"];
    }
    let mount_points = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let (mount_point, options) = (fields.nth(1)?, fields.nth(1)?);
        let forbids = options.split(',').any(|option| option == "noexec");
        (!forbids).then_some(mount_point)
    });
    mount_points.collect()
}

/// A line for the screen with the total boot time and the part spent in init.
pub(crate) fn boot_time(init_start: Duration) -> String {
    let now = Duration::from_millis(runtime::since_boot_ms());
    let own = now.saturating_sub(init_start);
    format!(
        "trousseau: boot took {} ms, of which {} ms in init",
        now.as_millis(),
        own.as_millis()
    )
}

/// Addresses, memory and systems, for `trousseau status`.
pub(crate) fn machine(board: &Board) -> Machine {
    let memory = read_to_string("/proc/meminfo").unwrap_or_default();
    let addresses = addresses().into_iter().map(|ip| ip.to_string());
    Machine {
        addresses: addresses.take(LIST_MAX).collect(),
        memory_bytes: meminfo(&memory, "MemTotal:"),
        memory_available_bytes: meminfo(&memory, "MemAvailable:"),
        encryption: board
            .disks
            .as_ref()
            .map_or(DiskEncryption::Off, |disks| disks.encryption.clone()),
        has_secure_boot: board.systems.has_secure_boot,
        upgrade_keys: board
            .node
            .upgrade_keys
            .iter()
            .map(|(_, fingerprint)| fingerprint.clone())
            .collect(),
        pending_system: board.systems.pending.clone(),
    }
}

/// A proc_meminfo(5) value, in bytes.
fn meminfo(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// An address at which clients reach a listener on `listen`. For a listener on all addresses, this
/// is the appliance's first external address.
pub(crate) fn client_address(listen: SocketAddr) -> String {
    if !listen.ip().is_unspecified() {
        return listen.to_string();
    }
    let ip = addresses().first().copied().unwrap_or(listen.ip());
    SocketAddr::new(ip, listen.port()).to_string()
}

/// The external addresses of the appliance, with IPv4 first because it is easier to type.
pub fn addresses() -> Vec<IpAddr> {
    let own = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let own = own.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
    });
    let mut external: Vec<IpAddr> = own.filter(is_external).collect();
    external.sort_by_key(IpAddr::is_ipv6);
    external
}

fn is_external(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn screen_shows_how_to_get_the_access_key() {
        let hint = |has_admin_key, has_access_key| {
            let node = NodeNotice {
                has_admin_key,
                has_access_key,
                ..NodeNotice::default()
            };
            key_hint(&node, "192.168.1.20:3900")
        };
        let by_ssh = hint(true, false);
        assert!(
            by_ssh
                .unwrap()
                .contains("`ssh root@192.168.1.20 key first`")
        );
        assert!(hint(false, false).unwrap().contains("cannot be retrieved"));
        assert_eq!(hint(false, true), None);
    }

    #[test]
    fn file_systems_that_allow_execution_are_named() {
        let safe = "tmpfs / tmpfs ro,nosuid,nodev,noexec,relatime 0 0\n";
        assert_eq!(executable_mounts(safe), Vec::<&str>::new());
        let unsafe_one = format!("{safe}/dev/vda2 /data ext4 rw,nosuid,noexecutive 0 0\n");
        assert_eq!(executable_mounts(&unsafe_one), ["/data"]);
        assert_eq!(executable_mounts(""), ["/"], "an empty text proves nothing");
    }

    #[test]
    fn memory_is_reported_in_bytes() {
        let text = "MemTotal:         491924 kB\nMemAvailable:     400000 kB\n";
        assert_eq!(meminfo(text, "MemAvailable:"), 400_000 * 1024);
        assert_eq!(meminfo("", "MemTotal:"), 0);
    }
}
