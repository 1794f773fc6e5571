//! Installs an application again, from its original sources or from the copy in its root filesystem.

use super::sources::{ComposeFile, is_compose_file};
use super::{Installer, Plan, Prepared, Sources, is_image_name, watch};
use crate::host::Request;
use crate::progress::{notice, warn};
use crate::{Error, Result, UPLOAD, remote};
use node_client::output::Output;
use servers::{KeptSources, Options, Server, Storage};
use std::path::Path;

/// What [`Installer::reinstall`] reads again.
#[derive(Clone, Copy)]
pub(crate) enum Refresh<'a> {
    /// The files and images stay as they are.
    Nothing,
    /// The registries, with this `--registry-storage`, and the files that are still at their paths.
    Sources(&'a [String]),
}

impl Installer<'_> {
    /// Updates an application with changed `options`, on the node that runs it.
    pub(crate) fn reinstall(
        &self,
        name: &str,
        options: Options,
        refresh: Refresh<'_>,
    ) -> Result<Output> {
        let server = self.find(name)?;
        let sources = match (crate::recipes::kept(self.data, &server)?, refresh) {
            (Some(recipe), _) => self.recipe_sources(&server, recipe, refresh)?,
            (None, Refresh::Nothing)
                if server.container_names().is_some()
                    && !KeptSources(self.change.tree(&server)).has_images() =>
            {
                return self.reinstall_tree(&server, options);
            }
            (None, Refresh::Nothing) => self.frozen_sources(&server)?,
            (None, Refresh::Sources(_)) => self.newest_sources(&server)?,
        };
        let registry_storage = match refresh {
            Refresh::Nothing => &[],
            Refresh::Sources(storage) => storage,
        };
        let mut plan = Plan::new(
            self.context,
            sources,
            Some(name.into()),
            options,
            &self.servers,
        )?;
        plan.installation.is_confirmed |= !plan.differs_from_0_3
            && plan.installation.new_buckets.is_empty()
            && plan.installation.server.permissions() == server.permissions();
        plan.stays_in_place = true;
        self.install(plan, registry_storage)
    }

    /// Changes the rights and limits of containers that release 0.3 has installed.
    fn reinstall_tree(&self, old: &Server, options: Options) -> Result<Output> {
        let mut new = options
            .install(&old.name, &self.servers)
            .map_err(Error::Usage)?;
        let is_compose = old
            .sources
            .first()
            .is_some_and(|one| is_compose_file(one.as_ref()));
        new.choose_sandbox(true, is_compose, true)?;
        if !new.server.starts_like(old) {
            return Err(Error::SourcesNotKept(old.name.clone()));
        }
        let storage = new.storage.required_storage(Some(old))?;
        if storage == Storage::Replicated {
            new.storage.apply(&mut new.server, Some(old))?;
        }
        self.choose_storage(&mut new, storage)?;
        servers::record_service_ports(&self.change.tree(old), &mut new.server)
            .map_err(Error::CopyFiles)?;
        self.check_policy(&new.server)?;
        if new.server.has_unread_networks() {
            warn(
                "all its containers reach each other, because release 0.3 did not read `networks` and `internal`. To enforce these, install its Compose file again",
            );
        }
        new.is_confirmed |= new.server.permissions() == old.permissions();
        self.confirm(&mut new)?;
        self.begin_deployment(&mut new.server)?;
        let mut outcome = self.replace_in_place(&new, |server| {
            let tree = self.change.tree(server);
            file_trees::copy(&self.change.tree(old), &tree, server.owners())
                .map_err(Error::CopyFiles)?;
            servers::update_access_key(&tree, server)?;
            Ok(Prepared {
                _pause: old
                    .volume
                    .map_or_else(|| self.snapshot(old), |_| Ok(None))?,
                watch: watch::PERIOD,
                is_update: true,
                ..Prepared::slow()
            })
        })?;
        outcome.text += &self.retire(old, &new.server)?;
        outcome.into_output()
    }

    fn newest_sources(&self, server: &Server) -> Result<Sources> {
        let (host, recorded) = (self.context.host, &server.sources);
        let first = recorded
            .first()
            .ok_or(Error::UnknownSource(server.name.clone()))?;
        let (present, missing): (Vec<_>, Vec<_>) = recorded
            .iter()
            .cloned()
            .partition(|one| self.is_available(one));
        let Some(example) = missing.first() else {
            return Sources::parse(host, recorded);
        };
        // The archives of a Compose file are independent. Other sources are layers of one tree.
        let mut sources = match is_compose_file(first.as_ref()) && first != example {
            true => Sources::parse(host, &present)?,
            false => self.frozen_sources(server)?,
        };
        let kept = KeptSources(self.change.tree(server));
        // Installing the same files again would only replace the version that `app rollback` needs.
        if sources.compose.is_none() || (sources.is_frozen && !kept.has_pulled_image()) {
            return Err(Error::NothingToUpdate(example.clone(), server.name.clone()));
        }
        notice(&format!(
            "{example} is not available here; using the installed copy.\n"
        ));
        sources.is_frozen = false;
        sources.recorded = recorded.clone();
        sources.kept = Some(kept);
        Ok(sources)
    }

    fn frozen_sources(&self, server: &Server) -> Result<Sources> {
        let (kept, mut sources) = (KeptSources(self.change.tree(server)), Sources::default());
        if let Some(first) = server
            .sources
            .first()
            .filter(|one| is_compose_file(one.as_ref()))
        {
            let copy = ComposeFile::copy_in(&kept, first);
            sources.compose = Some(copy.ok_or(Error::SourcesNotKept(server.name.clone()))?);
        }
        sources.recorded = server.sources.clone();
        (sources.kept, sources.is_frozen) = (Some(kept), true);
        Ok(sources)
    }

    pub(super) fn is_available(&self, source: &str) -> bool {
        let is_allowed = !(self.context.is_remote && self.context.host.is_own())
            || remote::check_sources(self.data, &[source.into()]).is_ok();
        // Uploads share one path, so the file there may now be a different program.
        let is_upload = self.data.join(UPLOAD) == Path::new(source);
        let exists = || self.context.host.find(Request::File(source.into())).is_ok();
        is_allowed && !is_upload && (is_image_name(source) || exists())
    }

    /// Writes the root filesystem of a server without containers from that of its previous version.
    pub(super) fn copy_program(&self, kept: &KeptSources, server: &Server) -> Result<()> {
        let copied = kept.copy_program(&self.find(&server.name)?, server, &self.change.staging());
        match copied.map_err(Error::CopyFiles)? {
            true => Ok(()),
            false => Err(Error::SourcesNotKept(server.name.clone())),
        }
    }
}
