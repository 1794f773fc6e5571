//! The command line's end of a [session](crate::session): it sends the command to the node's job,
//! opens the files that the command names, and shows the progress.

use crate::host::{Host, HostPath, OwnFiles, Request};
use crate::installer::is_compose_file;
use crate::session::{Call, Order, Reply, receive, send, socket_path};
use crate::tunnel::client;
use crate::{Context, Error, RegistryAccess, Result, execute, extra_services, interrupt, progress};
use app_commands::recipe::{self, RecipeCommand};
use app_commands::{
    AppCommand, ApplicationCommand, ClusterServiceCommand, Command, ServiceCommand, VolumeCommand,
};
use backup_repository::{Arguments, read_passphrase};
use manifests::BuiltIn;
use node_client::context;
use node_client::control::{self, UNKNOWN_COMMAND};
use node_client::output::{self, Output};
use node_client::running_node::{READY_TIMEOUT, ServiceList, refusal};
use protocol::Channel;
use rustix::fs::{Mode, OFlags};
use rustix::net::{SocketFlags, accept_with, bind, listen};
use rustix::process::geteuid;
use serde_json::json;
use servers::{Catalog, RecipeOrigin};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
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
    if let Some(options) = command.server_options().filter(|_| !context::is_selected()) {
        options.resolve_folder().map_err(Error::Usage)?;
    }
    let backup = backup_target(&command)?;
    let host = &OwnFiles { data, backup };
    if context::is_selected() {
        let result = client::submit(host, &command);
        progress::end_download();
        return result.map_err(Error::Io)?;
    }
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
        Command::Application(ApplicationCommand::App(command)) => {
            use RecipeCommand::{Export, List, Show};
            matches!(
                **command,
                AppCommand::Show { .. } | AppCommand::Recipe(List | Show { .. } | Export { .. })
            )
        }
        other => matches!(
            other,
            Command::Application(ApplicationCommand::Apps)
                | Command::Flush(_)
                | Command::ReadRecipe(_)
        ),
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
    let (from, passphrase_file, known) = match command {
        Command::Application(ApplicationCommand::App(command)) => match &**command {
            AppCommand::Restore(options) => (
                &options.from,
                &options.passphrase_file,
                options.passphrase.clone(),
            ),
            _ => return Ok(None),
        },
        Command::Service(ServiceCommand::Service(ClusterServiceCommand::Restore(options))) => {
            (&options.from, &options.passphrase_file, None)
        }
        _ => return Ok(None),
    };
    let read = |file| {
        read_passphrase(file)
            .map_err(|why| Error::Usage(format!("--passphrase-file: {file}: {why}")))
    };
    let passphrase = passphrase_file.as_deref().map(read).transpose()?.or(known);
    Ok(from.clone().map(|target| Arguments {
        target,
        passphrase,
        ..Arguments::default()
    }))
}

/// `None`, after a warning, if this process must run the command.
pub(crate) fn start_job(data: &Path, command: &Command) -> Result<Option<Channel>> {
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
    let listener = control::socket_at(path, |socket, address| bind(socket, address))?;
    // Nobody can connect before `listen`.
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o600))?;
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
        remote_caller: None,
    };
    send(job, &order, None)?;
    loop {
        let (reply, file) = match show(receive(job)?.0) {
            Step::Reply(reply) => (reply, None),
            Step::Host(request) if is_named(host.data, command, &request) => {
                open(&request, host.request(request.clone()))
            }
            Step::Host(_) => (Reply::Declined, None),
            Step::Finish(result) => return Ok(result),
        };
        send(job, &reply, file)?;
    }
}

/// What is left to do after [`show`].
pub(crate) enum Step {
    Reply(Reply),
    Host(Request),
    Finish(Result<Output, output::Error>),
}

/// Handles the calls that need only the terminal.
pub(crate) fn show(call: Call) -> Step {
    match call {
        Call::Notice(text) => progress::notice(&text),
        Call::Warning(text) => progress::warn(&text),
        Call::Download {
            done_bytes,
            total_bytes,
        } => progress::download(done_bytes, total_bytes),
        Call::BlockSignals => interrupt::forbid(),
        Call::Confirm(question) if progress::ask_yes_no(&question) => {}
        Call::Confirm(_) => return Step::Reply(Reply::Declined),
        Call::Ask { prompt, is_secret } => {
            let answer = progress::ask(&prompt, is_secret);
            return Step::Reply(answer.map_or(Reply::Declined, Reply::Answer));
        }
        Call::Host(request) => return Step::Host(request),
        Call::Finish(result) => {
            let parse = |json: String| serde_json::from_str(&json).unwrap_or_default();
            return Step::Finish(result.map(|(text, json)| (text, parse(json))));
        }
    }
    Step::Reply(Reply::Done)
}

