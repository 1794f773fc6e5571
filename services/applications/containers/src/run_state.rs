//! Which containers the operator wants to run.

use crate::Application;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The result of `app stop`, `app start` and `app restart`. It is part of an application's
/// definition, so it applies after a reboot and on every node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunState {
    /// Whether the whole application is stopped.
    pub is_stopped: bool,
    /// The containers that are stopped on their own.
    pub stopped: BTreeSet<String>,
    /// A node restarts the application's init when this changes.
    pub generation: u32,
    /// Set only during a trial that replaces no running version, so that no client waits for it.
    pub is_first_start: bool,
}

impl RunState {
    /// Whether this container must not run.
    pub fn stops(&self, container: &str) -> bool {
        self.is_stopped || self.stopped.contains(container)
    }
}

impl Application {
    /// The containers on which `name` depends, directly or not.
    pub fn dependencies(&self, name: &str) -> BTreeSet<String> {
        let (mut all, mut pending) = (BTreeSet::new(), vec![name]);
        while let Some(name) = pending.pop() {
            let found = self.containers.get(name).into_iter();
            for other in found.flat_map(|one| one.container.depends_on.keys()) {
                if self.containers.contains_key(other) && all.insert(other.clone()) {
                    pending.push(other);
                }
            }
        }
        all
    }
}
