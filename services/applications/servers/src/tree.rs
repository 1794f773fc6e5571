//! A server's root filesystem (its *tree*), which the unpacker builds.

use crate::Server;
use crate::installed::at;
use crate::routes::ServicePorts;
use container_spec::Port;
use containers::{START_FILE, Start};
use file_trees::remove;
use sandbox_profiles::SERVER_VOLUME;
use server_init::CONTROL_DIR;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Unpacks `files` into the new directory `tree`. Returns the server with its port.
/// `notice` gets text for the operator.
///
/// # Errors
/// A file cannot be unpacked, or neither the operator nor the image specifies the port or command.
pub fn unpack(
    files: &[PathBuf],
    tree: &Path,
    mut server: Server,
    notice: fn(&str),
) -> Result<Server, String> {
    let mut start = server.start.clone();
    start.environment = server
        .granted_environment()
        .chain(start.environment)
        .collect();
    let program = unpacker::Program {
        name: server.name.clone(),
        start,
        runtime: server.runtime,
    };
    let unpacked = unpacker::unpack(files, tree, unpacker::Purpose::Program(program));
    let image = unpacked.map_err(|error| error.to_string())?.config;
    // Only the installer may write the rights there, even if the job was compromised.
    remove(&tree.join(CONTROL_DIR)).map_err(at(tree))?;
    server.has_no_image = image.is_none();
    if server.runtime.is_some() {
        return Ok(server);
    }
    let image = image.unwrap_or_default();
    server.choose_port(&image.ports, notice);
    if server.port.is_none() {
        return Err("specify the port that the program listens on: --port N".into());
    }
    if server.start.command.is_empty() && image.command_line().is_empty() {
        return Err("specify the command after the options: -- COMMAND".into());
    }
    Ok(server)
}

impl Server {
    /// Chooses a default main port for a single-program server: the target of its first site or
    /// listener if nothing else needs one, otherwise the lowest port that its image exposes.
    pub(crate) fn choose_port(&mut self, exposed: &BTreeSet<Port>, notice: fn(&str)) {
        if self.port.is_some() {
            return;
        }
        let tcp = |port: Port| (!port.is_udp).then_some(port.number);
        let has_clients = !self.listen.is_empty() || !self.sites.is_empty();
        if has_clients && !self.needs_main_port() && self.sites.iter().all(|one| one.port.is_some())
        {
            let of_listener = self
                .listen
                .iter()
                .find_map(|one| tcp(one.inner(None)?).filter(|_| !one.is_range()));
            self.port = self.sites.iter().find_map(|one| one.port).or(of_listener);
            return;
        }
        let exposed = Vec::from_iter(exposed.iter().copied().filter_map(tcp));
        self.port = exposed.first().copied();
        if let [lowest, _, ..] = exposed.as_slice() {
            notice(&format!(
                "The image exposes the ports {exposed:?}. Using {lowest}; --port chooses another.\n"
            ));
        }
    }

    pub(crate) fn needs_main_port(&self) -> bool {
        self.sites.iter().any(crate::Site::uses_main_port)
            || self.listen.iter().any(|one| one.inner(None).is_none())
    }
}

/// Records the ports of containers that release 0.3 has installed in `tree`.
///
/// # Errors
/// `tree` is not the root filesystem of containers.
pub fn record_service_ports(tree: &Path, server: &mut Server) -> io::Result<()> {
    let Some(recorded) = server
        .containers
        .as_mut()
        .filter(|all| all.service_ports.is_empty())
    else {
        return Ok(());
    };
    let bytes = fs::read(tree.join(containers::APPLICATION_FILE))?;
    let application: containers::Application = serde_json::from_slice(&bytes)?;
    let mut project = compose::Project::default();
    for (name, installed) in application.containers {
        project.containers.insert(name, installed.container);
    }
    let all = project.containers.iter();
    recorded.service_ports = all
        .filter_map(|(name, one)| ServicePorts::of(name, one, &project))
        .collect();
    Ok(())
}

/// Updates a restored root filesystem with this version's access key and login variables.
///
/// # Errors
/// `tree` is not a server's root filesystem.
pub fn update_access_key(tree: &Path, server: &Server) -> Result<(), String> {
    let file = tree.join(match server.containers {
        Some(_) => containers::APPLICATION_FILE,
        None => START_FILE.trim_start_matches('/'),
    });
    let update = || {
        remove(&tree.join(CONTROL_DIR))?;
        if !file.symlink_metadata()?.is_file() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        if server.containers.is_some() {
            let mut application: containers::Application =
                serde_json::from_slice(&fs::read(&file)?)?;
            application.environment = server.s3_environment().collect();
            application.key_holders = server.key_holders();
            server.renew_login_variables(&mut application);
            return fs::write(&file, serde_json::to_vec(&application)?);
        }
        let mut start: Start = serde_json::from_slice(&fs::read(&file)?)?;
        start.environment.extend(server.granted_environment());
        fs::write(&file, serde_json::to_vec(&start)?)
    };
    update().map_err(at(&file))
}

/// Makes the containers of a replicated server keep their volumes on its replicated volume.
///
/// # Errors
/// `tree` cannot be written.
pub fn add_volume_mount_point(tree: &Path, server: &Server) -> Result<(), String> {
    let mount_point = tree.join(SERVER_VOLUME.to_string_lossy().trim_start_matches('/'));
    match server.volume.is_some() && server.containers.is_some() {
        true => fs::create_dir_all(&mount_point).map_err(at(&mount_point)),
        false => Ok(()),
    }
}
