//! The capabilities of a container, which apply only inside its application's user namespace.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The only capabilities that a container can have, with their numbers from capabilities(7).
const CAPABILITIES: [(&str, u8); 11] = [
    ("CHOWN", 0),
    ("DAC_OVERRIDE", 1),
    ("FOWNER", 3),
    ("FSETID", 4),
    ("KILL", 5),
    ("SETGID", 6),
    ("SETUID", 7),
    ("SETPCAP", 8),
    ("NET_BIND_SERVICE", 10),
    ("SYS_CHROOT", 18),
    ("SETFCAP", 31),
];

/// Restrictions of a container. Capabilities are named in upper case, without `CAP_`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Privileges {
    /// The capabilities that it loses, or `ALL`.
    pub dropped: BTreeSet<String>,
    /// The exceptions to `dropped`.
    pub added: BTreeSet<String>,
    /// Set-user-ID bits and file capabilities have no effect.
    pub no_new_privileges: bool,
}

impl Privileges {
    /// Whether a container can have this capability.
    pub fn is_available(capability: &str) -> bool {
        CAPABILITIES.iter().any(|(name, _)| *name == capability)
    }

    /// The container's capability bounding set, as a bit mask.
    pub fn bounding_set(&self) -> u64 {
        let is_dropped = |name| self.dropped.contains("ALL") || self.dropped.contains(name);
        CAPABILITIES
            .into_iter()
            .filter(|(name, _)| self.added.contains(*name) || !is_dropped(*name))
            .fold(0, |set, (_, number)| set | 1 << number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_capabilities_only_undo_drops() {
        let names = |text: &str| text.split_whitespace().map(String::from).collect();
        for (dropped, added, expected) in [
            ("", "NET_ADMIN NET_RAW SYS_ADMIN ALL", 0x8004_05fb),
            ("CHOWN KILL", "KILL", 0x8004_05fa),
            ("ALL", "SETUID", 0x80),
        ] {
            let privileges = Privileges {
                dropped: names(dropped),
                added: names(added),
                no_new_privileges: false,
            };
            assert_eq!(privileges.bounding_set(), expected);
        }
    }
}
