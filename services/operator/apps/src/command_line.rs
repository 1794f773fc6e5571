//! The command line's end of a [session](crate::session): it sends the command to the node's job,
//! opens the files that the command names, and shows the progress.

use crate::host::{Host, OwnFiles, Request};
use crate::session::{Call, Order, Reply, receive, send, socket_path};
use crate::{Context, Error, RegistryAccess, Result, execute, extra_services, interrupt, progress};
use app_commands::{
    AppCommand, ApplicationCommand, ClusterServiceCommand, Command, ServiceCommand, VolumeCommand,
};
use backup_repository::{Arguments, read_passphrase};
use manifests::BuiltIn;
use node_client::control::{self, UNKNOWN_COMMAND};
use node_client::output::{self, Output};
use node_client::running_node::{READY_TIMEOUT, ServiceList, refusal};
use protocol::Channel;
use rustix::fs::{Mode, OFlags};
use rustix::net::{SocketFlags, accept_with, bind, listen};
use rustix::process::{geteuid, umask};
use serde_json::json;
use servers::Catalog;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Has the node in `data` run a command of its owner.
///
/// This process runs it only if it changes nothing, or with a warning if the node belongs to
/// another user or runs a release before 0.4. Only those two cases use `signing_key`.
pub fn submit(
    data: &Path,
    mut command: Command,
    built_in: BuiltIn<'_>,
    signing_key: &dyn Fn() -> io::Result<[u8; 32]>,
) -> Result<Output, output::Error> {
    if let Some(options) = command.server_options() {
        options.resolve_folder().map_err(Error::Usage)?;
    }
    let backup = backup_target(&command)?;
    let host = &OwnFiles { data, backup };
    let registries = RegistryAccess::from_variables(|name| std::env::var(name).ok(), "");
    if !is_read_only(&command) {
        if let Err(why) = ServiceList::fetch(data) {
            // An author can check a manifest without a node.
            if let Command::Service(command) = &command {
                crate::commands::services::read(host, command.manifests())?;
            }
            return Err(why.into());
        }
        if let Some(job) = start_job(data, &command)? {
            interrupt::watch();
            let result = serve(&job, host, &command, registries);
            progress::end_download();
            return result.map_err(Error::Interrupted)?;
        }
    }
    let context = Context {
        data,
        built_in,
        signing_key,
        registries: &registries,
        host,
        is_remote: false,
    };
    Ok(execute(context, command)?)
}

fn is_read_only(command: &Command) -> bool {
    match command {
        Command::Application(ApplicationCommand::Install(options)) => options.dry_run,
        other => matches!(other, Command::Application(ApplicationCommand::Apps)),
    }
}

/// Whether a node of release 0.3 would accept the command's changes, and not act on them.
fn is_ignored_by_0_3(command: &Command) -> bool {
    match command {
        Command::Application(ApplicationCommand::Install(options)) => options.no_start,
        Command::Service(ServiceCommand::Service(_)) => true,
        Command::Application(ApplicationCommand::App(command)) => {
            !matches!(**command, AppCommand::Restore(_))
        }
        _ => false,
    }
}

/// The target of `--from`. Its passphrase and its keys stay in this process.
fn backup_target(command: &Command) -> Result<Option<Arguments>> {
    let (from, passphrase_file) = match command {
        Command::Application(ApplicationCommand::App(command)) => match &**command {
            AppCommand::Restore(options) => (&options.from, &options.passphrase_file),
            _ => return Ok(None),
        },
        Command::Service(ServiceCommand::Service(ClusterServiceCommand::Restore(options))) => {
            (&options.from, &options.passphrase_file)
        }
        _ => return Ok(None),
    };
    let read = |file| {
        read_passphrase(file)
            .map_err(|why| Error::Usage(format!("--passphrase-file: {file}: {why}")))
    };
    let passphrase = passphrase_file.as_deref().map(read).transpose()?;
    Ok(from.clone().map(|target| Arguments {
        target,
        passphrase,
        ..Arguments::default()
    }))
}

/// `None`, after a warning, if this process must run the command.
fn start_job(data: &Path, command: &Command) -> Result<Option<Channel>> {
    let without_job = |why: &str| {
        progress::warn(&format!(
            "this command runs outside the node's sandbox, because {why}"
        ));
        Ok(None)
    };
    // Another user must not get the caller's logins or descriptors.
    if data.metadata().map_err(Error::Socket)?.uid() != geteuid().as_raw() {
        return without_job("the data directory belongs to another user");
    }
    let number = runtime::random_u64();
    let path = socket_path(data, number);
    let start = || {
        let listener = listen_at(&path).map_err(Error::Socket)?;
        let words = ["server", "attach", &number.to_string()];
        match control::call(data, &words, true, None)? {
            (0, _) => {}
            (UNKNOWN_COMMAND, _) if is_ignored_by_0_3(command) => return Err(Error::OldNode),
            (UNKNOWN_COMMAND, _) => {
                return without_job("the node responds like a release before 0.4");
            }
            (_, text) => return Err(Error::Library(refusal(&text).into())),
        }
        let job = runtime::wait([listener.as_fd()], Instant::now() + READY_TIMEOUT)
            .and_then(|_| accept_with(&listener, SocketFlags::CLOEXEC));
        Ok(Some(job.or(Err(Error::NotStarted))?.into()))
    };
    let job = start();
    let _ = std::fs::remove_file(path);
    job
}

