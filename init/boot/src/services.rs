//! The custom services in the image: `/services/NAME/manifest.toml` and `/services/NAME/program` in
//! the initramfs.
//!
//! The first stage bind-mounts the directory into the new root. The second stage reads it and frees
//! its memory, so that no executable file is left when the node runs.

use machine::Error;
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use std::fs::{self, File};
use std::io::{Error as IoError, Read};
use std::path::Path;

const DIRECTORY: &str = "/services";
/// The maximum manifest size in bytes.
const MANIFEST_BYTES_MAX: u64 = 64 * 1024;

/// A service embedded in the image. Its executable is unlinked, so dropping this value frees the
/// memory.
#[derive(Debug)]
pub(crate) struct ImageService {
    /// The name of its directory.
    pub(crate) name: String,
    /// The text of its manifest.
    pub(crate) manifest: String,
    /// Its program, opened for reading.
    pub(crate) program: File,
}

/// Bind-mounts the services, if any, into `new_root`. Called by the first stage.
pub(crate) fn bind_into(new_root: &Path) -> Result<(), Error> {
    if !Path::new(DIRECTORY).is_dir() {
        return Ok(());
    }
    let target = new_root.join("services");
    fs::create_dir(&target).map_err(io_error)?;
    mount_bind(DIRECTORY, &target).map_err(|errno| Error::Mount(DIRECTORY.into(), errno))
}

/// Reads the services, sorted by name, and removes their files. Called once, by the second stage.
pub(crate) fn take() -> Result<Vec<ImageService>, Error> {
    let mut services = Vec::new();
    let Ok(entries) = fs::read_dir(DIRECTORY) else {
        return Ok(services);
    };
    for entry in entries {
        let entry = entry.map_err(io_error)?;
        let directory = entry.path();
        let mut manifest = String::new();
        let path = directory.join("manifest.toml");
        let mut file = File::open(&path)
            .map_err(io_error)?
            .take(MANIFEST_BYTES_MAX);
        file.read_to_string(&mut manifest).map_err(io_error)?;
        let program = File::open(directory.join("program")).map_err(io_error)?;
        fs::remove_dir_all(&directory).map_err(io_error)?;
        services.push(ImageService {
            name: entry.file_name().to_string_lossy().into_owned(),
            manifest,
            program,
        });
    }
    services.sort_by(|one, other| one.name.cmp(&other.name));
    match unmount(DIRECTORY, UnmountFlags::DETACH) {
        Ok(()) | Err(Errno::INVAL) => Ok(services),
        Err(errno) => Err(Error::Mount(DIRECTORY.into(), errno)),
    }
}

fn io_error(error: IoError) -> Error {
    Error::Disk("cannot load the services of the image".into(), error)
}
