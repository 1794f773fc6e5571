//! The commands that begin with `server`, which init runs for an administrator who uses ssh or
//! the web console.
//! Init stores their output, and derives their status from its last line.
//!
//! They run with the rights of the node's owner, which the administrator does not have, so they
//! read only uploaded files.

use super::{Command, apps, definitions, install, parse, services};
use crate::extra_services;
use crate::installer::{is_image_name, unpack};
use crate::output::{Error, Output};
use clap::FromArgMatches;
use init::server_command::{RESULT_FILE, ROLE, SUCCEEDED, UPLOAD};
use manifests::{Grant, Manifest};
use protocol::text::os_error;
use rustix::process::{Resource, Rlimit, setrlimit};
use servers::{Catalog, Server, UPLOADED_PROJECTS};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// `exec` needs a timeout, because it cannot be interrupted and blocks other commands.
const EXEC_TIMEOUT_S: u32 = 600;
const EXEC_OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// Every archive or package has a non-text byte within this many leading bytes.
const HEAD_BYTES: u64 = 512;
const GUEST_PROFILE: &str = "guest";

/// Whether this process is running a `server` command.
pub(crate) fn is_active() -> bool {
    std::env::args().next().is_some_and(|name| name == ROLE)
}

pub(crate) fn run(mut arguments: impl Iterator<Item = String>) -> ExitCode {
    let data = PathBuf::from(arguments.next().unwrap_or_default());
    let arguments: Vec<String> = arguments.collect();
    // `apps` runs beside other commands, whose projects are not in the catalog yet.
    let is_listing = arguments == ["apps"];
    let result = run_command(&data, arguments);
    if !is_listing {
        remove_unused_projects(&data);
    }
    result.map_or_else(Error::show, |(text, facts)| {
        if let Some(file) = std::env::var_os(RESULT_FILE) {
            // The command has succeeded, even if the disk has no room for this.
            let mut options = File::options();
            let file = options.write(true).create_new(true).mode(0o600).open(file);
            let _ = file.and_then(|mut file| file.write_all(facts.to_string().as_bytes()));
        }
        eprintln!("{text}{SUCCEEDED}");
        ExitCode::SUCCESS
    })
}

fn run_command(data: &Path, mut cli_args: Vec<String>) -> Result<Output, Error> {
    // Refuse this option before parsing, because the parser itself would open the file.
    if cli_args
        .iter()
        .take_while(|word| *word != "--")
        .any(|word| word.starts_with("--passphrase-file"))
    {
        return Err(Error::Usage(
            "--passphrase-file does not apply to servers".into(),
        ));
    }
    let takes_upload = matches!(cli_args.as_slice(), [first, second, ..] if first == "install" && second.starts_with('-'));
    if takes_upload {
        let sources = sources_of_upload(data).map_err(|why| os_error(&why))?;
        cli_args.splice(1..1, sources.iter().map(|path| path.display().to_string()));
    }
    let parsed = parse(definitions(), &cli_args).map_err(|_| "nothing was changed".to_owned())?;
    match Command::from_arg_matches(&parsed.matches) {
        Ok(Command::Install(options)) => {
            check_sources(data, &options.sources)?;
            let is_final = takes_upload && !options.dry_run;
            let result = options.run(data)?;
            if is_final {
                let _ = fs::remove_file(data.join(UPLOAD));
            }
            Ok(result)
        }
        Ok(Command::Update(options)) => {
            check_update(data, &options.name)?;
            options.run(data)
        }
        Ok(Command::Run { manifests }) => Ok(run_services(data, &manifests)?),
        Ok(Command::Stop { names }) => Ok(services::stop(data, &names)?),
        Ok(Command::Apps) => Ok(apps::list(data)?),
        Ok(Command::Exec(options)) => {
            let bytes = Some(EXEC_OUTPUT_BYTES_MAX);
            let _ = setrlimit(
                Resource::Fsize,
                Rlimit {
                    current: bytes,
                    maximum: bytes,
                },
            );
            nix::unistd::alarm::set(EXEC_TIMEOUT_S);
            match options.run(data)? {
                // Its output may not end with a line break.
                0 => Ok(("\n".into(), ().into())),
                status => Err(format!("the command exited with status {status}").into()),
            }
        }
        Ok(Command::Withdraw(options)) => options.run(data),
        Ok(Command::Uninstall { name }) => install::uninstall(data, &name),
        Ok(Command::Volume(command)) if command.uses_host_files() => Err(Error::Usage(
            "`volume import` and `volume export` need a shell on the node's host".into(),
        )),
        Ok(Command::Volume(command)) => command.run(data),
        Ok(Command::App(command)) if command.has_target() => Err(Error::Usage(
            "--from needs a shell on the node's host; without it, the scheduled backups are used"
                .into(),
        )),
        Ok(Command::App(command)) => command.run(data),
        Ok(Command::Backup(options)) => options.back_up_server(data),
        Ok(Command::Restore(options)) => options.restore_server(data),
        _ => Err(Error::Usage("not a server command".into())),
    }
}

/// Whether a path is, or is inside, `directory`, after resolving symbolic links.
fn is_inside(path: impl AsRef<Path>, directory: &Path) -> bool {
    let found = path.as_ref().canonicalize();
    found.is_ok_and(|found| found.starts_with(directory))
}

