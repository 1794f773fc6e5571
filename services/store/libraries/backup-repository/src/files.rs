//! The repository files that are stored twice: the header, the index and the backup records. The
//! second copy has the same name below `copies/`.

use crate::secret::{Format, Header, Id, Secret};
use crate::storage::{Storage, UNFINISHED};
use crate::{Failure, Result, with_context};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

const HEADER: &str = "trousseau-backup.json";
const HEADER_BYTES_MAX: u64 = 4096;
/// The maximum file size, unless [`Files::scale_limit`] raises it.
const FILE_BYTES_MAX: u64 = 256 << 20;

pub(crate) const INDEX: &str = "index";
pub(crate) const BACKUPS: &str = "backups";
pub(crate) const PACKS: &str = "packs";
/// The folder of damage markers: empty files named after the packs found to be damaged.
pub(crate) const DAMAGED: &str = "damaged";

/// A repository's storage backend and master secret.
pub(crate) struct Files {
    pub(crate) storage: Storage,
    pub(crate) secret: Secret,
    header: Header,
    /// The sizes of the index files and backup records, including their copies.
    sizes: BTreeMap<String, u64>,
    bytes_max: u64,
    /// Damage detected by this command, keyed by file name.
    damage: RefCell<BTreeMap<String, String>>,
}

impl Files {
    /// Whether the storage has a header.
    pub(crate) fn exist(storage: &Storage) -> Result<bool> {
        let has = |name: &str| storage.read(name, 0, 1).map(|bytes| bytes.is_some());
        match has(HEADER) {
            Ok(true) => Ok(true),
            first => match has(&copy_of(HEADER)) {
                Ok(true) => Ok(true),
                second => first.and(second),
            },
        }
    }

    /// Writes the header of a new repository.
    pub(crate) fn create(storage: Storage, passphrase: Option<&str>) -> Result<Self> {
        if !list_repository_files(&storage, PACKS)?.is_empty()
            || !list_repository_files(&storage, BACKUPS)?.is_empty()
        {
            return Err(Failure(format!(
                "{} is missing, so the existing backups are unreadable; put it back, or choose another target",
                storage.location(HEADER)
            )));
        }
        let (header, secret) = Header::new(passphrase)?;
        let files = Self::new(storage, header, secret);
        files.write_header()?;
        Ok(files)
    }

    /// Reads the header, and lists the index and the records.
    pub(crate) fn open(storage: Storage, passphrase: Option<&str>) -> Result<Self> {
        let names = [HEADER.into(), copy_of(HEADER)];
        let copies = names.each_ref().map(|name| {
            let bytes = storage.read(name, 0, HEADER_BYTES_MAX)?;
            bytes.ok_or_else(|| Failure(format!("{}: is missing", storage.location(name))))
        });
        let unlock = |copy: &Result<Vec<u8>>| {
            let header = Header::parse(copy.as_ref().map_err(Failure::clone)?);
            let unlocked = header.and_then(|header| Ok((header, header.secret(passphrase)?)));
            unlocked.map_err(with_context(storage.location(HEADER)))
        };
        let (header, secret) = match &copies {
            [first, second] if first == second || second.is_err() => unlock(first)?,
            [Err(_), second] => unlock(second)?,
            [first, second] => unlock(first).or_else(|error| unlock(second).or(Err(error)))?,
        };
        let mut files = Self::new(storage, header, secret);
        for (name, copy) in names.iter().zip(copies) {
            match copy {
                Ok(bytes) if bytes == header.to_bytes() => {}
                // Release 0.2 does not write a second copy of the header.
                _ if header.format == Format::First => {}
                Ok(_) => files.note_damage(name, "is damaged"),
                Err(_) => files.note_damage(name, "is missing"),
            }
        }
        // List the records first, because a running backup writes the index before the record.
        for folder in [BACKUPS, INDEX] {
            for folder in [folder.into(), copy_of(folder)] {
                files
                    .sizes
                    .extend(list_repository_files(&files.storage, &folder)?);
            }
        }
        Ok(files)
    }

    fn new(storage: Storage, header: Header, secret: Secret) -> Self {
        Self {
            storage,
            secret,
            header,
            sizes: BTreeMap::new(),
            bytes_max: FILE_BYTES_MAX,
            damage: RefCell::default(),
        }
    }

