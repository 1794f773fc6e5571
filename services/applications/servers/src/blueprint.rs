//! A server's container definitions before their images are resolved, and the root filesystem built
//! from them.

mod differences;
mod project;

pub use project::project_file;

use crate::images::{ImageJob, volume_at};
use crate::installed::at;
use crate::manifest::PROCESSES;
use crate::options::MEMORY_MB;
use crate::routes::{LISTENERS_MAX, RouteError, ServicePorts};
use crate::{Installation, Listen, Server};
use container_spec::{Condition, Container, Mount, Port, PublishedPort, Restart, Source};
use containers::{APPLICATION_FILE, Application, IMAGES, Installed, STOP_TIMEOUT_MS};
use manifests::Limits;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The extra shutdown time for a server's init, on top of its containers' stop timeouts.
const STOP_MARGIN_S: u64 = 2;

/// The container definitions from a Compose file, or from the options for a single image.
pub struct Blueprint {
    project: compose::Project,
    /// The directory of the Compose file.
    directory: Option<project::Directory>,
}

impl Blueprint {
    /// One container with the options of `server`. Its volumes use the same data directory layout
    /// as a server installed from packages.
    pub fn of_image(server: &Server) -> Self {
        let start = &server.start;
        let kept = start.kept.iter().filter(|path| !path.starts_with("data"));
        let kept = BTreeSet::from_iter(kept.map(|path| path.display().to_string()));
        let kept = kept
            .into_iter()
            .map(|path| volume_at(&format!("/{path}"), path));
        let mut container = Container {
            image: server.sources.join(" "),
            entrypoint: Some(start.command.clone()).filter(|command_line| !command_line.is_empty()),
            environment: start.environment.clone(),
            user: server.containers.as_ref().and_then(|all| all.user.clone()),
            mounts: kept.chain([volume_at("/data", String::new())]).collect(),
            stop_signal: start.stop.map(|number| number.to_string()),
            ..Container::default()
        };
        crate::caches::mount_directories(server, &mut container.mounts);
        let project = compose::Project {
            containers: [(server.name.clone(), container)].into(),
            ..compose::Project::default()
        };
        Self {
            project,
            directory: None,
        }
    }

    /// Reads a Compose file, and adds the generated passwords to `server`. `find` returns a
    /// readable path for the result of [`project_file`]. `name` is the operator's path of `file`.
    ///
    /// # Errors
    /// The file is invalid, or needs access to the host.
    pub fn of_compose(
        file: &Path,
        name: &Path,
        server: &mut Server,
        site_url: Option<String>,
        find: &dyn Fn(&str) -> std::io::Result<Option<PathBuf>>,
    ) -> Result<Self, String> {
        let (mut project, files) = project::read(file, name, server, site_url, find)?;
        if let Some(containers) = &mut server.containers {
            crate::caches::mark_volumes(containers, &mut project)
                .map_err(|error| error.to_string())?;
            containers.generated.extend(project.generated.clone());
            containers.files = files.keys().cloned().collect();
        }
        let directory = Some(files);
        Ok(Self { project, directory })
    }

    /// One warning for each part of the Compose file that has no effect or a limited one.
    pub fn warnings(&self) -> &[String] {
        &self.project.warnings
    }

