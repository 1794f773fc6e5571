//! Starts an application on restored data, and keeps other commands from erasing or using it.

use super::records::SignedRecord;
use crate::installer::kept_version::PREVIOUS;
use crate::installer::{Installer, Outcome, Prepared};
use crate::progress::notice;
use crate::{Error, Result};
use backup_repository::{Node, StagedVolume};
use node_client::control::connect_for_backup;
use node_client::output::Output;
use protocol::metadata::request::Snapshots;
use protocol::volumes::{
    DATA_PREFIX, DEPLOYMENT_KEY, OWNER_KEY, RECORD_PREFIX, STAGED_PREFIX, UNDO_SNAPSHOT, bucket_of,
};
use s3_wire::dates::iso8601;
use serde_json::json;
use servers::{Options, Server, Storage};

impl Installer<'_> {
    pub(crate) fn volume_key(&self, server: &Server) -> Result<[u8; 32]> {
        Ok(self.records().key(server)?.0)
    }

    /// Gives a future volume the user number and the key that it had in another cluster, without
    /// which that cluster's backups cannot replace its data.
    pub(crate) fn adopt_volume_key(&self, name: &str, user: u16, key: [u8; 32]) -> Result<()> {
        if !self.records().propose_key(name, user, key)? {
            crate::progress::warn(&format!(
                "this cluster has used the name or the user IDs of {name} before, so it cannot restore {name} from a backup of the exported cluster"
            ));
        }
        Ok(())
    }

    /// Switches to the program and the data that were staged from a backup.
    pub(crate) fn restore_staged_volume(
        &self,
        name: &str,
        staged: StagedVolume,
        options: Options,
    ) -> Result<Output> {
        let stored = SignedRecord::from_backup(RECORD_PREFIX, name, staged.header, staged.signed);
        let trusted = self.records().exchange_trust()?;
        if !stored.is_signed_by(&trusted) {
            warn_unsigned(name);
        }
        let saved = stored.open()?.server;
        let mut outcome = self.run_saved(
            &saved,
            STAGED_PREFIX,
            Some(staged.snapshot),
            options,
            &self.servers,
        )?;
        let mut snapshots = self.snapshots(name)?.1.into_iter();
        let undo = snapshots
            .rfind(|one| one.name.starts_with(UNDO_SNAPSHOT) && one.number > staged.snapshot);
        let time = undo.map(|one| iso8601(one.at_ms));
        if let Some(time) = &time {
            // An installed application also keeps its previous program.
            let time = self.find(name).map_or(time.as_str(), |_| PREVIOUS);
            outcome.text += &format!(
                "The previous data is kept as a snapshot; `trousseau app rollback {name} --at {time}` returns to it.\n"
            );
        }
        outcome.fields = json!({"former_snapshot": time});
        outcome.into_output()
    }

    /// Deploys the definition `saved`, whose files are below `prefix`, on the data of a `snapshot`.
    /// It gets the rights and limits that it has in `installed`.
    pub(super) fn run_saved(
        &self,
        saved: &Server,
        prefix: &str,
        snapshot: Option<u64>,
        options: Options,
        installed: &[Server],
    ) -> Result<Outcome> {
        let name = &saved.name;
        let stored = self.records().record(name)?;
        let current = stored
            .map(|one| one.open())
            .transpose()?
            .map(|one| one.server);
        let current = current
            .as_ref()
            .filter(|one| one.files_hash.is_some())
            .unwrap_or(saved);
        let mut installation = options.restore(name, saved.clone(), installed)?;
        let server = &mut installation.server;
        (server.user, server.volume) = (saved.user, current.volume);
        server.version = server.version.max(current.version + 1);
        server.stored_images = match prefix {
            // The staged objects are temporary, and the current ones may be damaged.
            STAGED_PREFIX => Vec::new(),
            _ => saved.stored_images.clone(),
        };
        installation.storage.apply(server, Some(saved))?;
        if let Some(volume) = &mut server.volume {
            volume.restore_from = snapshot;
        }
        self.choose_storage(&mut installation, Storage::Replicated)?;
        self.check_policy(&installation.server)?;
        self.confirm(&mut installation)?;
        self.begin_deployment(&mut installation.server)?;
        let outcome = self.replace(&installation, |server| {
            self.download_files(saved, prefix, &self.change.tree(server))?;
            self.renew_credentials(server, saved)?;
            Ok(Prepared {
                is_update: prefix == STAGED_PREFIX,
                ..Prepared::restored()
            })
        })?;
        self.previous(name)
            .map_or(Ok(()), |previous| self.change.discard(previous))?;
        Ok(outcome)
    }

    /// Refuses a deployment that would start on an incomplete volume, or erase a restored one.
    /// `is_defined`: the cluster has a definition that belongs to the volume.
    pub(super) fn check_restored_data(&self, name: &str, is_defined: bool) -> Result<()> {
        const INCOMPLETE: &str = "is incomplete, because a restore or a deletion has not finished";
        let find_problem = async |node: &Node| {
            let Some(bucket) = node.bucket(&bucket_of(name)).await?.map(|one| one.id) else {
                return Ok(is_defined.then_some(INCOMPLETE));
            };
            if !is_defined && !node.has_objects(bucket, DATA_PREFIX).await? {
                return Ok(None);
            }
            if !node.has_objects(bucket, DEPLOYMENT_KEY).await? {
                return Ok(Some(INCOMPLETE));
            }
            if is_defined {
                return Ok(None);
            }
            // A failed first installation has opened its volume, and had no data to preserve.
            let snapshots = node.get(Snapshots { bucket }).await?;
            let is_leftover = node.has_objects(bucket, OWNER_KEY).await?
                && !snapshots
                    .iter()
                    .any(|one| one.name.starts_with(UNDO_SNAPSHOT));
            Ok((!is_leftover).then_some("has restored data, which a new installation would erase"))
        };
        match Node::run(connect_for_backup(self.data)?, find_problem)? {
            Some(problem) => Err(Error::RestoredVolume(name.into(), problem)),
            None => Ok(()),
        }
    }
}

pub(super) fn warn_unsigned(name: &str) {
    notice(&format!(
        "No trusted node has signed {name}. Continue only if you trust the backup that it came from.\n"
    ));
}
