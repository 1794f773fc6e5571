//! The options of `trousseau install`, and the server version that results from them.

use crate::caches::CacheOptions;
use crate::login::Login;
use crate::outgoing::{self, host};
use crate::server::{Containers, ExplicitOptions};
use crate::{Listen, REPLICATED_USERS, Server, Site, State, StorageOptions};
use clap::Args;
use command_syntax::{VARIABLE, mebibytes, number, variable};
use protocol::functions::Language;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use unpacker::{below_root, signal};

/// The kernel truncates process names to this length, and `caps` looks up manifests by that name.
const NAME_BYTES_MAX: usize = 15;
/// The default memory limit for one program or container.
pub(crate) const MEMORY_MB: u32 = 512;
pub(crate) const DISK_MB: u32 = 10 * 1_024;

const NO_IDS: &str = "this node does not run as root, or has too few user IDs (see `trousseau doctor`), so the image runs as a single user with read-only files: chown, su, gosu and health checks do not work";

/// A server's rights, limits and start settings. An update keeps any that it does not specify.
#[derive(Args, Debug, Default, Serialize, Deserialize)]
#[group(id = "server_options")]
pub struct Options {
    /// Expose the application's main port, or its port INNER, at this address. Add /udp for UDP, or
    /// /tls for TLS with the node's certificates. Addresses given in an update replace the existing
    /// ones. PORT and INNER can be ranges, such as 5000-5999.
    #[arg(long, value_name = "ADDRESS:PORT[:[CONTAINER:]INNER]")]
    listen: Vec<Listen>,
    /// Expose it at the web site address of a bucket with this name, including https, or only below
    /// PATH. TARGET is CONTAINER, PORT or CONTAINER:PORT; the default is its main port. Sites given in an
    /// update replace the existing ones.
    #[arg(long = "site", value_name = "NAME[/PATH][=TARGET]")]
    pub sites: Vec<Site>,
    /// Let it connect to that application by name, for example db:5432.
    #[arg(long = "use", value_name = "[CONTAINERS=]APPLICATION")]
    pub uses: Vec<String>,
    /// The values of `--bucket`, which `install` and `restore` each declare.
    #[arg(skip)]
    pub buckets: Vec<String>,
    /// The value of `--runtime`, which only `install` declares.
    #[arg(skip)]
    pub runtime: Option<Language>,
    /// Set by `apply`.
    #[arg(skip)]
    pub declared: Option<crate::Declared>,
    /// Let it connect to ports 443 and 80 of public addresses.
    #[arg(long)]
    internet: bool,
    /// The same for only these containers, for example web,cron.
    #[arg(long, value_name = "CONTAINERS", conflicts_with = "internet")]
    internet_for: Vec<String>,
    /// Let it connect to this port of this host, for example smtp.example.org:587. `*:25` means
    /// port 25 of any host on the internet. Add /udp for UDP.
    #[arg(long, value_name = "[CONTAINERS=]HOST:PORT", value_parser = host)]
    connect: Vec<String>,
    /// Let the users of these groups log in to it with OpenID Connect. Groups given in an update
    /// replace the existing ones. See docs/operations/single-sign-on.md.
    #[arg(long, value_name = "GROUP[,GROUP]", value_delimiter = ',')]
    #[serde(default)]
    pub(crate) login: Vec<String>,
    /// Where a login may return to: a path below its first site, or a complete URI. Can be
    /// repeated. The default is /oauth2/callback.
    #[arg(long, value_name = "PATH|URI")]
    #[serde(default)]
    pub(crate) login_redirect: Vec<String>,
    /// Let a client in a browser or on a phone complete a login with PKCE, without the secret.
    #[arg(long)]
    #[serde(default)]
    pub(crate) login_public: bool,
    /// Admit only the users of --login to its sites, and name them in the header Remote-User.
    #[arg(long)]
    #[serde(default)]
    pub(crate) require_login: bool,
    /// Undo --require-login, which opens its sites to all visitors.
    #[arg(long, conflicts_with = "require_login")]
    #[serde(default)]
    pub(crate) no_require_login: bool,
    /// With --require-login: admit all visitors to this path, and below it. Can be repeated.
    #[arg(long, value_name = "PATH")]
    #[serde(default)]
    pub(crate) login_exempt: Vec<String>,
    /// Let it list the users of these groups, and check their device passwords, with LDAP.
    #[arg(long, value_name = "GROUP[,GROUP]", value_delimiter = ',')]
    #[serde(default)]
    pub(crate) ldap: Vec<String>,
    /// Put all its containers into one network, with one loopback interface and one set of rights.
    #[arg(long)]
    shared_network: bool,
    /// Give each container its own network, as Docker does. This is the default of `app install`.
    #[arg(long, conflicts_with = "shared_network")]
    separate_networks: bool,
    /// Implied by the spelling `app install`. Without it, a new application shares one network,
    /// and a replicated one moves to this node for its update.
    #[arg(long, hide = true)]
    pub current_defaults: bool,
    /// Mount this directory of the host read-only as /folder.
    #[arg(long, value_name = "DIRECTORY")]
    folder: Option<String>,
    /// Make all clients appear to connect from 127.0.0.1.
    #[arg(long)]
    loopback_clients: bool,
    /// Its main port, for --site, --use and --listen. The default is the image's.
    #[arg(long, value_name = "[CONTAINER:]N", value_parser = crate::routes::service_and_port)]
    port: Option<(Option<String>, u16)>,
    /// Make this directory writable and persistent. The default is the image's volumes.
    #[arg(long, value_name = "DIRECTORY", value_parser = |text: &str| below_root(text).ok_or("expected an absolute path"))]
    keep: Vec<PathBuf>,
    /// Make this volume of a Compose file, or this directory of an image, a cache. A cache is not
    /// replicated or backed up, and is emptied at each start of the application.
    #[arg(long, value_name = "VOLUME")]
    #[serde(default)]
    cache: Vec<String>,
    /// Undo --cache.
    #[arg(long, value_name = "VOLUME")]
    #[serde(default)]
    no_cache: Vec<String>,
    /// Where a Compose file mounts this path of the host, or one below it, use this volume instead.
    /// `PATH=./FILE` uses a file or directory beside the Compose file.
    #[arg(long, value_name = "PATH=VOLUME", value_parser = compose::path_mapping)]
    map_path: Vec<(String, String)>,
    /// Set an environment variable, or a variable of a Compose file.
    #[arg(long, value_name = VARIABLE, value_parser = variable)]
    pub env: Vec<(String, String)>,
    /// Remove a variable that --env has set.
    #[arg(long, value_name = "NAME")]
    #[serde(default)]
    pub unset_env: Vec<String>,
    /// The user of an image's program. The default is the image's.
    #[arg(long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Run an image the same way as packages: as a single non-root user, with read-only files.
    #[arg(long)]
    single_user: bool,
    /// Socket activation, as in systemd: the listener is descriptor 3.
    #[arg(long)]
    activate: bool,
    /// Wait for its readiness notification, as in systemd.
    #[arg(long)]
    notify: bool,
    /// The signal that stops it. The default is the image's.
    #[arg(long, value_name = "SIGNAL", value_parser = |text: &str| signal(text).ok_or("expected a name such as SIGINT"))]
    stop: Option<i32>,
    /// Stop it after this time without a client, such as 90s, 5m or 2h. The next connection starts
    /// it. `never` turns this off.
    #[arg(long, value_name = "DURATION", value_parser = seconds_or_never)]
    idle: Option<u32>,
    /// Its memory limit. The default is 512MiB for each container.
    #[arg(long, value_name = "SIZE", value_parser = mebibytes(1..=u32::MAX))]
    memory: Option<u32>,
    /// Its limit on disk space, or the size of its volume. The default is 10GiB.
    #[arg(long, value_name = "SIZE", value_parser = mebibytes(1..=u32::MAX))]
    pub disk: Option<u32>,
    /// Its disk throughput limit per second, applied separately to reads and writes.
    #[arg(long, value_name = "SIZE", value_parser = mebibytes(1..=u32::MAX))]
    disk_rate: Option<u32>,
    /// Its share of CPU time under contention. The default is 100.
    #[arg(long, value_name = "WEIGHT", value_parser = number(1..=u32::MAX))]
    cpu: Option<u32>,
    /// Its limit on processes and threads. The default is 512 for each container.
    #[arg(long, value_name = "N", value_parser = number(1..=u32::MAX))]
    processes: Option<u32>,
    /// Where its data is stored. Each command defines these options itself, because clap drops the group
    /// of a struct that flattens another.
    #[arg(skip)]
    pub storage: StorageOptions,
    /// How long to wait until it is ready. The default is 60; it is 7 for an update, and 300 for a
    /// Compose file or an image with a health check.
    #[arg(long, value_name = "SECONDS", value_parser = number(1..=u32::MAX))]
    pub wait: Option<u32>,
    /// How long it must then run without a crash. Its clients wait meanwhile. The default is 15 for
    /// an update or a restore, and otherwise 0.
    #[arg(long, value_name = "SECONDS", value_parser = number(0..=u32::MAX))]
    pub watch: Option<u32>,
    /// Update it with a trial that restarts all containers, even unchanged ones.
    #[arg(long)]
    #[serde(default)]
    pub restart_all: bool,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub yes: bool,
    /// The command that starts it. The default is the image's.
    #[arg(last = true)]
    command: Vec<String>,
}