    /// Applies the Compose file's ports and limits to an installation, unless the operator has
    /// overridden them.
    pub fn request_rights(&self, installation: &mut Installation) {
        if self.directory.is_none() {
            return;
        }
        let (project, server) = (&self.project, &mut installation.server);
        // Single ports work with `--idle` and with release 0.3, so ranges are kept only if necessary.
        let published: BTreeSet<_> = match project.published_ports().count() <= LISTENERS_MAX {
            true => project.published_ports().collect(),
            false => project.published.values().flatten().copied().collect(),
        };
        let single = published.iter().filter(|one| one.count == 1);
        let tcp = BTreeSet::from_iter(single.filter_map(|one| tcp_number(one.inner)));
        let only = tcp.first().copied().filter(|_| tcp.len() == 1);
        let chosen = server
            .containers
            .as_ref()
            .map(|all| all.chosen)
            .unwrap_or_default();
        if !chosen.port {
            let needs_port = server.has_separate_networks() && server.needs_main_port();
            let front = self.published_front_port().filter(|_| needs_port);
            server.port = project.web_port.or(only).or(front);
        }
        let count = project.containers.len() as u32;
        if !chosen.processes {
            server.processes = Some(PROCESSES * count);
        }
        if !chosen.memory {
            let mb = |name| {
                project
                    .memory_bytes
                    .get(name)
                    .map(|bytes| bytes.div_ceil(1 << 20))
            };
            let each = project
                .containers
                .keys()
                .map(|name| mb(name).unwrap_or(MEMORY_MB.into()));
            server.memory_mb = each.sum::<u64>().try_into().unwrap_or(u32::MAX);
        }
        let Some(containers) = &mut server.containers else {
            return;
        };
        containers.drops_capabilities = project
            .containers
            .values()
            .any(|one| !one.privileges.dropped.is_empty());
        containers.names = project.containers.keys().cloned().collect();
        containers.topology = Some(containers::network::Topology::of(project.containers.iter()));
        let all = project.containers.iter();
        containers.service_ports = all
            .filter_map(|(name, one)| ServicePorts::of(name, one, project))
            .collect();
        let previous = std::mem::replace(&mut containers.published, published.clone());
        if !installation.has_listen {
            // A changed range must not reopen a port that the operator has closed or moved.
            let is_open = |port: &PublishedPort| {
                server
                    .listen
                    .iter()
                    .any(|one| one.range.contains(Listen::from(*port).range.first))
            };
            let closed = previous
                .iter()
                .flat_map(|one| one.ports())
                .filter(|port| !is_open(port));
            let closed = BTreeSet::from_iter(closed);
            let removed = Vec::from_iter(
                previous
                    .difference(&published)
                    .map(|one| Listen::from(*one)),
            );
            server.listen.retain(|one| !removed.contains(one));
            let new = published.difference(&previous).copied();
            let new = new.filter(|one| !one.ports().any(|port| closed.contains(&port)));
            let new = Vec::from_iter(new.map(Listen::from).filter(|one| !server.has_site_at(one)));
            server.listen.extend(new);
        }
    }

    /// Builds the root filesystem of `server`. `unpack` must set each job's image files, and then
    /// run the job. Returns whether a container has a health check.
    ///
    /// # Errors
    /// A file cannot be copied or unpacked, or the main port is ambiguous.
    pub fn build(
        &self,
        tree: &Path,
        server: &mut Server,
        notice: fn(&str),
        unpack: impl Fn(ImageJob) -> Result<BTreeMap<String, Installed>, String>,
    ) -> Result<bool, String> {
        rustix::process::umask(0o022.into());
        let created =
            fs::create_dir_all(tree.join(IMAGES)).and_then(|()| unpacker::add_mount_points(tree));
        created.map_err(at(tree))?;
        if let Some(directory) = &self.directory {
            project::copy_files(&self.project, directory, tree, server)?;
        }
        let mut application = Application::default();
        application.environment.extend(server.s3_environment());
        application.key_holders = server.key_holders();
        application.login_variables = server.login_environment();
        for (number, image) in self.images().into_iter().enumerate() {
            let users = self
                .project
                .containers
                .iter()
                .filter(|(_, one)| one.image == image);
            application.containers.extend(unpack(ImageJob {
                image: image.into(),
                files: Vec::new(),
                name_in_file: None,
                kept: None,
                is_pulled: false,
                number,
                directory: tree.join(IMAGES).join(number.to_string()),
                first_id: server.first_id(),
                is_compose: self.directory.is_some(),
                containers: users
                    .map(|(name, one)| (name.clone(), self.adapt(name, one, server)))
                    .collect(),
            })?);
        }
        self.describe(&application, server, notice)?;
        let file = tree.join(APPLICATION_FILE);
        let text = serde_json::to_vec(&application).map_err(|error| error.to_string())?;
        fs::write(&file, text).map_err(at(&file))?;
        let mut checks = application
            .containers
            .values()
            .map(|one| &one.container.health_check);
        Ok(checks.any(|check| check.command.is_some()))
    }

    /// The images of its containers, as the operator wrote them.
    pub fn images(&self) -> BTreeSet<&str> {
        let containers = self.project.containers.values();
        containers.map(|one| one.image.as_str()).collect()
    }

