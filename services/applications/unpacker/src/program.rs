//! Adds the files that the sandbox and the init of a single program need to its root filesystem.

use crate::{Failure, ImageConfig, PATH};
use activation::{RUNTIME_FILE, Runtime};
use containers::{INITIAL, PROGRAM_BUNDLE, START_FILE, SYSTEM_BUNDLE, Start};
use file_trees::remove;
use protocol::functions::Language;
use sandbox_profiles::{SERVER_DEVICES, SERVER_DIRECTORIES, SERVER_FOLDER};
use serde::{Deserialize, Serialize};
use server_init::CONTROL_DIR;
use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

const ACCOUNTS_BYTES_MAX: u64 = 4 << 20;

/// A server without containers, or the runtime of scripts.
#[derive(Serialize, Deserialize)]
pub struct Program {
    /// The name of its host, user and group.
    pub name: String,
    /// The settings that override the image's.
    pub start: Start,
    /// Set for a runtime.
    pub runtime: Option<Language>,
}

impl Program {
    /// Completes the tree at `/`.
    pub(crate) fn complete(&self, image: &ImageConfig) -> Result<(), Failure> {
        let mut start = start_of(self.start.clone(), image);
        if let Some(language) = self.runtime {
            describe_runtime(language, &self.start.command, &start)?;
            start.kept.clear();
        }
        complete(&self.name, &start).map_err(|error| Failure::Tree(error.to_string()))
    }
}

/// The operator's start settings, with defaults from the image.
fn start_of(mut start: Start, image: &ImageConfig) -> Start {
    if start.command.is_empty() {
        start.command = image.command_line();
    }
    start.environment = image.environment(&[("PATH", PATH), ("HOME", "/data")], start.environment);
    start.directory = image.directory.as_ref().map(PathBuf::from);
    start.stop = start
        .stop
        .or_else(|| crate::signal(image.stop_signal.as_ref()?));
    start.kept.extend(image.volumes());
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

/// Writes the runtime's description. `interpreter` is the operator's
/// command. The image's command is ignored, because it starts something else.
fn describe_runtime(
    language: Language,
    interpreter: &[String],
    start: &Start,
) -> Result<(), Failure> {
    let default_name = match language {
        Language::Python => "python3",
        Language::JavaScript => "node",
    };
    let name = interpreter.first().map_or(default_name, String::as_str);
    let directories = start
        .environment
        .get("PATH")
        .into_iter()
        .flat_map(|path| path.split(':'));
    let mut paths = directories.map(|directory| Path::new(directory).join(name));
    let found = paths.find(|path| path.is_file());
    let found = found.ok_or_else(|| Failure::NoInterpreter(name.into()))?;
    let options = interpreter.iter().skip(1).cloned();
    let mut runtime = Runtime {
        language,
        command: std::iter::once(found.display().to_string())
            .chain(options)
            .collect(),
        environment: start.environment.clone(),
    };
    runtime.environment.insert("HOME".into(), "/tmp".into());
    let written = file_trees::remove(RUNTIME_FILE.as_ref())
        .and_then(|()| std::fs::write(RUNTIME_FILE, serde_json::to_vec(&runtime)?));
    written.map_err(|error| Failure::Tree(format!("{RUNTIME_FILE}: {error}")))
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
    // The target exists only with `--login`. A tree that has a bundle keeps it.
    let _ = Path::new(SYSTEM_BUNDLE).parent().map(fs::create_dir_all);
    let _ = symlink(PROGRAM_BUNDLE, SYSTEM_BUNDLE);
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
pub fn add_mount_points(tree: &Path) -> io::Result<()> {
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
    fs::rename(directory, destination)
        .map_err(|error| io::Error::other(format!("{}: {error}", directory.display())))
}

fn path(text: &CStr) -> &Path {
    OsStr::from_bytes(text.to_bytes()).as_ref()
}
