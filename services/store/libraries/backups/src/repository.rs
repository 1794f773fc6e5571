//! Keeps pieces of data by name, each once. Pieces lie in packs of some megabytes, so that a
//! million small objects need few files. An index says where each piece is.
//!
//! | file | content |
//! |---|---|
//! | `trousseau-backup.json` | format, and the secret: as it is, or encrypted with a passphrase |
//! | `packs/XX/…` | pieces one after the other; the name is the start of the BLAKE3 hash of the file |
//! | `index/…` | for some packs: their pieces in order, with their lengths |
//! | `backups/…` | one file for each backup, named by its time |
//! | `lock` | locked by a command that changes the backup |
//!
//! Everything except the first file is encrypted with AES-256-GCM. Each piece has a key of its own,
//! derived from the secret and its name. A name never has two contents, so no key is used twice.
//!
//! A command that is interrupted leaves packs without an index at most. [`Repository::tidy`]
//! removes them.

use crate::storage::{Lock, Storage};
use crate::{Failure, Result, fails};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::pbkdf2;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{HashMap, HashSet};
use std::num::NonZeroU32;

/// The first file.
const HEADER: &str = "trousseau-backup.json";
/// The format of everything.
const FORMAT: u64 = 1;
/// A pack is written when it has this number of bytes.
const PACK_BYTES: usize = 32 << 20;
/// An index is written after this number of packs, so that an interrupted backup keeps them.
const PACKS_PER_INDEX: usize = 16;
/// Neighbouring pieces are read together, up to this number of bytes.
const WINDOW_BYTES: usize = 4 << 20;
/// The bytes that encryption adds.
const TAG_BYTES: usize = 16;
/// The rounds of PBKDF2 with HMAC-SHA256 (OWASP, Password Storage Cheat Sheet).
const ROUNDS: NonZeroU32 = NonZeroU32::MIN.saturating_add(599_999);

/// The name of a piece.
pub(crate) type Id = [u8; 32];

/// A pack as an index lists it.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Pack {
    name: [u8; 16],
    /// The pieces in order, with the lengths of their contents.
    pieces: Vec<(Id, u32)>,
}

impl Pack {
    fn file(&self) -> String {
        let name = hex::encode(self.name);
        format!("packs/{}/{name}", name.get(..2).unwrap_or_default())
    }
}

/// Where a piece is.
#[derive(Clone, Copy)]
struct Location {
    /// Its position in [`Repository::packs`].
    pack: usize,
    offset: u64,
    length: u32,
}

/// A backup's storage, opened.
pub(crate) struct Repository {
    pub(crate) storage: Storage,
    secret: Id,
    packs: Vec<Pack>,
    found: HashMap<Id, Location>,
    /// The next pack.
    filling: Vec<u8>,
    filling_pieces: Vec<(Id, u32)>,
    /// The packs before this position are in an index.
    indexed: usize,
    /// Bytes that were read together: the pack, their offset, and they.
    window: Option<(usize, u64, Vec<u8>)>,
    lock: Option<Lock>,
    /// The number of bytes that were written since the start.
    pub(crate) written: u64,
}

impl Repository {
    /// Opens a backup, or creates the first file if `is_new` allows it and there is none.
    pub(crate) fn open(storage: Storage, passphrase: Option<&str>, is_new: bool) -> Result<Self> {
        let secret = match storage.read(HEADER)? {
            Some(header) => {
                let secret = secret_of(&header, passphrase);
                secret.map_err(fails(storage.shown(HEADER)))?
            }
            None if is_new => {
                let secret = random()?;
                let header = header(&secret, passphrase)?;
                storage.write(HEADER, header.to_string().as_bytes())?;
                secret
            }
            None => {
                let storage = storage.shown("");
                return Err(Failure(format!("{storage}: there is no backup")));
            }
        };
        let mut opened = Self {
            storage,
            secret,
            packs: Vec::new(),
            found: HashMap::new(),
            filling: Vec::new(),
            filling_pieces: Vec::new(),
            indexed: 0,
            window: None,
            lock: None,
            written: 0,
        };
        for name in opened.storage.list("index")? {
            let packs: Vec<Pack> = opened.read_named(&name)?;
            packs.into_iter().for_each(|pack| opened.know(pack));
        }
        opened.indexed = opened.packs.len();
        Ok(opened)
    }