/// One installation.
#[derive(Debug)]
pub struct Installation {
    /// The new version. It inherits the options of the previous one.
    pub server: Server,
    /// `--yes`.
    pub is_confirmed: bool,
    /// `--wait`: the time in which the new version must become ready.
    pub wait: Option<Duration>,
    /// `--watch`: how long it must then run without a crash.
    pub watch: Option<Duration>,
    /// Where its data is to be stored.
    pub storage: StorageOptions,
    /// The values of `--bucket` in this command.
    pub named_buckets: Vec<String>,
    /// The buckets that the installation creates.
    pub new_buckets: BTreeSet<String>,
    /// Whether the server has no data yet.
    pub(crate) is_first: bool,
    /// The options that this command set explicitly.
    pub(crate) chosen: ExplicitOptions,
    /// Whether `--listen` was given.
    pub(crate) has_listen: bool,
    /// Whether an option requires single-user mode.
    pub(crate) needs_single_user: bool,
    /// `--cache` and `--no-cache`.
    pub(crate) caches: CacheOptions,
    /// `--map-path`.
    pub(crate) mapped_paths: Vec<(String, String)>,
    /// `--user`.
    pub(crate) user: Option<String>,
}

impl Installation {
    /// Decides whether the server consists of containers. `has_image` means that one of its sources
    /// is an image, and `has_ids` that the node has user IDs for containers. Returns a warning if
    /// the node cannot run the image as a container.
    ///
    /// # Errors
    /// The sources or options are incompatible with the server's data or this node.
    pub fn choose_sandbox(
        &mut self,
        has_image: bool,
        is_compose: bool,
        has_ids: bool,
    ) -> Result<Option<&'static str>, String> {
        let server = &mut self.server;
        let wants_containers = is_compose || (has_image && !self.needs_single_user);
        if is_compose && server.runtime.is_some() {
            return Err("a runtime comes from an image, packages or archives".into());
        }
        if !is_compose && !self.mapped_paths.is_empty() {
            return Err("--map-path applies only to a Compose file".into());
        }
        if is_compose && !has_ids {
            return Err("a Compose file needs a node that runs as root, with a range of user IDs for each application; see `trousseau doctor`".into());
        }
        if self.is_first && wants_containers && has_ids {
            server.containers = Some(Containers {
                is_compose,
                ..Containers::default()
            });
        }
        if server.containers.as_ref().is_some_and(|one| one.is_compose) != is_compose {
            let was = if is_compose { "was not" } else { "was" };
            return Err(format!(
                "{} {was} installed from a Compose file, so its data would not be found; choose another --name",
                server.name
            ));
        }
        let start = &server.start;
        let has_start = !start.command.is_empty() || !start.kept.is_empty() || start.stop.is_some();
        match &mut server.containers {
            Some(_) if self.needs_single_user => {
                Err("--single-user, --activate and --notify do not apply to containers".into())
            }
            Some(_) if is_compose && (has_start || self.user.is_some()) => {
                Err("--keep, --stop, --user and a command do not apply to a Compose file; edit the file".into())
            }
            Some(containers) => {
                containers.user = self.user.take().or(containers.user.take());
                containers.mapped_paths.extend(self.mapped_paths.drain(..));
                self.caches.apply(containers).map_err(|error| error.to_string())?;
                containers.chosen.memory |= self.chosen.memory;
                containers.chosen.processes |= self.chosen.processes;
                containers.chosen.port |= self.chosen.port;
                Ok(None)
            }
            None if !self.caches.is_empty() => Err("--cache applies only to containers".into()),
            None if self.user.is_some() => Err("--user applies only to an image that runs as a container".into()),
            None => Ok((wants_containers && !has_ids).then_some(NO_IDS)),
        }
    }
}

