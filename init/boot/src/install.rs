//! Recognises the generic image, and installs it on a disk.
//!
//! A disk is *unconfigured* if it has the file [`GENERIC_MARKER`], no `node.toml`, and a blank data
//! partition. An installation first makes the target an unconfigured copy of the boot disk, and
//! then commits by writing `node.toml`. A power cut therefore leaves the target unbootable,
//! unconfigured or installed.

use crate::boot_entry;
use crate::disk::{self, Disk};
use crate::layout::{
    BLANK_BYTES, DATA_BYTES_MIN, DATA_NAME, GENERIC_MARKER, GENERIC_TEXT, NODE_TOML, REINSTALL_FILE,
};
use crate::stages::{BootDisk, unmount_data};
use devices::Console;
use disk_jobs::drives::{Drive, Mounts, data_disk};
use disk_jobs::ext4::{self, Content};
use disk_jobs::{Runner, crypt, table};
use machine::Error;
use machine::NodeToml;
use machine::mounts::with_mounted;
use protocol::text::os_error;
use rustix::fs::{Advice, fadvise};
use rustix::mount::MountFlags;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use system_files::slots::{self, Location};
use system_files::tag;

/// The owner's file with a setup code, for a machine without a screen.
pub(crate) const CODE_FILE: &str = "setup-code.txt";

const CODE_FILE_BYTES_MAX: u64 = 4_096;
const CLASS: &str = "/sys/class/block";
/// The sector size of the image's FAT file system.
const SECTOR_BYTES: u64 = 512;
const CHUNK_BYTES: u64 = 1 << 20;

/// What a machine does after it has found its boot disk.
pub(crate) enum Start {
    /// It runs the node on this disk.
    Node(BootDisk),
    /// It waits for its owner.
    Setup(Medium),
}

/// An unconfigured boot disk.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Medium {
    boot: BootDisk,
    location: Location,
    efi_bytes: u64,
    /// The bytes of [`CODE_FILE`], if it exists.
    pub(crate) code_file: Option<Vec<u8>>,
}

impl Start {
    /// Decides between setup and a node. An unconfigured stick that was left in an installed machine
    /// starts the installed node.
    pub(crate) fn detect(boot: BootDisk, console: &mut Console) -> Result<Self, Error> {
        let (Some(location), true) = (boot.running, is_unconfigured(&boot.disk)) else {
            return Ok(Self::Node(boot));
        };
        let efi = &boot.disk.efi;
        let disk_error = |error| Error::Disk(efi.clone(), error);
        let read = |root: &Path| {
            let code = owner_files(root, CODE_FILE).next().map(read_code_file);
            let reinstalls = owner_files(root, REINSTALL_FILE).next().is_some();
            Ok((code.transpose()?, reinstalls))
        };
        let (code_file, reinstalls) =
            with_mounted(efi, MountFlags::RDONLY, read).map_err(disk_error)?;
        let mut installed = disk::all(Path::new(CLASS));
        installed.retain(|disk| !reinstalls && is_installed(disk));
        if !installed.is_empty() {
            return hand_over(boot, location, &installed, console).map(Self::Node);
        }
        let size = File::open(device(efi)).and_then(|mut file| file.seek(SeekFrom::End(0)));
        Ok(Self::Setup(Medium {
            efi_bytes: size.map_err(disk_error)?,
            boot,
            location,
            code_file,
        }))
    }
}

/// Runs the installed node only with its own system, because an older program may damage its data.
/// Otherwise, and if an upgrade is waiting, the next boot goes to the node's own boot loader.
fn hand_over(
    stick: BootDisk,
    location: Location,
    installed: &[Disk],
    console: &mut Console,
) -> Result<BootDisk, Error> {
    let names = Vec::from_iter(installed.iter().map(|disk| disk.name.as_str())).join(", ");
    let [disk] = installed else {
        return Err(Error::Installed(names));
    };
    let hash = |file: PathBuf| {
        Ok(blake3::Hasher::new()
            .update_reader(File::open(file)?)?
            .finalize())
    };
    let own = with_mounted(&stick.disk.efi, MountFlags::RDONLY, |root| {
        hash(location.file(root))
    });
    let theirs = with_mounted(&disk.efi, MountFlags::RDONLY, |root| {
        let location = slots::newest_confirmed(root).ok_or(io::ErrorKind::NotFound)?;
        let is_upgrade_waiting = slots::is_upgrade_waiting(root, location);
        Ok((location, hash(location.file(root))?, is_upgrade_waiting))
    });
    match (own, theirs) {
        (Ok(own), Ok((location, theirs, false))) if own == theirs => {
            console.line(&format!(
                "trousseau: starting the node on {names}; remove the setup stick"
            ));
            Ok(BootDisk {
                disk: disk.clone(),
                running: Some(location),
            })
        }
        _ => {
            console.line(&match boot_entry::register(&device(&disk.name), true) {
                Ok(()) => format!("trousseau: the next boot starts the system on {names}"),
                Err(error) => format!(
                    "trousseau: cannot select {names} for the next boot: {}",
                    os_error(&error)
                ),
            });
            Err(Error::Installed(names))
        }
    }
}

