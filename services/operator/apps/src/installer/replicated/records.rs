//! The cluster's definitions of replicated applications: signed entries in the vault.
//!
//! Metadata stores them, but cannot forge one, because a node installs only what a trusted node has
//! signed. A node trusts the members in its own list, and the members in the signed lists of
//! trusted nodes. It adds those to its own list, because a list counts only while its signer is a
//! member.

use crate::trust::{Identity, add_vouched, verify};
use crate::{Context, Error, Result};
use backup_repository::call_metadata;
use node_client::control::connect_for_backup;
use node_client::running_node::{field, query};
use object_encryption::Secret;
use protocol::applications::volume_service;
use protocol::block::HashKey;
use protocol::cluster::NodeKey;
use protocol::metadata::{
    BucketId, MetadataError, Request, VAULT_SECRET_BYTES_MAX, VaultEntry, VaultSecret, request,
};
use protocol::release;
use protocol::volumes::{Header, RECORD_PREFIX, TRUST_PREFIX, VOLUME_PREFIX, bucket_of};
use runtime::random;
use serde::{Deserialize, Serialize};
use servers::{REPLICATED_USERS, Server};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

/// The limit for a definition after decompression.
pub(super) const RECORD_BYTES_MAX: usize = 1 << 20;

/// Precedes the JSON of a definition that release 0.3 would misread. A node of that release which
/// was offline, or joins later, then reports that it needs a newer release.
const NEWER_THAN_0_3: &[u8] = b"0.4\n";

/// The name of this node, even if it has left.
pub(crate) fn own_name(data: &Path) -> Result<String> {
    let rows = query(data, &["members"])?;
    Ok(rows.get(0).map_or("", |own| field(own, "name")).into())
}

/// The definition of an application.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    /// Kept in full after `uninstall`, so that `restore` can use it.
    pub(super) server: Server,
    pub(super) is_installed: bool,
}

impl Record {
    fn encode(&self) -> Vec<u8> {
        let is_newer = self.is_installed && self.server.needs_newer_than_0_3().is_some();
        let marker = if is_newer { NEWER_THAN_0_3 } else { &[] };
        [marker, &serde_json::to_vec(self).unwrap_or_default()].concat()
    }

    fn header(&self) -> Header {
        let volume = self.server.volume.unwrap_or_default();
        Header {
            serial: volume.serial,
            deployment: volume.deployment,
            is_installed: self.is_installed,
            lag_ms: volume.lag_ms,
        }
    }
}

/// A definition as stored in the vault.
pub(super) struct SignedRecord {
    /// The prefix of its entry. The signature covers it, so one kind cannot pass for another.
    prefix: &'static str,
    name: String,
    /// The header, which the signature does not cover.
    pub(super) header: Header,
    revision: u64,
    signed: Vec<u8>,
}

impl SignedRecord {
    pub(super) fn from_backup(
        prefix: &'static str,
        name: &str,
        header: Header,
        signed: Vec<u8>,
    ) -> Self {
        Self {
            prefix,
            name: name.into(),
            header,
            revision: 0,
            signed,
        }
    }

    /// `None` if the signature is invalid.
    pub(super) fn signer(&self) -> Option<NodeKey> {
        self.verify().map(|(signer, _)| signer)
    }

    pub(super) fn is_signed_by(&self, nodes: &BTreeSet<NodeKey>) -> bool {
        self.signer().is_some_and(|signer| nodes.contains(&signer))
    }

    fn verify(&self) -> Option<(NodeKey, &[u8])> {
        verify(&format!("{}{}", self.prefix, self.name), &self.signed)
    }

    /// The signed text. The caller must have accepted its signer.
    pub(super) fn content(&self) -> Option<Vec<u8>> {
        zstd::bulk::decompress(self.verify()?.1, RECORD_BYTES_MAX).ok()
    }

    /// Parses the record of an application. The caller must have accepted its signer.
    pub(super) fn open(&self) -> Result<Record> {
        let record = self.content().and_then(|json| {
            let json = json.trim_prefix(NEWER_THAN_0_3);
            serde_json::from_slice::<Record>(json).ok()
        });
        let is_valid = |record: &Record| {
            record.server.name == self.name
                && record.server.is_replicable()
                && record.header() == self.header
        };
        record.filter(is_valid).ok_or(Error::DamagedRecord)
    }
}

