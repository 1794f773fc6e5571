//! The configuration file of a node on a host.

use crate::Error;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

/// The file in the data directory that a node without `--config` uses.
const DEFAULT: &str = "config.toml";

/// The `--config` file, or [`DEFAULT`], which need not exist.
#[derive(Clone, Serialize, Deserialize)]
pub struct HostFile {
    #[serde(with = "system_service::any_path")]
    path: PathBuf,
    is_default: bool,
}

impl HostFile {
    /// `config` is the option.
    pub fn new(config: Option<&Path>, data: &Path) -> Self {
        let path = config.map_or_else(|| data.join(DEFAULT), Path::to_owned);
        Self {
            path: std::path::absolute(&path).unwrap_or(path),
            is_default: config.is_none(),
        }
    }

    /// The default file in `data`, if it exists.
    pub fn existing_default(data: &Path) -> Option<PathBuf> {
        Some(data.join(DEFAULT)).filter(|path| path.exists())
    }

    /// Creates the new file next to the target of any symbolic link, with the owner and the mode
    /// of the old one. Returns it, its path, and the path that it will replace.
    fn create_new(&self) -> io::Result<(File, PathBuf, PathBuf)> {
        let target = self.path.canonicalize().unwrap_or(self.path.clone());
        let mut new = target.clone().into_os_string();
        new.push(".unfinished");
        let _ = fs::remove_file(&new);
        let mut options = File::options();
        let file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&new)?;
        // An ordinary user cannot give a file away. It then stays private, because the old mode
        // would apply to another group.
        if let Ok(old) = target.metadata()
            && fchown(&file, Some(old.uid()), Some(old.gid())).is_ok()
        {
            file.set_permissions(old.permissions())?;
        }
        Ok((file, new.into(), target))
    }

    fn replace(&self, text: &str) -> io::Result<()> {
        let (mut file, new, target) = self.create_new()?;
        file.write_all(text.as_bytes())
            .and_then(|()| file_trees::atomic::commit(&file, &new, &target))
            .inspect_err(|_| _ = fs::remove_file(&new))
    }

    fn write_error(&self, error: &io::Error) -> Error {
        Error::system(format!("cannot replace {}: {error}", self.name()))
    }

    pub(crate) fn name(&self) -> String {
        self.path.display().to_string()
    }

    pub(crate) fn read(&self) -> Result<String, Error> {
        match self.path.metadata() {
            Err(error) if self.is_default && error.kind() == io::ErrorKind::NotFound => {
                Ok(String::new())
            }
            // Reading a pipe would block.
            Ok(found) if !found.is_file() => Err(Error::system(format!(
                "{}: not a regular file",
                self.name()
            ))),
            _ => text_file::read(&self.path).map_err(Error::System),
        }
    }

    pub(crate) fn write(&self, text: &str) -> Result<(), Error> {
        self.replace(text).map_err(|error| self.write_error(&error))
    }

    pub(crate) fn check_writable(&self) -> Result<(), Error> {
        let created = self
            .create_new()
            .and_then(|(_, new, _)| fs::remove_file(new));
        created.map_err(|error| self.write_error(&error))
    }
}