impl Options {
    /// Makes the path of `--folder` canonical. The parser does not, because it also runs in a
    /// service without a file system.
    ///
    /// # Errors
    /// It is not a directory.
    pub fn resolve_folder(&mut self) -> Result<(), String> {
        self.folder = self.folder.as_deref().map(folder).transpose()?;
        Ok(())
    }

    /// Whether only the spelling `install` gives the server `name` a shared network.
    pub fn implies_shared_network(&self, name: &str, installed: &[Server]) -> bool {
        !(self.current_defaults
            || self.shared_network
            || self.separate_networks
            || is_installed(name, installed))
    }

    /// The installation or update of the server `name`.
    ///
    /// # Errors
    /// A usage error.
    pub fn install(self, name: &str, installed: &[Server]) -> Result<Installation, String> {
        let mut server = next_version(name, installed)?;
        if !is_installed(name, installed) {
            server.shared_network = !self.current_defaults;
            server.forwards_ports = true;
        }
        let Some(declared) = &self.declared else {
            return self.apply(server, installed);
        };
        let before = server.clone();
        server.reset_options();
        server.archives_digest = declared.archives_digest.clone();
        let mut installation = self.apply(server, installed)?;
        let server = &mut installation.server;
        // A declaration sorts the listeners, and another order would restart all containers.
        if server.listen.len() == before.listen.len()
            && before.listen.iter().all(|one| server.listen.contains(one))
        {
            server.listen.clone_from(&before.listen);
        }
        // Stating the same listeners again must not open them on the router.
        server.forwards_ports &=
            before.forwards_ports || server.listen.iter().any(|one| !before.listen.contains(one));
        Ok(installation)
    }