    /// Scales the file size limit with the repository, because release 0.2 writes one index for all
    /// packs.
    pub(crate) fn scale_limit(&mut self, pack_bytes: u64) {
        self.bytes_max = FILE_BYTES_MAX.max(pack_bytes / 100);
    }

    /// Restores the second copy of every file that has only one, and upgrades the format. The
    /// upgrade locks out release 0.2, which would delete the packs that it cannot read.
    pub(crate) fn repair(&mut self) -> Result<()> {
        let is_damaged = self.clear_damage(HEADER) | self.clear_damage(&copy_of(HEADER));
        if is_damaged || self.header.format == Format::First {
            self.header.format = Format::Second;
            self.write_header()?;
        }
        for name in [self.names(INDEX), self.names(BACKUPS)].concat() {
            // The index was read when the repository was opened.
            let is_intact = |name: &String| {
                self.sizes.contains_key(name) && !self.damage.borrow().contains_key(name)
            };
            if name.starts_with(INDEX) && is_intact(&name) && is_intact(&copy_of(&name)) {
                continue;
            }
            let Some(intact) = self.read_copies(&name)? else {
                continue;
            };
            for copy in [copy_of(&name), name] {
                if self.clear_damage(&copy) {
                    self.storage.write(&copy, &intact.sealed)?;
                    self.sizes.insert(copy, intact.sealed.len() as u64);
                }
            }
        }
        Ok(())
    }

    fn write_header(&self) -> Result<()> {
        let bytes = self.header.to_bytes();
        self.storage.write(HEADER, &bytes)?;
        self.storage.write(&copy_of(HEADER), &bytes)
    }

    /// The sorted names of the files in a folder that have at least one copy.
    pub(crate) fn names(&self, folder: &str) -> Vec<String> {
        let names = self.sizes.keys().map(|name| original_of(name));
        let names: BTreeSet<&str> = names.filter(|name| name.starts_with(folder)).collect();
        names.into_iter().map(str::to_owned).collect()
    }

    /// Reads a file. `None` if no copy is intact.
    pub(crate) fn read(&self, name: &str) -> Result<Option<(Format, Vec<u8>)>> {
        let intact = self.read_copies(name)?;
        Ok(intact.map(|intact| (intact.format, intact.content)))
    }

    /// Decrypts a damaged file written by release 0.2. Any byte of the result may be wrong.
    pub(crate) fn salvage(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let Some(&bytes) = self
            .sizes
            .get(name)
            .filter(|bytes| **bytes <= self.bytes_max)
        else {
            return Ok(None);
        };
        let sealed = self.read_part(name, 0, bytes)?;
        Ok(sealed.and_then(|sealed| self.secret.apply_first_format(&id_of_name(name), &sealed)))
    }

    /// Reads both copies, and records any damage.
    fn read_copies(&self, name: &str) -> Result<Option<Intact>> {
        let mut intact = None;
        for copy in [name.into(), copy_of(name)] {
            let Some(&bytes) = self.sizes.get(&copy) else {
                if self.header.format == Format::Second {
                    self.note_damage(&copy, "is missing");
                }
                continue;
            };
            if bytes > self.bytes_max {
                self.note_damage(&copy, "is damaged: it is too large");
                continue;
            }
            let Some(sealed) = self.read_part(&copy, 0, bytes)? else {
                continue;
            };
            let opened = [Format::Second, Format::First]
                .into_iter()
                .find_map(|format| {
                    let content =
                        self.secret
                            .open(format, &id_of_name(name), &sealed, self.bytes_max);
                    Some((format, content?))
                });
            match opened {
                Some((format, content)) => {
                    intact = Some(Intact {
                        sealed,
                        format,
                        content,
                    });
                }
                None => self.note_damage(&copy, "is damaged"),
            }
        }
        Ok(intact)
    }

    /// Reads a byte range. Returns `None` if the file is missing or unreadable, and an error if the
    /// entire repository is unavailable.
    pub(crate) fn read_part(
        &self,
        name: &str,
        offset: u64,
        length: u64,
    ) -> Result<Option<Vec<u8>>> {
        let problem = match self.storage.read(name, offset, length) {
            Ok(Some(bytes)) => return Ok(Some(bytes)),
            Ok(None) => "is missing".into(),
            Err(error) => format!("is unreadable ({error})"),
        };
        if !Self::exist(&self.storage)? {
            let location = self.storage.location("");
            return Err(Failure(format!("{location}: the backup no longer exists")));
        }
        self.note_damage(name, &problem);
        Ok(None)
    }

