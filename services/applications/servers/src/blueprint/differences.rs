//! Compares a Compose file with the version that release 0.3 has installed. That release read some
//! values differently, so unchanged files can result in another password or data directory.

use super::Blueprint;
use crate::KeptSources;
use container_spec::{Container, Mount, Source};
use std::collections::BTreeSet;

impl Blueprint {
    /// Names the variables and mounts that differ, without their values, which can be secret. Empty
    /// unless release 0.3 has installed `previous`.
    pub fn differences_from_0_3(&self, previous: &KeptSources) -> Vec<String> {
        let mut all = Vec::new();
        if self.directory.is_none() || previous.compose_file().is_some() {
            return all;
        }
        for (service, old) in previous.application().unwrap_or_default().definitions() {
            let Some(new) = self.project.containers.get(service) else {
                continue;
            };
            // A variable that only `old` has can come from its image.
            for (name, value) in &new.environment {
                if old.environment.get(name) != Some(value) {
                    all.push(format!("{service}: the variable {name}"));
                }
            }
            let targets = missing_mounts(old, new).chain(missing_mounts(new, old));
            for target in BTreeSet::from_iter(targets) {
                all.push(format!("{service}: the mount at {target}"));
            }
        }
        all
    }
}

/// The targets of the mounts that `one` declares and `other` lacks.
fn missing_mounts<'a>(one: &'a Container, other: &'a Container) -> impl Iterator<Item = &'a str> {
    one.mounts
        .iter()
        .filter(|mount| !is_from_image(mount) && !other.mounts.contains(mount))
        .map(|mount| mount.target.as_str())
}

fn is_from_image(mount: &Mount) -> bool {
    matches!(&mount.source, Source::Volume(name) if name.starts_with(crate::images::IMAGE_VOLUMES))
}