impl Medium {
    /// Whether the machine has booted from this disk.
    pub(crate) fn is_boot_disk(&self, drive: &Drive) -> bool {
        drive.name == self.boot.disk.name
    }

    /// Whether an installation is on the boot disk.
    pub(crate) fn is(&self, installed: &BootDisk) -> bool {
        installed.disk.name == self.boot.disk.name
    }

    /// Why `drive` cannot be the system disk.
    pub(crate) fn obstacle(&self, drive: &Drive) -> Option<&'static str> {
        let partitions = table::system_partitions(self.efi_bytes, Some(DATA_BYTES_MIN));
        if drive.read_only {
            Some("it is write-protected")
        } else if table::place(drive.bytes, &partitions).is_none() {
            Some("it is too small")
        } else if drive.sector_bytes != SECTOR_BYTES {
            Some("a system disk needs logical sectors of 512 bytes")
        } else {
            None
        }
    }

    /// Installs on `drive`, which is erased unless it is the boot disk. `fingerprint` is that of
    /// [`Drive::inspect`]. `progress` gets the percentage of the copy.
    pub(crate) fn install(
        &self,
        jobs: &Runner,
        drive: &Drive,
        fingerprint: &str,
        node_toml: &str,
        progress: impl Fn(u64),
        console: &mut Console,
    ) -> io::Result<BootDisk> {
        let disk = match self.is_boot_disk(drive) {
            true => self.boot.disk.clone(),
            false => self.copy_to(jobs, drive, fingerprint, progress)?,
        };
        with_mounted(&disk.efi, MountFlags::empty(), |root| {
            tag::renew(&self.location.file(root))
        })?;
        // Before the commit, so that a stick that is left in never offers to erase the new node. A
        // write-protected stick keeps the file.
        for efi in [&disk.efi, &self.boot.disk.efi] {
            let _ = with_mounted(efi, MountFlags::empty(), |root| {
                owner_files(root, REINSTALL_FILE).try_for_each(fs::remove_file)
            });
        }
        NodeToml::on_efi(&disk.efi).write(node_toml)?;
        with_mounted(&disk.efi, MountFlags::empty(), |root| {
            owner_files(root, CODE_FILE).try_for_each(fs::remove_file)?;
            fs::remove_file(root.join(GENERIC_MARKER))
        })?;
        if !self.is_boot_disk(drive)
            && let Err(error) = boot_entry::register(&drive.path(), false)
        {
            let (name, error) = (&drive.name, os_error(&error));
            console.line(&format!(
                "trousseau: cannot add {name} to the firmware's boot order: {error}"
            ));
        }
        Ok(BootDisk {
            disk,
            ..self.boot.clone()
        })
    }

    /// Makes a disk unconfigured again, after its node has failed to start or to join. This deletes
    /// the node's data. The node must have stopped.
    pub(crate) fn undo(&self, jobs: &Runner, installed: &BootDisk) -> io::Result<()> {
        let disk = &installed.disk;
        for extra in data_disk::mounted(&Mounts::read()) {
            let unmounted = jobs.block_on(extra.unmount(jobs, None));
            unmounted.map_err(io::Error::other)?;
        }
        unmount_data()?;
        // This fails if the partition is not encrypted.
        let _ = crypt::close(DATA_NAME);
        let data = disk.data.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let data = File::options().write(true).open(device(data))?;
        ext4::zero(&data, 0, BLANK_BYTES as u64)?;
        data.sync_all()?;
        with_mounted(&disk.efi, MountFlags::empty(), |root| {
            // The next boot may come from this disk, on a machine without a screen.
            if let Some(code) = &self.code_file {
                slots::write_verified(&root.join(CODE_FILE), code)?;
            }
            slots::write_verified(&root.join(GENERIC_MARKER), GENERIC_TEXT.as_bytes())?;
            fs::remove_file(root.join(NODE_TOML))
        })
    }

    fn copy_to(
        &self,
        jobs: &Runner,
        drive: &Drive,
        fingerprint: &str,
        progress: impl Fn(u64),
    ) -> io::Result<Disk> {
        if !is_unconfigured(&self.boot.disk) {
            return Err(io::Error::other(
                "the boot disk was removed or changed; connect it, and restart the machine",
            ));
        }
        let source = File::open(device(&self.boot.disk.efi))?;
        let erased = drive.make_system_disk(jobs, fingerprint, self.efi_bytes);
        jobs.block_on(erased).map_err(io::Error::other)?;
        let mut disks = disk::all(Path::new(CLASS)).into_iter();
        let disk = disks.find(|disk| disk.name == drive.name);
        let disk = disk.ok_or(io::ErrorKind::NotFound)?;
        let target = File::options()
            .read(true)
            .write(true)
            .open(device(&disk.efi))?;
        copy_verified(&source, &target, self.efi_bytes, progress)?;
        Ok(disk)
    }
}