    /// Checks the ports as far as the Compose file declares them. Returns false if the main port
    /// depends on the images.
    ///
    /// # Errors
    /// Several ports or services could get the same clients.
    pub fn check_declared_ports(&self, server: &Server) -> Result<bool, RouteError> {
        let mut server = server.clone();
        if self.directory.is_none() {
            return Ok(true);
        }
        let needs_images = server.port.is_none() && server.needs_main_port();
        if needs_images {
            match self.front_ports(self.project.containers.iter()) {
                several if several.len() > 1 => return Err(RouteError::ChooseMainPort(several)),
                ports => server.port = ports.first().copied(),
            }
        }
        // An image's port can take precedence over those of dependencies.
        let is_front = |name: &String| self.conditions_on(name).is_empty();
        match server.routes() {
            Err(why) if matches!(&why, RouteError::Ambiguous { services, .. } if services.iter().any(is_front)) => {
                Err(why)
            }
            _ => Ok(!needs_images),
        }
    }

    /// The TCP ports of the services on which no other depends.
    fn front_ports<'a>(&self, all: impl Iterator<Item = (&'a String, &'a Container)>) -> Vec<u16> {
        let fronts = all.filter(|(name, _)| self.conditions_on(name).is_empty());
        let ports = fronts.flat_map(|(_, one)| one.ports.iter().copied());
        Vec::from_iter(BTreeSet::from_iter(ports.filter_map(tcp_number)))
    }

    /// The only TCP port that is published by a service on which no other depends.
    fn published_front_port(&self) -> Option<u16> {
        let fronts = self
            .project
            .published
            .iter()
            .filter(|(name, _)| self.conditions_on(name).is_empty());
        let ports = fronts.flat_map(|(_, all)| all).flat_map(|one| one.ports());
        let ports = BTreeSet::from_iter(ports.filter_map(|one| tcp_number(one.inner)));
        ports.first().copied().filter(|_| ports.len() == 1)
    }

    fn conditions_on(&self, name: &str) -> Vec<Condition> {
        let containers = self.project.containers.values();
        containers
            .filter_map(|other| other.depends_on.get(name).copied())
            .collect()
    }

    fn adapt(&self, name: &str, container: &Container, server: &Server) -> Container {
        let mut container = container.clone();
        server.add_login_variables(&mut container.environment);
        // A job that restarts after succeeding would never complete.
        if container.restart == Restart::Always
            && self.conditions_on(name).contains(&Condition::Completed)
        {
            container.restart = Restart::OnFailure;
        }
        if self.directory.is_none() {
            container.mounts.push(Mount {
                target: "/folder".into(),
                source: Source::Folder,
                is_read_only: true,
            });
        }
        container
    }

    /// Records the container details that the manifest of `server` depends on.
    fn describe(
        &self,
        application: &Application,
        server: &mut Server,
        notice: fn(&str),
    ) -> Result<(), String> {
        let all = || {
            application
                .containers
                .iter()
                .map(|(name, one)| (name, &one.container))
        };
        let ports = BTreeSet::from_iter(all().flat_map(|(_, one)| one.ports.iter().copied()));
        if self.directory.is_none() {
            server.choose_port(&ports, notice);
        } else if server.port.is_none() && server.needs_main_port() {
            match self.front_ports(application.definitions()).as_slice() {
                [only] => server.port = Some(*only),
                several => return Err(RouteError::ChooseMainPort(several.into()).to_string()),
            }
        }
        let stop_ms = all().map(|(_, one)| one.stop_timeout_ms.unwrap_or(STOP_TIMEOUT_MS));
        let stop_s = stop_ms.fold(0, u64::saturating_add).div_ceil(1_000) + STOP_MARGIN_S;
        if let Some(containers) = &mut server.containers {
            containers.names = application.containers.keys().cloned().collect();
            server
                .run_state
                .stopped
                .retain(|name| containers.names.contains(name));
            containers.has_extended_policy =
                all().any(|(_, one)| one.schedule.is_some() || one.restarts_when_unhealthy);
            containers.service_ports = all()
                .filter_map(|(name, one)| ServicePorts::of(name, one, &self.project))
                .collect();
            containers.ports = ports.into_iter().filter_map(tcp_number).collect();
            containers.stop_timeout_s = stop_s.min(Limits::STOP_TIMEOUT_S_MAX.into()) as u8;
        }
        Ok(())
    }
}

fn tcp_number(port: Port) -> Option<u16> {
    (!port.is_udp).then_some(port.number)
}
