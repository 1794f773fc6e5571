//! Reduces a static program to the parts that the kernel loads, because the machine keeps the
//! initramfs in memory.

use crate::Error;
use object::LittleEndian as LE;
use object::elf::{EM_X86_64, FileHeader64, PT_INTERP, SHN_UNDEF};
use object::pod::{bytes_of, from_bytes};
use object::read::elf::{ElfFile64, FileHeader, ProgramHeader};
use object::read::{Object, ObjectSection};

/// The bytes of `program` up to the end of its last segment. This drops the section table and the
/// symbols, which come after the segments.
///
/// # Errors
/// The program is not an x86-64 ELF file, or it is dynamically linked: the image has no dynamic
/// loader.
pub fn loadable_segments(program: &[u8]) -> Result<Vec<u8>, Error> {
    let not_elf = |_| Error::Program("not a 64-bit ELF file");
    let header = FileHeader64::<LE>::parse(program).map_err(not_elf)?;
    if header.e_machine(LE) != EM_X86_64 {
        return Err(Error::Program("not for x86-64"));
    }
    let segments = header.program_headers(LE, program).map_err(not_elf)?;
    if segments
        .iter()
        .any(|segment| segment.p_type(LE) == PT_INTERP)
    {
        return Err(Error::Program(
            "dynamically linked; build it in the repository, whose .cargo/config.toml makes it static",
        ));
    }
    let table =
        header.e_phoff(LE) + u64::from(header.e_phentsize(LE)) * u64::from(header.e_phnum.get(LE));
    let ends = segments
        .iter()
        .map(|segment| segment.p_offset(LE).saturating_add(segment.p_filesz(LE)));
    let end = ends.fold(table, u64::max);
    let loaded = usize::try_from(end).ok().and_then(|end| program.get(..end));
    let mut loaded = loaded
        .ok_or(Error::Program(
            "the file is truncated: a segment extends past its end",
        ))?
        .to_vec();

    let (mut new_header, _) = from_bytes::<FileHeader64<LE>>(&loaded)
        .map(|(header, rest)| (*header, rest))
        .map_err(|()| Error::Program("not a 64-bit ELF file"))?;
    new_header.e_shoff.set(LE, 0);
    new_header.e_shnum.set(LE, 0);
    new_header.e_shstrndx.set(LE, SHN_UNDEF);
    let bytes = bytes_of(&new_header);
    if let Some(start) = loaded.get_mut(..bytes.len()) {
        start.copy_from_slice(bytes);
    }
    Ok(loaded)
}

/// Overwrites the unwind tables with zeros, which takes a tenth off the compressed size. Only for a
/// program that aborts on a panic. The linker keeps them for debuggers, which an appliance lacks.
pub fn erase_unwind_tables(program: &mut [u8]) {
    let Ok(file) = ElfFile64::<LE>::parse(&*program) else {
        return;
    };
    let tables =
        [".eh_frame", ".eh_frame_hdr"].map(|name| file.section_by_name(name)?.file_range());
    for (start, length) in tables.into_iter().flatten() {
        let range = start as usize..start.saturating_add(length) as usize;
        program.get_mut(range).unwrap_or_default().fill(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    /// The test program is linked like the real one.
    fn this_program() -> Vec<u8> {
        std::fs::read("/proc/self/exe").unwrap()
    }

    #[test]
    fn the_loaded_part_of_a_program_runs() {
        let mut whole = this_program();
        erase_unwind_tables(&mut whole);
        assert!(whole != this_program());
        let loaded = loadable_segments(&whole).unwrap();
        assert!(loaded.len() < whole.len());
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("program");
        std::fs::write(&path, loaded).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let listed = Command::new(path).arg("--list").output().unwrap();
        assert!(listed.status.success());
        assert!(
            String::from_utf8_lossy(&listed.stdout).contains("the_loaded_part_of_a_program_runs")
        );
    }

    #[test]
    fn only_static_programs_are_accepted() {
        assert!(loadable_segments(b"").is_err());
        assert!(loadable_segments(b"#!/bin/sh\n").is_err());
        assert!(loadable_segments(&this_program()[..100_000]).is_err());
        let dynamic = std::fs::read("/bin/true").unwrap();
        assert!(loadable_segments(&dynamic).is_err());
    }

    proptest::proptest! {
        #[test]
        fn damaged_headers_give_an_error_or_a_program(at in 0_usize..512, byte: u8) {
            let mut program = this_program()[..4_096].to_vec();
            program[at] = byte;
            let _ = loadable_segments(&program);
        }
    }
}
