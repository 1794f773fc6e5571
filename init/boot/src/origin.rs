//! Finds the disk and the system from which the machine has booted, by the system's
//! [tag](system_files::tag).

use crate::disk::{self, Disk};
use machine::Error;
use machine::mounts::with_mounted;
use protocol::text::os_error;
use rustix::mount::MountFlags;
use std::path::Path;
use std::time::{Duration, Instant};
use system_files::slots::Location;
use system_files::system_file::program_of;
use system_files::tag::{self, Tag};

/// The disk must appear within this time; a USB stick behind a hub is slow.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// USB disks appear seconds after internal ones, which may have the same tag. A machine with USB
/// waits this long before it chooses, because one disk may be a copy of the other.
const USB_SETTLE_DELAY: Duration = Duration::from_secs(3);
/// The longer delay while the tag is not unique yet (at the first boot), because a duplicate is
/// likely then.
const FIRST_USB_SETTLE_DELAY: Duration = Duration::from_secs(8);

/// The result of the search.
pub(crate) enum Origin {
    /// The boot disk, and the running system's location on it (`None` if the machine booted from
    /// some other medium).
    Found(Disk, Option<Location>),
    /// Several systems on these disks matched. They now have different tags, so only one will match
    /// at the next boot.
    Retagged(String),
}

/// Identifies the running system.
enum Identity {
    Tag(Tag),
    /// The program's BLAKE3 hash, because a system installed by release 0.2 has no tag yet.
    Program([u8; 32]),
}

impl Identity {
    /// The systems in an EFI partition that may be the running one.
    fn locations_in(&self, root: &Path) -> Vec<Location> {
        let matches = |location: &Location| {
            let file = location.file(root);
            let Some(program) = program_of(&file) else {
                return false;
            };
            match self {
                Self::Tag(own) => Tag::of(&file).as_ref() == Some(own),
                Self::Program(own) => Tag::of(&file).is_none() && program == *own,
            }
        };
        Location::ALL.into_iter().filter(matches).collect()
    }
}

/// Waits for the boot disk, and makes the tag of its system unique. `tag` is the tag that the EFI
/// stub passed. Messages for the operator are added to `notes`.
pub(crate) fn find(tag: Option<Tag>, notes: &mut Vec<String>) -> Result<Origin, Error> {
    let is_unique = tag.as_ref().is_some_and(Tag::is_unique);
    let identity = match tag {
        Some(tag) => Identity::Tag(tag),
        None => {
            let program = std::fs::read("/proc/self/exe");
            let program = program.map_err(|error| Error::Program(error.to_string()))?;
            Identity::Program(*blake3::hash(&program).as_bytes())
        }
    };
    if std::fs::read_dir("/sys/bus/usb/devices").is_ok_and(|mut all| all.next().is_some()) {
        std::thread::sleep(match is_unique {
            true => USB_SETTLE_DELAY,
            false => FIRST_USB_SETTLE_DELAY,
        });
    }
    let (disks, systems) = wait_for_systems(&identity);
    match (systems.as_slice(), disks.as_slice()) {
        ([(disk, location)], _) => {
            if disks.len() > 1 {
                notes.push(format!(
                    "{} have Trousseau partitions; this appliance booted from {} and ignores the others",
                    names(&disks),
                    disk.name
                ));
            }
            if !is_unique && let Err(error) = renew_tag(disk, *location) {
                notes.push(format!(
                    "cannot write to the EFI partition {}: {}",
                    disk.efi,
                    os_error(&error)
                ));
            }
            Ok(Origin::Found(disk.clone(), Some(*location)))
        }
        ([_, _, ..], _) => {
            let names = names(systems.iter().map(|(disk, _)| disk));
            let renewed = systems
                .iter()
                .map(|(disk, location)| renew_tag(disk, *location));
            // Retagging may fail for one system, for example on a write-protected stick: the tags
            // still differ.
            match renewed.filter(Result::is_err).count() {
                0 | 1 => Ok(Origin::Retagged(names)),
                _ => Err(Error::UnknownBootDisk(names)),
            }
        }
        ([], []) => Err(Error::NoDisk),
        ([], [disk]) if matches!(identity, Identity::Program(_)) => {
            notes.push(format!(
                "this appliance did not boot from a Trousseau disk; it uses the configuration and data of {}, and does not change the systems there",
                disk.name
            ));
            Ok(Origin::Found(disk.clone(), None))
        }
        ([], _) => Err(Error::UnknownBootDisk(names(&disks))),
    }
}

/// Returns all Trousseau disks and their matching systems, as soon as a system matches or after
/// [`DISK_TIMEOUT`].
fn wait_for_systems(identity: &Identity) -> (Vec<Disk>, Vec<(Disk, Location)>) {
    let started = Instant::now();
    loop {
        let disks = disk::all(Path::new("/sys/class/block"));
        let mut systems = Vec::new();
        for disk in &disks {
            let read = |root: &Path| Ok(identity.locations_in(root));
            let locations = with_mounted(&disk.efi, MountFlags::RDONLY, read).unwrap_or_default();
            systems.extend(
                locations
                    .into_iter()
                    .map(|location| (disk.clone(), location)),
            );
        }
        if !systems.is_empty() || started.elapsed() >= DISK_TIMEOUT {
            return (disks, systems);
        }
        std::thread::sleep(DISK_POLL_INTERVAL);
    }
}

fn renew_tag(disk: &Disk, location: Location) -> std::io::Result<()> {
    let renew = |root: &Path| tag::renew(&location.file(root));
    with_mounted(&disk.efi, MountFlags::empty(), renew)
}

fn names<'a>(disks: impl IntoIterator<Item = &'a Disk>) -> String {
    let names: Vec<&str> = disks.into_iter().map(|disk| disk.name.as_str()).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use std::fs;
    use system_files::testing::system;

    const A: Location = Location::Slot('a');
    const B: Location = Location::Slot('b');

    /// An EFI partition as `trousseau image` writes it.
    fn partition() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("a.efi.extra.d");
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("tag.cred"), Tag::of_image(7).as_bytes()).unwrap();
        fs::write(A.file(root.path()), system(1, b"program")).unwrap();
        root
    }

    fn boot(root: &Path, location: Location) -> Identity {
        Identity::Tag(Tag::of(&location.file(root)).unwrap())
    }

    #[test]
    fn first_boot_makes_a_disk_distinct_from_its_clones() {
        let (internal, stick) = (partition(), partition());
        let (internal, stick) = (internal.path(), stick.path());
        assert_eq!(boot(stick, A).locations_in(internal), [A]);
        assert!(!Tag::of(&A.file(internal)).unwrap().is_unique());
        tag::renew(&A.file(internal)).unwrap();
        assert!(Tag::of(&A.file(internal)).unwrap().is_unique());
        for (booted, other) in [(stick, internal), (internal, stick)] {
            assert_eq!(boot(booted, A).locations_in(booted), [A]);
            assert_eq!(boot(booted, A).locations_in(other), []);
        }
    }

    #[test]
    fn slots_with_the_same_program_are_told_apart() {
        let partition = partition();
        let root = partition.path();
        fs::write(B.file(root), system(2, b"program")).unwrap();
        // Release 0.2 installs a system without a tag.
        let untagged = Identity::Program(*blake3::hash(b"program").as_bytes());
        assert_eq!(untagged.locations_in(root), [B]);
        assert_eq!(Identity::Program([0; 32]).locations_in(root), []);
        tag::renew(&B.file(root)).unwrap();
        assert_eq!(boot(root, A).locations_in(root), [A]);
        assert_eq!(boot(root, B).locations_in(root), [B]);
    }
}
