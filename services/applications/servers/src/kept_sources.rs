//! The sources in a server's root filesystem, which is replicated and backed up with them.
//!
//! | path | content |
//! |---|---|
//! | `compose.yaml` | the Compose file |
//! | `project/` | the files beside it that were read or are mounted |
//! | `recipe.json` | all files of its recipe |
//! | `images/N`, `images/N.json` | an unpacked image, and its name and configuration |
//!
//! Archives are not kept, because their content is there already.

use crate::installed::paths_in;
use crate::{ImageJob, Server};
use containers::{APPLICATION_FILE, Application, IMAGES, PROJECT, START_FILE, Start};
use file_trees::Owners;
use serde::{Deserialize, Serialize};
use server_init::CONTROL_DIR;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};
use unpacker::{Image, Unpacked};

const COMPOSE_FILE: &str = "compose.yaml";
const RECIPE_FILE: &str = "recipe.json";

/// The sources in the root filesystem at this path.
#[derive(Clone)]
pub struct KeptSources(pub PathBuf);

/// An unpacked image.
#[derive(Serialize, Deserialize)]
pub struct KeptImage {
    /// As the operator wrote it.
    name: String,
    /// Whether it came from a registry.
    pub is_pulled: bool,
    unpacked: Unpacked,
    #[serde(skip)]
    directory: PathBuf,
}

impl KeptSources {
    /// Adds the Compose file.
    pub fn set_compose_file(&self, file: &Path) -> io::Result<()> {
        fs::write(self.0.join(COMPOSE_FILE), fs::read(file)?)
    }

    /// Adds the files of its recipe.
    pub fn set_recipe_files(&self, files: &BTreeMap<String, String>) -> io::Result<()> {
        fs::write(self.0.join(RECIPE_FILE), serde_json::to_vec(files)?)
    }

    /// The files of its recipe, by name.
    pub fn recipe_files(&self) -> io::Result<BTreeMap<String, String>> {
        let file = self
            .find("", RECIPE_FILE.as_ref())
            .ok_or(io::ErrorKind::NotFound)?;
        Ok(serde_json::from_slice(&fs::read(file)?)?)
    }

    /// Whether the images are described. Release 0.3 has only unpacked them.
    pub fn has_images(&self) -> bool {
        self.find(IMAGES, "0.json".as_ref()).is_some()
    }

    /// `None` if release 0.3 has installed it.
    pub fn compose_file(&self) -> Option<PathBuf> {
        self.find("", COMPOSE_FILE.as_ref())
    }

    /// The containers that were built from these sources.
    pub(crate) fn application(&self) -> Option<Application> {
        let file = self.find("", APPLICATION_FILE.as_ref())?;
        serde_json::from_slice(&fs::read(file).ok()?).ok()
    }

    /// The copy of an entry beside the Compose file.
    pub fn project_file(&self, path: &str) -> Option<PathBuf> {
        self.find(PROJECT, path.as_ref())
    }

    pub(crate) fn image_directory(&self, container: &containers::Installed) -> Option<PathBuf> {
        self.find(IMAGES, container.image.to_string().as_ref())
    }

    /// Gives the `changed` containers this revision, and the others the one that they have in `old`.
    pub fn set_revisions(
        &self,
        old: &Self,
        changed: &BTreeSet<String>,
        revision: u64,
    ) -> io::Result<()> {
        let (mut new, old) = self
            .application()
            .zip(old.application())
            .ok_or(io::ErrorKind::InvalidData)?;
        for (name, one) in &mut new.containers {
            let same = old.containers.get(name).filter(|_| !changed.contains(name));
            one.revision = same.map_or(revision, |same| same.revision);
        }
        fs::write(self.0.join(APPLICATION_FILE), serde_json::to_vec(&new)?)
    }

    /// The image with this name.
    pub fn image(&self, name: &str) -> Option<KeptImage> {
        self.images().find(|image| image.name == name)
    }

    /// Whether an image came from a registry.
    pub fn has_pulled_image(&self) -> bool {
        self.images().any(|image| image.is_pulled)
    }

