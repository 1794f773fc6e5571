//! The files, directories and settings that the daemons get. Opened once, before the first start.

use crate::data::FIRST_USER;
use crate::identity::Keys;
use crate::{Config, DataDir, Error, Identity, Ssh, own_machine, settings};
use manifests::SETTING_PREFIX;
use rustix::io::Errno;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use supervision::{Cgroups, Spawner};

/// The node's settings that the orchestrator needs for its services.
const SETTINGS_OF_SERVICES: &[&str] = &[
    "node",
    "node_key",
    "founder",
    "copies",
    "accept_loss",
    "capacity_limit",
    "zone",
    "region",
    "host",
    "ownership",
    "proxies",
    "s3",
    "gossip",
    "web",
    "web_domain",
    "sites",
    "server_sites",
    "console",
    "https",
    "http",
    "domains",
    "site_domains",
    "wildcards",
    "public",
    "public_addresses",
    "dns_provider",
    "dns_login",
    "dns_url",
    "dns_zone",
    "netfilter",
    "acme",
    "authority",
    "challenges",
    "open_ports",
    "webhooks",
    "webhook_names",
    "alerts",
    "webhook_requests",
    "nameservers",
    "authorities",
    "mesh",
    "access_key",
    "secret_key",
];

/// The resources of all daemons.
pub(super) struct DaemonResources {
    pub(super) spawner: Spawner,
    keys: Keys,
    /// The programs of the services that are not built in.
    programs: Vec<(String, OwnedFd)>,
    data: OwnedFd,
    /// The root of the bus, which makes the node's UNIX sockets there.
    run: OwnedFd,
    /// The ssh options, and the directory with the keys.
    ssh: Option<(Ssh, OwnedFd)>,
    settings: Vec<(&'static str, String)>,
    manifests: Vec<(String, String)>,
    listeners: Vec<(&'static str, OwnedFd)>,
}

impl DaemonResources {
    pub(super) fn new(
        config: &Config,
        identity: &Identity,
        keys: Keys,
        cgroups: Cgroups,
    ) -> Result<Self, Error> {
        let duplicate = |descriptor: BorrowedFd<'_>| {
            let duplicate = descriptor.try_clone_to_owned();
            duplicate.map_err(|_| Error::Host("descriptors", Errno::MFILE))
        };
        let programs = config.programs.iter();
        let programs =
            programs.map(|(name, program)| Ok((name.clone(), duplicate(program.as_fd())?)));
        let listeners = config.listeners.iter();
        let listeners = listeners.map(|(name, one)| Ok((*name, duplicate(one.as_fd())?)));
        let ssh = match &config.ssh() {
            Some(ssh) => Some((ssh.clone(), crate::ssh::part(&config.data)?)),
            None => None,
        };
        Ok(Self {
            spawner: Spawner {
                program: duplicate(config.program.as_fd())?,
                empty: config.data.part("empty")?,
                network: sandbox_profiles::empty_network()
                    .map_err(|error| Error::Failed(format!("empty network namespace: {error}")))?,
                cgroups,
                first_user: if config.root { FIRST_USER } else { 0 },
            },
            settings: settings::of_node(config, identity, &keys),
            keys,
            programs: programs.collect::<Result<_, Error>>()?,
            data: duplicate(config.data.as_fd())?,
            run: config.data.part("run")?,
            ssh,
            manifests: config.manifests.clone(),
            listeners: listeners.collect::<Result<_, Error>>()?,
        })
    }

    /// Whether people can log in by ssh.
    pub(super) fn has_ssh(&self) -> bool {
        self.ssh.is_some()
    }

    /// The directory that `daemon` sees as `/`; `None`: an empty one.
    pub(super) fn root_of(&self, daemon: &str) -> Option<BorrowedFd<'_>> {
        (daemon == "bus").then(|| self.run.as_fd())
    }

    /// Whether port forwarding is requested from the home router.
    fn opens_ports(&self) -> bool {
        let mut settings = self.settings.iter();
        settings.any(|(name, value)| *name == "open_ports" && !value.is_empty())
    }

