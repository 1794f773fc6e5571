//! Realtek's network firmware and CPU microcode, selected from Debian's packages.

use crate::Error;
use crate::tools::{self, WorkDirectory, read};
use machine::firmware::{LICENCES, REALTEK};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The script that finds or downloads the packages.
const SCRIPT: &str = include_str!("../../kernel/firmware");
const PACKAGES: [&str; 3] = ["firmware-realtek", "intel-microcode", "amd64-microcode"];
/// The family and model of the Xeon Scalable, Xeon 6 and Xeon D processors since Ice Lake. Their
/// microcode is larger than all the rest, and does not fit into a slot.
const OMITTED_MODELS: [&str; 7] = [
    "06-6a", "06-6c", "06-8f", "06-ad", "06-ae", "06-af", "06-cf",
];

/// The firmware for an image. The default is none.
#[derive(Default)]
pub struct Firmware {
    /// Intel's microcode updates, concatenated.
    pub(crate) intel: Vec<u8>,
    /// AMD's microcode containers, concatenated.
    pub(crate) amd: Vec<u8>,
    /// The files for the initramfs, by path: the network firmware, and the licences.
    pub(crate) files: Vec<(String, Vec<u8>)>,
}

impl Firmware {
    /// Uses the installed packages, or downloads them into the cache.
    pub fn find() -> Result<Self, Error> {
        let work = WorkDirectory::new()?;
        let script = work.write("firmware", SCRIPT.as_bytes())?;
        let root = tools::run(Command::new("bash").arg(script)).map_err(|_| Error::Firmware)?;
        Self::read(Path::new(&root))
    }

    /// Reads the packages that are installed or unpacked in `root`.
    pub fn read(root: &Path) -> Result<Self, Error> {
        // Debian 13 has moved the files from /lib to /usr/lib.
        let usr = root.join("usr");
        let files_in = |name: &str| match usr.join(name).exists() {
            true => files_in(&usr.join(name)),
            false => files_in(&root.join(name)),
        };
        let mut intel = Vec::new();
        for (name, path) in files_in("lib/firmware/intel-ucode")? {
            if !OMITTED_MODELS.iter().any(|model| name.starts_with(model)) {
                // An update for several processors is in the file of each.
                let updates = read(&path)?;
                if !intel.contains(&updates) {
                    intel.push(updates);
                }
            }
        }
        let mut firmware = Self {
            intel: intel.concat(),
            ..Self::default()
        };
        for (name, path) in files_in("lib/firmware/amd-ucode")? {
            if name.ends_with(".bin") {
                firmware.amd.extend(read(&path)?);
            }
        }
        for (name, path) in files_in(REALTEK)? {
            firmware
                .files
                .push((format!("{REALTEK}/{name}"), read(&path)?));
        }
        for package in PACKAGES {
            let licence = read(&usr.join("share/doc").join(package).join("copyright"))?;
            firmware
                .files
                .push((format!("{LICENCES}/{package}"), licence));
        }
        Ok(firmware)
    }

    /// The size of the microcode, which cannot be compressed.
    pub fn microcode_bytes(&self) -> usize {
        self.intel.len() + self.amd.len()
    }
}

/// The names and paths of the files in a directory, sorted by name.
fn files_in(directory: &Path) -> Result<Vec<(String, PathBuf)>, Error> {
    let list = || {
        let entries = fs::read_dir(directory)?;
        let named =
            |entry: fs::DirEntry| (entry.file_name().to_string_lossy().into(), entry.path());
        entries.map(|entry| entry.map(named)).collect()
    };
    let listed: std::io::Result<Vec<(String, PathBuf)>> = list();
    let mut files = listed.map_err(Error::file(directory))?;
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn microcode_has_no_duplicates_and_no_large_servers() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, content: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };
        for (name, content) in [
            ("97-02", "b"),
            ("97-05", "b"),
            ("8f-04", "x"),
            ("3c-03.initramfs", "a"),
        ] {
            write(&format!("lib/firmware/intel-ucode/06-{name}"), content);
        }
        write("usr/lib/firmware/amd-ucode/microcode_amd.bin", "c");
        write("usr/lib/firmware/amd-ucode/README", "x");
        write("lib/firmware/rtl_nic/rtl8168h-2.fw", "d");
        assert!(
            Firmware::read(root.path()).is_err(),
            "the licences are missing"
        );
        for package in PACKAGES {
            write(&format!("usr/share/doc/{package}/copyright"), package);
        }
        let Firmware { intel, amd, files } = Firmware::read(root.path()).unwrap();
        assert_eq!((intel, amd), (b"ab".into(), b"c".into()));
        assert_eq!(
            files[0],
            ("lib/firmware/rtl_nic/rtl8168h-2.fw".into(), b"d".into())
        );
        assert_eq!(files.len(), 4);
    }
}
