//! What a node signs about a custom service. Each node keeps the last definition that it has
//! accepted, even a removal, so that metadata cannot bring back an older one.

use super::Error;
use crate::Error::DamagedRecord;
use crate::Result;
use crate::extra_services::{self, Service};
use crate::installer::replicated::records::{Records, SignedRecord};
use crate::stored_services::StoredServices;
use backup_repository::SERVICE_RECORD_PREFIX;
use manifests::Manifest;
use protocol::volumes::Header;
use serde::{Deserialize, Serialize};
use std::env::consts::ARCH;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// A removal has only a name and a header.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)] // A later release may add a restriction.
pub(super) struct Definition {
    pub(super) name: String,
    pub(super) header: Header,
    pub(super) manifest: String,
    architecture: String,
    pub(super) program_hash: String,
    /// The hash and the encryption key of the program's stored parts.
    pub(super) files_hash: String,
    pub(super) key: [u8; 32],
}

impl Definition {
    /// The removal that follows both the cluster's `current` version and this node's.
    pub(super) fn removal(data: &Path, name: &str, current: Header) -> Result<Self> {
        let own = Self::accepted(data, name).map_or(0, |one| one.header.serial);
        let header = Header {
            serial: current
                .serial
                .max(own)
                .checked_add(1)
                .ok_or(DamagedRecord)?,
            deployment: runtime::random_u64(),
            ..Header::default()
        };
        Ok(Self {
            name: name.into(),
            header,
            ..Self::default()
        })
    }

    /// The same version, but it installs `service`.
    pub(super) fn installing(mut self, service: &Service) -> Result<Self> {
        self.header.is_installed = true;
        Ok(Self {
            manifest: service.manifest.clone(),
            architecture: ARCH.into(),
            program_hash: hash(service.path()?)?,
            key: runtime::random(),
            ..self
        })
    }

    /// Whether it directly follows `current`, and changes nothing.
    pub(super) fn repeats(&self, current: &Self) -> bool {
        self.header.serial - 1 == current.header.serial
            && (&self.manifest, &self.program_hash) == (&current.manifest, &current.program_hash)
    }

    /// Parses a record without its header. The caller must have accepted its signer.
    pub(super) fn parse(name: &str, stored: &SignedRecord) -> Result<Self> {
        let found = stored.content().and_then(|json| Self::decode(name, &json));
        found.ok_or(DamagedRecord)
    }

    /// Like [`Self::parse`], and checks the header.
    pub(super) fn open(name: &str, stored: &SignedRecord) -> Result<Self> {
        let found = Some(Self::parse(name, stored)?);
        found
            .filter(|one| one.header == stored.header)
            .ok_or(DamagedRecord)
    }

    /// The last definition that the node in `data` has accepted.
    pub(super) fn accepted(data: &Path, name: &str) -> Option<Self> {
        let path = is_file_name(name).then(|| StoredServices::of(data).definition(name))?;
        Self::decode(name, &fs::read(path).ok()?)
    }

    fn decode(name: &str, json: &[u8]) -> Option<Self> {
        let found = serde_json::from_slice::<Self>(json).ok();
        found.filter(|one| one.name == name && is_file_name(name))
    }

    /// Whether the node's service of this name belongs to the cluster.
    pub(super) fn is_installed_in(data: &Path, name: &str) -> bool {
        Self::accepted(data, name).is_some_and(|one| one.header.is_installed)
    }

    /// Whether the node has this manifest and this program.
    pub(super) fn has_files_in(&self, data: &Path) -> bool {
        let stored = StoredServices::of(data);
        fs::read(stored.manifest(&self.name)).is_ok_and(|text| text == self.manifest.as_bytes())
            && hash(&stored.program(&self.name)).is_ok_and(|found| found == self.program_hash)
    }

    pub(super) fn publish(&self, records: Records<'_>, replaced: Header) -> Result<()> {
        if !is_file_name(&self.name) {
            return Err(DamagedRecord);
        }
        let (name, json) = (&self.name, serde_json::to_vec(self)?);
        records.publish_in(
            SERVICE_RECORD_PREFIX,
            name,
            self.header,
            &json,
            replaced.serial,
        )
    }

    /// Checks the manifest, which need not come from this release, or from an honest backup.
    pub(super) fn service(&self, program: PathBuf) -> Result<Service> {
        if self.architecture != ARCH {
            return Err(Error::Architecture(self.architecture.clone()).into());
        }
        let file = format!("service {}", self.name);
        let mut service = extra_services::parse(file.as_ref(), self.manifest.clone())?;
        check_guest(&service)?;
        service.program = Some(program);
        Some(service)
            .filter(|one| one.name == self.name)
            .ok_or(DamagedRecord)
    }
}

/// A shell on one host gives no more rights on the others than an administrator has over ssh.
pub(super) fn check_guest(service: &Service) -> Result<()> {
    let manifest = Manifest::parse(&service.file, &service.manifest)?;
    crate::remote::check_manifest(&manifest)
        .map_err(|_| Error::NotAGuest(service.file.clone()).into())
}

/// Names from the vault become paths.
fn is_file_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(['/', '.'])
}

fn hash(path: &Path) -> io::Result<String> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(File::open(path)?)?;
    Ok(hasher.finalize().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trust::Identity;
    use protocol::volumes::RECORD_PREFIX;

    #[test]
    fn signed_service_cannot_change_its_kind_name_or_header() {
        let data = tempfile::tempdir().unwrap();
        let node = Identity::read(data.path(), &[1; 32]).unwrap();
        for (prefix, name, stored_as, serial, expected) in [
            (SERVICE_RECORD_PREFIX, "a", "a", 1, true),
            (RECORD_PREFIX, "a", "a", 1, false),
            (SERVICE_RECORD_PREFIX, "a", "b", 1, false),
            (SERVICE_RECORD_PREFIX, "a", "a", 2, false),
            (SERVICE_RECORD_PREFIX, "../a", "../a", 1, false),
        ] {
            let definition = Definition::removal(data.path(), name, Header::default()).unwrap();
            let json = serde_json::to_vec(&definition).unwrap();
            let content = zstd::bulk::compress(&json, 0).unwrap();
            let signed = node.sign(&format!("{prefix}{name}"), &content);
            let header = Header {
                serial,
                ..definition.header
            };
            let stored =
                SignedRecord::from_backup(SERVICE_RECORD_PREFIX, stored_as, header, signed);
            assert_eq!(Definition::open(stored_as, &stored).is_ok(), expected);
        }
    }
}
