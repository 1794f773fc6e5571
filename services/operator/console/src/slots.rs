//! A file of numbered slots of a fixed size, each holding one value: bounded storage in one
//! descriptor.
//!
//! A slot holds an 8-byte BLAKE3 checksum of the remaining bytes, the postcard-encoded value, and
//! zero padding. A torn or corrupt slot reads as empty and does not affect other slots.

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

const HASH_BYTES: usize = 8;
const SLOTS_PER_READ: usize = 128;

/// Slots of `BYTES` bytes.
pub struct Slots<const BYTES: usize>(Option<File>);

impl<const BYTES: usize> Slots<BYTES> {
    /// Without a file, all slots are empty and writes fail.
    pub fn new(file: Option<OwnedFd>) -> Self {
        Self(file.map(File::from))
    }

    /// The value in a slot, if it has one.
    pub fn read<T: DeserializeOwned>(&self, slot: u64) -> Option<T> {
        let mut bytes = [0; BYTES];
        let file = self.file().ok()?;
        file.read_exact_at(&mut bytes, slot * BYTES as u64).ok()?;
        decode(&bytes)
    }

    /// The values in these slots, which must ascend. It stops at the end of the file.
    pub(crate) fn scan<T: DeserializeOwned>(
        &self,
        slots: impl Iterator<Item = u64>,
    ) -> impl Iterator<Item = T> {
        let (mut buffer, mut loaded) = (vec![[0; BYTES]; SLOTS_PER_READ], 0..0);
        let read = move |slot| {
            if !loaded.contains(&slot) {
                let file = self.file().ok()?;
                let Ok(count) = file.read_at(buffer.as_flattened_mut(), slot * BYTES as u64) else {
                    return Some(self.read(slot)); // The damaged sector may be another slot's.
                };
                loaded = slot..slot + (count / BYTES) as u64;
            }
            let bytes = buffer.get((slot - loaded.start) as usize)?;
            loaded.contains(&slot).then(|| decode(bytes))
        };
        slots.map_while(read).flatten()
    }

    /// Replaces the value in a slot.
    ///
    /// # Errors
    /// Disk errors, or the value does not fit.
    pub fn write(&self, slot: u64, value: &impl Serialize) -> io::Result<()> {
        let mut bytes = [0; BYTES];
        let (hash, rest) = bytes.split_at_mut(HASH_BYTES);
        postcard::to_slice(value, rest)
            .map_err(|_| io::Error::other("the record does not fit its slot"))?;
        hash.copy_from_slice(blake3::hash(rest).as_bytes().split_at(HASH_BYTES).0);
        self.file()?.write_all_at(&bytes, slot * BYTES as u64)
    }

    /// Makes all writes durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file()?.sync_data()
    }

    fn file(&self) -> io::Result<&File> {
        let missing = || io::Error::other("its file could not be opened when the node started");
        self.0.as_ref().ok_or_else(missing)
    }
}

fn decode<T: DeserializeOwned>(slot: &[u8]) -> Option<T> {
    let (hash, value) = slot.split_at(HASH_BYTES);
    let is_whole = blake3::hash(value).as_bytes().starts_with(hash);
    is_whole.then(|| postcard::from_bytes(value).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_skips_empty_slots_and_stops_at_the_end() {
        let slots = Slots::<32>::new(Some(tempfile::tempfile().unwrap().into()));
        slots.write(2, &7_u8).unwrap();
        let mut numbers = 0..1_000;
        assert_eq!(Vec::from_iter(slots.scan::<u8>(&mut numbers)), [7]);
        assert_eq!(numbers.start, 4);
        for slot in [127_u64, 128, 700] {
            slots.write(slot, &slot).unwrap();
        }
        assert!(slots.scan::<u64>(0..).eq([7, 127, 128, 700]));
    }

    #[test]
    fn any_damaged_byte_empties_its_slot_and_no_other() {
        let file = tempfile::tempfile().unwrap();
        let slots = Slots::<32>::new(Some(file.try_clone().unwrap().into()));
        slots.write(1, &"second").unwrap();
        for at in 0..32 {
            slots.write(0, &"first").unwrap();
            let mut byte = [0];
            file.read_exact_at(&mut byte, at).unwrap();
            file.write_all_at(&[!byte[0]], at).unwrap();
            assert_eq!(slots.read::<String>(0), None);
        }
        assert!(slots.write(1, &"x".repeat(24)).is_err());
        assert_eq!(slots.read::<String>(1).unwrap(), "second");
    }
}
