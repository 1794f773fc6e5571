//! The commands that begin with `server`, for an administrator who uses ssh or the web console.
//!
//! They run with the rights of the node's owner, which the administrator does not have, so they
//! read only uploaded files.

use crate::installer::is_image_name;
use crate::{Context, Error, Result, UPLOAD, execute, extra_services};
use app_commands::{
    AppCommand, ApplicationCommand, ClusterServiceCommand, Command, ServiceCommand, VolumeCommand,
};
use manifests::{Grant, Manifest};
use node_client::output::Output;
use rustix::process::{Resource, Rlimit, setrlimit};
use servers::{Catalog, Server, UPLOADED_PROJECTS};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use unpacker::Purpose;

/// `exec` needs a timeout, because it cannot be interrupted and blocks other commands.
const EXEC_TIMEOUT_S: u32 = 600;
const EXEC_OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// Every archive or package has a non-text byte within this many leading bytes.
const HEAD_BYTES: u64 = 512;
pub(crate) const GUEST_PROFILE: &str = "guest";

pub(crate) fn run(
    context: Context<'_>,
    mut command: Command,
    may_run_services: bool,
) -> Result<Output> {
    let data = context.data;
    let consumes_upload = match &command {
        Command::Application(ApplicationCommand::Install(options)) => {
            options.takes_upload && !options.dry_run
        }
        other => other.takes_upload(),
    };
    let result =
        restrict(data, &mut command, may_run_services).and_then(|()| execute(context, command));
    if result.is_ok() && consumes_upload {
        let _ = fs::remove_file(data.join(UPLOAD));
    }
    remove_unused_projects(data);
    result
}

/// Points the command to the uploaded files, and refuses all other paths. There is no wildcard, so
/// that each new command needs a decision.
fn restrict(data: &Path, command: &mut Command, may_run_services: bool) -> Result<()> {
    use ClusterServiceCommand::{Install, Restore, Status, Uninstall};
    use ServiceCommand::{Run, Service, Stop};
    match command {
        Command::Application(command) => restrict_application(data, command),
        Command::Service(Run { .. } | Service(Install { .. } | Restore(_)))
            if !may_run_services =>
        {
            Err(Error::ServicesNotAllowed)
        }
        Command::Service(Run { manifests } | Service(Install { manifests })) => {
            *manifests = unpack_services(data, manifests)?;
            Ok(())
        }
        Command::Service(Service(Restore(options))) if options.from.is_some() => {
            Err(Error::TargetNeedsShell)
        }
        Command::Service(Stop { .. } | Service(Restore(_) | Status | Uninstall { .. }))
        | Command::Backup(_)
        | Command::Restore(_)
        | Command::Describe(_)
        | Command::DescribeWithRestored(_)
        | Command::Sync
        | Command::Flush(_)
        | Command::ReadRecipe(_)
        | Command::Invalid(_) => Ok(()),
    }
}

fn restrict_application(data: &Path, command: &mut ApplicationCommand) -> Result<()> {
    match command {
        ApplicationCommand::Install(options) => {
            if options.takes_upload {
                let paths = sources_of_upload(data)?;
                options
                    .sources
                    .splice(..0, paths.iter().map(|path| path.display().to_string()));
            }
            check_sources(data, &options.sources)
        }
        ApplicationCommand::Update(options) => check_update(data, &options.name),
        ApplicationCommand::Exec(_) => {
            limit_command();
            Ok(())
        }
        ApplicationCommand::Volume(VolumeCommand::Import { .. } | VolumeCommand::Export { .. }) => {
            Err(Error::VolumeCopyNeedsShell)
        }
        ApplicationCommand::App(command) => match &**command {
            AppCommand::Restore(options)
                if options.from.is_some() || options.passphrase_file.is_some() =>
            {
                Err(Error::TargetNeedsShell)
            }
            AppCommand::Logs(options) if options.follow => Err(Error::Usage(
                "--follow works only on the node's own host".into(),
            )),
            AppCommand::Run(_) => {
                limit_command();
                Ok(())
            }
            // `recipes::locate` refuses all directories for this caller.
            AppCommand::Recipe(_) => Ok(()),
            AppCommand::Restore(_)
            | AppCommand::Show { .. }
            | AppCommand::Logs(_)
            | AppCommand::Set(_)
            | AppCommand::Stop(_)
            | AppCommand::Start(_)
            | AppCommand::Restart(_) => Ok(()),
        },
        ApplicationCommand::Volume(
            VolumeCommand::Replicate { .. }
            | VolumeCommand::Grow { .. }
            | VolumeCommand::Files { .. }
            | VolumeCommand::Delete { .. },
        )
        | ApplicationCommand::Apps
        | ApplicationCommand::Withdraw(_)
        | ApplicationCommand::Uninstall { .. } => Ok(()),
    }
}

