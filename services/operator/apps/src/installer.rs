//! Installs and removes unmodified servers on a running node, and revokes their rights.

mod backup;
mod buckets;
mod declared;
mod from_backup;
mod from_recipe;
mod image_sources;
mod kept_sources;
mod kept_version;
pub(crate) mod login;
mod partial_update;
mod plan;
mod pull;
mod recovery;
pub(crate) mod replicated;
pub(crate) mod run_state;
pub(crate) mod site;
mod sources;
mod trial;
mod watch;

pub(crate) use buckets::describe_new_buckets;
pub(crate) use kept_sources::Refresh;
pub(crate) use plan::{Plan, ids_of_node};
pub(crate) use sources::Sources;
pub use sources::{is_compose_file, is_image_name};

use crate::host::Request;
use crate::progress::{ask_yes_no, notice};
use crate::stored_services::StoredServices;
use crate::{Context, Error, Result, extra_services};
use image_sources::find_images;
use node_client::output::Output;
use node_client::running_node::{self, READY_TIMEOUT, ServiceList, query, reload};
use pull::Downloads;
use serde_json::json;
use servers::{Catalog, Change, Installation, KeptSources, Secrets, Server, State};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;
use trial::{Outcome, Prepared};

/// An update must become ready within this time, so that the previous version is back within 10 s.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(7);

/// The readiness timeout for containers, whose startup includes jobs and health checks. Failures
/// are reported immediately.
pub(crate) const APPLICATION_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a command waits for the cluster's definitions before it falls back to the local ones.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// A running node whose servers this process may change.
pub(crate) struct Installer<'a> {
    context: Context<'a>,
    /// The data directory of `context`.
    data: &'a Path,
    change: Change<'a>,
    pub(crate) servers: Vec<Server>,
}

impl<'a> Installer<'a> {
    /// Blocks while another command is modifying the servers. Fails if no node is running.
    pub(crate) fn open(context: Context<'a>) -> Result<Self> {
        let mut installer = Self::open_local(context)?;
        // A failed sync is harmless: local servers do not depend on the cluster, and an outdated
        // definition cannot be published.
        let _ = installer.sync(SYNC_TIMEOUT);
        Ok(installer)
    }

    /// Like [`Installer::open`], without fetching the cluster's definitions.
    fn open_local(context: Context<'a>) -> Result<Self> {
        let data = context.data;
        ServiceList::fetch(data)?;
        let (change, servers) = (Catalog(data).change()?, Catalog(data).all()?);
        // An interrupted command may have left an uncommitted version, or a commit that was not
        // announced.
        let running = servers.iter().filter(|one| one.state == State::Serves);
        for server in running.filter(|one| !change.is_announced(one)) {
            let _ = change.announce(server); // `uninstall` must work even on a full disk
        }
        StoredServices::of(data).end_trial()?;
        reload(data)?;
        Ok(Self {
            context,
            data,
            change,
            servers,
        })
    }

