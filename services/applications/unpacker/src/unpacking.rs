//! The job `unpacker`: fills one new directory.

use crate::archives::{self, Recorder, UnpackOptions};
use crate::{Error, Failure, ImageConfig, Program, below_root, open_input};
use containers::{Account, SpecialFiles};
use jobs::standalone::{self, Calling, Starter};
use jobs::{Grants, Task};
use runtime::Given;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The job's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// What the directory is for.
#[derive(Serialize, Deserialize)]
pub enum Purpose {
    /// It has only the files of the archives. They are world-readable, and belong to the caller.
    Project,
    /// Like `Project`, with the additional files that a sandbox needs.
    Program(Program),
    /// The files keep their permissions, and their owners within a range of ids. Needs root.
    Image(Image),
}

/// An image for containers.
#[derive(Serialize, Deserialize)]
pub struct Image {
    /// The image to unpack if a file has several; `None` selects the first.
    pub name: Option<String>,
    /// The host user id that root in the containers maps to.
    pub first_id: u32,
    /// Each container's user, which defaults to the image's, and its supplementary groups.
    pub users: Vec<(Option<String>, Vec<String>)>,
    /// The paths at which the containers mount something.
    pub mount_targets: Vec<String>,
}

/// What the job has found.
#[derive(Default, Serialize, Deserialize)]
pub struct Unpacked {
    /// The configuration of the last image among the files.
    pub config: Option<ImageConfig>,
    /// One for each of [`Image::users`].
    pub accounts: Vec<Account>,
    /// The attributes that the unpacked files of an [`Image`] lack.
    pub special_files: SpecialFiles,
    /// Canonical paths, as bytes: a link's target need not be UTF-8.
    directories: BTreeMap<PathBuf, std::ffi::OsString>,
}

impl Unpacked {
    /// The canonical path of a mount target or a volume, relative to the image, if it is a directory.
    pub fn directory(&self, target: &str) -> Option<PathBuf> {
        below_root(self.directories.get(Path::new(target))?)
    }
}

#[derive(Serialize, Deserialize)]
struct Unpack {
    file_count: usize,
    purpose: Purpose,
    /// The configuration of an image that is already in the directory.
    config: Option<ImageConfig>,
}

impl Task for Unpack {
    const MANIFEST: &'static str = MANIFEST;
    type Output = Result<Unpacked, Failure>;
}

impl Calling for Unpack {
    /// The index of a file.
    type Call = usize;
}

/// Unpacks `files` in this order into the new `directory`. After an error, the caller removes it.
pub fn unpack(files: &[PathBuf], directory: &Path, purpose: Purpose) -> Result<Unpacked, Error> {
    create(directory).map_err(|error| Error::Path(directory.into(), error))?;
    run_job(files, directory, purpose, None)
}

/// Looks up other users and mount targets in a copy of an image that was unpacked `earlier`.
pub fn inspect(directory: &Path, image: Image, mut earlier: Unpacked) -> Result<Unpacked, Error> {
    let found = run_job(
        &[],
        directory,
        Purpose::Image(image),
        earlier.config.clone(),
    )?;
    (earlier.accounts, earlier.directories) = (found.accounts, found.directories);
    Ok(earlier)
}

fn run_job(
    files: &[PathBuf],
    directory: &Path,
    purpose: Purpose,
    config: Option<ImageConfig>,
) -> Result<Unpacked, Error> {
    let failed = |error| Error::Path(directory.into(), error);
    let owner = || {
        directory
            .metadata()
            .map(|found| found.uid())
            .map_err(failed)
    };
    let (root, caller) = (File::open(directory).map_err(failed)?, owner()?);
    let task = Unpack {
        file_count: files.len(),
        purpose,
        config,
    };
    let grants = Grants {
        directory: Some(root.as_fd()),
        ..Grants::default()
    };
    let first_id = task.image().map(|image| image.first_id);
    let result = standalone::run(&task, grants, first_id, |index| open_input(files, index))?;
    let unpacked = result.map_err(|failure| match failure {
        Failure::File(index, why) => Error::Path(
            files.get(index).cloned().unwrap_or_default(),
            io::Error::other(why),
        ),
        Failure::Tree(why) => failed(io::Error::other(why)),
        other => Error::Content(other),
    })?;
    if unpacked.accounts.len() != task.image().map_or(0, |image| image.users.len()) {
        return Err(jobs::Error::Malformed.into());
    }
    // The next job has the same user, and must not own these files.
    if first_id.is_none() && owner()? != caller {
        file_trees::change_owners(directory, |_| caller).map_err(failed)?;
    }
    Ok(unpacked)
}

fn create(directory: &Path) -> io::Result<()> {
    fs::create_dir(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(0o755))
}

/// The entry point of the job.
pub fn run(given: Given) -> Result<(), jobs::Error> {
    rustix::process::umask(0o022.into());
    standalone::serve(given, Unpack::fill_root)
}

impl Unpack {
    fn image(&self) -> Option<&Image> {
        match &self.purpose {
            Purpose::Image(image) => Some(image),
            _ => None,
        }
    }

    fn fill_root(self, starter: Starter<Self>) -> Result<Unpacked, Failure> {
        let (mut unpacked, recorder) = (Unpacked::default(), Recorder::default());
        for index in 0..self.file_count {
            let options = UnpackOptions {
                special_files: self.image().map(|_| &recorder),
                name: self.image().and_then(|image| image.name.as_deref()),
                // The packages before an image still need their links, such as /lib.
                replaces_links: index == 0,
            };
            let file = starter.open(&index);
            let config = file.and_then(|file| archives::unpack(&file.into(), options));
            let config = config.map_err(|error| Failure::File(index, error.to_string()))?;
            unpacked.config = config.map(ImageConfig::from).or(unpacked.config);
        }
        unpacked.special_files = recorder
            .finish()
            .map_err(|error| Failure::Tree(error.to_string()))?;
        let config = unpacked.config.clone().unwrap_or_default();
        match self.purpose {
            Purpose::Project => {}
            Purpose::Program(program) => program.complete(&config)?,
            Purpose::Image(image) => {
                image.resolve(&self.config.unwrap_or(config), &mut unpacked)?
            }
        }
        Ok(unpacked)
    }
}

impl Image {
    /// Looks up the containers' users and directories in the tree at `/`.
    fn resolve(self, config: &ImageConfig, unpacked: &mut Unpacked) -> Result<(), Failure> {
        for (user, groups) in self.users {
            let user = user.or(config.user.clone()).unwrap_or_default();
            let account = Account::find(&user, &groups).map_err(Failure::Account)?;
            unpacked.accounts.push(account);
        }
        let volumes = config.volumes().map(|path| Path::new("/").join(path));
        for target in volumes.chain(self.mount_targets.into_iter().map(PathBuf::from)) {
            let found = target.canonicalize().ok().filter(|path| path.is_dir());
            unpacked
                .directories
                .extend(found.map(|path| (target, path.into())));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_directory_cannot_leave_the_image() {
        for (reported, expected) in [
            ("/var/www", Some("var/www")),
            ("/../x", None),
            ("../x", None),
        ] {
            let directories = [("/srv".into(), reported.into())].into();
            let unpacked = Unpacked {
                directories,
                ..Unpacked::default()
            };
            assert_eq!(unpacked.directory("/srv"), expected.map(PathBuf::from));
        }
    }
}
