//! System image files: the trailer format, and verification before installation.
//!
//! | bytes | content |
//! |---|---|
//! | any | the unified kernel image |
//! | 16 + 32 | signed files only: `trousseau number`, and the program's version, padded with spaces |
//! | 16 + 96 | signed files only: `trousseau signer`, a key, and its [signature](crate::signature) of the SHA-256 digest of the bytes before this field and the last field |
//! | 16 + 32 | `trousseau sha256`, and the SHA-256 digest of all other bytes; absent in release 0.2 |
//! | 16 + 32 | `trousseau system`, and the BLAKE3 hash of the program |
//!
//! Release 0.2 reads only the last field, so it accepts the files of later releases. In a file
//! for Secure Boot, the trailer is [a part of the certificate table](crate::secure_boot).

use crate::signature::{Signature, check_signer};
use crate::{Damage, Refusal};
use crc_fast::CrcAlgorithm;
use object::read::pe::PeFile64;
use object::read::{Object, ObjectSection};
use protocol::systems::{SignedSystem, SigningKey};
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The maximum system image size in bytes. Two images fit into the EFI partition.
pub const SYSTEM_BYTES_MAX: u64 = 28 << 20;
/// The length of the trailer that [`append_trailer`] adds.
pub const TRAILER_BYTES: usize = 2 * FIELD_BYTES;
/// The length of the trailer that [`append_signed_trailer`] adds.
pub const SIGNED_TRAILER_BYTES: usize = TRAILER_BYTES + FIELD_BYTES + 16 + 96;
/// The magic number of LZ4's legacy frame, the format of the initramfs of release 0.2.
pub(crate) const LZ4_LEGACY: u32 = 0x184C_2102;
/// The length of each block of a legacy frame except the last.
pub(crate) const LZ4_BLOCK_BYTES: usize = 8 << 20;

const VERSION_MARK: &[u8; 16] = b"trousseau number";
const SIGNER_MARK: &[u8; 16] = b"trousseau signer";
const DIGEST_MARK: &[u8; 16] = b"trousseau sha256";
const PROGRAM_MARK: &[u8; 16] = b"trousseau system";
/// The length of a trailer field: a marker and a hash.
const FIELD_BYTES: usize = 48;
/// The largest initramfs of release 0.2, in LZ4 blocks.
const LZ4_BLOCKS_MAX: usize = 32;
/// The cpio header of the first file of an initramfs, with the name `init` and its padding.
const CPIO_HEADER_BYTES: usize = 116;
/// The byte range of the hexadecimal file size in that header.
const CPIO_LENGTH: std::ops::Range<usize> = 54..62;

/// Appends the trailer to a unified kernel image that contains `program`.
pub fn append_trailer(image: &mut Vec<u8>, program: &[u8]) {
    let program = *blake3::hash(program).as_bytes();
    let digest = digest(image, &program);
    image.extend([&DIGEST_MARK[..], &digest, PROGRAM_MARK, &program].concat());
}

/// As [`append_trailer`], with the signature that `sign` makes of its argument.
///
/// # Errors
/// The error of `sign`.
pub fn append_signed_trailer<E>(
    image: &mut Vec<u8>,
    program: &[u8],
    sign: impl FnOnce(&[u8]) -> Result<Signature, E>,
) -> Result<(), E> {
    let version = format!("{:32.32}", env!("CARGO_PKG_VERSION"));
    image.extend(VERSION_MARK.iter().chain(version.as_bytes()));
    let Signature { key, value } = sign(&digest(image, blake3::hash(program).as_bytes()))?;
    image.extend([&SIGNER_MARK[..], &key, &value].concat());
    append_trailer(image, program);
    Ok(())
}

/// The trailer of a signed file.
struct SignedTrailer<'a> {
    /// The bytes before the signature's field.
    image: &'a [u8],
    version: [u8; 32],
    signature: Signature,
    digest: [u8; 32],
    program: [u8; 32],
}

impl<'a> SignedTrailer<'a> {
    /// Parses the end of a file; `None` if the file is not signed.
    fn parse(file: &'a [u8]) -> Option<Self> {
        let (rest, program) = split_field(file, PROGRAM_MARK)?;
        let (rest, digest) = split_field(rest, DIGEST_MARK)?;
        let (rest, value) = rest.split_last_chunk()?;
        let (image, key) = split_field(rest, SIGNER_MARK)?;
        Some(Self {
            image,
            version: split_field(image, VERSION_MARK)?.1,
            signature: Signature { key, value: *value },
            digest,
            program,
        })
    }

    fn is_valid(&self) -> bool {
        self.signature
            .is_valid_for(&digest(self.image, &self.program))
    }

    fn describe(&self, bytes: u64) -> SignedSystem {
        SignedSystem {
            digest: self.digest,
            bytes,
            signer: self.signature.key,
            version: String::from_utf8_lossy(&self.version).trim_end().into(),
        }
    }
}

/// What the trailer of a system says, without verifying it; `None` if the system is not signed.
pub fn describe(file: &[u8]) -> Option<SignedSystem> {
    Some(SignedTrailer::parse(file)?.describe(file.len() as u64))
}

/// As [`describe`], but reads only the trailer.
pub fn describe_file(file: &Path) -> io::Result<Option<SignedSystem>> {
    let (trailer, bytes) = read_end::<SIGNED_TRAILER_BYTES>(file)
        .ok_or_else(|| io::Error::other("cannot read the end of the file"))?;
    Ok(SignedTrailer::parse(&trailer).map(|trailer| trailer.describe(bytes)))
}

