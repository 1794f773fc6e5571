//! The LUKS2 header (LUKS2 On-Disk Format Specification): two copies of a binary part and a JSON
//! text, each with a checksum and a sequence number. A power cut leaves at least one copy valid.

use super::{CIPHER, SECTOR_BYTES, VolumeKey, keyslot, random};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// The encrypted data begins here.
pub(crate) const DATA_OFFSET: u64 = 2 << 20;
/// The size of each copy. It has room for the token of the largest cluster.
const COPY_BYTES: usize = 256 << 10;
const BINARY_BYTES: usize = 4_096;
/// The keyslots lie between the copies and the data.
const KEYSLOTS: Range<u64> = 2 * COPY_BYTES as u64..DATA_OFFSET;
/// The offset of each copy, and its magic with the version.
const COPIES: [(usize, &[u8]); 2] = [
    (0, b"LUKS\xba\xbe\0\x02"),
    (COPY_BYTES, b"SKUL\xba\xbe\0\x02"),
];

// The fields of the binary part. Numbers are big-endian.
const SIZE_AT: usize = 8;
const SEQUENCE_AT: usize = 16;
const LABEL: Range<usize> = 24..72;
const ALGORITHM_AT: usize = 72;
const SALT_AT: usize = 104;
const UUID: Range<usize> = 168..208;
const OFFSET_AT: usize = 256;
const CHECKSUM: Range<usize> = 448..480;

/// The header of a volume. Keyslots and tokens that `cryptsetup` has added are preserved.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The label that `blkid` shows.
    pub(crate) label: String,
    /// The UUID that `blkid` shows.
    pub(crate) uuid: String,
    sequence: u64,
    json: Value,
    /// Whether the second copy is the only current one, so that the first must be written first.
    is_first_outdated: bool,
}

/// Whether the first bytes of a partition (at least 1 MiB) contain either copy of a header.
pub(crate) fn is_luks(first: &[u8]) -> bool {
    let has_magic = |(at, magic): &(usize, &[u8])| first.get(*at..at + magic.len()) == Some(magic);
    COPIES.iter().any(has_magic)
}

impl Header {
    /// A header for `key` that is not on the disk yet. `label` has at most 47 bytes.
    pub(crate) fn new(label: &str, key: &VolumeKey) -> io::Result<Self> {
        if label.len() >= LABEL.len() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let json = json!({
            "keyslots": {}, "tokens": {},
            "segments": {"0": segment()},
            "digests": {"0": keyslot::new_digest(key)?},
            "config": {
                "json_size": (COPY_BYTES - BINARY_BYTES).to_string(),
                "keyslots_size": (KEYSLOTS.end - KEYSLOTS.start).to_string(),
            },
        });
        let uuid = uuid::Builder::from_random_bytes(random()).into_uuid();
        Ok(Self {
            label: label.into(),
            uuid: uuid.to_string(),
            sequence: 0,
            json,
            is_first_outdated: false,
        })
    }

    /// Writes a new header with one keyslot. The first 4 KiB of `file` are written last, so a
    /// marker there identifies an interrupted call.
    pub(crate) fn create(
        &mut self,
        file: &File,
        key: &VolumeKey,
        passphrase: &[u8],
    ) -> io::Result<()> {
        let slot = keyslot::write(file, KEYSLOTS.start, key, passphrase)?;
        self.set("keyslots", "0", slot)?;
        self.write(file)
    }

    /// Reads the newest valid copy.
    pub(crate) fn read(file: &File) -> io::Result<Self> {
        let [first, second] = COPIES.map(|(at, magic)| {
            let mut bytes = vec![0; COPY_BYTES];
            file.read_exact_at(&mut bytes, at as u64).ok()?;
            Self::decode(bytes, magic)
        });
        let sequence = |copy: &Option<Self>| copy.as_ref().map(|copy| copy.sequence);
        let is_first_outdated = sequence(&first) < sequence(&second);
        let newest = if is_first_outdated { second } else { first };
        let newest =
            newest.ok_or_else(|| invalid("both copies of the LUKS2 header are damaged"))?;
        // `open` ignores the header, so that nobody can weaken the cipher by editing it.
        if newest.json.get("segments") != Some(&json!({"0": segment()})) {
            return Err(invalid("the LUKS2 header has another cipher or layout"));
        }
        Ok(Self {
            is_first_outdated,
            ..newest
        })
    }

