//! The initramfs: a cpio archive (kernel:
//! Documentation/driver-api/early-userspace/buffer-format.rst) with `init`, compressed by zstd. An
//! uncompressed archive with the microcode precedes it (Documentation/arch/x86/microcode.rst).
//!
//! `/dev`, `/dev/console` and `/root` come from the kernel's built-in initramfs.

use crate::{Error, Firmware};
use std::collections::BTreeSet;
use system_files::slots::LOADER;

/// A custom service, added with `trousseau image --service`.
pub struct Extra {
    /// The service's name.
    pub name: String,
    /// The text of its manifest.
    pub manifest: Vec<u8>,
    /// Its static program.
    pub program: Vec<u8>,
}

/// A level of zstd.
#[derive(Clone, Copy)]
pub enum Compression {
    /// Takes a second or two.
    Quick = 9,
    /// Takes twelve times as long, and makes the program an eighth smaller.
    Strong = 18,
}

/// Intel's processors need their microcode at a multiple of 16 bytes. The zeros after the name move
/// it there, if it is the first file.
const INTEL_MICROCODE: &str = "kernel/x86/microcode/GenuineIntel.bin\0\0\0\0\0\0\0\0\0\0\0\0";
const AMD_MICROCODE: &str = "kernel/x86/microcode/AuthenticAMD.bin";

/// The archives: `program` as `/init`, systemd-boot as `/loader.efi`, each extra service as
/// `/services/NAME/manifest.toml` and `/services/NAME/program`, and the firmware.
///
/// # Errors
/// There is not enough memory.
pub fn initramfs(
    program: &[u8],
    loader: &[u8],
    extras: &[Extra],
    firmware: &Firmware,
    compression: Compression,
) -> Result<Vec<u8>, Error> {
    let mut archive = Archive::default();
    archive.add("init", Kind::File(0o555), program);
    archive.add(LOADER, Kind::File(0o444), loader);
    if !extras.is_empty() {
        archive.add("services", Kind::Directory, &[]);
    }
    for Extra {
        name,
        manifest,
        program,
    } in extras
    {
        let directory = format!("services/{name}");
        archive.add(&directory, Kind::Directory, &[]);
        let file = format!("{directory}/manifest.toml");
        archive.add(&file, Kind::File(0o444), manifest);
        archive.add(&format!("{directory}/program"), Kind::File(0o555), program);
    }
    let mut directories = BTreeSet::new();
    for (path, content) in &firmware.files {
        let parents = path.match_indices('/').filter_map(|(at, _)| path.get(..at));
        for parent in parents.filter(|parent| directories.insert(*parent)) {
            archive.add(parent, Kind::Directory, &[]);
        }
        archive.add(path, Kind::File(0o444), content);
    }
    Ok([
        microcode(firmware),
        compress(&archive.finish(), compression)?,
    ]
    .concat())
}

/// The archive has no directories. The kernel finds the microcode without them, and then cannot
/// unpack the files, which would only waste memory.
fn microcode(firmware: &Firmware) -> Vec<u8> {
    if firmware.microcode_bytes() == 0 {
        return Vec::new();
    }
    let mut archive = Archive::default();
    archive.add(INTEL_MICROCODE, Kind::File(0o444), &firmware.intel);
    archive.add(AMD_MICROCODE, Kind::File(0o444), &firmware.amd);
    archive.finish()
}

enum Kind {
    /// The permissions.
    File(u32),
    Directory,
}

/// A cpio archive in "newc" format. Each entry has 13 numbers of eight hexadecimal digits, the
/// name, and the content.
#[derive(Default)]
struct Archive {
    bytes: Vec<u8>,
    entries: u32,
}

impl Archive {
    fn add(&mut self, name: &str, kind: Kind, content: &[u8]) {
        let mode = match kind {
            Kind::File(permissions) => 0o100_000 | permissions,
            Kind::Directory => 0o040_555,
        };
        self.entries += 1;
        self.entry(name, self.entries, mode, content);
    }

    /// Adds an entry. User, group, time and device are 0.
    fn entry(&mut self, name: &str, inode: u32, mode: u32, content: &[u8]) {
        let links = 1;
        let (length, name_length) = (content.len(), name.len() + 1);
        let head = format!(
            "070701{inode:08x}{mode:08x}{0:08x}{0:08x}{links:08x}{0:08x}{length:08x}{0:08x}{0:08x}{0:08x}{0:08x}{name_length:08x}{0:08x}",
            0
        );
        self.bytes.extend_from_slice(head.as_bytes());
        self.bytes.extend_from_slice(name.as_bytes());
        self.bytes.push(0);
        self.pad();
        self.bytes.extend_from_slice(content);
        self.pad();
    }

    fn pad(&mut self) {
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
    }

    fn finish(mut self) -> Vec<u8> {
        self.entry("TRAILER!!!", 0, 0, &[]);
        self.bytes
    }
}

/// The kernel looks for the next archive, which the stub appends with the system's tag
/// (`system_files::tag`), at a multiple of four bytes.
fn compress(archive: &[u8], level: Compression) -> Result<Vec<u8>, Error> {
    let mut frame = zstd::bulk::compress(archive, level as i32).map_err(Error::Initramfs)?;
    frame.resize(frame.len().next_multiple_of(4), 0);
    Ok(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archive_has_the_format_that_the_kernel_expects() {
        let mut archive = Archive::default();
        archive.add("init", Kind::File(0o555), b"12345");
        let bytes = archive.finish();
        let head = "070701000000010000816d0000000000000000000000010000000000000005\
                    0000000000000000000000000000000000000005";
        assert_eq!(bytes[..102], *head.as_bytes());
        assert_eq!(&bytes[102..124], b"00000000init\0\x0012345\0\0\0" as &[u8]);
    }

    #[test]
    fn microcode_comes_first_uncompressed_and_aligned() {
        let firmware = Firmware {
            intel: b"intel".into(),
            ..Firmware::default()
        };
        let archives =
            initramfs(b"program", b"loader", &[], &firmware, Compression::Strong).unwrap();
        assert!(archives.starts_with(b"070701"));
        assert_eq!(archives[160..165], *b"intel");
    }

    #[test]
    fn compression_is_reproducible_and_lossless() {
        let program: Vec<u8> = (0..9_000_000_u32)
            .flat_map(|n| (n / 7).to_le_bytes())
            .take(9_000_000)
            .collect();
        let archive = initramfs(
            &program,
            b"loader",
            &[],
            &Firmware::default(),
            Compression::Quick,
        )
        .unwrap();
        assert_eq!(
            archive,
            initramfs(
                &program,
                b"loader",
                &[],
                &Firmware::default(),
                Compression::Quick
            )
            .unwrap()
        );
        let length = zstd::zstd_safe::find_frame_compressed_size(&archive).unwrap();
        assert_eq!(archive.len(), length.next_multiple_of(4));
        let out = zstd::decode_all(&archive[..length]).unwrap();
        assert!(
            out.windows(64)
                .any(|window| window == &program[program.len() - 64..])
        );
    }
}
