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
/// The maximum size of a file and of its content. It must never decrease, or backups that were
/// valid would become unreadable. Only earlier releases and backups of directories come near it.
const FILE_BYTES_MAX: u64 = 4 << 30;

pub(crate) const INDEX: &str = "index";
pub(crate) const LIST_SUMMARIES: &str = "list-summaries";
pub(crate) const BLOCK_SUMMARIES: &str = "block-summaries";
pub(crate) const INDEX_FOLDERS: [&str; 3] = [INDEX, LIST_SUMMARIES, BLOCK_SUMMARIES];
pub(crate) const BACKUPS: &str = "backups";
pub(crate) const PACKS: &str = "packs";
/// The folder of damage markers: empty files named after the packs and index files found to be
/// damaged.
pub(crate) const DAMAGED: &str = "damaged";
const MARKER_DIGITS: usize = 32;

/// The listing of [`DAMAGED`].
pub(crate) type Markers = BTreeMap<String, u64>;

/// A repository's storage backend and master secret.
pub(crate) struct Files {
    pub(crate) storage: Storage,
    pub(crate) secret: Secret,
    header: Header,
    /// The sizes of the index files and backup records, including their copies.
    sizes: BTreeMap<String, u64>,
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
        for folder in doubled_folders() {
            let sizes = list_repository_files(&files.storage, &folder)?;
            files.sizes.extend(sizes);
        }
        Ok(files)
    }

    fn new(storage: Storage, header: Header, secret: Secret) -> Self {
        Self {
            storage,
            secret,
            header,
            sizes: BTreeMap::new(),
            damage: RefCell::default(),
        }
    }

    /// Restores the second copy of every file that has only one, and upgrades the format. The
    /// upgrade locks out release 0.2, which would delete the packs that it cannot read.
    pub(crate) fn repair(&mut self) -> Result<()> {
        let is_damaged = self.clear_damage(HEADER) | self.clear_damage(&copy_of(HEADER));
        if is_damaged || self.header.format == Format::First {
            self.header.format = Format::Second;
            self.write_header()?;
        }
        let mut names = INDEX_FOLDERS.map(|folder| self.names(folder)).concat();
        // The index is too large to read each time. A sample was verified when it was loaded.
        names.retain(|name| !self.is_intact(name));
        for name in [names, self.names(BACKUPS)].concat() {
            let Some(intact) = self.read_copies(&name, true)? else {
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

    /// Whether a file has a copy that is not known to be damaged.
    pub(crate) fn has(&self, name: &str) -> bool {
        let is_usable = |copy: &str| self.sizes.contains_key(copy) && !self.is_damaged(copy);
        is_usable(name) || is_usable(&copy_of(name))
    }

    /// Whether a file has two copies of the same size, and neither is known to be damaged.
    pub(crate) fn is_intact(&self, name: &str) -> bool {
        let size = self.sizes.get(name);
        size.is_some() && size == self.sizes.get(&copy_of(name)) && !self.has_damaged_copy(name)
    }

    pub(crate) fn has_damaged_copy(&self, name: &str) -> bool {
        self.is_damaged(name) || self.is_damaged(&copy_of(name))
    }

    /// Reads a file, and verifies both copies. `None` if neither is intact.
    pub(crate) fn read(&self, name: &str) -> Result<Option<(Format, Vec<u8>)>> {
        let intact = self.read_copies(name, true)?;
        Ok(intact.map(|intact| (intact.format, intact.content)))
    }

    /// Like [`Files::read`], but skips damaged copies, and stops at the first intact one.
    pub(crate) fn read_one_copy(&self, name: &str) -> Result<Option<(Format, Vec<u8>)>> {
        let intact = self.read_copies(name, false)?;
        Ok(intact.map(|intact| (intact.format, intact.content)))
    }

    /// Decrypts a damaged file written by release 0.2. Any byte of the result may be wrong.
    pub(crate) fn salvage(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let Some(&bytes) = self
            .sizes
            .get(name)
            .filter(|bytes| **bytes <= FILE_BYTES_MAX)
        else {
            return Ok(None);
        };
        let sealed = self.read_part(name, 0, bytes)?;
        Ok(sealed.and_then(|sealed| self.secret.apply_first_format(&id_of_name(name), &sealed)))
    }

    /// Reads the copies of a file, and records any damage.
    fn read_copies(&self, name: &str, verifies_both: bool) -> Result<Option<Intact>> {
        let (mut intact, mut copies) = (None::<Intact>, [name.into(), copy_of(name)]);
        // The smaller copy comes first, so that a copy with a wrong, huge size is never read.
        copies.sort_by_key(|copy| self.sizes.get(copy));
        for copy in copies {
            let Some(&bytes) = self.sizes.get(&copy) else {
                if self.header.format == Format::Second {
                    self.note_damage(&copy, "is missing");
                }
                continue;
            };
            if bytes > FILE_BYTES_MAX {
                self.note_damage(&copy, "is damaged: it is too large");
                continue;
            }
            if intact
                .as_ref()
                .is_some_and(|one| one.sealed.len() as u64 != bytes)
            {
                self.note_damage(&copy, "is damaged");
                continue;
            }
            if !verifies_both && (intact.is_some() || self.is_damaged(&copy)) {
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
                            .open(format, &id_of_name(name), &sealed, FILE_BYTES_MAX);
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
        let sealed = self.secret.seal(&id_of_name(name), content)?;
        if content.len().max(sealed.len()) as u64 > FILE_BYTES_MAX {
            return Err(Failure(format!("{name}: is too large")));
        }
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
        for folder in doubled_folders().chain([PACKS.into()]) {
            for name in self.storage.list(&folder)?.into_keys() {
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
        [INDEX | LIST_SUMMARIES | BLOCK_SUMMARIES, name] => is_hex(name, 64),
        [PACKS, folder, name] => is_hex(name, 32) && name.get(..2) == Some(folder),
        [DAMAGED, name] => is_hex(name, MARKER_DIGITS),
        [BACKUPS, name] => {
            name.starts_with(|first: char| first.is_ascii_digit())
                && name.bytes().all(|byte| b"0123456789TZ-:.+".contains(&byte))
        }
        _ => false,
    }
}

/// The damage marker of a pack or an index file.
pub(crate) fn marker_of(file: &str) -> String {
    let name = file.rsplit('/').next().unwrap_or_default();
    format!("{DAMAGED}/{}", name.get(..MARKER_DIGITS).unwrap_or(name))
}

/// The folders of the files that are stored twice, and of their copies. The records come first,
/// because a running backup writes the index before the record.
fn doubled_folders() -> impl Iterator<Item = String> {
    let folders = [BACKUPS].into_iter().chain(INDEX_FOLDERS);
    folders.flat_map(|folder| [folder.into(), copy_of(folder)])
}

fn copy_of(name: &str) -> String {
    format!("copies/{name}")
}

fn original_of(name: &str) -> &str {
    name.trim_prefix("copies/")
}

pub(crate) fn id_of_name(name: &str) -> Id {
    *blake3::hash(name.as_bytes()).as_bytes()
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    postcard::to_vec(value).map_err(with_context("cannot encode backup data"))
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    postcard::from_bytes_exact(bytes)
        .map_err(|_| Failure("unknown format; a newer release may be required".into()))
}
