//! Builds a server's root filesystem (its *tree*), including the files that its sandbox and init
//! need.

use crate::installed::at;
use crate::options::{below_root, signal};
use crate::{Server, script_runtime};
use container_spec::Port;
use file_trees::remove;
use nix::sched::{CloneFlags, unshare};
use sandbox_profiles::{SERVER_DEVICES, SERVER_DIRECTORIES, SERVER_FOLDER, SERVER_VOLUME};
use serde_json::Value;
use server_init::{CONTROL_DIR, INITIAL, START_FILE, Start};
use std::collections::BTreeSet;
use std::ffi::{CStr, OsStr};
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use unpacker::archives::{self, UnpackOptions};

pub(crate) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const ACCOUNTS_BYTES_MAX: u64 = 4 << 20;

/// Unpacks `files` into the new directory `tree`. Returns the server with its port.
///
/// This permanently chroots the process into `tree`, so that no path or link in an archive can
/// escape. The process must be single-threaded.
///
/// # Errors
/// A file cannot be unpacked, or neither the operator nor the image specifies the port or command.
pub fn unpack(files: &[PathBuf], tree: &Path, mut server: Server) -> Result<Server, String> {
    let image = fill(files, tree, UnpackOptions::default())?;
    server.has_no_image = image.is_none();
    let image = image.unwrap_or_default();
    let start = start_of(&server, &image);
    if let Some(language) = server.runtime {
        script_runtime::describe(language, &server.start.command, &start)?;
        let without_data = Start {
            kept: Vec::new(),
            ..start
        };
        return complete(&server.name, &without_data)
            .map(|()| server)
            .map_err(at(tree));
    }
    server.choose_port(&exposed_ports(&image));
    if server.port.is_none() {
        return Err("specify the port that the program listens on: --port N".into());
    }
    if start.command.is_empty() {
        return Err("specify the command after the options: -- COMMAND".into());
    }
    complete(&server.name, &start).map_err(at(tree))?;
    Ok(server)
}

/// Unpacks an archive with a Compose file into the new `directory`, as [`unpack`] does.
///
/// # Errors
/// The archive cannot be unpacked.
pub fn unpack_project(file: PathBuf, directory: &Path) -> Result<(), String> {
    fill(&[file], directory, UnpackOptions::default()).map(drop)
}

/// Unpacks `files` in this order into the new directory `tree`, and chroots this process into it.
/// Returns the configuration of the last image.
pub(crate) fn fill(
    files: &[PathBuf],
    tree: &Path,
    options: UnpackOptions<'_>,
) -> Result<Option<Value>, String> {
    let opened: Result<Vec<_>, _> = files
        .iter()
        .map(|path| File::open(path).map_err(at(path)))
        .collect();
    let (opened, mut image) = (opened?, None);
    enter(tree).map_err(at(tree))?;
    for (file, path) in opened.iter().zip(files) {
        image = archives::unpack(file, options).map_err(at(path))?.or(image);
    }
    Ok(image)
}

/// The ports of an image's `EXPOSE`.
pub(crate) fn exposed_ports(image: &Value) -> BTreeSet<Port> {
    let parse = |text: &String| {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (number, is_udp) = (number.parse().ok()?, protocol == "udp");
        Some(Port { number, is_udp })
    };
    string_list(image, "ExposedPorts")
        .iter()
        .filter_map(parse)
        .collect()
}

impl Server {
    /// Chooses a default main port for a single-program server: the first `--listen` target if
    /// nothing else needs a main port, otherwise the lowest port that its image exposes.
    pub(crate) fn choose_port(&mut self, exposed: &BTreeSet<Port>) {
        if self.port.is_some() {
            return;
        }
        let tcp = |port: Port| (!port.is_udp).then_some(port.number);
        if !self.listen.is_empty() && !self.needs_main_port() {
            self.port = self.listen.iter().find_map(|one| tcp(one.inner(None)?));
            return;
        }
        let exposed = Vec::from_iter(exposed.iter().copied().filter_map(tcp));
        self.port = exposed.first().copied();
        if let [lowest, _, ..] = exposed.as_slice() {
            eprintln!(
                "The image exposes the ports {exposed:?}. Using {lowest}; --port chooses another."
            );
        }
    }

    pub(crate) fn needs_main_port(&self) -> bool {
        self.site.is_some() || self.listen.iter().any(|one| one.inner(None).is_none())
    }
}

/// Updates a restored root filesystem with this version's access key.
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
            return fs::write(&file, serde_json::to_vec(&application)?);
        }
        let mut start: Start = serde_json::from_slice(&fs::read(&file)?)?;
        start.environment.extend(server.s3_environment());
        fs::write(&file, serde_json::to_vec(&start)?)
    };
    update().map_err(at(&file))
}

fn enter(tree: &Path) -> io::Result<()> {
    rustix::process::umask(0o022.into());
    fs::create_dir(tree)?;
    std::env::set_current_dir(tree)?;
    if !rustix::process::geteuid().is_root() {
        unshare(CloneFlags::CLONE_NEWUSER)?;
    }
    std::os::unix::fs::chroot(".")
}

/// A field of an image's configuration: a string, a list, or the keys of an object.
pub(crate) fn string_list(image: &Value, field: &str) -> Vec<String> {
    match image.get(field) {
        Some(Value::String(text)) if !text.is_empty() => vec![text.clone()],
        Some(Value::Array(list)) => list
            .iter()
            .filter_map(|one| Some(one.as_str()?.into()))
            .collect(),
        Some(Value::Object(object)) => object.keys().cloned().collect(),
        _ => Vec::new(),
    }
}

