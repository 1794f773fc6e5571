//! The files, directories and settings that the daemons get.

use super::{DAEMONS, starts_services};
use crate::data::FIRST_USER;
use crate::disks::{Disk, Disks};
use crate::guests::GuestListeners;
use crate::identity::Keys;
use crate::{Config, DataDir, Error, Facts, Identity, NameFiles, Ssh, appliance};
use manifests::{ENCODED_SETTINGS, SETTING_PREFIX};
use node_config::NodeConfig;
use protocol::encryption::Challenge;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use supervision::{Cgroups, Spawner};

/// The resources of all daemons.
pub(super) struct DaemonResources {
    pub(super) spawner: Arc<Spawner>,
    keys: Keys,
    /// See [`Facts::challenges`].
    challenges: Option<Vec<Challenge>>,
    /// The disk size at startup, cached so that a reload does not change the settings of the store.
    disk_bytes: u64,
    pub(super) disks: Vec<Disk>,
    /// The programs of the services that are not built in.
    programs: Vec<(String, Rc<OwnedFd>)>,
    data: OwnedFd,
    /// The root directory of the bus, which creates the node's UNIX sockets there.
    run: OwnedFd,
    /// The ssh options, and the directory with the keys.
    ssh: Option<(Ssh, OwnedFd)>,
    /// The encoded settings of each daemon.
    settings: BTreeMap<&'static str, String>,
    /// Whether port forwarding is requested from the home router.
    opens_ports: bool,
    manifests: Vec<(String, String)>,
    listeners: Vec<(&'static str, OwnedFd)>,
    pub(super) guest_listeners: GuestListeners,
}

/// The spawner of the node's daemons and jobs.
pub(crate) fn spawner(config: &Config, cgroups: Cgroups) -> Result<Arc<Spawner>, Error> {
    Ok(Arc::new(Spawner {
        program: duplicate(config.program.as_fd())?,
        empty: config.data.subdirectory("empty")?,
        network: sandbox_profiles::empty_network()
            .map_err(|error| Error::Failed(format!("empty network namespace: {error}")))?,
        cgroups,
        first_user: if config.root { FIRST_USER } else { 0 },
    }))
}

impl DaemonResources {
    pub(super) fn new(
        config: &Config,
        identity: &Identity,
        disks: &[Disk],
        keys: Keys,
        spawner: Arc<Spawner>,
        challenges: Option<Vec<Challenge>>,
    ) -> Result<Self, Error> {
        let ssh = match &config.ssh() {
            Some(ssh) => Some((ssh.clone(), crate::ssh::subdirectory(&config.data)?)),
            None => None,
        };
        let mut resources = Self {
            spawner,
            settings: BTreeMap::new(),
            opens_ports: config.node.https.open_ports == Some(true),
            keys,
            challenges,
            disk_bytes: config.data.disk_bytes(),
            disks: disks.to_vec(),
            programs: Vec::new(),
            data: duplicate(config.data.as_fd())?,
            run: config.data.subdirectory("run")?,
            ssh,
            manifests: Vec::new(),
            listeners: Vec::new(),
            guest_listeners: GuestListeners::default(),
        };
        resources.load(config, identity)?;
        Ok(resources)
    }

    /// Loads the parts of `config` that can change while the node runs.
    pub(super) fn load(&mut self, config: &Config, identity: &Identity) -> Result<(), Error> {
        let listeners = config.listeners.iter();
        let listeners = listeners.map(|(name, one)| Ok((*name, duplicate(one.as_fd())?)));
        self.listeners = listeners.collect::<Result<_, Error>>()?;
        if let (Some((keys, _)), Some(new)) = (&mut self.ssh, config.ssh()) {
            *keys = new;
        }
        let facts = self.facts(config, identity, &config.node);
        let settings_of = |daemon| Some((daemon, (config.settings_of)(daemon, &facts)?));
        self.settings = DAEMONS.into_iter().filter_map(settings_of).collect();
        self.programs = config.guests.programs.clone();
        self.manifests = config.guests.manifests.clone();
        self.guest_listeners.reconcile(&config.guests.policy, |at| {
            (config.listen)(at, &config.node)
        });
        Ok(())
    }