    /// Installs or updates a server.
    pub(crate) fn install(&self, plan: Plan, registry_storage: &[String]) -> Result<Output> {
        let Plan {
            mut installation,
            sources,
            storage,
            stays_in_place,
            restarts_all,
            ..
        } = plan;
        self.choose_storage(&mut installation, storage)?;
        self.confirm(&mut installation)?;
        self.begin_deployment(&mut installation.server)?;
        let confirmed = installation.server.permissions();
        // Rebuild the blueprint, because the site's URL is known only now.
        let blueprint = plan::blueprint(self.context, &sources, &mut installation.server)?;
        if installation.server.permissions() != confirmed {
            return Err(Error::RightsChanged);
        }
        let mut downloads = Downloads::new(self.context, registry_storage, self.change.downloads());
        let pulled = sources
            .reference
            .as_ref()
            .map(|image| downloads.pull(image));
        let files = Vec::from_iter(pulled.transpose()?.into_iter().chain(sources.files.clone()));
        let images = match &blueprint {
            Some(blueprint) => find_images(
                &installation.server.name,
                blueprint,
                &sources,
                &files,
                &mut downloads,
            )?,
            None => BTreeMap::new(),
        };
        let mut is_slow = sources.compose.is_some();
        self.stage(&mut installation.server, |server, tree| {
            match blueprint {
                None => match &sources.kept {
                    Some(kept) => self.copy_program(kept, server)?,
                    None => *server = servers::unpack(&files, &tree, server.clone(), notice)?,
                },
                Some(blueprint) => {
                    is_slow |= blueprint.build(&tree, server, notice, |mut job| {
                        sources.fill(images.get(&job.image).cloned(), &mut job);
                        job.run()
                    })?;
                }
            }
            sources.keep(&KeptSources(tree))?;
            drop(downloads);
            self.check_policy(server)
        })?;
        if stays_in_place
            && !restarts_all
            && let Some(output) = self.update_changed(&installation)?
        {
            return Ok(output);
        }
        self.try_staged(&installation, stays_in_place, is_slow)
    }

    /// Creates the key of a new version, and has `build` write its tree to [`Change::staging`].
    fn stage(
        &self,
        server: &mut Server,
        build: impl FnOnce(&mut Server, PathBuf) -> Result<()>,
    ) -> Result<()> {
        crate::progress::block_signals();
        // An interrupted command may have left these.
        self.change.discard(server)?;
        file_trees::remove(&self.change.staging())?;
        let built = self
            .create_key(server)
            .and_then(|()| build(server, self.change.staging()));
        built.map_err(|why| {
            let _ = file_trees::remove(&self.change.staging());
            self.abandon(server, why)
        })
    }

    /// Replaces the whole sandbox by that of the staged version.
    fn try_staged(
        &self,
        installation: &Installation,
        stays_in_place: bool,
        is_slow: bool,
    ) -> Result<Output> {
        let previous = self.previous(&installation.server.name);
        let make = |server: &mut Server| {
            std::fs::rename(self.change.staging(), self.change.tree(server))?;
            Ok(Prepared {
                import: None,
                is_uploaded: false,
                is_update: true,
                watch: match previous.map(|previous| previous.state) {
                    Some(State::Serves) => watch::PERIOD,
                    _ => Duration::ZERO,
                },
                is_restore: false,
                _pause: previous
                    .filter(|one| one.volume.is_none())
                    .map_or(Ok(None), |previous| self.snapshot(previous))?,
                timeout: match previous.map(|previous| previous.state) {
                    _ if is_slow => APPLICATION_TIMEOUT,
                    Some(State::Serves) if server.volume.is_none() => UPDATE_TIMEOUT,
                    _ => READY_TIMEOUT,
                },
            })
        };
        let mut outcome = match stays_in_place {
            true => self.replace_in_place(installation, make)?,
            false => self.replace(installation, make)?,
        };
        let kept = previous.map(|previous| self.retire(previous, &installation.server));
        outcome.text += &kept.transpose()?.unwrap_or_default();
        outcome.into_output()
    }

    /// Shows the rights, asks the operator, enables web sites if the server needs them, creates its
    /// new buckets, and completes its login.
    fn confirm(&self, options: &mut Installation) -> Result<()> {
        let server = &options.server;
        self.check_buckets(options)?;
        self.check_rights(server)?;
        login::check(self.context, server, &self.servers)?;
        notice(&format!(
            "{} will be allowed to:\n{}{}",
            server.name,
            server.rights(),
            describe_new_buckets(&options.new_buckets)
        ));
        if !options.is_confirmed && !ask_yes_no("Install it?") {
            return Err(Error::Declined);
        }
        if !server.sites.is_empty() {
            if self.context.is_remote && ServiceList::fetch(self.data)?.get("web").is_none() {
                return Err(Error::WebDisabled);
            }
            running_node::enable_web(self.data, notice)?;
        }
        for bucket in &options.new_buckets {
            query(self.data, &["bucket", "create", bucket])?;
        }
        self.complete_login(&mut options.server)
    }

