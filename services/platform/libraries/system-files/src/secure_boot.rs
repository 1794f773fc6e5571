//! Secure Boot: whether the firmware would start a file (UEFI specification, 32.4
//! and 32.5; Microsoft, "Windows Authenticode Portable Executable Signature Format").
//!
//! systemd-boot returns to the firmware if a system is refused, and many boards then wait in their
//! menu, so a rollback would need a person. The check here prevents that mistake. It is not a
//! security boundary and verifies no RSA signature: the firmware does.

use object::LittleEndian as LE;
use object::pe::{IMAGE_DIRECTORY_ENTRY_SECURITY, ImageDataDirectory, ImageNtHeaders64};
use object::read::pe::PeFile64;
use sha2::{Digest, Sha256};

/// The offset of the checksum from the signature `PE\0\0`.
const CHECKSUM_OFFSET: usize = 88;
/// An `EFI_SIGNATURE_LIST` begins with a GUID and three lengths.
const LIST_HEADER_BYTES: usize = 28;
/// Each of its entries begins with the GUID of an owner.
const OWNER_BYTES: usize = 16;
/// Entries up to this length are hashes, and longer ones are certificates.
const HASH_BYTES_MAX: usize = 128;
/// The revision 2.0, the type `WIN_CERT_TYPE_EFI_GUID`, and a GUID that no firmware knows.
const TRAILER_ENTRY: &[u8; 20] = b"\x00\x02\xf1\x0etrousseau fields";

/// The certificates and hashes that the firmware allows (`db`) and forbids (`dbx`).
#[derive(Debug, Default)]
pub struct Database {
    allowed: Vec<Vec<u8>>,
    forbidden: Vec<Vec<u8>>,
}

impl Database {
    /// A database with one certificate, in DER.
    pub fn of_certificate(certificate: &[u8]) -> Self {
        Self {
            allowed: vec![certificate.into()],
            ..Self::default()
        }
    }

    /// Parses the values of the EFI variables `db` and `dbx`.
    pub fn of_variables([db, dbx]: &[Vec<u8>; 2]) -> Self {
        Self {
            allowed: entries(db),
            forbidden: entries(dbx),
        }
    }

    /// Checks that the firmware would start `file`.
    ///
    /// # Errors
    /// The reason why it would not.
    pub fn check(&self, file: &[u8]) -> Result<(), &'static str> {
        let signed = Authenticode::of(file).ok_or("it is not a valid EFI program")?;
        let is_intact = contains(signed.table, &signed.digest);
        let matches = |entry: &Vec<u8>| match entry.len() <= HASH_BYTES_MAX {
            true => *entry == signed.digest,
            false => is_intact && contains(signed.table, entry),
        };
        match () {
            () if self.forbidden.iter().any(matches) => Err("it is revoked in the firmware's dbx"),
            () if self.allowed.iter().any(matches) => Ok(()),
            () if signed.table.is_empty() => Err("it is not signed for Secure Boot"),
            () if !is_intact => Err("it was changed after it was signed for Secure Boot"),
            () => Err("its certificate is not enrolled in the firmware's db"),
        }
    }
}

/// Whether a PE file has a certificate table.
pub fn is_signed(file: &[u8]) -> bool {
    Authenticode::of(file).is_some_and(|signed| !signed.table.is_empty())
}

/// Adds an entry to the certificate table of a signed PE file, for `bytes` (a multiple of 8) that
/// the caller appends. The firmware requires that table at the end of the file, where a system has
/// its trailer. It skips entries of an unknown type, and the Authenticode digest does not cover the
/// table or its length. Returns `None` if the file does not end with a table.
pub fn reserve_trailer(file: &mut Vec<u8>, bytes: usize) -> Option<()> {
    let signed = Authenticode::of(file).filter(|signed| !signed.table.is_empty())?;
    let (start, length_at) = (file.len() - signed.table.len(), signed.directory_at + 4);
    let entry_bytes = u32::try_from(4 + TRAILER_ENTRY.len() + bytes).ok()?;
    file.resize(file.len().next_multiple_of(8), 0);
    file.extend(entry_bytes.to_le_bytes().iter().chain(TRAILER_ENTRY));
    let length = u32::try_from(file.len() + bytes - start).ok()?;
    *file.get_mut(length_at..)?.first_chunk_mut()? = length.to_le_bytes();
    Some(())
}

/// The parts of a PE file that concern its signature.
struct Authenticode<'a> {
    /// The SHA-256 digest of the file without its checksum, the table and the table's location.
    /// This assumes that there are no gaps between the sections.
    digest: [u8; 32],
    /// The certificate table; empty if there is none.
    table: &'a [u8],
    /// The offset of the table's location.
    directory_at: usize,
}