    /// The files and sockets that are reopened for each start of `daemon`, by grant name.
    pub(super) fn opened_for(&self, daemon: &str) -> Result<Vec<(&'static str, OwnedFd)>, String> {
        let fails = |what: &str, errno: Errno| format!("{what}: {errno}");
        let sockets = own_machine::sockets_of(daemon);
        let mut opened = sockets.map_err(|errno| errno.to_string())?;
        let secrets = self.keys.files_of(daemon);
        opened.extend(secrets.map_err(|errno| fails("secrets", errno))?);
        match (daemon, &self.ssh) {
            ("membership", _) => {
                let roster = DataDir::roster(self.data.as_fd());
                opened.push(("roster", roster.map_err(|errno| fails("roster", errno))?));
            }
            ("bus", _) if self.opens_ports() => {
                let routes = own_machine::route_socket(0);
                opened.push(("routes", routes.map_err(|errno| fails("routes", errno))?));
            }
            ("debug-ssh", Some((ssh, part))) => {
                let keys = ssh.files(part);
                opened.extend(keys.map_err(|errno| fails("keys in ssh", errno))?);
            }
            _ => {}
        }
        Ok(opened)
    }

    /// The descriptors that `daemon` shares with init, by grant name: those from which the
    /// orchestrator starts the services, and the open listeners of the bus.
    pub(super) fn shared_with(&self, daemon: &str) -> Vec<(String, BorrowedFd<'_>)> {
        if daemon == "bus" {
            let listeners = self.listeners.iter();
            let listeners = listeners.map(|(name, one)| (format!("listener:{name}"), one.as_fd()));
            return listeners.collect();
        }
        if daemon != "orchestrator" {
            return Vec::new();
        }
        let fixed = [
            ("program", &self.spawner.program),
            ("data", &self.data),
            ("empty", &self.spawner.empty),
        ];
        let fixed = fixed.map(|(name, descriptor)| (name.to_owned(), descriptor.as_fd()));
        let programs = self.programs.iter();
        let programs = programs.map(|(name, program)| (format!("program:{name}"), program.as_fd()));
        let cgroups = self.spawner.cgroups.grants();
        fixed.into_iter().chain(programs).chain(cgroups).collect()
    }

    /// The settings of `daemon`.
    pub(super) fn settings_of(&self, daemon: &str) -> Vec<(String, String)> {
        let chosen = |names: &[&str], prefix: &str| -> Vec<(String, String)> {
            let settings = self.settings.iter();
            let chosen = settings.filter(|(name, _)| names.contains(name));
            chosen
                .map(|(name, value)| (format!("{prefix}{name}"), value.clone()))
                .collect()
        };
        let mut settings = match daemon {
            "membership" => return chosen(&settings::OF_MEMBERSHIP, ""),
            "debug-ssh" => return chosen(&["node", "netfilter"], ""),
            "netfilter" => return chosen(&["proxies"], ""),
            "network" => return chosen(&["node", "addresses", "gateways", "interface"], ""),
            "clock" => return chosen(&["servers"], ""),
            "bus" => chosen(
                &[
                    "s3",
                    "gossip",
                    "mesh",
                    "ssh",
                    "web",
                    "https",
                    "http",
                    "console-plain",
                    "console-tls",
                    "dns_provider",
                    "authority",
                    "webhooks",
                    "nameservers",
                ],
                "",
            ),
            _ => {
                let mut settings = chosen(SETTINGS_OF_SERVICES, "node:");
                let first_user = self.spawner.first_user.to_string();
                settings.push(("first_user".into(), first_user));
                settings.extend(
                    self.spawner
                        .cgroups
                        .disk
                        .clone()
                        .map(|disk| ("disk".into(), disk)),
                );
                settings.extend(chosen(&["restarted", "refused"], ""));
                settings
            }
        };
        let manifests = self.manifests.iter();
        let manifests =
            manifests.map(|(file, text)| (format!("{SETTING_PREFIX}{file}"), text.clone()));
        settings.extend(manifests);
        settings
    }
}