    fn previous(&self, name: &str) -> Option<&Server> {
        self.servers.iter().find(|one| one.name == name)
    }

    /// Stops a server, and copies its data for the next version. The server stays stopped until the
    /// returned file is closed.
    fn snapshot(&self, server: &Server) -> Result<Option<File>> {
        let pause = (server.state == State::Serves)
            .then(|| self.change.pause(server))
            .transpose()?;
        running_node::stop_process(self.data, &server.name)?;
        if let Err(why) = self.change.copy_data(server, &server.next()) {
            // Discard the copy before the server restarts, because it may fill the disk.
            self.change.discard(&server.next())?;
            return Err(why.into());
        }
        Ok(pause)
    }

    /// Checks that the resources granted to the server exist and are not in use.
    fn check_rights(&self, server: &Server) -> Result<()> {
        let previous = self.previous(&server.name);
        if let Some(folder) = &server.folder {
            // Checked here because a backup can also specify a folder, and an ssh administrator can
            // write backups.
            if self.context.is_remote && previous.is_none_or(|one| one.folder != server.folder) {
                return Err(Error::FolderNeedsShell(folder.clone()));
            }
            let checked = self
                .context
                .host
                .request(Request::CheckFolder(folder.clone()));
            checked.map_err(Error::Folder)?;
        }
        self.check_site(server)?;
        if server.tls_site().is_some() && ServiceList::fetch(self.data)?.get("https").is_none() {
            return Err(Error::HttpsDisabled);
        }
        let previous_ports = previous.iter().flat_map(|previous| &previous.listen);
        let port = |one: manifests::Endpoint| (one.address.port(), one.is_udp);
        let previous_ports = Vec::from_iter(
            previous_ports
                .flat_map(|one| one.range.endpoints())
                .map(port),
        );
        let endpoints = server.listen.iter().flat_map(|one| one.range.endpoints());
        for endpoint in endpoints.filter(|one| !previous_ports.contains(&port(*one))) {
            bus::open_endpoint(endpoint).map_err(Error::Listen)?;
        }
        if previous.is_none()
            && server.volume.is_none()
            && let Some(data) = self.change.foreign_data(server)
        {
            return Err(Error::ForeignData(data));
        }
        Ok(())
    }

    /// Checks that the server's manifest is consistent with all others.
    fn check_policy(&self, server: &Server) -> Result<()> {
        plan::check_ids(self.data, server)?;
        server.check_idle().map_err(Error::Idle)?;
        server.check_routes(&self.servers)?;
        server.check_login_bypass()?;
        let mut all = self.servers.clone();
        all.retain(|other| other.name != server.name);
        all.push(server.clone());
        let mut services = extra_services::from_servers(&all, &Secrets::of(self.data, &[]))?;
        services.extend(StoredServices::of(self.data).read_custom_services().0);
        extra_services::check_sizes(&services)?;
        extra_services::policy_with(self.context.built_in, &services)?;
        Ok(())
    }

    /// Revokes a right. `right` is the `install` option that granted it, followed by its value if
    /// the option is repeatable.
    pub(crate) fn withdraw(&self, name: &str, right: &[&str]) -> Result<Output> {
        let mut server = self.find(name)?.revised();
        if !server.withdraw(right) {
            let (right, rights) = (right.join(" "), server.rights());
            return Err(Error::NoSuchRight(right, name.into(), rights));
        }
        // `app rollback` must not grant it again.
        if let Some(kept) = &mut server.kept_version {
            kept.server.withdraw(right);
        }
        if let ["--bucket", _] = right {
            self.revoke_unlisted_buckets(&server)?;
        }
        // Other rights of a local server can be withdrawn without a majority.
        if server.login != self.find(name)?.login {
            self.begin_login_change(&server)?;
        }
        let committed = self
            .publish(&server, true)
            .and_then(|()| self.commit(&server));
        let applied = committed.and_then(|()| self.apply(&server));
        applied.and(self.end_login_change(name))?;
        if server.volume.is_some() {
            self.wait_until_withdrawn(&server)?;
        }
        let text = format!("{name} is now allowed to:\n{}", server.rights());
        Ok((text, json!({"name": name, "withdrawn": right})))
    }