    /// The installation of a server from a backup. A server that is already installed keeps its
    /// current rights and limits.
    ///
    /// # Errors
    /// A usage error.
    pub fn restore(
        self,
        name: &str,
        saved: Server,
        installed: &[Server],
    ) -> Result<Installation, String> {
        saved
            .check_architecture()
            .map_err(|why| format!("cannot restore {name} here: {why}"))?;
        let (next, start) = (next_version(name, installed)?, saved.start.clone());
        let server = match is_installed(name, installed) {
            true => Server {
                port: saved.port,
                port_service: saved.port_service,
                has_no_image: saved.has_no_image,
                start: saved.start,
                sources: saved.sources,
                recipe: saved.recipe.map(|mut recipe| {
                    // The options stay, and so does the record of who has chosen them.
                    if let Some(own) = next.recipe.clone() {
                        (recipe.overridden, recipe.baseline) = (own.overridden, own.baseline);
                    }
                    recipe
                }),
                archives_digest: saved.archives_digest,
                architecture: saved.architecture,
                containers: saved.containers,
                login: Login {
                    // The restored data may have a copy of it.
                    secret: saved.login.secret.or(next.login.secret.clone()),
                    ..next.login.clone()
                },
                // Its programs may rely on it.
                shared_network: saved.shared_network || next.shared_network,
                ..next
            },
            false => Server {
                name: next.name,
                version: next.version,
                user: next.user,
                volume: next.volume,
                ..saved.next()
            },
        };
        let is_start_changed = self.user.is_some()
            || self.single_user
            || !self.map_path.is_empty()
            || !self.cache.is_empty()
            || !self.no_cache.is_empty();
        let installation = self.apply(server, installed)?;
        match installation.server.start == start && !is_start_changed {
            true => Ok(installation),
            false => Err("a restore changes only rights and limits".into()),
        }
    }

