//! Plans an installation before anything is pulled or changed.

use super::replicated::choose_storage;
use super::sources::Sources;
use crate::progress::warn;
use crate::{Context, Error, Result};
use node_client::running_node::{ServiceList, field, query};
use servers::{Blueprint, Catalog, Installation, KeptSources, Options, Server, State, Storage};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub(crate) struct Plan {
    pub(crate) installation: Installation,
    pub(super) sources: Sources,
    pub(super) storage: Storage,
    /// Whether the trial runs on the node that has the application, instead of this node.
    pub(super) stays_in_place: bool,
    /// Whether it restarts even what has not changed.
    pub(super) restarts_all: bool,
    /// Whether it changes variables or mounts that release 0.3 has installed.
    pub(super) differs_from_0_3: bool,
}

impl Plan {
    /// The part of [`Plan::new`] that follows the resolution of a recipe.
    pub(super) fn with_options(
        context: Context<'_>,
        sources: Sources,
        name: Option<String>,
        options: Options,
        recipe: Option<servers::InstalledRecipe>,
        installed: &[Server],
    ) -> Result<Self> {
        let name = match name {
            Some(name) => name,
            None => default_name(&sources, &options, installed)?,
        };
        let implies_shared_network = options.implies_shared_network(&name, installed);
        let (stays_in_place, restarts_all) = (options.current_defaults, options.restart_all);
        let has_unhashed_archives = options.declared.is_none() && !sources.files.is_empty();
        let mut installation = options.install(&name, installed).map_err(Error::Usage)?;
        if has_unhashed_archives {
            installation.server.archives_digest = None;
        }
        installation.server.sources = sources.recorded.clone();
        installation.server.recipe = recipe.map(Box::new);
        installation.server.architecture = servers::Architecture::HOST;
        let (has_image, is_compose) = (sources.has_image(), sources.compose.is_some());
        let warning = installation.choose_sandbox(
            has_image,
            is_compose,
            ids_of_node(context.data).allows_containers(),
        )?;
        warning.into_iter().for_each(warn);
        let previous = installed.iter().find(|one| one.name == name);
        let storage = installation.storage.required_storage(previous)?;
        if storage == Storage::Replicated {
            installation
                .storage
                .apply(&mut installation.server, previous)?;
        }
        let mut plan = Self {
            installation,
            sources,
            storage,
            stays_in_place,
            restarts_all,
            differs_from_0_3: false,
        };
        if let Some(blueprint) = blueprint(context, &plan.sources, &mut plan.installation.server)? {
            blueprint.warnings().iter().for_each(|text| warn(text));
            if let Some(previous) = previous {
                let kept = KeptSources(Catalog(context.data).tree(previous));
                for subject in blueprint.differences_from_0_3(&kept) {
                    warn(&format!(
                        "{subject} differs from what release 0.3 installed"
                    ));
                    plan.differs_from_0_3 = true;
                }
            }
            blueprint.request_rights(&mut plan.installation);
            if implies_shared_network {
                crate::progress::notice("`install` means `app install --shared-network`.\n");
            }
        }
        let checked = plan.installation.server.check_networks();
        checked.map_err(|conflict| Error::Usage(conflict.to_string()))?;
        Ok(plan)
    }

    /// The server with the storage that an installation would choose. Changes nothing.
    pub(crate) fn preview(mut self, context: Context<'_>, installed: &[Server]) -> Result<Server> {
        let server = &mut self.installation.server;
        if let Some(blueprint) = blueprint(context, &self.sources, server)?
            && !blueprint.check_declared_ports(server)?
        {
            crate::progress::notice(
                "Its main port depends on its images; the installation may ask for --port.\n",
            );
        }
        if ServiceList::fetch(context.data).is_ok() {
            choose_storage(context, installed, &mut self.installation, self.storage)?;
            super::login::check(context, &self.installation.server, installed)?;
        } else if self.storage == Storage::Any && self.installation.server.runtime.is_none() {
            warn(
                "the node is not running; in a cluster with three copies in three zones, the application would also get a replicated volume",
            );
        }
        Ok(self.installation.server)
    }
}

/// Builds the server's container blueprint; `None` if it has no containers.
pub(super) fn blueprint(
    context: Context<'_>,
    sources: &Sources,
    server: &mut Server,
) -> Result<Option<Blueprint>> {
    let Some(file) = &sources.compose else {
        return Ok(server
            .container_names()
            .map(|_| Blueprint::of_image(server)));
    };
    let site_url = server.sites.first().map(
        |servers::Site {
             name: site, path, ..
         }| {
            let reply = query(context.data, &["site-url", site]).unwrap_or_default();
            match field(&reply, "url") {
                // The node does not run, or does not serve web sites yet.
                "" => format!("http://{site}.web.localhost{path}"),
                url => format!("{url}{path}"),
            }
        },
    );
    let find = |path: &str| file.find(context.host, path);
    Ok(
        Blueprint::of_compose(&file.path.local, &file.path.name, server, site_url, &find)
            .map(Some)?,
    )
}

/// Infers the server's name, and fails if an unrelated server already has it.
fn default_name(sources: &Sources, options: &Options, installed: &[Server]) -> Result<String> {
    let name = sources
        .default_name(options.sites.first().map(|site| site.name.as_str()))
        .ok_or(Error::NameRequired)?;
    let is_other = |one: &Server| {
        one.name == name
            && one.state == State::Serves
            && one.sources.first() != sources.recorded.first()
    };
    match installed.iter().any(is_other) {
        true => Err(Error::OtherSource(name)),
        false => Ok(name),
    }
}

/// Fails if the files of `server`, which may come from another host, cannot have their owners here.
pub(super) fn check_ids(data: &Path, server: &Server) -> Result<()> {
    match server.container_names().is_some() && !ids_of_node(data).allows_containers() {
        true => Err(Error::NoContainerIds(server.name.clone())),
        false => Ok(()),
    }
}

/// The user IDs of the node. The owner of `empty`, which is set at each start, shows whether it runs
/// as root. A node that has never run can still be started as root.
pub(crate) fn ids_of_node(data: &Path) -> manifests::HostIds {
    match data.join("empty").metadata() {
        Ok(found) if found.uid() != 0 => manifests::HostIds::default(),
        _ => supervision::host_ids(),
    }
}