    /// Takes the lock, for commands that change something.
    pub(crate) fn lock(&mut self) -> Result<()> {
        self.lock = Some(self.storage.lock()?);
        Ok(())
    }

    /// Releases the lock. An interrupted command leaves that to the kernel or to time.
    pub(crate) fn unlock(&mut self) -> Result<()> {
        self.lock
            .take()
            .map_or(Ok(()), |lock| self.storage.unlock(lock))
    }

    fn know(&mut self, pack: Pack) {
        let mut offset = 0;
        for (id, length) in &pack.pieces {
            let location = Location {
                pack: self.packs.len(),
                offset,
                length: *length,
            };
            self.found.insert(*id, location);
            offset += u64::from(*length) + TAG_BYTES as u64;
        }
        self.packs.push(pack);
    }

    /// The name of a piece whose content decides about it.
    pub(crate) fn id_of(&self, bytes: &[u8]) -> Id {
        *blake3::keyed_hash(&self.secret, bytes).as_bytes()
    }

    pub(crate) fn has(&self, id: &Id) -> bool {
        self.found.contains_key(id) || self.filling_pieces.iter().any(|(known, _)| known == id)
    }

    /// Adds a piece. It is there for good after [`Repository::finish`].
    pub(crate) fn add(&mut self, id: Id, bytes: &[u8]) -> Result<()> {
        let length =
            u32::try_from(bytes.len()).map_err(|_| Failure("a piece over 4 GiB".into()))?;
        self.filling.extend(self.seal(&id, bytes)?);
        self.filling_pieces.push((id, length));
        if self.filling.len() >= PACK_BYTES {
            self.end_pack()?;
        }
        if self.packs.len() - self.indexed >= PACKS_PER_INDEX {
            self.write_index()?;
        }
        Ok(())
    }

    fn end_pack(&mut self) -> Result<()> {
        if self.filling.is_empty() {
            return Ok(());
        }
        let pack = Pack {
            name: name_of(&self.filling),
            pieces: std::mem::take(&mut self.filling_pieces),
        };
        self.storage.write(&pack.file(), &self.filling)?;
        self.written += self.filling.len() as u64;
        self.filling.clear();
        self.know(pack);
        if let Some(lock) = &self.lock {
            self.storage.keep(lock)?;
        }
        Ok(())
    }

    fn write_index(&mut self) -> Result<()> {
        let packs = self.packs.get(self.indexed..).unwrap_or_default().to_vec();
        if !packs.is_empty() {
            self.write_index_of(&packs)?;
            self.indexed = self.packs.len();
        }
        Ok(())
    }

    fn write_index_of(&self, packs: &[Pack]) -> Result<String> {
        let bytes = encode(&packs)?;
        let id = self.id_of(&bytes);
        let name = format!("index/{}", hex::encode(id));
        self.write_named(&name, &bytes)?;
        Ok(name)
    }

    /// Writes everything that was added.
    pub(crate) fn finish(&mut self) -> Result<()> {
        self.end_pack()?;
        self.write_index()
    }

    /// Reads a piece.
    pub(crate) fn get(&mut self, id: &Id) -> Result<Vec<u8>> {
        let missing = || Failure(format!("the backup lacks the piece {}", hex::encode(id)));
        let location = *self.found.get(id).ok_or_else(missing)?;
        let length = location.length as usize + TAG_BYTES;
        let window = self.window.as_ref();
        let sealed = window.and_then(|(pack, from, bytes)| {
            let start = usize::try_from(location.offset.checked_sub(*from)?).ok()?;
            let found = bytes.get(start..start.checked_add(length)?)?;
            (*pack == location.pack).then(|| found.to_vec())
        });
        let sealed = match sealed {
            Some(sealed) => sealed,
            None => {
                let file = self.packs.get(location.pack).ok_or_else(missing)?.file();
                let wanted = length.max(WINDOW_BYTES);
                let bytes = self.storage.read_part(&file, location.offset, wanted)?;
                let sealed = bytes.get(..length).map(<[u8]>::to_vec);
                let sealed = sealed.ok_or_else(|| Failure(format!("{file}: is too short")))?;
                self.window = Some((location.pack, location.offset, bytes));
                sealed
            }
        };
        self.open_sealed(id, sealed)
    }