    /// The inputs for the settings of all processes, if the configuration is `node`.
    pub(super) fn facts<'a>(
        &'a self,
        config: &'a Config,
        identity: &'a Identity,
        node: &'a NodeConfig,
    ) -> Facts<'a> {
        Facts {
            node,
            platform: config.platform,
            is_in_setup: config.is_in_setup,
            policy: &config.guests.policy,
            hosts: config.name_files.as_ref().map_or(&[], NameFiles::hosts),
            identity,
            node_key: self.keys.node_key,
            disk_bytes: self.disk_bytes + Disks::capacity_bytes(&self.disks),
            disks: &self.disks,
            disk: self.spawner.cgroups.disk.as_deref(),
            first_user: self.spawner.first_user,
            renewal: &config.renewal,
            challenges: self.challenges.as_deref(),
        }
    }

    /// Whether ssh is enabled.
    pub(super) fn has_ssh(&self) -> bool {
        self.ssh.is_some()
    }

    /// The directory that `daemon` sees as `/`; `None`: an empty one.
    pub(super) fn root_of(&self, daemon: &str) -> Option<BorrowedFd<'_>> {
        (daemon == "bus").then(|| self.run.as_fd())
    }

    /// The files and sockets that are reopened for each start of `daemon`, by grant name.
    pub(super) fn descriptors_for(
        &self,
        daemon: &str,
    ) -> Result<Vec<(&'static str, OwnedFd)>, String> {
        let context = |what: &str, errno: Errno| format!("{what}: {errno}");
        let sockets = appliance::daemon_sockets(daemon);
        let mut opened = sockets.map_err(|errno| errno.to_string())?;
        let secrets = self.keys.files_of(daemon);
        opened.extend(secrets.map_err(|errno| context("secrets", errno))?);
        match (daemon, &self.ssh) {
            ("membership", _) => {
                let roster = DataDir::roster(self.data.as_fd());
                opened.push(("roster", roster.map_err(|errno| context("roster", errno))?));
            }
            ("bus", _) if self.opens_ports => {
                let routes = appliance::route_socket(0);
                opened.push(("routes", routes.map_err(|errno| context("routes", errno))?));
            }
            ("debug-ssh", Some((ssh, dir))) => {
                let keys = ssh.files(dir);
                opened.extend(keys.map_err(|errno| context("keys in ssh", errno))?);
            }
            _ => {}
        }
        Ok(opened)
    }

    /// The descriptors that `daemon` shares with init, by grant name: those that the orchestrator
    /// needs to start services, and the open listeners of the bus.
    pub(super) fn shared_with(&self, daemon: &str) -> Vec<(String, BorrowedFd<'_>)> {
        if daemon == "bus" {
            return self.node_listeners().collect();
        }
        if !starts_services(daemon) {
            return Vec::new();
        }
        let fixed = [
            ("program", &self.spawner.program),
            ("data", &self.data),
            ("empty", &self.spawner.empty),
        ];
        let fixed = fixed.map(|(name, descriptor)| (name.to_owned(), descriptor.as_fd()));
        let (programs, cgroups) = (self.programs_of(daemon), self.spawner.cgroups.grants());
        fixed.into_iter().chain(programs).chain(cgroups).collect()
    }

    fn node_listeners(&self) -> impl Iterator<Item = (String, BorrowedFd<'_>)> {
        let listeners = self.listeners.iter();
        listeners.map(|(name, one)| (format!("listener:{name}"), one.as_fd()))
    }

    /// The web site and guest listeners, which a reload can add.
    pub(super) fn added_listeners(&self) -> impl Iterator<Item = (String, BorrowedFd<'_>)> {
        let web = self
            .node_listeners()
            .filter(|(name, _)| name == "listener:web");
        web.chain(self.guest_listeners.open())
    }

    /// The programs of the guests that `daemon` starts, by grant name.
    pub(super) fn programs_of(&self, daemon: &str) -> Vec<(String, BorrowedFd<'_>)> {
        let programs = self.programs.iter().filter(|_| daemon == "orchestrator");
        Vec::from_iter(programs.map(|(name, one)| (format!("program:{name}"), one.as_fd())))
    }

    /// The settings of `daemon`. Daemons that check the policy also get the guests' manifests.
    pub(super) fn settings_of(&self, daemon: &str) -> Vec<(String, String)> {
        let encoded = self.settings.get(daemon).cloned();
        let mut settings = Vec::from_iter(encoded.map(|text| (ENCODED_SETTINGS.into(), text)));
        if daemon == "bus" {
            settings.extend(self.guest_listeners.unavailable());
        }
        if daemon == "bus" || starts_services(daemon) {
            let manifests = self.manifests.iter();
            settings.extend(
                manifests.map(|(file, text)| (format!("{SETTING_PREFIX}{file}"), text.clone())),
            );
        }
        settings
    }
}

fn duplicate(descriptor: BorrowedFd<'_>) -> Result<OwnedFd, Error> {
    let duplicate = descriptor.try_clone_to_owned();
    duplicate.map_err(|_| Error::Host("descriptors", Errno::MFILE))
}