    fn apply(self, mut server: Server, installed: &[Server]) -> Result<Installation, String> {
        // The options may have arrived in a message instead of through their parsers.
        let is_plain =
            |path: &PathBuf| below_root(format!("/{}", path.display())).as_ref() == Some(path);
        if !self.keep.iter().all(is_plain) || self.connect.iter().any(|one| host(one).is_err()) {
            return Err("--keep or --connect is invalid".into());
        }
        let has_site = !self.sites.is_empty() || !server.sites.is_empty();
        let granted = server.login.grant(&self, has_site);
        granted.map_err(|error| error.to_string())?;
        let is_first = !installed
            .iter()
            .any(|one| one.name == server.name && !one.is_deleted());
        if self.runtime.is_some() && server.runtime.is_none() {
            if is_installed(&server.name, installed) {
                return Err(format!(
                    "{} is the name of an application; uninstall it first",
                    server.name
                ));
            }
            server.containers = None;
        }
        server.runtime = server.runtime.or(self.runtime);
        let has_listen = !self.listen.is_empty() || self.declared.is_some_and(|one| one.has_listen);
        if has_listen {
            server.listen = self.listen;
        }
        let internet = if self.internet {
            vec![outgoing::ALL.into()]
        } else {
            self.internet_for
        };
        let granted = server.grant(&internet, &self.connect, &self.uses, &self.buckets);
        granted.map_err(|conflict| conflict.to_string())?;
        server.shared_network =
            (server.shared_network || self.shared_network) && !self.separate_networks;
        server.forwards_ports = (server.forwards_ports || has_listen) && !server.shared_network;
        if !self.sites.is_empty() {
            server.sites = self.sites;
        }
        let is_new =
            |path: &String| server.folder.as_deref().map(Path::new) != Some(Path::new(path));
        server.folder = self.folder.filter(is_new).or(server.folder);
        server.loopback_clients |= self.loopback_clients;
        if let Some((service, port)) = self.port.clone() {
            (server.port_service, server.port) = (service, Some(port));
        }
        server.idle_s = self.idle.unwrap_or(server.idle_s);
        server.memory_mb = self.memory.unwrap_or(server.memory_mb);
        server.disk_mb = self.disk.unwrap_or(server.disk_mb);
        server.disk_mb_per_s = self.disk_rate.or(server.disk_mb_per_s);
        server.cpu_weight = self.cpu.or(server.cpu_weight);
        server.processes = self.processes.or(server.processes);
        let start = &mut server.start;
        start.kept.extend(self.keep);
        for name in self.unset_env {
            let removed = start.environment.remove(&name);
            removed.ok_or(format!("--unset-env {name}: --env has not set it"))?;
        }
        start.environment.extend(self.env);
        start.activate |= self.activate;
        start.notify |= self.notify;
        start.stop = self.stop.or(start.stop);
        if !self.command.is_empty() {
            start.command = self.command;
        }
        if let Some(name) = server
            .uses
            .iter()
            .find(|name| !is_installed(name, installed))
        {
            return Err(format!("--use {name}: install this application first"));
        }
        server.check_runtime()?;
        if self.storage.local && server.volume.take().is_some() {
            (server.user, server.files_hash) = (next_user(installed), None);
            server.stored_images.clear();
        }
        Ok(Installation {
            is_first,
            named_buckets: outgoing::bucket_names(&self.buckets),
            new_buckets: BTreeSet::new(),
            storage: self.storage,
            chosen: ExplicitOptions {
                memory: self.memory.is_some(),
                processes: self.processes.is_some(),
                port: self.port.is_some(),
            },
            has_listen,
            needs_single_user: self.single_user
                || self.activate
                || self.notify
                || server.runtime.is_some(),
            caches: CacheOptions {
                cache: self.cache,
                no_cache: self.no_cache,
            },
            mapped_paths: self.map_path,
            user: self.user,
            server,
            is_confirmed: self.yes,
            wait: self.wait.map(|seconds| Duration::from_secs(seconds.into())),
            watch: self
                .watch
                .map(|seconds| Duration::from_secs(seconds.into())),
        })
    }
}