    fn images(&self) -> impl Iterator<Item = KeptImage> {
        paths_in(&self.0.join(IMAGES)).filter_map(|path| {
            let file = self.find(IMAGES, path.file_name()?.as_ref())?;
            let image: KeptImage = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
            let directory = self.find(IMAGES, path.file_stem()?.as_ref())?;
            Some(KeptImage { directory, ..image })
        })
    }

    /// Copies the files of `old`, a server without containers, to `tree`, with the variables of
    /// `new`. Returns false if other start settings differ, which only unpacking can apply.
    pub fn copy_program(&self, old: &Server, new: &Server, tree: &Path) -> io::Result<bool> {
        let (before, after) = (&old.start.environment, &new.start.environment);

        let name = START_FILE.trim_start_matches('/');
        let file = self.find("", name.as_ref());
        let Some(file) = file.filter(|_| new.can_copy_program_of(old)) else {
            return Ok(false);
        };
        let mut start: Start = serde_json::from_slice(&fs::read(file)?)?;
        for (name, _) in old.granted_environment().chain(before.clone()) {
            start.environment.remove(&name);
        }
        start
            .environment
            .extend(new.granted_environment().chain(after.clone()));
        file_trees::copy(&self.0, tree, Owners::Ignored)?;
        file_trees::remove(&tree.join(CONTROL_DIR))?;
        file_trees::remove(&tree.join(name))?;
        fs::write(tree.join(name), serde_json::to_vec(&start)?).map(|()| true)
    }

    /// Resolves `path` within `directory`. A project or a backup can have links to the node's files.
    pub(crate) fn find(&self, directory: &str, path: &Path) -> Option<PathBuf> {
        let directory = self.0.canonicalize().ok()?.join(directory);
        let found = directory.join(path).canonicalize().ok()?;
        found.starts_with(directory).then_some(found)
    }
}

impl Server {
    /// See [`KeptSources::copy_program`].
    pub fn can_copy_program_of(&self, old: &Self) -> bool {
        let expected = Start {
            environment: self.start.environment.clone(),
            ..old.start.clone()
        };
        self.start == expected && self.runtime.is_none()
    }

    /// Whether it has the same options as `other` among those that are built into its files.
    pub fn starts_like(&self, other: &Self) -> bool {
        let user = |one: &Self| one.containers.as_ref().map(|all| all.user.clone());
        let paths = |one: &Self| one.containers.as_ref().map(|all| all.mapped_paths.clone());
        self.start == other.start
            && user(self) == user(other)
            && paths(self) == paths(other)
            && self.caches() == other.caches()
    }
}

impl KeptImage {
    pub(crate) fn record(job: &ImageJob, unpacked: Unpacked) -> io::Result<()> {
        let image = Self {
            name: job.image.clone(),
            is_pulled: job.is_pulled,
            unpacked,
            directory: job.directory.clone(),
        };
        fs::write(
            image.directory.with_extension("json"),
            serde_json::to_vec(&image)?,
        )
    }

    /// Has the effect of unpacking it again into the new directory `to`.
    pub(crate) fn copy(self, to: &Path, image: Image) -> Result<Unpacked, unpacker::Error> {
        file_trees::copy(&self.directory, to, Owners::InRange(image.first_id))
            .map_err(|error| unpacker::Error::Path(to.into(), error))?;
        unpacker::inspect(to, image, self.unpacked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn link_cannot_leave_the_project() {
        let tree = tempfile::tempdir().unwrap();
        let at = |path| tree.path().join(path);
        fs::create_dir(at("project")).unwrap();
        for (file, link) in [("project/a", "project/inside"), ("b", "project/outside")] {
            fs::write(at(file), "")
                .and(symlink(at(file), at(link)))
                .unwrap();
        }
        let exists = |path| KeptSources(tree.path().into()).project_file(path).is_some();
        assert_eq!(
            ["a", "inside", "outside", "../b"].map(exists),
            [true, true, false, false]
        );
    }
}