/// Each source must be an upload, or an image in a registry.
fn check_sources(data: &Path, sources: &[String]) -> Result<(), String> {
    let is_allowed = |source: &&String| {
        [UPLOAD, UPLOADED_PROJECTS]
            .iter()
            .any(|name| is_inside(source, &data.join(name)))
            || (is_image_name(source) && !Path::new(source).exists())
    };
    match sources.iter().find(|source| !is_allowed(source)) {
        Some(source) => Err(format!(
            "{source:?}: over ssh and in the web console, a server comes from `server upload`, or from an image with its tag, as in nginx:latest"
        )),
        None => Ok(()),
    }
}

fn check_update(data: &Path, name: &str) -> Result<(), String> {
    let servers = Catalog(data).all()?;
    let Some(Server { sources, .. }) = servers.iter().find(|one| one.name == name) else {
        return Ok(());
    };
    // Uploads share one path, so the file there may now be a different program.
    match sources
        .iter()
        .any(|source| data.join(UPLOAD) == Path::new(source))
    {
        true => Err(format!(
            "{name} was installed from an upload; upload the new version, and run `server install --name {name}`"
        )),
        false => check_sources(data, sources),
    }
}

/// Runs services from the uploaded archive. `manifests` are paths inside that archive.
fn run_services(data: &Path, manifests: &[PathBuf]) -> Result<Output, String> {
    let directory = new_project(data)?;
    unpack::project(&data.join(UPLOAD), &directory)?;
    let manifests = Vec::from_iter(manifests.iter().map(|path| directory.join(path)));
    let check = |path: &Path| match is_inside(path, &directory) {
        true => Ok(()),
        false => {
            let name = path.strip_prefix(&directory).unwrap_or(path);
            Err(format!("the uploaded archive has no file {name:?}"))
        }
    };
    for path in &manifests {
        check(path)?;
        let service = extra_services::read_file(path)?;
        check(service.path()?)?;
        let manifest = Manifest::parse(&service.file, &service.manifest);
        check_manifest(&manifest.map_err(|error| error.to_string())?)?;
    }
    let result = services::run(data, &manifests)?;
    let _ = fs::remove_file(data.join(UPLOAD));
    Ok(result)
}

/// Enforces the guest restrictions. Other profiles could connect a listener socket to any address,
/// and the node's own listeners would expose the owner's commands to the service.
fn check_manifest(manifest: &Manifest) -> Result<(), String> {
    let is_node_listener = |grant: &Grant| grant.listen.is_some() && grant.own_address().is_none();
    match manifest.profile == GUEST_PROFILE && !manifest.grants.iter().any(is_node_listener) {
        true => Ok(()),
        false => Err(format!(
            "over ssh, a service must have the profile {GUEST_PROFILE:?}, and each listener an IP address and a port"
        )),
    }
}

/// Returns a new directory path to unpack the upload into.
fn new_project(data: &Path) -> Result<PathBuf, String> {
    if !data.join(UPLOAD).exists() {
        return Err("there is no upload; send it with `server upload < FILE`".into());
    }
    let projects = data.join(UPLOADED_PROJECTS);
    let created = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&projects);
    created.map_err(|error| os_error(&error))?;
    Ok(projects.join(runtime::unix_ms().to_string()))
}

/// The sources to install: the upload itself or, for a Compose project, the Compose file and the
/// image archives next to it.
fn sources_of_upload(data: &Path) -> Result<Vec<PathBuf>, Box<dyn std::error::Error>> {
    let (directory, upload, mut head) = (new_project(data)?, data.join(UPLOAD), Vec::new());
    File::open(&upload)?
        .take(HEAD_BYTES)
        .read_to_end(&mut head)?;
    let is_text = !head.starts_with(b"!<arch>")
        && head
            .iter()
            .all(|byte| *byte >= b' ' || byte.is_ascii_whitespace());
    if is_text {
        let file = directory.join("compose.yaml");
        fs::create_dir_all(directory)?;
        fs::copy(upload, &file)?;
        return Ok(vec![file]);
    }
    let contents = unpacker::describe(std::slice::from_ref(&upload))?;
    let Some(name) = contents.first().and_then(|one| one.compose_file()) else {
        return Ok(vec![upload]);
    };
    unpack::project(&upload, &directory)?;
    let is_file = |path: &PathBuf| path.symlink_metadata().is_ok_and(|found| found.is_file());
    let file = Some(directory.join(name))
        .filter(is_file)
        .ok_or(format!("its {name} is not a file"))?;
    let files = Vec::from_iter(paths_in(&directory)?.into_iter().filter(is_file));
    let files = unpacker::describe(&files)?.into_iter().zip(files);
    let images = files.filter_map(|(contents, path)| contents.image_names.map(|_| path));
    Ok(std::iter::once(file).chain(images).collect())
}

/// Removes the uploaded projects that `update` no longer needs.
fn remove_unused_projects(data: &Path) {
    let Ok(servers) = Catalog(data).all() else {
        return;
    };
    let sources = || servers.iter().flat_map(|one| &one.sources).map(Path::new);
    for project in paths_in(&data.join(UPLOADED_PROJECTS)).unwrap_or_default() {
        if !sources().any(|source| source.starts_with(&project)) {
            let _ = file_trees::remove(&project);
        }
    }
}

fn paths_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    directory
        .read_dir()?
        .map(|entry| Ok(entry?.path()))
        .collect()
}
