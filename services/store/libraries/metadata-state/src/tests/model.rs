//! A simple model of a bucket, to which random sequences of commands are compared.

use super::*;

use protocol::metadata::{Entry, VersionEntry};
use std::collections::BTreeMap;

/// An object that was written by one put or by a multipart upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ModelObject {
    pub(super) size: u64,
    pub(super) etag: String,
    pub(super) blocks: Vec<BlockRef>,
    pub(super) upload: Option<String>,
}

/// A version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ModelVersion {
    pub(super) id: VersionId,
    /// `None`: a delete marker.
    pub(super) object: Option<ModelObject>,
    pub(super) held: bool,
}

/// The model of one bucket.
#[derive(Debug, Clone, Default)]
pub(super) struct Model {
    pub(super) versioning: Versioning,
    pub(super) locked: bool,
    /// The versions of each key, newest first. No list is empty.
    pub(super) versions: BTreeMap<String, Vec<ModelVersion>>,
    /// For each upload id: the object's key, and the ETag and the blocks of each part.
    pub(super) uploads: BTreeMap<String, (String, BTreeMap<u16, (String, Vec<BlockRef>)>)>,
}

impl Model {
    /// The object that a read without a version returns.
    pub(super) fn current(&self, key: &str) -> Option<&ModelObject> {
        self.versions.get(key)?.first()?.object.as_ref()
    }

    /// Writes a version or, without an object, a delete marker. `id` is the version id in the
    /// reply.
    pub(super) fn write(&mut self, key: &str, id: Option<VersionId>, object: Option<ModelObject>) {
        let versions = self.versions.entry(key.into()).or_default();
        let new_version = ModelVersion {
            id: id.unwrap_or(VersionId::Null),
            object,
            held: false,
        };
        match self.versioning {
            Versioning::Off => {
                assert_eq!(id, None);
                versions.clear();
            }
            Versioning::Enabled => assert!(
                versions.iter().all(|version| version.id != new_version.id)
                    && new_version.id != VersionId::Null,
                "each write must create a new version"
            ),
            Versioning::Suspended => {
                assert_eq!(id, Some(VersionId::Null));
                versions.retain(|version| version.id != VersionId::Null);
            }
        }
        if new_version.object.is_some() || self.versioning != Versioning::Off {
            versions.insert(0, new_version);
        }
        self.remove_if_empty(key);
    }

    /// Removes exactly this version.
    pub(super) fn remove(&mut self, key: &str, id: VersionId) -> Result<(), MetadataError> {
        let Some(versions) = self.versions.get_mut(key) else {
            return Ok(());
        };
        if versions
            .iter()
            .any(|version| version.id == id && version.held)
        {
            return Err(MetadataError::Locked);
        }
        versions.retain(|version| version.id != id);
        self.remove_if_empty(key);
        Ok(())
    }

    fn remove_if_empty(&mut self, key: &str) {
        if self.versions.get(key).is_some_and(Vec::is_empty) {
            self.versions.remove(key);
        }
    }

    /// The complete listing of objects.
    pub(super) fn list(&self, prefix: &str, delimiter: &str) -> Vec<Entry> {
        let mut entries: Vec<Entry> = Vec::new();
        for key in self.versions.keys() {
            let Some(object) = self.current(key).filter(|_| key.starts_with(prefix)) else {
                continue;
            };
            let entry = match common(key, prefix, delimiter) {
                Some(common) => Entry::Prefix(common),
                None => Entry::Object {
                    key: key.clone(),
                    size: object.size,
                    etag: object.etag.clone(),
                    modified_ms: 0,
                    checksum: None,
                },
            };
            if entries.last() != Some(&entry) {
                entries.push(entry);
            }
        }
        entries
    }

    /// The complete listing of versions.
    pub(super) fn list_versions(&self, prefix: &str, delimiter: &str) -> Vec<VersionEntry> {
        let mut entries: Vec<VersionEntry> = Vec::new();
        for (key, versions) in &self.versions {
            if !key.starts_with(prefix) {
                continue;
            }
            if let Some(common) = common(key, prefix, delimiter) {
                let entry = VersionEntry::Prefix(common);
                if entries.last() != Some(&entry) {
                    entries.push(entry);
                }
                continue;
            }
            for (at, version) in versions.iter().enumerate() {
                let (key, modified_ms, latest) = (key.clone(), 0, at == 0);
                entries.push(match &version.object {
                    Some(object) => VersionEntry::Object {
                        key,
                        version: version.id,
                        latest,
                        size: object.size,
                        etag: object.etag.clone(),
                        modified_ms,
                        checksum: None,
                    },
                    None => VersionEntry::Marker {
                        key,
                        version: version.id,
                        latest,
                        modified_ms,
                    },
                });
            }
        }
        entries
    }
}

fn common(key: &str, prefix: &str, delimiter: &str) -> Option<String> {
    if delimiter.is_empty() {
        return None;
    }
    let at = key[prefix.len()..].find(delimiter)?;
    Some(key[..prefix.len() + at + delimiter.len()].into())
}
