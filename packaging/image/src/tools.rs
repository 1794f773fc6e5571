//! Runs the other programs that an image needs, with their files in a temporary directory.

use crate::Error;
use protocol::text::os_error;
use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// A temporary directory, removed on drop.
pub(crate) struct WorkDirectory(PathBuf);

impl WorkDirectory {
    pub(crate) fn new() -> Result<Self, Error> {
        let path = std::env::temp_dir().join(format!("trousseau-image-{}", std::process::id()));
        // Fails if the directory exists: it could belong to another user.
        fs::create_dir(&path).map_err(Error::file(&path))?;
        Ok(Self(path))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(crate) fn write(&self, name: &str, content: &[u8]) -> Result<PathBuf, Error> {
        let path = self.path(name);
        fs::File::create_new(&path)
            .and_then(|mut file| file.write_all(content))
            .map_err(Error::file(&path))?;
        Ok(path)
    }
}

impl Drop for WorkDirectory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Runs a command, and returns its output. The operator sees its errors, and can enter a
/// passphrase.
pub(crate) fn run(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command
        .stdin(Stdio::inherit())
        .stderr(Stdio::inherit())
        .output();
    let output = output.map_err(|error| format!("cannot run {name}: {}", os_error(&error)))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().into()),
        false => Err(format!(
            "{name} failed ({}); see the output above",
            output.status
        )),
    }
}

pub(crate) fn read(path: &std::path::Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(Error::file(path))
}