/// Accesses the vault and the volume buckets through the running node.
#[derive(Clone, Copy)]
pub(crate) struct Records<'a> {
    pub(crate) context: Context<'a>,
    /// How long a call waits for a majority.
    pub(crate) timeout: Duration,
}

impl Records<'_> {
    pub(crate) fn call<R: Request>(self, request: R) -> Result<R::Reply> {
        let socket = connect_for_backup(self.context.data)?;
        Ok(call_metadata(socket, request, self.timeout)??)
    }

    /// The values of the entries with this prefix, keyed by the rest of their names.
    pub(super) fn list(self, prefix: &str) -> Result<BTreeMap<String, Vec<u8>>> {
        let (mut all, mut after) = (BTreeMap::new(), None);
        loop {
            let page = self.call(request::ListVault {
                prefix: prefix.into(),
                after,
                due_ms: None,
            })?;
            let entries = page.entries.into_iter();
            all.extend(
                entries.filter_map(|one| Some((one.name.strip_prefix(prefix)?.into(), one.value))),
            );
            after = page.next;
            if after.is_none() {
                return Ok(all);
            }
        }
    }

    /// The revision, the value and the secret of an entry.
    pub(crate) fn get(self, name: String) -> Result<Option<(u64, Vec<u8>, Vec<u8>)>> {
        Ok(self
            .call(request::VaultEntry { name })?
            .map(|entry| match entry.secret {
                VaultSecret::Plain(secret) => (entry.revision, entry.value, secret),
                _ => (entry.revision, entry.value, Vec::new()),
            }))
    }

    /// Returns whether the entry now has this content. False if `revision` was outdated.
    pub(crate) fn put(
        self,
        name: String,
        revision: u64,
        value: Vec<u8>,
        secret: Vec<u8>,
    ) -> Result<bool> {
        let entry = VaultEntry {
            name: name.clone(),
            revision,
            value: value.clone(),
            due_ms: None,
            secret: VaultSecret::Plain(secret.clone()),
        };
        match self.call(request::PutVaultEntry(entry)) {
            // An earlier attempt of this call may have succeeded.
            Err(Error::Metadata(MetadataError::PreconditionFailed)) => Ok(self
                .get(name)?
                .is_some_and(|now| (now.1, now.2) == (value, secret))),
            result => result.map(|()| true),
        }
    }

    /// All applications, including uninstalled ones.
    pub(super) fn headers(self) -> Result<BTreeMap<String, Header>> {
        self.headers_in(RECORD_PREFIX)
    }

    pub(super) fn headers_in(self, prefix: &str) -> Result<BTreeMap<String, Header>> {
        let parse = |value: Vec<u8>| serde_json::from_slice(&value).unwrap_or_default();
        let all = self.list(prefix)?.into_iter();
        Ok(all.map(|(name, value)| (name, parse(value))).collect())
    }

    pub(super) fn record(self, name: &str) -> Result<Option<SignedRecord>> {
        self.record_in(RECORD_PREFIX, name)
    }

    /// The definition of an installed application, whoever has signed it. It must not be run.
    pub(crate) fn installed(self, name: &str) -> Result<Option<Server>> {
        let found = self.record(name)?.filter(|one| one.header.is_installed);
        found.map(|one| Ok(one.open()?.server)).transpose()
    }

    pub(super) fn record_in(
        self,
        prefix: &'static str,
        name: &str,
    ) -> Result<Option<SignedRecord>> {
        let entry = self.get(format!("{prefix}{name}"))?;
        Ok(entry.map(|(revision, value, signed)| SignedRecord {
            prefix,
            name: name.into(),
            header: serde_json::from_slice(&value).unwrap_or_default(),
            revision,
            signed,
        }))
    }

    /// Signs a record and stores it, provided that the current record's serial number is
    /// `replaced`.
    pub(super) fn publish(self, record: &Record, replaced: u64) -> Result<()> {
        let (name, json) = (&record.server.name, record.encode());
        self.publish_in(RECORD_PREFIX, name, record.header(), &json, replaced)
    }

    /// Like [`Self::publish`], for any kind of definition.
    pub(super) fn publish_in(
        self,
        prefix: &'static str,
        name: &str,
        header: Header,
        json: &[u8],
        replaced: u64,
    ) -> Result<()> {
        let (entry, header) = (format!("{prefix}{name}"), serde_json::to_vec(&header)?);
        let content = zstd::bulk::compress(json, 0)?;
        let signed = self.identity()?.sign(&entry, &content);
        if signed.len() > VAULT_SECRET_BYTES_MAX || json.len() > RECORD_BYTES_MAX {
            return Err(Error::RecordTooLarge(name.into()));
        }
        let (serial, revision) = self
            .record_in(prefix, name)?
            .map_or((0, 0), |one| (one.header.serial, one.revision));
        match serial == replaced && self.put(entry, revision, header, signed)? {
            true => Ok(()),
            false => Err(Error::Conflict(name.into())),
        }
    }

    pub(super) fn identity(self) -> Result<Identity> {
        (self.context.signing_key)()
            .and_then(|key| Identity::read(self.context.data, &key))
            .map_err(Error::NodeKey)
    }

    /// The rows of the command `members`. This node comes first, even if it has left.
    pub(crate) fn node_rows(self) -> Result<Vec<serde_json::Value>> {
        let rows = query(self.context.data, &["members"])?;
        Ok(serde_json::from_value(rows)?)
    }

    /// The rows of the current members.
    pub(crate) fn member_rows(self) -> Result<Vec<serde_json::Value>> {
        let mut rows = self.node_rows()?;
        rows.retain(|row| field(row, "state") != "left");
        Ok(rows)
    }

    pub(crate) fn own_name(self) -> Result<String> {
        own_name(self.context.data)
    }

    /// The names of the current members.
    pub(crate) fn members(self) -> Result<BTreeMap<NodeKey, String>> {
        Ok((self.member_rows()?.iter())
            .filter_map(|row| Some((field(row, "key").parse().ok()?, field(row, "name").into())))
            .collect())
    }

    /// The name of a member that is known to run a release before 0.4. Unless `is_replicated`,
    /// only this node counts.
    pub(crate) fn member_before_0_4(self, is_replicated: bool) -> Result<Option<String>> {
        let rows = self.node_rows()?;
        let count = if is_replicated { usize::MAX } else { 1 };
        let old = rows.iter().take(count).find(|row| {
            let version = field(row, "version");
            field(row, "state") != "left"
                && !version.is_empty()
                && release::of_version(version) < release::V0_4
        });
        Ok(old.map(|row| field(row, "name").into()))
    }

    /// Publishes this node's list of trusted nodes, and returns all members that it trusts.
    pub(crate) fn exchange_trust(self) -> Result<BTreeSet<NodeKey>> {
        let (mut identity, lists) = (self.identity()?, self.list(TRUST_PREFIX)?);
        let (node, entry) = (
            identity.node(),
            format!("{TRUST_PREFIX}{}", identity.node()),
        );
        let members = self.members()?;
        let trusted = trusted_members(identity.trusted.clone(), &lists, |key| {
            *key == node || members.contains_key(key)
        });
        let vouched = Vec::from_iter(trusted.difference(&identity.trusted).copied());
        if !vouched.is_empty() {
            add_vouched(self.context.data, &vouched).map_err(Error::StoreTrust)?;
            identity.trusted.extend(vouched);
        }
        let signed = identity.sign(
            &entry,
            &Vec::from_iter(identity.trusted.iter().flat_map(|key| key.0)),
        );
        if lists.get(&node.to_string()) != Some(&signed) {
            let revision = self
                .get(entry.clone())?
                .map_or(0, |(revision, ..)| revision);
            self.put(entry, revision, signed, Vec::new())?;
        }
        Ok(trusted)
    }

    /// Returns the user number of an application. Creates its key and its bucket if necessary.
    pub(super) fn claim_volume(self, name: &str) -> Result<u16> {
        let create = request::CreateBucket {
            name: bucket_of(name),
            owner: String::new(),
            hash_key: HashKey(random()),
            locked: false,
        };
        match self.call(create) {
            Ok(_) | Err(Error::Metadata(MetadataError::BucketExists { .. })) => {}
            Err(error) => return Err(Error::CreateBucket(bucket_of(name), error.into())),
        }
        loop {
            let all = self.list(VOLUME_PREFIX)?;
            let holder = |user: &u16| all.get(&volume_service((*user).into()));
            if let Some(user) = { REPLICATED_USERS }
                .find(|user| holder(user).is_some_and(|one| one == name.as_bytes()))
            {
                return Ok(user);
            }
            let free = { REPLICATED_USERS }.find(|user| holder(user).is_none());
            let free = free.ok_or(Error::TooManyNames(REPLICATED_USERS.len()))?;
            self.put(volume_entry(free), 0, name.into(), random::<32>().into())?;
        }
    }

    /// Returns whether the application now has this user number and this key. It replaces neither.
    pub(super) fn propose_key(self, name: &str, user: u16, key: [u8; 32]) -> Result<bool> {
        let mut others = self.list(VOLUME_PREFIX)?;
        others.remove(&volume_service(user.into()));
        Ok(REPLICATED_USERS.contains(&user)
            && others.values().all(|holder| holder != name.as_bytes())
            && self.put(volume_entry(user), 0, name.into(), key.into())?)
    }

    /// The key that encrypts an application's files and data.
    pub(super) fn key(self, server: &Server) -> Result<Secret> {
        let entry = self
            .get(volume_entry(server.user))?
            .filter(|(_, name, _)| name == server.name.as_bytes());
        let key = entry.and_then(|(.., secret)| secret.try_into().ok());
        key.map(Secret)
            .ok_or(Error::NoVolumeKey(server.name.clone()))
    }

    /// The bucket of an application, if it exists.
    pub(super) fn bucket(self, name: &str) -> Result<Option<BucketId>> {
        let found = self.call(request::Authorize {
            access_key: None,
            bucket: Some(bucket_of(name)),
        })?;
        Ok(found.bucket.map(|bucket| bucket.id))
    }
}

