//! The runtime for script functions. It is installed like a server, but has no process, no data and
//! no rights: each function runs in a sandbox of its own with these files.

use crate::Server;
use crate::installed::tree_of;
use crate::manifest::WHY;
use protocol::functions::Language;
use serde_json::{Value, json};

/// The per-function limits, which are the same as for static executables.
const THREADS: u32 = 32;
const OPEN_FILES: u32 = 256;

impl Server {
    /// Fails for a runtime that was given a server-only option.
    pub(crate) fn check_runtime(&self) -> Result<(), String> {
        let Some(language) = self.runtime.map(Language::as_str) else {
            return Ok(());
        };
        if self.name != language {
            return Err(format!("the name of this runtime must be {language}"));
        }
        let start = &self.start;
        let has_right = !self.connections().is_empty()
            || !self.sites.is_empty()
            || !self.login.is_empty()
            || self.folder.is_some()
            || self.loopback_clients;
        let has_start = self.port.is_some()
            || self.idle_s > 0
            || !start.kept.is_empty()
            || start.stop.is_some()
            || start.activate
            || start.notify;
        let has_disk = self.disk_mb != crate::options::DISK_MB || self.disk_mb_per_s.is_some();
        match has_right || has_start || has_disk {
            true => Err("a runtime takes only --env, --memory, --cpu, --processes and its interpreter after --".into()),
            false => Ok(()),
        }
    }
}

pub(crate) fn manifest(runtime: &Server, rank: usize) -> Value {
    json!({
        "name": runtime.name, "about": "The runtime of functions that are scripts.",
        "profile": manifests::SCRIPT_PROFILE, "rank": rank, "user": runtime.user,
        "tree": tree_of(runtime), "on_demand": true,
        "limits": {
            "memory_mb": runtime.memory_mb, "processes": runtime.processes.unwrap_or(THREADS),
            "open_files": OPEN_FILES, "cpu_weight": runtime.cpu_weight,
        },
        "calls": [{"service": "functions", "conversation": "own-bucket", "why": WHY}],
    })
}
