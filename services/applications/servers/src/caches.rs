//! Selects the volumes that are caches: by name in a Compose file, and by path in a single image.

use crate::Server;
use crate::server::Containers;
use container_spec::{Mount, Source};
use std::collections::BTreeSet;
use unpacker::below_root;

/// `--cache` and `--no-cache`.
#[derive(Debug, Default)]
pub(crate) struct CacheOptions {
    pub(crate) cache: Vec<String>,
    pub(crate) no_cache: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}: the cache of an image is an absolute path")]
    InvalidPath(String),
    #[error("--no-cache {0}: --cache has not set it")]
    NotChosen(String),
    #[error(
        "--cache {0}: no container mounts a volume of this name; --no-cache removes an earlier --cache"
    )]
    NotMounted(String),
}

impl CacheOptions {
    pub(crate) fn is_empty(&self) -> bool {
        self.cache.is_empty() && self.no_cache.is_empty()
    }

    pub(crate) fn apply(&self, containers: &mut Containers) -> Result<(), Error> {
        let normalise = |text: &String| match below_root(text) {
            _ if containers.is_compose => Ok(text.clone()),
            Some(path) => Ok(format!("/{}", path.display())),
            None => Err(Error::InvalidPath(text.clone())),
        };
        for text in &self.no_cache {
            if !containers.chosen_caches.remove(&normalise(text)?) {
                return Err(Error::NotChosen(text.clone()));
            }
        }
        for text in &self.cache {
            containers.chosen_caches.insert(normalise(text)?);
        }
        Ok(())
    }
}

impl Server {
    /// The names or the absolute paths of its caches.
    pub fn caches(&self) -> BTreeSet<String> {
        let all = self.containers.as_ref();
        all.map(|all| &all.chosen_caches | &all.declared_caches)
            .unwrap_or_default()
    }
}

/// Adds the caches of a single image to its `mounts`.
pub(crate) fn mount_directories(server: &Server, mounts: &mut Vec<Mount>) {
    for target in server.caches() {
        mounts.retain(|mount| mount.target != target);
        let source = Source::Cache(target.trim_start_matches('/').into());
        mounts.push(Mount {
            target,
            source,
            is_read_only: false,
        });
    }
}

/// Records the caches that a Compose file declares, and applies `--cache` to its mounts.
pub(crate) fn mark_volumes(
    containers: &mut Containers,
    project: &mut compose::Project,
) -> Result<(), Error> {
    let mounts = project
        .containers
        .values_mut()
        .flat_map(|one| &mut one.mounts);
    let mut sources = Vec::from_iter(mounts.map(|mount| &mut mount.source));
    let declared = sources.iter().filter_map(|source| match source {
        Source::Cache(name) => Some(name.clone()),
        _ => None,
    });
    containers.declared_caches = declared.collect();
    for name in containers.chosen_caches.union(&containers.declared_caches) {
        let mut is_mounted = false;
        for source in &mut sources {
            // `--map-path` can mount a directory inside a volume.
            if let Source::Volume(path) | Source::Cache(path) = source
                && path.split('/').next() == Some(name)
            {
                (**source, is_mounted) = (Source::Cache(path.clone()), true);
            }
        }
        if !is_mounted {
            return Err(Error::NotMounted(name.clone()));
        }
    }
    Ok(())
}
