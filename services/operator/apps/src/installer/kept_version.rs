//! The version that the last update has replaced, and `app rollback`, which returns to it.
//!
//! A local server's files and data stay in their directories. A replicated application's files stay
//! in its bucket, and its data is the snapshot from before the update.

use super::{Installer, Prepared};
use crate::progress::notice;
use crate::{Error, Result};
use node_client::output::Output;
use s3_wire::dates::iso8601;
use serde_json::json;
use servers::{KeptVersion, Options, Server, State};

/// The value of `--at` that selects the kept version.
pub(super) const PREVIOUS: &str = "previous";

impl Installer<'_> {
    /// The kept version of `new`, which has passed its trial. Only an update changes it.
    pub(super) fn version_to_keep(
        &self,
        new: &Server,
        is_update: bool,
    ) -> Result<Option<Box<KeptVersion>>> {
        let Some(mut server) = self
            .previous(&new.name)
            .filter(|old| can_keep(old, new))
            .cloned()
        else {
            return Ok(None);
        };
        if !is_update {
            return Ok(server.kept_version);
        }
        (server.key, server.kept_version) = (None, None);
        let snapshot = match new.volume {
            Some(_) => self.last_undo_snapshot(&new.name)?,
            None => None,
        };
        Ok(Some(Box::new(KeptVersion {
            server,
            snapshot,
            replaced_ms: runtime::unix_ms(),
        })))
    }

    /// Deletes the versions that the committed version `new` no longer keeps.
    pub(super) fn discard_old_versions(&self, new: &Server) -> Result<()> {
        let kept = new.kept_version.as_ref().map(|kept| kept.server.version);
        self.delete_files(new, |version, is_own| {
            version <= new.version && !is_own && Some(version) != kept
        });
        match self
            .previous(&new.name)
            .and_then(|old| old.kept_version.as_ref())
        {
            Some(older) if Some(older.server.version) != kept => {
                Ok(self.change.discard(&older.server)?)
            }
            _ => Ok(()),
        }
    }

    /// Removes the parts of `old` that are not kept after an update, and describes the rest.
    pub(super) fn retire(&self, old: &Server, new: &Server) -> Result<String> {
        let is_kept = can_keep(old, new);
        match is_kept && old.volume.is_none() {
            true => self.change.retire(old)?,
            false => self.change.discard(old)?,
        }
        Ok(match (is_kept, old.state) {
            (false, _) => String::new(),
            (true, State::Stopped) => self.describe_data(old),
            (true, _) => describe(&old.name),
        })
    }

    /// Removes the files of a local server's kept version, and says where its data is.
    pub(super) fn uninstall_kept_version(&self, server: &Server) -> Result<String> {
        let Some(kept) = &server.kept_version else {
            return Ok(String::new());
        };
        self.change.remove_tree(&kept.server)?;
        Ok(self.describe_data(&kept.server))
    }

    fn describe_data(&self, kept: &Server) -> String {
        match self.change.visible_data(kept) {
            data if data.exists() => format!(
                "The data of its previous version is kept in {}\n",
                data.display()
            ),
            _ => String::new(),
        }
    }

    /// Says which writes a rollback of `current` discards. Returns the installed servers, in which
    /// it has the settings of its kept version.
    pub(super) fn plan_rollback(&self, current: &Server) -> Result<Vec<Server>> {
        let (name, kept) = (&current.name, of(current)?);
        notice(&format!(
            "{name} returns to the program, the settings and the data of version {}.\nThis discards all that it has written to its data since the update of {}. Its writes to buckets and to other applications stay.\n",
            kept.server.version,
            iso8601(kept.replaced_ms)
        ));
        let mut all = self.servers.clone();
        for one in all
            .iter_mut()
            .filter(|one| one.name == *name && one.state == State::Serves)
        {
            *one = one.with_settings_of(&kept.server);
        }
        Ok(all)
    }

    /// Runs a copy of a local server's kept version. Its current data stays on the disk.
    pub(super) fn restore_kept_version(&self, name: &str, options: Options) -> Result<Output> {
        let current = self.find(name)?;
        let kept = &of(&current)?.server;
        let directories = |one: &Server| [self.change.tree(one), self.change.data(one)];
        if let Some(missing) = directories(kept).iter().find(|path| !path.exists()) {
            return Err(Error::KeptVersionIncomplete(name.into(), missing.clone()));
        }
        let mut installation =
            options.restore(name, kept.clone(), &self.plan_rollback(&current)?)?;
        self.check_policy(&installation.server)?;
        self.confirm(&mut installation)?;
        let mut outcome = self.replace(&installation, |server| {
            file_trees::copy(
                &self.change.tree(kept),
                &self.change.tree(server),
                server.owners(),
            )
            .map_err(Error::CopyFiles)?;
            self.change.copy_data(kept, server)?;
            self.renew_credentials(server, kept)?;
            Ok(Prepared::restored())
        })?;
        self.change.keep_passwords(&current)?;
        self.change.remove_tree(&current)?;
        self.change.retire(&current)?;
        let data = self.change.visible_data(&current).display().to_string();
        outcome.text += &format!(
            "Restored its program, settings and data from before the last update. The replaced data is kept in {data}.\n"
        );
        outcome.fields = json!({"name": name, "backup": null, "former_data": data});
        outcome.into_output()
    }
}

/// The kept version of a server, or a message for the operator.
pub(super) fn of(server: &Server) -> Result<&KeptVersion> {
    let kept = server.kept_version.as_deref();
    kept.ok_or(Error::NoKeptVersion(server.name.clone()))
}

/// A line that offers the rollback.
pub(super) fn describe(name: &str) -> String {
    format!(
        "The previous version and its data are kept until the next update; `trousseau app rollback {name}` returns to them.\n"
    )
}

fn can_keep(old: &Server, new: &Server) -> bool {
    match (old.volume, new.volume) {
        (None, None) => new.runtime.is_none(),
        // After `uninstall`, this node no longer has the whole definition.
        (Some(_), Some(_)) => old.state == State::Serves,
        _ => false,
    }
}
