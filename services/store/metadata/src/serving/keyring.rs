//! The node's master keys. They encrypt ("wrap") the data keys of encrypted objects in rows and
//! logs (SSE-S3, SSE-KMS), and vault secrets.
//!
//! The file `encryption-keys` in metadata's own directory has one key on each line: a number, a
//! space, 64 hexadecimal digits. No other process can open it.
//! - The last key wraps new data keys. Every key can unwrap existing ones. So the operator rotates
//!   the key by adding a line while the node is stopped, and may remove a line when no object needs
//!   it.
//! - The first start creates the file. After that, only [`Keyring::import`] writes it: before a
//!   shard is replicated to a node, the shard's leader sends it the keys. So each node that may
//!   lead a shard can read the data keys that others have wrapped.
//! - Without the file or a copy of it, no object that this node encrypted with its own keys can be
//!   read again. Blocks alone, or a backup of them, reveal nothing.

use crate::error::{Error, refused};
use crate::state_file;
use object_encryption::{Damaged, KEY_BYTES, SALT_BYTES, Secret};
use protocol::metadata::{
    BucketId, Change, DataKey, Encryption, KeySource, KmsUse, MetadataError, Reply, VaultEntry,
    VaultSecret,
};
use protocol::peers::MasterKeys;
use std::cell::RefCell;
use std::path::{Path, PathBuf};

/// The name of the file.
const FILE: &str = "encryption-keys";
/// The largest size of the file, in bytes: about 800 keys.
const FILE_BYTES_MAX: usize = 64 * 1024;

/// The master keys, and the directory of their file.
pub(crate) struct Keyring {
    data_dir: PathBuf,
    keys: RefCell<Keys>,
}

/// The keys of a file, oldest first. At least one.
struct Keys {
    older: Vec<(u32, Secret)>,
    newest: (u32, Secret),
}

impl Keyring {
    /// Like [`Self::open`], for a member of a cluster with other nodes. It never creates a key: the
    /// others could not decrypt what this node wraps with it.
    ///
    /// # Errors
    /// Also [`Error::Keys`] if the file is missing.
    pub(crate) fn open_shared(data_dir: &Path) -> Result<Self, Error> {
        match state_file::read(&data_dir.join(FILE), 0)? {
            Some(_) => Self::open(data_dir),
            None => Err(Error::Keys(
                "it is missing, and the other nodes have a copy".into(),
            )),
        }
    }

    /// Reads the keys from `data_dir`, or creates the first one there.
    ///
    /// # Errors
    /// [`Error::Keys`] for a file that does not contain keys; it is never replaced.
    /// [`Error::Shards`] if the file cannot be read or written.
    pub(crate) fn open(data_dir: &Path) -> Result<Self, Error> {
        let text = match state_file::read(&data_dir.join(FILE), FILE_BYTES_MAX as u64 + 1)? {
            Some(text) => text,
            None => Self::create(data_dir)?.into_bytes(),
        };
        Ok(Self {
            data_dir: data_dir.to_owned(),
            keys: RefCell::new(Keys::parse(&text)?),
        })
    }

    /// All keys in the format of the file, for a node that is about to receive a replica.
    pub(crate) fn lines(&self) -> MasterKeys {
        MasterKeys(self.keys.borrow().lines().into_bytes())
    }

    /// Imports the cluster's keys before this node receives a replica.
    /// From then on, the last key of `lines` wraps new data keys here, too. The previous keys of
    /// this node stay first in the file. The file is on disk when this function returns.
    /// Idempotent.
    ///
    /// # Errors
    /// [`Error::Keys`] if `lines` has no keys, or reuses a local key number for a different key.
    /// [`Error::Shards`] if the file cannot be read or written. In both cases nothing has changed.
    pub(crate) fn import(&self, lines: &[u8]) -> Result<(), Error> {
        let imported = Keys::parse(lines)?;
        let mut older = self.keys.borrow().all();
        let conflicts = |(number, key): &&(u32, Secret)| {
            imported.secret(*number).is_some_and(|other| other != key)
        };
        if let Some((number, _)) = older.iter().find(conflicts) {
            return Err(Error::Keys(format!(
                "key {number} differs from that of another node"
            )));
        }
        older.retain(|(number, _)| imported.secret(*number).is_none());
        older.extend(imported.older);
        let merged = Keys {
            older,
            newest: imported.newest,
        };
        if merged.all() != self.keys.borrow().all() {
            state_file::replace(&self.data_dir, FILE, merged.lines().as_bytes())?;
            *self.keys.borrow_mut() = merged;
        }
        Ok(())
    }