    /// Reads a file of its own, such as that of a backup.
    pub(crate) fn read_named<T: for<'a> Deserialize<'a>>(&self, name: &str) -> Result<T> {
        let sealed = self.storage.read(name)?;
        let sealed =
            sealed.ok_or_else(|| Failure(format!("{}: is missing", self.storage.shown(name))))?;
        let bytes = self.open_sealed(&id_of_name(name), sealed);
        decode(&bytes.map_err(fails(name))?).map_err(fails(name))
    }

    /// Writes a file of its own. Its name must be new.
    pub(crate) fn write_value(&self, name: &str, value: &impl Serialize) -> Result<()> {
        self.write_named(name, &encode(value)?)
    }

    fn write_named(&self, name: &str, bytes: &[u8]) -> Result<()> {
        self.storage
            .write(name, &self.seal(&id_of_name(name), bytes)?)
    }

    /// Reads every pack and opens each piece. Returns the number of pieces, and what is wrong.
    pub(crate) fn check_packs(&self, mut progress: impl FnMut(u64)) -> Result<(u64, Vec<Failure>)> {
        let (mut pieces, mut wrong) = (0, Vec::new());
        for pack in &self.packs {
            let file = pack.file();
            let Some(bytes) = self.storage.read(&file)? else {
                wrong.push(Failure(format!("{file}: is missing")));
                continue;
            };
            progress(bytes.len() as u64);
            if name_of(&bytes) != pack.name {
                wrong.push(Failure(format!("{file}: is damaged")));
            }
            pieces += pack.pieces.len() as u64;
        }
        Ok((pieces, wrong))
    }

    /// Removes everything except the pieces in `needed`. Packs of which less than half is needed
    /// are written anew. Returns the number of bytes that became free.
    pub(crate) fn tidy(&mut self, needed: &HashSet<Id>) -> Result<u64> {
        self.finish()?;
        let (mut dropped, mut moved) = (HashSet::new(), HashSet::new());
        let mut freed = 0;
        for pack in self.packs.clone() {
            let bytes = |pieces: &[(Id, u32)]| -> u64 {
                pieces.iter().map(|(_, length)| u64::from(*length)).sum()
            };
            let live = pack.pieces.iter().filter(|(id, _)| needed.contains(id));
            let live: Vec<(Id, u32)> = live.copied().collect();
            let (all, used) = (bytes(&pack.pieces), bytes(&live));
            if used * 2 >= all && used > 0 {
                continue;
            }
            freed += all - used;
            for (id, _) in live {
                if moved.insert(id) {
                    let bytes = self.get(&id)?;
                    self.add(id, &bytes)?;
                }
            }
            dropped.insert(pack.name);
        }
        self.end_pack()?;
        let mut kept = std::mem::take(&mut self.packs);
        kept.retain(|pack| !dropped.contains(&pack.name));
        // The new index comes first, and the packs go last, so that each index is true.
        let index = match kept.is_empty() {
            true => None,
            false => Some(self.write_index_of(&kept)?),
        };
        for name in self.storage.list("index")? {
            if Some(&name) != index.as_ref() {
                self.storage.remove(&name)?;
            }
        }
        let files: HashSet<String> = kept.iter().map(Pack::file).collect();
        for name in self.storage.list("packs")? {
            if !files.contains(&name) {
                self.storage.remove(&name)?;
            }
        }
        (self.found, self.window) = (HashMap::new(), None);
        kept.into_iter().for_each(|pack| self.know(pack));
        self.indexed = self.packs.len();
        Ok(freed)
    }

    fn key(&self, id: &Id) -> Result<LessSafeKey> {
        let key = blake3::keyed_hash(&self.secret, id);
        let key = UnboundKey::new(&AES_256_GCM, key.as_bytes());
        key.map(LessSafeKey::new)
            .map_err(|_| Failure("AES-256-GCM is not available".into()))
    }