fn is_installed(name: &str, installed: &[Server]) -> bool {
    let mut installed = installed.iter();
    installed.any(|one| one.name == name && one.state == State::Serves)
}

pub(crate) fn is_server_name(name: &str) -> bool {
    protocol::functions::is_function_name(name)
        && name.len() <= NAME_BYTES_MAX
        && ![server_init::S3_HOST, "localhost"].contains(&name)
}

/// The user number of a new server whose data is on this node.
fn next_user(installed: &[Server]) -> u16 {
    let users = installed
        .iter()
        .map(|one| one.user)
        .filter(|user| !REPLICATED_USERS.contains(user));
    users
        .map(|user| user.saturating_add(1))
        .fold(manifests::FIRST_SERVER_USER, u16::max)
}

fn next_version(name: &str, installed: &[Server]) -> Result<Server, String> {
    if !is_server_name(name) {
        return Err(format!(
            "--name {name}: use up to {NAME_BYTES_MAX} of a-z, 0-9 and '-', beginning with a letter; s3 and localhost are reserved"
        ));
    }
    let user = next_user(installed);
    let new = Server {
        name: name.into(),
        user,
        state: State::Stopped,
        ..Server::default()
    };
    let mut server = installed
        .iter()
        .find(|one| one.name == name)
        .cloned()
        .unwrap_or(new);
    if server.state == State::Stopped {
        // A volume keeps its size.
        (server.memory_mb, server.disk_mb) = (
            MEMORY_MB,
            server
                .volume
                .filter(|_| !server.is_deleted())
                .map_or(DISK_MB, |_| server.disk_mb),
        );
        server.loopback_clients = false;
    }
    Ok(server.next())
}

fn folder(text: &str) -> Result<String, String> {
    let path = Path::new(text).canonicalize().ok();
    let path = path.filter(|path| path.is_dir());
    let path = path.and_then(|path| path.into_os_string().into_string().ok());
    path.ok_or_else(|| format!("--folder: {text:?}: expected a directory"))
}

pub(crate) fn seconds_or_never(text: &str) -> Result<u32, &'static str> {
    let seconds = match text.strip_suffix('s') {
        _ if text == "never" => return Ok(0),
        Some(number) => number.parse().ok(),
        None => protocol::units::duration_ms(text).and_then(|ms| (ms / 1_000).try_into().ok()),
    };
    let seconds = seconds.filter(|seconds| *seconds > 0);
    seconds.ok_or("expected a duration such as 90s, 5m or 2h, or `never`")
}