    /// Writes a file with one random key, and returns its text.
    fn create(data_dir: &Path) -> std::io::Result<String> {
        let random: [u8; KEY_BYTES + 4] = runtime::random();
        // The number is random, so that a key that replaces a lost file is not mistaken for the
        // lost key.
        let (number, key) = random.split_at(4);
        let number = number.iter().fold(0, |all, one| all << 8 | u32::from(*one));
        let text = format!("{number} {}\n", hex::encode(key));
        state_file::replace(data_dir, FILE, text.as_bytes())?;
        Ok(text)
    }

    /// Wraps the data key of a change before the change enters the log.
    ///
    /// # Errors
    /// Does not fail in practice, because all inputs are within the length limits.
    pub(crate) fn wrap(&self, change: &mut Change) -> Result<(), MetadataError> {
        let (bucket, encryption) = match change {
            Change::PutVaultEntry(entry) => return self.seal(entry),
            Change::PutObject { bucket, object, .. } => (*bucket, &mut object.encryption),
            Change::CreateUpload { bucket, upload } => (*bucket, &mut upload.encryption),
            Change::RestoreVersion { bucket, version }
            | Change::Import {
                bucket,
                step: protocol::import::ImportStep::Put(version),
            } => match &mut version.object {
                Some(object) => (*bucket, &mut object.encryption),
                None => return Ok(()),
            },
            _ => return Ok(()),
        };
        let Some(Encryption { salt, source }) = encryption else {
            return Ok(());
        };
        let (kms, key) = match source {
            KeySource::Managed(DataKey(key)) => (None, Secret(*key)),
            KeySource::Kms { kms, key } => (Some(kms.clone()), Secret(key.0)),
            _ => return Ok(()),
        };
        let keys = self.keys.borrow();
        let (master, secret) = &keys.newest;
        let wrapped = wrapping_key(secret, kms.as_ref()).and_then(|(secret, context)| {
            object_encryption::wrap(&secret, &salt.0, bucket.0, context, &key)
        });
        let split = wrapped.ok().and_then(|wrapped| {
            let (key, tag) = wrapped.split_first_chunk()?;
            Some((*key, <[u8; 16]>::try_from(tag).ok()?))
        });
        let key = split.ok_or_else(|| refused("cannot encrypt the data key"))?;
        let master = *master;
        *source = match kms {
            None => KeySource::Wrapped { master, key },
            Some(kms) => KeySource::KmsWrapped { kms, master, key },
        };
        Ok(())
    }

    /// Encrypts a vault entry's secret.
    fn seal(&self, entry: &mut VaultEntry) -> Result<(), MetadataError> {
        let VaultSecret::Plain(secret) = &entry.secret else {
            return Err(refused("the secret is already encrypted"));
        };
        let salt = runtime::random::<SALT_BYTES>();
        let keys = self.keys.borrow();
        let (master, key) = &keys.newest;
        let sealed = object_encryption::seal_secret(key, &salt, entry.name.as_bytes(), secret).ok();
        entry.secret = VaultSecret::Sealed {
            master: *master,
            salt,
            bytes: sealed.ok_or_else(|| refused("cannot encrypt the secret"))?,
        };
        Ok(())
    }

