//! Detects dynamically linked programs. A service cannot run one, because the root of its sandbox
//! is empty: execve(2) finds no dynamic loader and fails with "No such file or directory".

use object::LittleEndian as LE;
use object::elf::{FileHeader64, PT_INTERP};
use object::read::elf::{FileHeader, ProgramHeader};
use std::fs::File;
use std::os::unix::fs::FileExt;

/// Ample for the program headers, which linkers place directly after the ELF header.
const HEADERS_BYTES_MAX: usize = 4_096;

/// The error shown if `trousseau` itself is dynamically linked. It repeats the flags in
/// `.cargo/config.toml`, because cargo reads that file only in a checkout, and ignores it if
/// RUSTFLAGS is set. qemu-tests/operations/test_packages.py checks that they match.
pub const NOT_STATIC: &str = r#"this program is dynamically linked, and its sandboxed processes could not start. Build it in a checkout with RUSTFLAGS unset, or install it with
  RUSTFLAGS='-C target-feature=+crt-static -C relro-level=partial -C link-arg=-Wl,-z,now --cfg getrandom_backend="linux_getrandom"' \
    cargo install --locked --target host-tuple --git ADDRESS trousseau
On aarch64, add -C relocation-model=static to the flags."#;

/// Whether `program` needs a dynamic loader, which its program header PT_INTERP names (elf(5)).
///
/// Returns false if the file is unreadable or is not a 64-bit ELF file. The steps that copy and
/// execute the program report those errors.
pub fn is_dynamically_linked(program: &File) -> bool {
    let mut start = vec![0; HEADERS_BYTES_MAX];
    let length = program.read_at(&mut start, 0).unwrap_or(0);
    start.truncate(length);
    needs_loader(&start)
}

/// Like [`is_dynamically_linked`], given the first bytes of a program.
pub fn needs_loader(start: &[u8]) -> bool {
    let Ok(header) = FileHeader64::<LE>::parse(start) else {
        return false;
    };
    let Ok(segments) = header.program_headers(LE, start) else {
        return false;
    };
    segments
        .iter()
        .any(|segment| segment.p_type(LE) == PT_INTERP)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The headers of a 64-bit little-endian ELF file with one program header of type `kind`.
    fn elf(kind: u32) -> Vec<u8> {
        let mut file = vec![0; 64 + 56];
        file[..7].copy_from_slice(b"\x7fELF\x02\x01\x01");
        file[32] = 64; // e_phoff
        file[54] = 56; // e_phentsize
        file[56] = 1; // e_phnum
        file[64..68].copy_from_slice(&kind.to_le_bytes());
        file
    }

    #[test]
    fn program_header_names_the_loader() {
        const LOAD: u32 = 1;
        const DYNAMIC: u32 = 2; // Static position-independent programs have it, too.
        const INTERP: u32 = 3;
        assert!(needs_loader(&elf(INTERP)));
        assert!(!needs_loader(&elf(LOAD)));
        assert!(!needs_loader(&elf(DYNAMIC)));
    }

    #[test]
    fn incomplete_and_other_files_name_no_loader() {
        let whole = elf(3);
        for length in 0..whole.len() {
            assert!(!needs_loader(&whole[..length]), "{length} bytes");
        }
        assert!(!needs_loader(b"#!/bin/sh\n"));
    }

    #[test]
    fn this_program_is_static_and_host_programs_are_not() {
        let check = |path| is_dynamically_linked(&File::open(path).unwrap());
        assert!(!check("/proc/self/exe"));
        assert!(check("/bin/true"));
    }
}