    fn seal(&self, id: &Id, bytes: &[u8]) -> Result<Vec<u8>> {
        let mut sealed = Vec::with_capacity(bytes.len() + TAG_BYTES);
        sealed.extend_from_slice(bytes);
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let done = self
            .key(id)?
            .seal_in_place_append_tag(nonce, Aad::empty(), &mut sealed);
        done.map_err(|_| Failure("a piece cannot be encrypted".into()))?;
        Ok(sealed)
    }

    fn open_sealed(&self, id: &Id, mut sealed: Vec<u8>) -> Result<Vec<u8>> {
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let opened = self
            .key(id)?
            .open_in_place(nonce, Aad::empty(), &mut sealed);
        let length = opened.map_err(|_| Failure("is damaged".into()))?.len();
        sealed.truncate(length);
        Ok(sealed)
    }
}

fn name_of(pack: &[u8]) -> [u8; 16] {
    let hash = blake3::hash(pack);
    hash.as_bytes().first_chunk().copied().unwrap_or_default()
}

fn id_of_name(name: &str) -> Id {
    *blake3::hash(name.as_bytes()).as_bytes()
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    postcard::to_allocvec(value).map_err(fails("a part of the backup does not encode"))
}

pub(crate) fn decode<T: for<'a> Deserialize<'a>>(bytes: &[u8]) -> Result<T> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        _ => Err(Failure(
            "has another form than this program knows: is a newer release needed?".into(),
        )),
    }
}

pub(crate) fn random() -> Result<Id> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(fails("random numbers"))?;
    Ok(bytes)
}

/// The secret XOR this is in the first file. A wrong passphrase is recognised by `check`.
fn mask(passphrase: &str, salt: &[u8]) -> Id {
    let mut mask = [0; 32];
    let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
    pbkdf2::derive(algorithm, ROUNDS, salt, passphrase.as_bytes(), &mut mask);
    mask
}

fn xor(one: &Id, other: &Id) -> Id {
    let mut both = *one;
    both.iter_mut()
        .zip(other)
        .for_each(|(one, other)| *one ^= other);
    both
}

fn check_of(secret: &Id) -> String {
    hex::encode(blake3::derive_key(
        "trousseau backup: the right secret",
        secret,
    ))
}

fn header(secret: &Id, passphrase: Option<&str>) -> Result<Value> {
    let check = check_of(secret);
    Ok(match passphrase {
        None => json!({"format": FORMAT, "secret": hex::encode(secret), "check": check}),
        Some(passphrase) => {
            let salt = random()?;
            let masked = xor(secret, &mask(passphrase, &salt));
            json!({
                "format": FORMAT, "passphrase": {"salt": hex::encode(salt), "rounds": ROUNDS},
                "secret": hex::encode(masked), "check": check,
            })
        }
    })
}

fn secret_of(header: &[u8], passphrase: Option<&str>) -> Result<Id> {
    let damaged = || Failure("is damaged".into());
    let header: Value = serde_json::from_slice(header).map_err(|_| damaged())?;
    match header.get("format").and_then(Value::as_u64) {
        Some(FORMAT) => {}
        Some(format) => {
            return Err(Failure(format!(
                "the backup is of format {format}, and this program knows {FORMAT}: use a newer release"
            )));
        }
        None => return Err(damaged()),
    }
    let bytes = |value: Option<&Value>| -> Option<Id> {
        hex::decode(value?.as_str()?).ok()?.try_into().ok()
    };
    let stored = bytes(header.get("secret")).ok_or_else(damaged)?;
    let salt = header.get("passphrase").map(|one| bytes(one.get("salt")));
    let secret = match (salt, passphrase) {
        (None, None) => stored,
        (Some(salt), Some(passphrase)) => {
            xor(&stored, &mask(passphrase, &salt.ok_or_else(damaged)?))
        }
        (Some(_), None) => {
            let why = "the backup is encrypted: name its passphrase with --passphrase-file FILE";
            return Err(Failure(why.into()));
        }
        (None, Some(_)) => {
            let why = "the backup was created without a passphrase: leave out --passphrase-file, or choose another place";
            return Err(Failure(why.into()));
        }
    };
    match header.get("check").and_then(Value::as_str) == Some(&check_of(&secret)) {
        true => Ok(secret),
        false if passphrase.is_some() => Err(Failure("the passphrase is wrong".into())),
        false => Err(damaged()),
    }
}