    /// Writes both copies of a file.
    pub(crate) fn write(&mut self, name: &str, content: &[u8]) -> Result<()> {
        if content.len() as u64 > self.bytes_max {
            return Err(Failure(format!("{name}: is too large")));
        }
        let sealed = self.secret.seal(&id_of_name(name), content)?;
        for copy in [name.into(), copy_of(name)] {
            self.storage.write(&copy, &sealed)?;
            self.clear_damage(&copy);
            self.sizes.insert(copy, sealed.len() as u64);
        }
        Ok(())
    }

    /// Removes both copies of a file.
    pub(crate) fn remove(&mut self, name: &str) -> Result<()> {
        for copy in [copy_of(name), name.into()] {
            self.storage.remove(&copy)?;
            self.clear_damage(&copy);
            self.sizes.remove(&copy);
        }
        Ok(())
    }

    /// Removes temporary files left by an interrupted command.
    pub(crate) fn remove_unfinished(&self) -> Result<()> {
        if let Storage::Bucket(_) = self.storage {
            return Ok(());
        }
        for folder in [PACKS, INDEX, BACKUPS, &copy_of(INDEX), &copy_of(BACKUPS)] {
            for name in self.storage.list(folder)?.into_keys() {
                if name
                    .strip_suffix(UNFINISHED)
                    .is_some_and(is_repository_file)
                {
                    self.storage.remove(&name)?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn note_damage(&self, name: &str, problem: &str) {
        let mut damage = self.damage.borrow_mut();
        damage.entry(name.into()).or_insert_with(|| problem.into());
    }

    /// Clears a file's damage entry. Returns whether there was one.
    pub(crate) fn clear_damage(&self, name: &str) -> bool {
        self.damage.borrow_mut().remove(name).is_some()
    }

    pub(crate) fn is_damaged(&self, name: &str) -> bool {
        self.damage.borrow().contains_key(name)
    }

    /// One line for each damaged file that this command has found and not repaired.
    pub(crate) fn damage(&self) -> Vec<String> {
        let damage = self.damage.borrow();
        let lines = damage
            .iter()
            .map(|(name, problem)| format!("{name}: {problem}"));
        lines.collect()
    }
}

/// An intact copy of a file.
struct Intact {
    sealed: Vec<u8>,
    format: Format,
    content: Vec<u8>,
}

/// The names and sizes of the files in a folder, excluding unrelated files.
pub(crate) fn list_repository_files(
    storage: &Storage,
    folder: &str,
) -> Result<BTreeMap<String, u64>> {
    let mut files = storage.list(folder)?;
    files.retain(|name, _| is_repository_file(name));
    Ok(files)
}

/// Whether `name` matches this program's naming scheme. All other files are ignored, and never
/// removed.
fn is_repository_file(name: &str) -> bool {
    let is_hex = |text: &str, digits| {
        text.len() == digits && text.bytes().all(|byte| b"0123456789abcdef".contains(&byte))
    };
    match original_of(name).split('/').collect::<Vec<_>>().as_slice() {
        [INDEX, name] => is_hex(name, 64),
        [PACKS, folder, name] => is_hex(name, 32) && name.get(..2) == Some(folder),
        [DAMAGED, name] => is_hex(name, 32),
        [BACKUPS, name] => {
            name.starts_with(|first: char| first.is_ascii_digit())
                && name.bytes().all(|byte| b"0123456789TZ-:.+".contains(&byte))
        }
        _ => false,
    }
}

fn copy_of(name: &str) -> String {
    format!("copies/{name}")
}

fn original_of(name: &str) -> &str {
    name.strip_prefix("copies/").unwrap_or(name)
}

pub(crate) fn id_of_name(name: &str) -> Id {
    *blake3::hash(name.as_bytes()).as_bytes()
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    postcard::to_allocvec(value).map_err(with_context("cannot encode backup data"))
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        _ => Err(Failure(
            "unknown format; a newer release may be required".into(),
        )),
    }
}
