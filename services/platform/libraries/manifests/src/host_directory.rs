//! What a supervisor tells a service about the directory of its `host_root`.

use std::fmt;

/// The state of the directory at the start of the process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostDirectory {
    /// It is the root, and shares a file system with the node's data or operating system.
    Local,
    /// It is the root, and on another file system.
    External,
    /// The root is empty and read-only, for this reason.
    Unavailable(String),
}

impl From<String> for HostDirectory {
    fn from(setting: String) -> Self {
        match setting.as_str() {
            "local" => Self::Local,
            "external" => Self::External,
            _ => Self::Unavailable(setting),
        }
    }
}

impl fmt::Display for HostDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Local => "local",
            Self::External => "external",
            Self::Unavailable(reason) => reason,
        })
    }
}