/// Copies a partition backwards, so that it has no boot sector until the rest is on the disk. Each
/// chunk is read back.
fn copy_verified(
    source: &File,
    target: &File,
    bytes: u64,
    progress: impl Fn(u64),
) -> io::Result<()> {
    let mut starts = Vec::from_iter((SECTOR_BYTES..bytes).step_by(CHUNK_BYTES as usize));
    starts.insert(0, 0);
    let mut end = bytes;
    for start in starts.into_iter().rev() {
        let mut chunk = vec![0; (end - start) as usize];
        let mut written = chunk.clone();
        source.read_exact_at(&mut chunk, start)?;
        target.write_all_at(&chunk, start)?;
        target.sync_data()?;
        fadvise(target, 0, None, Advice::DontNeed)?;
        target.read_exact_at(&mut written, start)?;
        if written != chunk {
            return Err(io::Error::other(slots::READ_BACK_DIFFERS));
        }
        end = start;
        progress((bytes - start) * 100 / bytes);
    }
    Ok(())
}

/// Any error counts as configured, so that damage never makes a node claimable.
fn is_unconfigured(disk: &Disk) -> bool {
    let is_generic = with_mounted(&disk.efi, MountFlags::RDONLY, is_generic);
    matches!(is_generic, Ok(true)) && matches!(has_blank_data(disk), Ok(true))
}

fn is_generic(root: &Path) -> io::Result<bool> {
    Ok(root.join(GENERIC_MARKER).try_exists()? && !root.join(NODE_TOML).try_exists()?)
}

/// An interrupted copy has neither a configuration nor data. Unreadable data counts as installed.
fn is_installed(disk: &Disk) -> bool {
    let has_configuration = |root: &Path| root.join(NODE_TOML).try_exists();
    let has_configuration = with_mounted(&disk.efi, MountFlags::RDONLY, has_configuration);
    matches!(has_configuration, Ok(true)) || !matches!(has_blank_data(disk), Ok(true))
}

fn has_blank_data(disk: &Disk) -> io::Result<bool> {
    let data = disk.data.as_ref().ok_or(io::ErrorKind::NotFound)?;
    let mut first = vec![0; BLANK_BYTES];
    File::open(device(data))?.read_exact_at(&mut first, 0)?;
    Ok(ext4::content(&first) == Content::Blank)
}

/// The existing variants of a `.txt` file. Windows hides extensions, so a file that seems to have
/// this name can have none, or two.
fn owner_files(root: &Path, name: &str) -> impl Iterator<Item = PathBuf> + use<> {
    let path = root.join(name);
    let variants = [
        path.clone(),
        path.with_added_extension("txt"),
        path.with_extension(""),
    ];
    variants.into_iter().filter(|path| path.is_file())
}

fn read_code_file(path: PathBuf) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take(CODE_FILE_BYTES_MAX);
    file.read_to_end(&mut bytes).map(|_| bytes)
}

fn device(name: &str) -> PathBuf {
    Path::new("/dev").join(name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn only_the_marker_without_node_toml_is_generic() {
        let root = tempfile::tempdir().unwrap();
        assert!(!is_generic(root.path()).unwrap(), "node.toml was lost");
        fs::write(root.path().join(GENERIC_MARKER), "").unwrap();
        assert!(is_generic(root.path()).unwrap());
        fs::write(root.path().join(NODE_TOML), "damaged").unwrap();
        assert!(!is_generic(root.path()).unwrap());
    }

    #[test]
    fn boot_sector_is_copied_last() {
        let [source, target] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        let bytes = Vec::from_iter((0..3 << 20).map(|at: u32| (at % 251 + 1) as u8));
        source.write_all_at(&bytes, 0).unwrap();
        let read = |length| {
            let mut read = vec![0; length];
            target.read_exact_at(&mut read, 0).map(|()| read).unwrap()
        };
        let check = |percent| assert_eq!(read(512) == [0; 512], percent < 100);
        copy_verified(&source, &target, bytes.len() as u64, check).unwrap();
        assert!(read(bytes.len()) == bytes);
    }
}