impl<'a> Authenticode<'a> {
    fn of(file: &'a [u8]) -> Option<Self> {
        let pe = PeFile64::parse(file).ok()?;
        let headers_at = pe.dos_header().nt_headers_offset() as usize;
        let checksum_at = headers_at + CHECKSUM_OFFSET;
        let directory_at = headers_at
            + size_of::<ImageNtHeaders64>()
            + IMAGE_DIRECTORY_ENTRY_SECURITY * size_of::<ImageDataDirectory>();
        let (start, length) = match pe.data_directory(IMAGE_DIRECTORY_ENTRY_SECURITY) {
            Some(table) => (
                table.virtual_address.get(LE) as usize,
                table.size.get(LE) as usize,
            ),
            None => (file.len(), 0),
        };
        let digest = Sha256::new()
            .chain_update(file.get(..checksum_at)?)
            .chain_update(file.get(checksum_at + 4..directory_at)?)
            .chain_update(file.get(directory_at + size_of::<ImageDataDirectory>()..start)?);
        Some(Self {
            digest: digest.finalize().into(),
            table: file.get(start..).filter(|table| table.len() == length)?,
            directory_at,
        })
    }
}

/// The certificates and hashes in a sequence of signature lists, up to the first invalid list.
fn entries(mut lists: &[u8]) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    let mut next_list = || {
        let length =
            |at: usize| Some(u32::from_le_bytes(*lists.get(at..)?.first_chunk()?) as usize);
        let (list_bytes, header_bytes) = (length(16)?, length(20)?);
        let entry_bytes = length(24).filter(|bytes| *bytes > OWNER_BYTES)?;
        let entries = lists.get(LIST_HEADER_BYTES + header_bytes..list_bytes)?;
        lists = lists.get(list_bytes..)?;
        Some(entries.chunks_exact(entry_bytes))
    };
    while let Some(entries) = next_list() {
        all.extend(entries.filter_map(|entry| Some(entry.get(OWNER_BYTES..)?.to_vec())));
    }
    all
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;
    use crate::system_file::{TRAILER_BYTES, append_trailer, verify};
    use crate::testing::image;
    use proptest::prelude::*;

    const CERTIFICATE: [u8; 200] = [9; 200];

    /// A PE file whose certificate table has its digest and [`CERTIFICATE`].
    fn signed() -> Vec<u8> {
        let mut file = image(1, b"program");
        let unsigned = Authenticode::of(&file).unwrap();
        let table = [&unsigned.digest[..], &CERTIFICATE].concat();
        let location = [file.len(), table.len()].map(|n| (n as u32).to_le_bytes());
        let at = unsigned.directory_at;
        file[at..at + 8].copy_from_slice(location.as_flattened());
        [file, table].concat()
    }

    fn list(entry: &[u8]) -> Vec<u8> {
        let lengths = [44 + entry.len(), 0, 16 + entry.len()].map(|n| (n as u32).to_le_bytes());
        [&[1; 16], lengths.as_flattened(), &[2; 16], entry].concat()
    }

    #[test]
    fn only_intact_files_with_an_enrolled_certificate_start() {
        let check = |db: &[u8], dbx: &[u8], file: &[u8]| {
            let allowed = entries(&[list(&[3; 32]), list(db)].concat());
            let forbidden = entries(&list(dbx));
            Database { allowed, forbidden }.check(file)
        };
        let (file, mut changed) = (signed(), signed());
        changed[0x300] ^= 1;
        let digest = Authenticode::of(&file).unwrap().digest;
        assert_eq!(check(&CERTIFICATE, &[4; 32], &file), Ok(()));
        assert_eq!(check(&digest, &[], &image(1, b"program")), Ok(()));
        for (result, reason) in [
            (check(&[8; 200], &[], &file), "not enrolled"),
            (check(&CERTIFICATE, &digest, &file), "revoked"),
            (check(&CERTIFICATE, &CERTIFICATE, &file), "revoked"),
            (check(&CERTIFICATE, &[], &changed), "changed"),
            (
                check(&CERTIFICATE, &[], &image(1, b"program")),
                "not signed",
            ),
            (
                check(&CERTIFICATE, &[], &[&file[..], &[0; 8]].concat()),
                "not a valid",
            ),
        ] {
            assert!(result.unwrap_err().contains(reason), "{reason}");
        }
    }

    #[test]
    fn trailer_keeps_the_signature_valid() {
        let mut file = signed();
        reserve_trailer(&mut file, TRAILER_BYTES).unwrap();
        append_trailer(&mut file, b"program");
        assert_eq!(Database::of_certificate(&CERTIFICATE).check(&file), Ok(()));
        assert_eq!(verify(&file, &[]), Ok(()));
    }

    proptest! {
        #[test]
        fn malformed_files_and_lists_cause_no_panic(at in 0_usize..0x200, byte: u8) {
            let (mut file, mut lists) = (signed(), list(&CERTIFICATE));
            file[at] = byte;
            lists[at % LIST_HEADER_BYTES] = byte;
            let _ = Database { allowed: entries(&lists), forbidden: Vec::new() }.check(&file);
            let _ = reserve_trailer(&mut file, 8);
        }
    }
}
