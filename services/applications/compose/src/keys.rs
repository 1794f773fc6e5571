//! How each key of a service is handled.

use crate::error::Outcome;
use crate::reader::Reader;
use crate::yaml::Value;
use crate::{mounts, networks, ports, service};
use Action::{Each, Ignore, NeedsHostAccess, Raw, Unsupported, Warn, Whole};

pub(crate) type Handler = fn(&mut Reader<'_>, &Value) -> Outcome;

#[derive(Clone, Copy)]
pub(crate) enum Action {
    /// The handler gets the interpolated value.
    Whole(Handler),
    /// The handler gets each interpolated item of a list.
    Each(Handler),
    /// The handler gets each raw item of a list, and interpolates it itself.
    Raw(Handler),
    /// The key needs no handler: it has no effect that a program depends on, or it is read earlier.
    Ignore,
    /// The key has no effect. Holds the reason.
    Warn(&'static str),
    /// The key is refused because it needs access to the host. Holds the reason.
    NeedsHostAccess(&'static str),
    Unsupported(&'static str),
}

/// Space-separated keys, in the order in which they are read: a later key overrides an earlier one.
pub(crate) const KEYS: &[(&str, Action)] = &[
    ("image", Whole(service::image)),
    ("build", Whole(service::build)),
    ("platform", Whole(service::platform)),
    ("entrypoint command", Whole(service::arguments)),
    ("environment", Each(service::environment)),
    // An exception: it can refer to `environment`, but does not override it.
    ("env_file", Each(service::env_file)),
    (
        "user working_dir hostname init read_only shm_size mem_limit stop_signal \
         stop_grace_period restart scale runtime exclude_from_hc",
        Whole(service::setting),
    ),
    ("group_add", Each(service::group)),
    ("cap_add cap_drop", Each(service::capability)),
    ("security_opt", Each(service::security_option)),
    ("ulimits", Whole(service::ulimits)),
    ("deploy", Whole(service::deploy)),
    ("healthcheck", Whole(service::health_check)),
    ("x-restart-unhealthy", Whole(service::restart_unhealthy)),
    ("x-schedule", Whole(service::schedule)),
    ("depends_on", Each(service::depends_on)),
    ("pid ipc uts cgroup userns_mode", Whole(service::namespace)),
    ("network_mode", Whole(networks::network_mode)),
    ("container_name", Whole(networks::alias)),
    ("networks", Each(networks::networks)),
    ("links", Each(networks::link)),
    ("ports", Each(ports::publish)),
    ("expose", Each(ports::expose)),
    ("volumes", Raw(mounts::volume)),
    ("volumes_from", Each(mounts::volumes_from)),
    ("tmpfs", Each(mounts::tmpfs)),
    ("configs secrets", Each(mounts::config)),
    ("extends profiles", Ignore),
    (
        "annotations attach blkio_config cpu_percent cpu_period cpu_shares develop dns_opt \
         domainname isolation label_file labels logging mem_reservation mem_swappiness \
         memswap_limit oom_kill_disable oom_score_adj pull_policy pull_refresh_after stdin_open tty",
        Ignore,
    ),
    (
        "cpus cpu_count cpu_quota cpuset",
        Warn("CPU time is not limited"),
    ),
    (
        "pids_limit",
        Warn("`--processes` limits the whole application"),
    ),
    ("storage_opt", Warn("the root file system has no options")),
    ("sysctls", Warn("a container cannot set kernel parameters")),
    (
        "dns dns_search extra_hosts",
        Warn("the node resolves all names"),
    ),
    (
        "external_links mac_address",
        Warn("the application has a private network"),
    ),
    (
        "privileged",
        NeedsHostAccess("it grants all rights on the host"),
    ),
    (
        "devices device_cgroup_rules gpus",
        NeedsHostAccess(NO_DEVICES),
    ),
    ("use_api_socket", NeedsHostAccess(mounts::NO_DOCKER_SOCKET)),
    (
        "cgroup_parent cpu_rt_period cpu_rt_runtime",
        NeedsHostAccess("it changes the scheduling of the host"),
    ),
    (
        "post_start pre_stop",
        Unsupported("hooks; use a service with `depends_on`"),
    ),
    (
        "credential_spec models provider",
        Unsupported("it needs a Docker engine"),
    ),
];

pub(crate) const NO_DEVICES: &str = "a container gets no device of the host";

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn reference_lists_each_key_with_its_support() {
        let page = include_str!("../../../../docs/reference/compose.md");
        let section = page
            .split("\n## ")
            .find(|s| s.starts_with("Keys of a service"));
        let mut documented = BTreeMap::new();
        for row in section
            .unwrap()
            .lines()
            .filter(|row| row.starts_with("| `"))
        {
            let cells: Vec<_> = row.split('|').map(str::trim).collect();
            for key in cells[1].split(", ") {
                assert_eq!(documented.insert(key.trim_matches('`'), cells[2]), None);
            }
        }
        for (keys, action) in KEYS {
            let expected: &[&str] = match action {
                Ignore if keys.contains("extends") => &["supported", "limited"],
                Whole(_) | Each(_) | Raw(_) => &["supported", "limited"],
                Ignore => &["no effect"],
                Warn(_) => &["no effect, with a warning"],
                NeedsHostAccess(_) | Unsupported(_) => &["refused"],
            };
            for key in keys.split(' ') {
                let support = documented.remove(key).unwrap_or("missing");
                assert!(expected.contains(&support), "{key} is {support}");
            }
        }
        assert_eq!(documented, BTreeMap::new());
    }
}
