//! Process tags, which let a later command on the same host detect that a process has exited.

use std::fs;
use std::sync::OnceLock;

/// The tag of a service, which has no `/proc`.
static SERVICE_TAG: OnceLock<String> = OnceLock::new();

/// Declares this process the node's only `backup-writer`. All those processes have the same tag, and
/// run one after another.
pub(crate) fn set_service_tag(node_key: &str) {
    SERVICE_TAG.get_or_init(|| format!("{}-node", node_key.get(..16).unwrap_or(node_key)));
}

/// `HOST-PID` of this process, or `KEY-node` for a service.
pub(crate) fn tag() -> String {
    match SERVICE_TAG.get() {
        Some(tag) => tag.clone(),
        None => format!("{}-{}", host().unwrap_or_default(), std::process::id()),
    }
}

/// Whether `name` ends with the [`tag`] of a process that is known to have exited. `name` must not
/// be one that this process has created.
pub(crate) fn has_ended(name: &str) -> bool {
    if let Some(tag) = SERVICE_TAG.get() {
        return name.ends_with(tag);
    }
    let mut fields = name.rsplit('-');
    let pid = fields.next().and_then(|pid| pid.parse::<i32>().ok());
    let Some(pid) = pid.and_then(rustix::process::Pid::from_raw) else {
        return false;
    };
    host().is_some_and(|host| fields.next() == Some(&host))
        && rustix::process::test_kill_process(pid)
            .is_err_and(|error| error == rustix::io::Errno::SRCH)
}

/// Identifies this boot and this PID namespace.
fn host() -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = fs::read_link("/proc/self/ns/pid").ok()?;
    let hash = blake3::hash(format!("{boot}{}", namespace.display()).as_bytes());
    hash.as_bytes().first_chunk::<8>().map(hex::encode)
}