/// Limits the time and the output of a command in a container.
fn limit_command() {
    let bytes = Some(EXEC_OUTPUT_BYTES_MAX);
    let _ = setrlimit(
        Resource::Fsize,
        Rlimit {
            current: bytes,
            maximum: bytes,
        },
    );
    nix::unistd::alarm::set(EXEC_TIMEOUT_S);
}

/// Whether a path is, or is inside, `directory`, after resolving symbolic links.
fn is_inside(path: impl AsRef<Path>, directory: &Path) -> bool {
    let found = path.as_ref().canonicalize();
    found.is_ok_and(|found| found.starts_with(directory))
}

/// Each source must be an upload, or an image in a registry.
pub(crate) fn check_sources(data: &Path, sources: &[String]) -> Result<()> {
    let is_allowed = |source: &&String| {
        [UPLOAD, UPLOADED_PROJECTS]
            .iter()
            .any(|name| is_inside(source, &data.join(name)))
            || (is_image_name(source) && !Path::new(source).exists())
    };
    match sources.iter().find(|source| !is_allowed(source)) {
        Some(source) => Err(Error::HostSource(source.clone())),
        None => Ok(()),
    }
}

fn check_update(data: &Path, name: &str) -> Result<()> {
    let servers = Catalog(data).all()?;
    let Some(Server { sources, .. }) = servers.iter().find(|one| one.name == name) else {
        return Ok(());
    };
    // Uploads share one path, so the file there may now be a different program.
    match sources
        .iter()
        .any(|source| data.join(UPLOAD) == Path::new(source))
    {
        true => Err(Error::UploadedSource(name.into())),
        // The installed copy stands in for the sources that this caller may not read.
        false => Ok(()),
    }
}

/// Unpacks the uploaded archive, checks the `manifests` in it, and returns their new paths.
fn unpack_services(data: &Path, manifests: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let directory = new_project(data)?;
    unpacker::unpack(&[data.join(UPLOAD)], &directory, Purpose::Project)?;
    let manifests = Vec::from_iter(manifests.iter().map(|path| directory.join(path)));
    let check = |path: &Path| match is_inside(path, &directory) {
        true => Ok(()),
        false => {
            let name = path.trim_prefix(&directory);
            Err(Error::NotInArchive(name.into()))
        }
    };
    for path in &manifests {
        check(path)?;
        let service = extra_services::read_file(path)?;
        check(service.path()?)?;
        check_manifest(&Manifest::parse(&service.file, &service.manifest)?)?;
    }
    Ok(manifests)
}

/// Enforces the guest restrictions. Other profiles could connect a listener socket to any address,
/// and the node's own listeners would expose the owner's commands to the service.
pub(crate) fn check_manifest(manifest: &Manifest) -> Result<()> {
    let is_node_listener = |grant: &Grant| grant.listen.is_some() && grant.own_address().is_none();
    match manifest.profile == GUEST_PROFILE && !manifest.grants.iter().any(is_node_listener) {
        true => Ok(()),
        false => Err(Error::NotAGuest),
    }
}

/// Returns a new directory path to unpack the upload into.
fn new_project(data: &Path) -> Result<PathBuf> {
    if !data.join(UPLOAD).exists() {
        return Err(Error::NoUpload);
    }
    let projects = data.join(UPLOADED_PROJECTS);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&projects)?;
    Ok(projects.join(runtime::unix_ms().to_string()))
}

/// The sources to install: the upload itself or, for a Compose project, the Compose file and the
/// image archives next to it.
fn sources_of_upload(data: &Path) -> Result<Vec<PathBuf>> {
    let (directory, upload, mut head) = (new_project(data)?, data.join(UPLOAD), Vec::new());
    File::open(&upload)?
        .take(HEAD_BYTES)
        .read_to_end(&mut head)?;
    let head = node_client::text_file::transcode(head);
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
    unpacker::unpack(&[upload], &directory, Purpose::Project)?;
    let is_file = |path: &PathBuf| path.symlink_metadata().is_ok_and(|found| found.is_file());
    let file = Some(directory.join(name))
        .filter(is_file)
        .ok_or(Error::NotAFile(name.into()))?;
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
