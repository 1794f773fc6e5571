//! Stores the record of a backup. A small record is one file. A large one is split into parts,
//! which are pieces in packs, so that the next backup writes only the parts that have changed.

use crate::files::decode;
use crate::node::OWN_ENTRIES;
use crate::records::{Backup, Scope};
use crate::repository::Repository;
use crate::secret::Id;
use crate::{Failure, Result, with_context};
use postcard::SerializerError;
use postcard::ser_flavors::Flavor;
use protocol::metadata::VaultEntry;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A record of up to this size is one file, which release 0.3 can read.
const WHOLE_BYTES_MAX: usize = 1 << 20;
/// The start of a file with a [`Head`]. It is no valid integer, so release 0.3 reports an unknown
/// format, and removes no data from the target.
const HEAD_MARK: [u8; 10] = [0xff; 10];
/// Above this size, a part ends where the first [`BOUNDARY_BITS`] of a rolling hash are zero.
const PART_BYTES_MIN: usize = 8 << 10;
const PART_BYTES_MAX: usize = 256 << 10;
const BOUNDARY_BITS: u32 = 15;

/// How much of a record a caller needs. The other fields of the [`Backup`] may be empty.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum Detail {
    /// The time, the parts, and the scope without the omitted buckets.
    Head,
    /// Also the buckets, the omitted ones, and the vault entries below [`OWN_ENTRIES`].
    Buckets,
    All,
}

/// The pieces of a large record.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Parts {
    /// What [`Detail::Buckets`] adds.
    buckets: Vec<Id>,
    /// What [`Detail::All`] adds: keys, certificates and users.
    credentials: Vec<Id>,
}

impl Parts {
    pub(crate) fn ids(&self) -> impl Iterator<Item = &Id> {
        self.buckets.iter().chain(&self.credentials)
    }

    /// About how many bytes [`Detail::Buckets`] reads.
    pub(crate) fn bucket_bytes(&self) -> u64 {
        (self.buckets.len() as u64) << BOUNDARY_BITS
    }
}

/// The file of a large record.
#[derive(Serialize, Deserialize)]
struct Head {
    at_ms: u64,
    scope: Option<Scope>,
    parts: Parts,
}

/// Completes a backup: writes everything that was added, then its record.
pub(crate) fn commit(repository: &mut Repository, name: &str, backup: &Backup) -> Result<()> {
    let bytes = postcard::serialized_size(&backup.record());
    if bytes.map_err(with_context("cannot encode backup data"))? <= WHOLE_BYTES_MAX {
        return repository.commit(name, &backup.record());
    }
    let mut scope = backup.scope.clone();
    let omitted = scope.as_mut().map(|one| std::mem::take(&mut one.omitted));
    let entries = backup.vault.iter();
    let (own, vault): (Vec<_>, Vec<_>) = entries.partition(|one| one.name.starts_with(OWN_ENTRIES));
    let buckets = (&backup.buckets, omitted.unwrap_or_default(), own);
    let credentials = (&backup.keys, &backup.kms_keys, vault, &backup.users);
    let head = Head {
        at_ms: backup.at_ms,
        scope,
        parts: Parts {
            buckets: split(repository, &buckets)?,
            credentials: split(repository, &credentials)?,
        },
    };
    repository.commit(name, &(HEAD_MARK, head))
}

/// Reads a record. `None` if its file or a needed part has no intact copy.
pub(crate) fn read(
    repository: &mut Repository,
    name: &str,
    detail: Detail,
) -> Result<Option<Backup>> {
    let Some((format, bytes)) = repository.read_record(name)? else {
        return Ok(None);
    };
    let Some(head) = bytes.strip_prefix(&HEAD_MARK) else {
        return Backup::decode(format, &bytes).map(Some);
    };
    let backup = read_parts(repository, decode(head)?, detail)?;
    if backup.is_none() {
        repository.note_incomplete_record(name);
    }
    Ok(backup)
}

fn read_parts(repository: &mut Repository, head: Head, detail: Detail) -> Result<Option<Backup>> {
    let mut backup = Backup {
        at_ms: head.at_ms,
        scope: head.scope,
        parts: head.parts,
        ..Backup::default()
    };
    let mut own: Vec<VaultEntry> = Vec::new();
    if detail >= Detail::Buckets {
        let Some((buckets, omitted, entries)) = join(repository, &backup.parts.buckets)? else {
            return Ok(None);
        };
        (backup.buckets, own) = (buckets, entries);
        backup.scope = backup.scope.map(|scope| Scope { omitted, ..scope });
    }
    if detail == Detail::All {
        let Some(credentials) = join(repository, &backup.parts.credentials)? else {
            return Ok(None);
        };
        (backup.keys, backup.kms_keys, backup.vault, backup.users) = credentials;
    }
    backup.vault.extend(own);
    Ok(Some(backup))
}

/// Decodes a value from its parts. `None` if one is lost.
fn join<T: DeserializeOwned>(repository: &mut Repository, ids: &[Id]) -> Result<Option<T>> {
    let mut bytes = Vec::new();
    for id in ids {
        let Some(part) = repository.find_single(id)? else {
            return Ok(None);
        };
        bytes.extend(part);
    }
    decode(&bytes).map(Some)
}

/// Encodes a value into parts, and adds each to two packs. Returns their IDs.
fn split(repository: &mut Repository, value: &impl Serialize) -> Result<Vec<Id>> {
    let summands = (0..=u8::MAX).map(|byte| {
        let id = repository.id_of(&[byte]);
        u64::from_le_bytes(id.first_chunk().copied().unwrap_or_default())
    });
    let splitter = Splitter {
        summands: summands.collect(),
        repository,
        hash: 0,
        open: Vec::new(),
        ids: Vec::new(),
    };
    postcard::serialize_with_flavor(value, splitter).map_err(|error| match error {
        SerializerError::PushError(failure) | SerializerError::FinalizeError(failure) => failure,
        error => with_context("cannot encode backup data")(error),
    })
}

/// Content-defined chunking with a gear hash: a boundary depends on the 64 bytes before it, so an
/// insertion does not move the later ones.
struct Splitter<'a> {
    repository: &'a mut Repository,
    /// A random number for each value of a byte.
    summands: Vec<u64>,
    hash: u64,
    open: Vec<u8>,
    ids: Vec<Id>,
}

impl Splitter<'_> {
    fn store_part(&mut self) -> Result<()> {
        let id = self.repository.id_of(&self.open);
        self.repository.add_verified(id, &self.open)?;
        self.ids.push(id);
        self.open.clear();
        Ok(())
    }
}

impl Flavor for Splitter<'_> {
    type Output = Vec<Id>;
    type PushError = Failure;
    type FinalizeError = Failure;

    fn try_push(&mut self, byte: u8) -> Result<()> {
        let is_boundary = self.hash.leading_zeros() >= BOUNDARY_BITS;
        if self.open.len() >= PART_BYTES_MAX || is_boundary && self.open.len() >= PART_BYTES_MIN {
            self.store_part()?;
        }
        let summand = self.summands.get(usize::from(byte)).copied();
        self.hash = (self.hash << 1).wrapping_add(summand.unwrap_or_default());
        self.open.push(byte);
        Ok(())
    }

    fn finalize(mut self) -> Result<Vec<Id>> {
        self.store_part()?;
        Ok(self.ids)
    }
}