/// Whether the job asks for something that the command names.
pub(crate) fn is_named(data: &Path, command: &Command, request: &Request) -> bool {
    use ApplicationCommand::{App, Install, Update, Volume};
    use Command::{Application, Service};
    use Request::{CheckFolder, Directory, File, NewDirectory, ProjectFile, Stage};
    use VolumeCommand::{Export, Import};
    let is_in = |sources: &[String], path: &Path| sources.iter().any(|one| path == Path::new(one));
    match (command, request) {
        (_, ProjectFile { compose, .. }) if !is_compose_file(compose) || !compose.exists() => false,
        (_, CheckFolder(_)) => !context::is_selected(),
        (Application(App(_)) | Service(_), Stage(_)) => true,
        (Application(Install(options)), File(path) | ProjectFile { compose: path, .. }) => {
            is_in(&options.sources, path)
        }
        (Application(Update(options)), File(path) | ProjectFile { compose: path, .. }) => {
            if context::is_selected() {
                return is_in(&client::sent_sources(data, &options.name), path);
            }
            let (installed, _) = Catalog(data).readable();
            installed
                .iter()
                .any(|one| one.name == options.name && is_in(&one.sources, path))
        }
        (Application(Volume(Import { directory, .. })), Directory(path))
        | (Application(Volume(Export { directory, .. })), NewDirectory(path)) => directory == path,
        (Service(command), File(path)) => {
            let manifests = command.manifests();
            // A pipe cannot be read a second time. A context sends only regular files.
            let has_program = |manifest: &PathBuf| {
                (!manifest.is_file() && !context::is_selected())
                    || extra_services::read_file(manifest)
                        .is_ok_and(|one| one.program.as_ref() == Some(path))
            };
            manifests.contains(path) || manifests.iter().any(has_program)
        }
        (Application(App(command)), NewDirectory(path)) => {
            matches!(&**command, AppCommand::Recipe(RecipeCommand::Export { directory, .. }) if directory == path)
        }
        (_, Directory(path)) => is_recipe_directory(data, command, path),
        _ => false,
    }
}

/// Whether the command reads recipes from this directory.
fn is_recipe_directory(data: &Path, command: &Command, path: &Path) -> bool {
    use ApplicationCommand::{App, Install, Update};
    let is_it = |argument: &String| recipe::is_path(argument) && path == Path::new(argument);
    match command {
        Command::ReadRecipe(argument) => is_it(argument),
        Command::Application(Install(options)) => options.recipe.iter().any(is_it),
        Command::Application(Update(options)) if context::is_selected() => {
            client::sent_sources(data, &options.name).iter().any(is_it)
        }
        Command::Application(Update(options)) => {
            let mut installed = Catalog(data).readable().0.into_iter();
            let recipe = installed
                .find(|one| one.name == options.name)
                .and_then(|one| one.recipe);
            matches!(recipe.map(|one| one.origin), Some(RecipeOrigin::Directory(own)) if is_it(&own))
        }
        Command::Application(App(command)) => match &**command {
            AppCommand::Recipe(RecipeCommand::Add { directory }) => directory == path,
            AppCommand::Recipe(RecipeCommand::Show { name }) => is_it(name),
            _ => false,
        },
        _ => false,
    }
}

/// The reply to a request, with the descriptor of what was `found`.
pub(crate) fn open(
    request: &Request,
    found: io::Result<Option<HostPath>>,
) -> (Reply, Option<OwnedFd>) {
    // The copy of a tree follows no link, not even that of a descriptor in /proc.
    let needs_parent = !matches!(request, Request::File(_));
    let opened = found.and_then(|found| {
        let Some(HostPath {
            mut name,
            mut local,
        }) = found
        else {
            return Ok((Reply::Done, None));
        };
        let entry = local.file_name().filter(|_| needs_parent).map(Into::into);
        if entry.is_some() {
            name.pop();
            local.pop();
        }
        let file = rustix::fs::open(local, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let path = name.into();
        Ok((Reply::Opened { path, entry }, Some(file)))
    });
    opened.unwrap_or_else(|error| (Reply::Failed(error.to_string()), None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_compose_file_has_project_files() {
        let data = tempfile::tempdir().unwrap();
        for (name, exists, expected) in [
            ("a.yaml", true, true),
            ("b.yaml", false, false),
            ("a.tar", true, false),
        ] {
            let (compose, path) = (data.path().join(name), ".env".into());
            if exists {
                std::fs::write(&compose, "").unwrap();
            }
            let command =
                Command::parse_remote(vec!["install".into(), compose.display().to_string()]);
            assert_eq!(
                is_named(
                    data.path(),
                    &command,
                    &Request::ProjectFile { compose, path }
                ),
                expected,
                "{name}"
            );
        }
    }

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
