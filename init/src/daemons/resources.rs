//! The files, directories and settings that the daemons get.

use super::starts_services;
use crate::handover::{DATA, LISTENERS, PROGRAM, PROGRAMS, SETUP};
use crate::listeners::GuestListeners;
use crate::{Descriptors, Error, Handover, Listen, appliance, ssh};
use manifests::Endpoint;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use supervision::{Cgroups, Spawner};
use system_service::{Plan, files};

const WEB_LISTENER: &str = "listener:web";

type Settings = Vec<(String, String)>;

/// The resources of all daemons.
pub(crate) struct Resources<'a> {
    pub(super) spawner: Spawner,
    descriptors: &'a mut Descriptors,
    secrets: [[u8; 32]; 2],
    listen: Listen,
    plan: Plan,
    /// The settings of each daemon, which init does not decode, and those of the next plan.
    settings: BTreeMap<String, Settings>,
    staged: BTreeMap<String, Settings>,
    pub(super) guest_listeners: GuestListeners,
}

impl<'a> Resources<'a> {
    pub(crate) fn new(
        node: &Handover,
        descriptors: &'a mut Descriptors,
        cgroups: Cgroups,
        ids: manifests::HostIds,
        listen: Listen,
    ) -> Result<Self, Error> {
        let empty = subdirectory(descriptors, "empty")?;
        Ok(Self {
            spawner: crate::host::spawner(descriptors.duplicate(PROGRAM)?, empty, cgroups, ids)?,
            descriptors,
            secrets: node.secrets,
            listen,
            plan: Plan::default(),
            settings: BTreeMap::new(),
            staged: BTreeMap::new(),
            guest_listeners: GuestListeners::default(),
        })
    }

    pub(crate) fn stage(&mut self, daemon: String, settings: Settings) {
        self.staged.insert(daemon, settings);
    }

    /// See [`system_service::Call::Programs`].
    pub(crate) fn set_programs(&mut self, names: &[String], new: Vec<OwnedFd>) {
        let names = Vec::from_iter(names.iter().map(|name| format!("{PROGRAMS}{name}")));
        self.descriptors
            .0
            .retain(|name, _| !name.starts_with(PROGRAMS) || names.contains(name));
        self.descriptors.0.extend(names.into_iter().zip(new));
    }

    /// The error is that of [`Listen`].
    pub(crate) fn listen_for_web(&mut self, address: SocketAddr) -> Result<(), String> {
        if self.descriptors.get(WEB_LISTENER).is_err() {
            let listener = (self.listen)(Endpoint::of_listener("web", address))?;
            self.descriptors.insert(WEB_LISTENER, listener);
        }
        Ok(())
    }

    /// Returns the guests' new listeners.
    pub(super) fn apply(&mut self, plan: Plan) -> Vec<Endpoint> {
        self.settings = std::mem::take(&mut self.staged);
        let opened = self.guest_listeners.reconcile(&plan.listeners, self.listen);
        if !plan.daemons.iter().any(|name| name == "setup") {
            self.descriptors
                .0
                .retain(|name, _| !name.starts_with(SETUP));
        }
        self.plan = plan;
        opened
    }

    /// See [`GuestListeners::retry`].
    pub(super) fn retry_listeners(&mut self) -> (Vec<Endpoint>, bool) {
        self.guest_listeners
            .retry(&self.plan.listeners, self.listen)
    }

    /// The directory that `daemon` sees as `/`; `None`: an empty one. The bus creates the node's
    /// UNIX sockets in its own.
    pub(super) fn root_of(&self, daemon: &str) -> Result<Option<OwnedFd>, Error> {
        (daemon == "bus")
            .then(|| subdirectory(self.descriptors, "run"))
            .transpose()
    }

    /// The files and sockets that are reopened for each start of `daemon`, by grant name.
    pub(super) fn descriptors_for(
        &self,
        daemon: &str,
    ) -> Result<Vec<(&'static str, OwnedFd)>, Error> {
        let (data, [identity, gossip]) = (self.descriptors.get(DATA)?, &self.secrets);
        let context = |what| move |errno| Error::Host(what, errno);
        let secret = |name, bytes| {
            files::sealed(name, bytes)
                .map(|file| (name, file))
                .map_err(context("secrets"))
        };
        let mut opened = appliance::daemon_sockets(daemon).map_err(context("sockets"))?;
        match daemon {
            "membership" => {
                let roster = files::open_or_create(data, "roster").map_err(context("roster"))?;
                opened.extend([secret("gossip-key", gossip)?, ("roster", roster)]);
            }
            "bus" => {
                opened.push(secret("identity", identity)?);
                if self.plan.opens_ports {
                    opened.push((
                        "routes",
                        appliance::route_socket(0).map_err(context("routes"))?,
                    ));
                }
            }
            "debug-ssh" => {
                let keys = ssh::files(
                    data,
                    self.plan.ssh_keys.as_deref(),
                    &self.plan.cluster_ssh_keys,
                );
                opened.extend(keys.map_err(context("keys in ssh"))?);
            }
            _ => {}
        }
        Ok(opened)
    }

    /// The descriptors that `daemon` shares with init, by grant name: those that the orchestrator
    /// needs to start services, and open listeners.
    pub(super) fn shared_with(&self, daemon: &str) -> Vec<(String, BorrowedFd<'_>)> {
        match daemon {
            "bus" => self.descriptors.named(LISTENERS).collect(),
            "setup" => self.descriptors.of_setup().collect(),
            _ if starts_services(daemon) => {
                let Spawner {
                    program,
                    empty,
                    cgroups,
                    ..
                } = &self.spawner;
                let mut all = vec![
                    ("program".into(), program.as_fd()),
                    ("empty".into(), empty.as_fd()),
                ];
                all.extend(
                    self.descriptors
                        .named(DATA)
                        .chain(self.programs_of(daemon))
                        .chain(cgroups.grants()),
                );
                all
            }
            _ => Vec::new(),
        }
    }

    /// The web site and guest listeners, which a plan can add.
    pub(super) fn added_listeners(
        &self,
        opened: &[Endpoint],
    ) -> impl Iterator<Item = (String, BorrowedFd<'_>)> {
        self.descriptors
            .named(WEB_LISTENER)
            .chain(self.guest_listeners.open(|at| opened.contains(at)))
    }

    /// The programs of the guests that `daemon` starts, by grant name.
    pub(super) fn programs_of(&self, daemon: &str) -> Vec<(String, BorrowedFd<'_>)> {
        self.descriptors
            .named(PROGRAMS)
            .filter(|_| daemon == "orchestrator")
            .collect()
    }

    /// The settings of `daemon`.
    pub(super) fn settings_of(&self, daemon: &str) -> Settings {
        let mut settings = self.settings.get(daemon).cloned().unwrap_or_default();
        if daemon == "bus" {
            settings.extend(self.guest_listeners.unavailable());
        }
        settings
    }
}

fn subdirectory(descriptors: &Descriptors, name: &str) -> Result<OwnedFd, Error> {
    files::subdirectory(descriptors.get(DATA)?, name)
        .map_err(|errno| Error::Data(name.into(), errno))
}