    /// Decrypts the vault secret in a reply.
    ///
    /// # Errors
    /// The same as for [`Keyring::unwrap`].
    pub(crate) fn reveal(&self, reply: &mut Reply) -> Result<(), MetadataError> {
        let Reply::VaultEntry(Some(entry)) = reply else {
            return Ok(());
        };
        let VaultSecret::Sealed {
            master,
            salt,
            bytes,
        } = &entry.secret
        else {
            return Ok(());
        };
        let name = &entry.name;
        let opened = self.decrypt(*master, |key| {
            object_encryption::open_secret(key, salt, name.as_bytes(), bytes)
        });
        let opened = opened
            .inspect_err(|why| runtime::error!("cannot decrypt secret {name:?}: {why}"))
            .map_err(refused)?;
        entry.secret = VaultSecret::Plain(opened);
        Ok(())
    }

    /// Unwraps the data keys in the reply to a read of `bucket`, for a caller that needs them.
    ///
    /// # Errors
    /// `Refused` if the master key is not in the file, or if the keys do not match or are damaged.
    /// Retrying cannot fix this.
    pub(crate) fn unwrap(&self, bucket: BucketId, reply: &mut Reply) -> Result<(), MetadataError> {
        match reply {
            Reply::Object(object) => self.unwrap_one(bucket, &mut object.encryption),
            Reply::Upload(upload) => self.unwrap_one(bucket, &mut upload.encryption),
            Reply::StoredVersions { versions, .. } => {
                let objects = versions.iter_mut().filter_map(|one| one.object.as_mut());
                let mut encryptions = objects.map(|object| &mut object.encryption);
                encryptions.try_for_each(|encryption| self.unwrap_one(bucket, encryption))
            }
            _ => Ok(()),
        }
    }

    /// Calls `open` with the master key of this number. The error is a message for the operator.
    fn decrypt<T>(
        &self,
        master: u32,
        open: impl FnOnce(&Secret) -> Result<T, Damaged>,
    ) -> Result<T, String> {
        let keys = self.keys.borrow();
        let Some(key) = keys.secret(master) else {
            return Err(format!("master key {master} is missing from {FILE}"));
        };
        open(key).map_err(|_| format!("master key {master} in {FILE} does not match"))
    }

    fn unwrap_one(
        &self,
        bucket: BucketId,
        encryption: &mut Option<Encryption>,
    ) -> Result<(), MetadataError> {
        let Some(Encryption { salt, source }) = encryption else {
            return Ok(());
        };
        let (kms, master, key) = match source {
            KeySource::Wrapped { master, key } => (None, *master, key),
            KeySource::KmsWrapped { kms, master, key } => (Some(kms.clone()), *master, key),
            _ => return Ok(()),
        };
        let wrapped = [&key.0[..], &key.1[..]].concat();
        let opened = self.decrypt(master, |secret| {
            let (secret, context) = wrapping_key(secret, kms.as_ref())?;
            object_encryption::unwrap(&secret, &salt.0, bucket.0, context, &wrapped)
        });
        let opened = opened
            .inspect_err(|why| runtime::error!("cannot decrypt an object: {why}"))
            .map_err(refused)?;
        let key = DataKey(opened.0);
        *source = match kms {
            None => KeySource::Managed(key),
            Some(kms) => KeySource::Kms { kms, key },
        };
        Ok(())
    }
}

/// The secret that wraps a data key, and the encryption context.
fn wrapping_key<'a>(
    master: &Secret,
    kms: Option<&'a KmsUse>,
) -> Result<(Secret, &'a [u8]), Damaged> {
    Ok(match kms {
        None => (master.clone(), &[]),
        Some(kms) => (
            object_encryption::kms_secret(master, &kms.arn, kms.version)?,
            kms.context.as_bytes(),
        ),
    })
}

impl Keys {
    /// Parses the keys of a file. The error gives the invalid line's number but not its content.
    fn parse(text: &[u8]) -> Result<Self, Error> {
        if text.len() > FILE_BYTES_MAX {
            return Err(Error::Keys("the file is longer than 64 KiB".into()));
        }
        let text = std::str::from_utf8(text)
            .map_err(|_| Error::Keys("the file is not valid UTF-8".into()))?;
        let mut keys: Vec<(u32, Secret)> = Vec::new();
        for (index, line) in text.lines().enumerate() {
            let invalid = |why| Error::Keys(format!("line {}: {why}", index + 1));
            if line.trim().is_empty() {
                continue;
            }
            let (number, digits) = line
                .split_once(' ')
                .ok_or_else(|| invalid("expected a number, a space and 64 hex digits"))?;
            let number = number.parse().map_err(|_| invalid("invalid key number"))?;
            let mut key = [0; KEY_BYTES];
            hex::decode_to_slice(digits.trim_end(), &mut key)
                .map_err(|_| invalid("expected 64 hex digits after the number"))?;
            if keys.iter().any(|(known, _)| *known == number) {
                return Err(invalid("duplicate key number"));
            }
            keys.push((number, Secret(key)));
        }
        let newest = keys.pop();
        let newest = newest.ok_or_else(|| Error::Keys("the file has no key".into()))?;
        Ok(Self {
            older: keys,
            newest,
        })
    }