    pub(crate) fn uninstall(&self, name: &str) -> Result<Output> {
        if self.find(name).is_err() && self.remove_orphaned_login(name) {
            let text = format!("Removed the login of {name}, which no node has any more.\n");
            return Ok((text, json!({"name": name})));
        }
        let server = self.find(name)?.revised();
        if let Some(Server { name: client, .. }) =
            self.servers.iter().find(|other| other.uses.contains(name))
        {
            return Err(Error::InUse(client.clone(), name.into()));
        }
        let has_login = server.login.secret.is_some();
        if has_login {
            let _ = self.change.mark_login(name); // It must work even on a full disk.
        }
        let runner = server.volume.and_then(|_| self.runner(name).ok()?);
        self.publish(&server, false)?;
        self.commit(&server.clone().uninstalled())?;
        reload(self.data)?;
        let deleted = self.delete_key(&server);
        self.change.remove_tree(&server)?;
        if has_login {
            self.reconcile_login(name)?;
        }
        deleted?;
        if server.runtime.is_some() {
            return Ok((
                format!("Removed the runtime. Functions in {name} no longer run on this node.\n"),
                json!({"name": name}),
            ));
        }
        if server.volume.is_some() {
            self.change.remove_files(&server)?;
            let bucket = protocol::volumes::bucket_of(name);
            let delay = match self.wait_until_removed(name, runner.as_deref())? {
                true => "",
                false => " Nodes that are offline or busy will remove it later.",
            };
            let text = format!(
                "Removed {name}.{delay} Its data is kept in the bucket {bucket}; `trousseau app volume delete {name}` deletes it.\n"
            );
            return Ok((
                text,
                json!({"name": name, "data": format!("s3://{bucket}")}),
            ));
        }
        self.change.remove_scratch(&server)?;
        let data = self.change.visible_data(&server).display().to_string();
        let kept = self.uninstall_kept_version(&server)?;
        Ok((
            format!("Removed {name}. Its data is kept in {data}\n{kept}"),
            json!({"name": name, "data": data}),
        ))
    }

    pub(crate) fn find(&self, name: &str) -> Result<Server> {
        let found = self.previous(name).filter(|one| one.state == State::Serves);
        found.cloned().ok_or(Error::NotInstalled(name.into()))
    }

    /// Commits a version. The audit log records its rights rather than the command line, which can
    /// contain passwords.
    fn commit(&self, server: &Server) -> Result<()> {
        let mut rights = json!({
            "listen": match server.listen.as_slice() {
                [] | [_] => json!(server.listen.first()),
                several => json!(several),
            },
            "site": match server.sites.as_slice() {
                [] | [_] => json!(server.sites.first()),
                several => json!(several),
            },
            "hosts": server.hosts, "folder": server.folder,
            "uses": server.uses, "buckets": server.buckets, "internet": server.internet,
            "loopback_clients": server.loopback_clients,
        });
        if !server.login.is_empty() {
            let mut login = server.login.clone();
            login.secret = None;
            console::report::insert(&mut rights, "login", json!(login));
        }
        let state = format!("{} {:?}", server.version, server.state);
        let note = ["note", "server", &server.name, &state, &rights.to_string()];
        query(self.data, &note)?;
        Ok(self.change.commit(server)?)
    }

    /// Applies the committed rights to a running server.
    fn apply(&self, server: &Server) -> Result<()> {
        self.announce_trust(std::slice::from_ref(server));
        let is_announced = self.change.announce(server).is_ok();
        reload(self.data)?;
        match is_announced {
            true => Ok(()),
            false => Ok(running_node::stop_process(self.data, &server.name)?),
        }
    }
}