fn volume_entry(user: u16) -> String {
    format!("{VOLUME_PREFIX}{}", volume_service(user.into()))
}

/// The members among `own`, and all members that are reachable through their signed `lists`.
fn trusted_members(
    own: BTreeSet<NodeKey>,
    lists: &BTreeMap<String, Vec<u8>>,
    is_member: impl Fn(&NodeKey) -> bool,
) -> BTreeSet<NodeKey> {
    let (mut trusted, mut pending) = (BTreeSet::new(), Vec::from_iter(own));
    while let Some(key) = pending.pop() {
        if !is_member(&key) || !trusted.insert(key) {
            continue;
        }
        let list = lists
            .get(&key.to_string())
            .and_then(|signed| verify(&format!("{TRUST_PREFIX}{key}"), signed));
        if let Some((_, keys)) = list.filter(|(signer, _)| *signer == key) {
            pending.extend(keys.as_chunks().0.iter().copied().map(NodeKey));
        }
    }
    trusted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> Identity {
        Identity::read(tempfile::tempdir().unwrap().path(), &random()).unwrap()
    }

    #[test]
    fn trust_follows_only_lists_signed_by_their_member() {
        let [a, b, c, unknown] = [(); 4].map(|()| identity());
        let list = |of: &Identity, signer: &Identity, next: &Identity| {
            let name = of.node().to_string();
            let signed = signer.sign(&format!("{TRUST_PREFIX}{name}"), &next.node().0);
            (name, signed)
        };
        let lists = [
            list(&a, &a, &b),
            list(&b, &b, &c),
            list(&c, &unknown, &unknown),
        ]
        .into();
        let all = trusted_members([a.node()].into(), &lists, |_| true);
        assert_eq!(all, [a.node(), b.node(), c.node()].into());
        let without_b = trusted_members([a.node()].into(), &lists, |key| *key != b.node());
        assert_eq!(without_b, [a.node()].into());
    }

    #[test]
    fn signed_record_cannot_change_its_name_header_or_folder() {
        let node = identity();
        let open = |stored_as: &str, folder: Option<&str>, serial| {
            let mut server = Server::default();
            (server.name, server.user) = ("db".into(), REPLICATED_USERS.start);
            (server.volume, server.folder) = (Some(Default::default()), folder.map(Into::into));
            let record = Record {
                server,
                is_installed: true,
            };
            let content = zstd::bulk::compress(&serde_json::to_vec(&record).unwrap(), 0).unwrap();
            let signed = node.sign(&format!("{RECORD_PREFIX}db"), &content);
            let header = Header {
                serial,
                ..record.header()
            };
            SignedRecord {
                prefix: RECORD_PREFIX,
                name: stored_as.into(),
                header,
                revision: 1,
                signed,
            }
            .open()
            .is_ok()
        };
        assert!(open("db", None, 0));
        assert!(!open("other", None, 0) && !open("db", Some("/etc"), 0) && !open("db", None, 1));
    }
}