/// The operator's start settings, with defaults from the image.
fn start_of(server: &Server, image: &Value) -> Start {
    let mut start = server.start.clone();
    if start.command.is_empty() {
        start.command = [string_list(image, "Entrypoint"), string_list(image, "Cmd")].concat();
    }
    let variables = string_list(image, "Env");
    let variables = variables.iter().filter_map(|one| one.split_once('='));
    let variables = [("PATH", PATH), ("HOME", "/data")]
        .into_iter()
        .chain(variables);
    let variables = variables.map(|(name, value)| (name.into(), value.into()));
    start.environment = variables
        .chain(server.s3_environment())
        .chain(start.environment)
        .collect();
    start.directory = string_list(image, "WorkingDir").pop().map(PathBuf::from);
    start.stop = start
        .stop
        .or_else(|| signal(string_list(image, "StopSignal").first()?));
    start.kept.extend(
        string_list(image, "Volumes")
            .iter()
            .filter_map(|path| below_root(path)),
    );
    // The mounts are already writable, and so is everything below a kept directory.
    start.kept.retain(|kept| {
        let resolved = Path::new("/").join(kept);
        let resolved = resolved.canonicalize().unwrap_or(resolved);
        !SERVER_DIRECTORIES
            .iter()
            .any(|mount| resolved.starts_with(path(mount)))
    });
    start.kept.sort();
    start.kept.dedup_by(|inner, outer| inner.starts_with(outer));
    start
}

fn complete(name: &str, start: &Start) -> io::Result<()> {
    fs::create_dir_all("/etc")?;
    // The first line with a given id takes precedence, and the server's user and group have id 1.
    let prepend = |file, line: String| accounts(file).map(|text| (file, line + &text));
    for (file, text) in [
        prepend("/etc/passwd", format!("{name}:x:1:1::/data:/bin/sh\n"))?,
        prepend("/etc/group", format!("{name}:x:1:\n"))?,
        ("/etc/hosts", format!("127.0.0.1 localhost {name}\n")),
        (
            "/etc/resolv.conf",
            "nameserver 127.0.0.1\nsearch .\n".into(),
        ),
        (START_FILE, serde_json::to_string(start)?),
    ] {
        remove(file.as_ref())?;
        fs::write(file, text)?;
    }
    remove(INITIAL.as_ref()).and(remove(CONTROL_DIR.as_ref()))?;
    move_to_initial("run".as_ref())?;
    for kept in &start.kept {
        move_to_initial(kept)?;
        symlink(Path::new("/data").join(kept), kept)?;
    }
    // Checked after the moves, because a symlink in the image can alias this path.
    if Path::new(CONTROL_DIR).symlink_metadata().is_ok() {
        return Err(io::Error::other(format!(
            "/{CONTROL_DIR} is reserved: no volume or kept directory can be there"
        )));
    }
    if Path::new("/var/run").symlink_metadata().is_err() && !Path::new("/var").is_symlink() {
        fs::create_dir_all("/var")?;
        symlink("/run", "/var/run")?;
    }
    remove("/dev".as_ref())?;
    add_mount_points("/".as_ref())?;
    for (name, number) in [("fd", ""), ("stdin", "0"), ("stdout", "1"), ("stderr", "2")] {
        symlink(format!("/proc/self/fd/{number}"), format!("/dev/{name}"))?;
    }
    Ok(())
}

/// Creates the empty directories and files on which the sandbox mounts something.
pub(crate) fn add_mount_points(tree: &Path) -> io::Result<()> {
    let inside = |mount_point| {
        tree.join(
            path(mount_point)
                .strip_prefix("/")
                .unwrap_or(path(mount_point)),
        )
    };
    fs::create_dir_all(inside(SERVER_FOLDER))?;
    for directory in SERVER_DIRECTORIES.map(inside) {
        remove(&directory)?;
        fs::create_dir_all(directory)?;
    }
    let mut devices = SERVER_DEVICES.into_iter().map(inside);
    devices.try_for_each(|device| fs::write(device, ""))
}

/// Makes the containers of a replicated server keep their volumes on its replicated volume.
///
/// # Errors
/// `tree` cannot be written.
pub fn add_volume_mount_point(tree: &Path, server: &Server) -> Result<(), String> {
    let mount_point = tree.join(path(SERVER_VOLUME).file_name().unwrap_or_default());
    match server.volume.is_some() && server.containers.is_some() {
        true => fs::create_dir_all(&mount_point).map_err(at(&mount_point)),
        false => Ok(()),
    }
}

/// The content of `/etc/passwd` or `/etc/group`; empty if the tree has none.
fn accounts(file: &str) -> io::Result<String> {
    if fs::metadata(file).is_ok_and(|found| found.len() > ACCOUNTS_BYTES_MAX) {
        let why = format!("{file} has more than {ACCOUNTS_BYTES_MAX} bytes");
        return Err(io::Error::other(why));
    }
    Ok(fs::read_to_string(file).unwrap_or_default())
}

/// Moves a directory to the same path under [`INITIAL`].
fn move_to_initial(directory: &Path) -> io::Result<()> {
    let destination = Path::new(INITIAL).join(directory);
    fs::create_dir_all(directory)?;
    fs::create_dir_all(&destination)?;
    fs::rename(directory, destination).map_err(|error| io::Error::other(at(directory)(error)))
}

fn path(text: &CStr) -> &Path {
    OsStr::from_bytes(text.to_bytes()).as_ref()
}
