//! Moves the program of a custom service between the store and a scratch directory.

use super::Definition;
use crate::extra_services::Service;
use crate::installer::Installer;
use crate::installer::replicated::files::{self, StoredParts};
use crate::{Error, Result};
use backup_repository::{SERVICE_FILES_PREFIX, service_files};
use file_trees::Owners;
use node_client::local_s3::LocalS3;
use object_encryption::Secret;
use protocol::volumes::{Header, SERVERS_BUCKET};
use std::fs::{self, File};
use std::path::PathBuf;

/// The only file in a service's tree.
const PROGRAM: &str = "program";

impl Installer<'_> {
    /// Runs `work`, and removes the programs that it has copied or downloaded.
    pub(super) fn with_scratch<T>(&self, work: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        file_trees::remove(&self.change.downloads())?;
        let result = work(self);
        let _ = file_trees::remove(&self.change.downloads());
        result
    }

    fn upload_tree(&self, name: &str) -> PathBuf {
        self.change.downloads().join(format!("{name}.upload"))
    }

    /// The same service with a copy of its program, for [`Self::upload_service`].
    pub(super) fn copy_service(&self, service: &Service) -> Result<Service> {
        let tree = self.upload_tree(&service.name);
        fs::create_dir_all(&tree)?;
        std::io::copy(&mut service.open()?, &mut File::create(tree.join(PROGRAM))?)?;
        Ok(Service {
            program: Some(tree.join(PROGRAM)),
            ..service.clone()
        })
    }

    pub(super) fn upload_service(&self, definition: &mut Definition) -> Result<()> {
        let parts = self.program_parts(definition, "", true)?;
        let tree = self.upload_tree(&definition.name);
        let hash = files::upload(&parts, &tree, Owners::Ignored, &[]);
        definition.files_hash = hash.map_err(Error::StoreFiles)?;
        Ok(())
    }

    /// The service of a definition, whose program [`Self::download_service`] will write.
    pub(super) fn expected_service(&self, definition: &Definition) -> Result<Service> {
        definition.service(self.change.downloads().join(&definition.name).join(PROGRAM))
    }

    /// Fetches and verifies the program below `prefix`.
    pub(super) fn download_service(&self, definition: &Definition, prefix: &str) -> Result<()> {
        let parts = self.program_parts(definition, prefix, false)?;
        let tree = self.change.downloads().join(&definition.name);
        fs::create_dir_all(self.change.downloads())
            .and_then(|()| file_trees::remove(&tree))
            .and_then(|()| files::download(&parts, &definition.files_hash, &tree, Owners::Ignored))
            .map_err(Error::FetchFiles)?;
        // A link would copy one of this node's files into the store.
        match tree.join(PROGRAM).symlink_metadata()?.is_file() {
            true => Ok(()),
            false => Err(Error::DamagedRecord),
        }
    }

    /// Deletes earlier programs. An update keeps the `replaced` one, because a running backup may
    /// have read its definition. The next change deletes whatever a failure leaves behind.
    pub(super) fn prune_programs(&self, current: &Definition, replaced: Header) {
        let Definition { name, header, .. } = current;
        let prefix = format!("{SERVICE_FILES_PREFIX}{name}/");
        let kept = [header, &replaced].map(|one| service_files(name, one));
        let is_obsolete = |key: &str| {
            let serial = key
                .strip_prefix(&prefix)
                .and_then(|rest| rest.split('-').next()?.parse().ok());
            serial.is_some_and(|serial: u64| serial <= header.serial)
                && !(header.is_installed && kept.iter().any(|one| key.starts_with(one)))
        };
        let _ = self.delete_objects(SERVERS_BUCKET, &prefix, is_obsolete);
    }

    fn program_parts(
        &self,
        definition: &Definition,
        prefix: &str,
        may_create: bool,
    ) -> Result<StoredParts<'_>> {
        let prefix = prefix.to_owned() + &service_files(&definition.name, &definition.header);
        let s3 = LocalS3::open(self.data)?;
        Ok(StoredParts {
            reader: s3.private_bucket(&format!("{SERVERS_BUCKET}/{prefix}"), may_create)?,
            data: self.data,
            bucket: SERVERS_BUCKET.into(),
            prefix,
            key: Secret(definition.key),
        })
    }
}