    /// The volume key; `None` if no keyslot accepts the passphrase.
    pub(crate) fn unlock(&self, file: &File, passphrase: &[u8]) -> io::Result<Option<VolumeKey>> {
        for (_, slot) in self.entries("keyslots") {
            let key = keyslot::read(file, slot, passphrase)?;
            if let Some(key) = key.filter(|key| self.accepts(key)) {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Whether `key` is the key of this volume.
    pub(crate) fn accepts(&self, key: &VolumeKey) -> bool {
        self.entries("digests").any(|(_, entry)| {
            let digest = keyslot::digest_of(entry, key);
            digest.is_some() && digest.as_deref() == entry.get("digest").and_then(Value::as_str)
        })
    }

    /// Replaces keyslot 0, and overwrites the old one. After a power cut, either passphrase is the
    /// valid one.
    pub(crate) fn replace_passphrase(
        &mut self,
        file: &File,
        key: &VolumeKey,
        passphrase: &[u8],
    ) -> io::Result<()> {
        let old = self.json.pointer("/keyslots/0").and_then(keyslot::area);
        let old = old.filter(|old| KEYSLOTS.start <= old.start && old.end <= KEYSLOTS.end);
        let old = old.ok_or_else(|| invalid("the LUKS2 header has no keyslot 0"))?;
        let is_free = |start: &u64| {
            let mut used = self
                .entries("keyslots")
                .filter_map(|(_, slot)| keyslot::area(slot));
            used.all(|used| used.end <= *start || start + keyslot::AREA_BYTES <= used.start)
        };
        let starts = KEYSLOTS.start..=KEYSLOTS.end - keyslot::AREA_BYTES;
        let free = starts.step_by(keyslot::AREA_BYTES as usize).find(is_free);
        let free = free.ok_or_else(|| invalid("the LUKS2 header has no room for a keyslot"))?;
        let slot = keyslot::write(file, free, key, passphrase)?;
        file.sync_all()?;
        self.set("keyslots", "0", slot)?;
        self.write(file)?;
        file.write_all_at(&vec![0; (old.end - old.start) as usize], old.start)?;
        file.sync_all()
    }

    /// The content of the token of this type.
    pub(crate) fn token(&self, kind: &str) -> Option<&Value> {
        self.find_token(kind)?.1.get("content")
    }

    /// Adds or replaces the token of this type. [`Header::write`] stores it.
    pub(crate) fn set_token(&mut self, kind: &str, content: Value) -> io::Result<()> {
        let mut ids = (0..=self.entries("tokens").count()).map(|id| id.to_string());
        let unused = ids.find(|id| self.entries("tokens").all(|(used, _)| used != id));
        let id = self.find_token(kind).map(|(id, _)| id.clone()).or(unused);
        let token = json!({"type": kind, "keyslots": [], "content": content});
        self.set("tokens", &id.unwrap_or_default(), token)
    }

    /// Overwrites both copies, one after the other.
    pub(crate) fn write(&mut self, file: &File) -> io::Result<()> {
        self.sequence = self.sequence.saturating_add(1);
        let mut copies = COPIES;
        if !self.is_first_outdated {
            copies.reverse();
        }
        for (at, magic) in copies {
            let bytes = self.encode(at, magic)?;
            let (binary, text) = bytes.split_at(BINARY_BYTES);
            // If this write fails, a retry must not begin with the other copy.
            self.is_first_outdated = at == 0;
            for (part, at) in [(text, at + BINARY_BYTES), (binary, at)] {
                file.write_all_at(part, at as u64)?;
                file.sync_all()?;
            }
        }
        Ok(())
    }

    fn find_token(&self, kind: &str) -> Option<(&String, &Value)> {
        let mut tokens = self.entries("tokens");
        tokens.find(|(_, token)| token.get("type").is_some_and(|one| one == kind))
    }

    fn entries(&self, section: &str) -> impl Iterator<Item = (&String, &Value)> {
        let section = self.json.get(section).and_then(Value::as_object);
        section.into_iter().flatten()
    }

    fn set(&mut self, section: &str, id: &str, entry: Value) -> io::Result<()> {
        let section = self.json.get_mut(section).and_then(Value::as_object_mut);
        let section = section.ok_or_else(|| invalid("the LUKS2 header is incomplete"))?;
        section.insert(id.into(), entry);
        Ok(())
    }

    fn encode(&self, offset: usize, magic: &[u8]) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; COPY_BYTES];
        for (at, field) in [
            (0, magic),
            (SIZE_AT, &(COPY_BYTES as u64).to_be_bytes()),
            (SEQUENCE_AT, &self.sequence.to_be_bytes()),
            (LABEL.start, self.label.as_bytes()),
            (ALGORITHM_AT, b"sha256"),
            (SALT_AT, &random::<64>()),
            (UUID.start, self.uuid.as_bytes()),
            (OFFSET_AT, &(offset as u64).to_be_bytes()),
            (BINARY_BYTES, format!("{}\0", self.json).as_bytes()),
        ] {
            put(&mut bytes, at, field)?;
        }
        let checksum = Sha256::digest(&bytes);
        put(&mut bytes, CHECKSUM.start, &checksum)?;
        Ok(bytes)
    }

    fn decode(mut bytes: Vec<u8>, magic: &[u8]) -> Option<Self> {
        let checksum = bytes.get(CHECKSUM)?.to_vec();
        bytes.get_mut(CHECKSUM)?.fill(0);
        if !bytes.starts_with(magic) || *Sha256::digest(&bytes) != *checksum {
            return None;
        }
        let text = |field: Range<usize>| {
            str::from_utf8(bytes.get(field)?.split(|byte| *byte == 0).next()?).ok()
        };
        Some(Self {
            label: text(LABEL)?.into(),
            uuid: text(UUID)?.into(),
            sequence: u64::from_be_bytes(*bytes.get(SEQUENCE_AT..)?.first_chunk()?),
            json: serde_json::from_str(text(BINARY_BYTES..COPY_BYTES)?).ok()?,
            is_first_outdated: false,
        })
    }
}

fn segment() -> Value {
    json!({
        "type": "crypt", "offset": DATA_OFFSET.to_string(), "size": "dynamic", "iv_tweak": "0",
        "encryption": CIPHER, "sector_size": SECTOR_BYTES,
    })
}

fn put(bytes: &mut [u8], at: usize, field: &[u8]) -> io::Result<()> {
    let room = bytes.get_mut(at..at + field.len());
    room.ok_or_else(|| invalid("the LUKS2 header is full"))?
        .copy_from_slice(field);
    Ok(())
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