    /// The key with this number.
    fn secret(&self, number: u32) -> Option<&Secret> {
        let mut all = self.older.iter().chain([&self.newest]);
        let found = all.find(|(known, _)| *known == number);
        found.map(|(_, secret)| secret)
    }

    fn all(&self) -> Vec<(u32, Secret)> {
        let all = self.older.iter().chain([&self.newest]);
        all.map(|(number, key)| (*number, Secret(key.0))).collect()
    }

    fn lines(&self) -> String {
        let line = |(number, key): (u32, Secret)| format!("{number} {}\n", hex::encode(key.0));
        self.all().into_iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::metadata::{Salt, Upload};

    fn upload(source: KeySource) -> Change {
        let upload = Upload {
            encryption: Some(Encryption {
                salt: Salt([5; 32]),
                source,
            }),
            ..crate::tests::new_upload()
        };
        Change::CreateUpload {
            bucket: BucketId(1),
            upload,
        }
    }

    fn parse_keyring(text: &[u8]) -> Result<Keyring, Error> {
        Ok(Keyring {
            data_dir: PathBuf::new(),
            keys: RefCell::new(Keys::parse(text)?),
        })
    }

    #[test]
    fn cluster_keys_wrap_new_data_keys_and_own_keys_stay() {
        let (data_dir, founder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let founder = Keyring::open(founder.path()).unwrap();
        let new_node = Keyring::open(data_dir.path()).unwrap();
        let own = new_node.lines();
        for _ in 0..2 {
            new_node.import(&founder.lines().0).unwrap();
            let expected = [own.0.clone(), founder.lines().0].concat();
            assert_eq!(new_node.lines().0, expected);
            let read = Keyring::open(data_dir.path()).unwrap();
            assert_eq!(read.lines().0, expected);
        }
        let mut stored = upload(KeySource::Managed(DataKey([9; 32])));
        new_node.wrap(&mut stored).unwrap();
        let mut shown = reply_of(stored);
        founder.unwrap(BucketId(1), &mut shown).unwrap();
        assert_eq!(*source_of(&shown), KeySource::Managed(DataKey([9; 32])));
    }

    #[test]
    fn different_key_with_a_known_number_is_refused() {
        let data_dir = tempfile::tempdir().unwrap();
        let keys = Keyring::open(data_dir.path()).unwrap();
        let before = keys.lines();
        let text = String::from_utf8(before.0.clone()).unwrap();
        let number = text.split(' ').next().unwrap();
        let other = format!("{number} {}\n", hex::encode([7; 32]));
        assert!(keys.import(other.as_bytes()).is_err() && keys.import(b"").is_err());
        assert_eq!(Keyring::open(data_dir.path()).unwrap().lines(), before);
    }

    fn reply_of(change: Change) -> Reply {
        match change {
            Change::CreateUpload { upload, .. } => Reply::Upload(upload),
            other => panic!("{other:?}"),
        }
    }

    fn source_of(reply: &Reply) -> &KeySource {
        match reply {
            Reply::Upload(upload) => &upload.encryption.as_ref().unwrap().source,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn first_key_is_created_only_once() {
        let data_dir = tempfile::tempdir().unwrap();
        let first = Keyring::open(data_dir.path()).unwrap();
        let text = std::fs::read(data_dir.path().join(FILE)).unwrap();
        let again = Keyring::open(data_dir.path()).unwrap();
        assert_eq!(first.lines(), again.lines());
        assert_eq!(text, std::fs::read(data_dir.path().join(FILE)).unwrap());
        assert!(!data_dir.path().join("encryption-keys.new").exists());
    }

    #[test]
    fn last_key_wraps_and_every_key_unwraps() {
        let line = |number: u32, byte: u8| format!("{number} {}\n", hex::encode([byte; 32]));
        let old = parse_keyring(line(7, 1).as_bytes()).unwrap();
        let both = parse_keyring((line(7, 1) + &line(3, 2)).as_bytes()).unwrap();
        let new = parse_keyring(line(3, 2).as_bytes()).unwrap();
        let mut stored = upload(KeySource::Managed(DataKey([9; 32])));
        old.wrap(&mut stored).unwrap();
        let stored = reply_of(stored);
        assert!(matches!(
            source_of(&stored),
            KeySource::Wrapped { master: 7, .. }
        ));
        let mut shown = stored.clone();
        both.unwrap(BucketId(1), &mut shown).unwrap();
        assert_eq!(*source_of(&shown), KeySource::Managed(DataKey([9; 32])));
        assert!(both.unwrap(BucketId(2), &mut stored.clone()).is_err());
        assert!(new.unwrap(BucketId(1), &mut stored.clone()).is_err());
        let mut fresh = upload(KeySource::Managed(DataKey([9; 32])));
        both.wrap(&mut fresh).unwrap();
        assert!(matches!(
            source_of(&reply_of(fresh)),
            KeySource::Wrapped { master: 3, .. }
        ));
    }

    #[test]
    fn vault_secret_decrypts_only_under_its_own_name() {
        let data_dir = tempfile::tempdir().unwrap();
        let keys = Keyring::open(data_dir.path()).unwrap();
        let plain = VaultSecret::Plain(b"private".to_vec());
        let entry = VaultEntry {
            name: "a".into(),
            revision: 0,
            value: Vec::new(),
            due_ms: None,
            secret: plain.clone(),
        };
        let mut change = Change::PutVaultEntry(entry);
        keys.wrap(&mut change).unwrap();
        let Change::PutVaultEntry(sealed) = change else {
            panic!("another change")
        };
        let VaultSecret::Sealed { bytes, .. } = &sealed.secret else {
            panic!("not sealed")
        };
        assert!(!bytes.windows(7).any(|part| part == b"private"));
        let mut reply = Reply::VaultEntry(Some(sealed.clone()));
        keys.reveal(&mut reply).unwrap();
        assert!(matches!(reply, Reply::VaultEntry(Some(opened)) if opened.secret == plain));
        let name = "b".into();
        let mut renamed = Reply::VaultEntry(Some(VaultEntry { name, ..sealed }));
        assert!(keys.reveal(&mut renamed).is_err());
    }

    #[test]
    fn proof_of_a_customer_key_stays_unchanged() {
        let keys = parse_keyring(format!("1 {}", hex::encode([1; 32])).as_bytes()).unwrap();
        let mut kept = upload(KeySource::Customer { proof: [4; 32] });
        keys.wrap(&mut kept).unwrap();
        let mut kept = reply_of(kept);
        keys.unwrap(BucketId(1), &mut kept).unwrap();
        assert_eq!(*source_of(&kept), KeySource::Customer { proof: [4; 32] });
    }

    #[test]
    fn parse_error_names_the_line_and_hides_its_content() {
        let digits = hex::encode([0xab; 32]);
        for (text, expected) in [
            (String::new(), "no key"),
            ("nonsense".into(), "line 1"),
            (format!("x {digits}"), "line 1"),
            (format!("1 {digits}\n2 {}", &digits[2..]), "line 2"),
            (format!("1 {digits}\n\n1 {digits}"), "line 3"),
            ("\n".repeat(FILE_BYTES_MAX + 1), "longer"),
        ] {
            let error = parse_keyring(text.as_bytes()).err().unwrap().to_string();
            assert!(
                error.contains(expected) && !error.contains("abab"),
                "{error}"
            );
        }
        assert!(parse_keyring(&[0xff]).is_err());
    }
}