/// A socket to which only this user can connect.
fn listen_at(path: &Path) -> io::Result<OwnedFd> {
    let mask = umask(0o177.into());
    let listener = control::socket_at(path, |socket, address| bind(socket, address));
    umask(mask);
    let listener = listener?;
    rustix::io::ioctl_fionbio(&listener, true)?;
    listen(&listener, 1)?;
    Ok(listener)
}

/// Replies to the job's calls, and returns its result.
fn serve(
    job: &Channel,
    host: &OwnFiles<'_>,
    command: &Command,
    registries: RegistryAccess,
) -> io::Result<Result<Output, output::Error>> {
    use ApplicationCommand::{Install, Update};
    let may_pull = matches!(command, Command::Application(Install(_) | Update(_)));
    let order = Order {
        command: json!(command).to_string(),
        registries: may_pull.then_some(registries),
    };
    send(job, &order, None)?;
    loop {
        let (mut reply, mut file) = (Reply::Done, None);
        match receive(job)?.0 {
            Call::Notice(text) => progress::notice(&text),
            Call::Warning(text) => progress::warn(&text),
            Call::Download {
                done_bytes,
                total_bytes,
            } => progress::download(done_bytes, total_bytes),
            Call::BlockSignals => interrupt::forbid(),
            Call::Confirm(question) if progress::ask_yes_no(&question) => {}
            Call::Host(request) if is_named(host.data, command, &request) => {
                (reply, file) = open(host, request)
                    .unwrap_or_else(|error| (Reply::Failed(error.to_string()), None));
            }
            Call::Confirm(_) | Call::Host(_) => reply = Reply::Declined,
            Call::Finish(result) => {
                let parse = |json: String| serde_json::from_str(&json).unwrap_or_default();
                return Ok(result.map(|(text, json)| (text, parse(json))));
            }
        }
        send(job, &reply, file)?;
    }
}

/// Whether the job asks for something that the command names.
fn is_named(data: &Path, command: &Command, request: &Request) -> bool {
    use ApplicationCommand::{App, Install, Update, Volume};
    use Command::{Application, Service};
    use Request::{CheckFolder, Directory, File, NewDirectory, ProjectFile, Stage};
    use VolumeCommand::{Export, Import};
    let is_in = |sources: &[String], path: &Path| sources.iter().any(|one| path == Path::new(one));
    match (command, request) {
        (_, CheckFolder(_)) | (Application(App(_)) | Service(_), Stage(_)) => true,
        (Application(Install(options)), File(path) | ProjectFile { compose: path, .. }) => {
            is_in(&options.sources, path)
        }
        (Application(Update(options)), File(path) | ProjectFile { compose: path, .. }) => {
            let (installed, _) = Catalog(data).readable();
            installed
                .iter()
                .any(|one| one.name == options.name && is_in(&one.sources, path))
        }
        (Application(Volume(Import { directory, .. })), Directory(path))
        | (Application(Volume(Export { directory, .. })), NewDirectory(path)) => directory == path,
        (Service(command), File(path)) => {
            let manifests = command.manifests();
            // A pipe cannot be read a second time.
            let has_program = |manifest: &PathBuf| {
                !manifest.is_file()
                    || extra_services::read_file(manifest)
                        .is_ok_and(|one| one.program.as_ref() == Some(path))
            };
            manifests.contains(path) || manifests.iter().any(has_program)
        }
        _ => false,
    }
}

fn open(host: &OwnFiles<'_>, request: Request) -> io::Result<(Reply, Option<OwnedFd>)> {
    // The copy of a tree follows no link, not even that of a descriptor in /proc.
    let needs_parent = !matches!(request, Request::File(_));
    let Some(found) = host.request(request)? else {
        return Ok((Reply::Done, None));
    };
    let (path, entry) = match found.local.parent().zip(found.local.file_name()) {
        Some((parent, entry)) if needs_parent => (parent, Some(entry.into())),
        _ => (&*found.local, None),
    };
    let file = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let path = path.into();
    Ok((Reply::Opened { path, entry }, Some(file)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_gets_only_the_files_that_the_command_names() {
        let data = tempfile::tempdir().unwrap();
        for (words, expected) in [
            ("install b.tar a.tar", true),
            ("install b.tar", false),
            ("update a.tar", false),
            ("uninstall a.tar", false),
            ("volume import wiki b", false),
            ("volume import wiki a.tar", false),
        ] {
            let command = Command::parse_remote(words.split(' ').map(Into::into).collect());
            let request = Request::File("a.tar".into());
            assert_eq!(
                is_named(data.path(), &command, &request),
                expected,
                "{words}"
            );
        }
    }
}