/// Whether a bzImage matches the CRC-32 in its last four bytes. Linux 6.12 appends it without the
/// final inversion (Documentation/arch/x86/boot.rst, "The Image Checksum").
pub fn kernel_is_intact(bz_image: &[u8]) -> bool {
    bz_image.split_last_chunk().is_some_and(|(content, crc)| {
        crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, content)
            == u64::from(!u32::from_le_bytes(*crc))
    })
}

/// Checks that a file is a complete and undamaged system, and that its signature is valid if it has
/// one. Release 0.2 files have no digest, so their length, kernel and program are verified instead.
///
/// If there are `trusted` keys, one of them must have signed it. Until that is verified, only the
/// fixed-size trailer is parsed, because the caller can write to the EFI partition.
pub fn verify(file: &[u8], trusted: &[SigningKey]) -> Result<(), Refusal> {
    if file.len() as u64 > SYSTEM_BYTES_MAX {
        return Err(Refusal::TooLarge);
    }
    let (rest, program) = split_field(file, PROGRAM_MARK).ok_or(Refusal::NotASystem)?;
    let damaged = |damage| Err(Refusal::Damaged(damage));
    let checksum = split_field(rest, DIGEST_MARK);
    if checksum.is_some_and(|(image, expected)| digest(image, &program) != expected) {
        return damaged(Damage::Checksum);
    }
    let trailer = SignedTrailer::parse(file);
    if trailer.as_ref().is_some_and(|trailer| !trailer.is_valid()) {
        return damaged(Damage::Signature);
    }
    if !trusted.is_empty() {
        check_signer(trailer.as_ref().map(|one| &one.signature.key), trusted)?;
    }
    let pe = PeFile64::parse(file).map_err(|_| Refusal::NotASystem)?;
    let section = |name: &str| pe.section_by_name(name)?.data().ok();
    let (kernel, initramfs) = section(".linux")
        .zip(section(".initrd"))
        .ok_or(Refusal::NotASystem)?;
    match checksum {
        None if sections_end(&pe) != rest.len() as u64 => damaged(Damage::Length),
        None if !kernel_is_intact(kernel) => damaged(Damage::Kernel),
        None if program_in(initramfs) != Some(program) => damaged(Damage::Program),
        _ => Ok(()),
    }
}

/// Whether the image has a digest. All images since release 0.3 have one.
pub fn has_digest(file: &[u8]) -> bool {
    split_field(file, PROGRAM_MARK)
        .and_then(|(rest, _)| split_field(rest, DIGEST_MARK))
        .is_some()
}

/// The hash of the program in a file; `None` if it is not a system.
pub fn program_of(file: &Path) -> Option<[u8; 32]> {
    let (last, _) = read_end::<FIELD_BYTES>(file)?;
    Some(split_field(&last, PROGRAM_MARK)?.1)
}

/// The last bytes of a file, and its length.
fn read_end<const BYTES: usize>(file: &Path) -> Option<([u8; BYTES], u64)> {
    let file = File::open(file).ok()?;
    let (mut end, length) = ([0; BYTES], file.metadata().ok()?.len());
    file.read_exact_at(&mut end, length.checked_sub(BYTES as u64)?)
        .ok()?;
    Some((end, length))
}

/// The digest of `image` and the last field, which has the hash `program`.
fn digest(image: &[u8], program: &[u8; 32]) -> [u8; 32] {
    let digest = Sha256::new().chain_update(image).chain_update(PROGRAM_MARK);
    digest.chain_update(program).finalize().into()
}

/// The bytes before the last field, and the hash in that field.
fn split_field<'a>(bytes: &'a [u8], mark: &[u8; 16]) -> Option<(&'a [u8], [u8; 32])> {
    let (rest, hash) = bytes.split_last_chunk()?;
    Some((rest.strip_suffix(mark)?, *hash))
}

/// The offset in the file after the last section.
fn sections_end(pe: &PeFile64<'_>) -> u64 {
    pe.section_table().max_section_file_offset()
}

/// The BLAKE3 hash of the first file in an initramfs; `None` if any block cannot be decompressed.
fn program_in(initramfs: &[u8]) -> Option<[u8; 32]> {
    let mut rest = initramfs.strip_prefix(&LZ4_LEGACY.to_le_bytes())?;
    let (mut hasher, mut buffer) = (blake3::Hasher::new(), vec![0; LZ4_BLOCK_BYTES]);
    let mut left = 0;
    for number in 0..LZ4_BLOCKS_MAX {
        let (length, after) = rest.split_first_chunk()?;
        let (block, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let capacity = Some(LZ4_BLOCK_BYTES as i32);
        let length = lz4::block::decompress_to_buffer(block, capacity, &mut buffer).ok()?;
        let mut content = buffer.get(..length)?;
        if number == 0 {
            left =
                usize::from_str_radix(str::from_utf8(content.get(CPIO_LENGTH)?).ok()?, 16).ok()?;
            content = content.get(CPIO_HEADER_BYTES..)?;
        }
        let part = content.get(..left).unwrap_or(content);
        hasher.update(part);
        left -= part.len();
        rest = after;
        if rest.is_empty() {
            return Some(*hasher.finalize().as_bytes());
        }
    }
    None
}

#[cfg(test)]
mod tests;
