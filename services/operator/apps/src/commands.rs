//! Runs each command.

pub(crate) mod exec;
mod install;
pub(crate) mod list;
pub(crate) mod logs;
pub(crate) mod recipes;
pub(crate) mod services;

use crate::flush::flush_all;
use crate::host::Request;
use crate::installer::replicated::snapshot_files;
use crate::installer::run_state::Action;
use crate::installer::{Installer, Refresh, replicated};
use crate::progress::{ask_yes_no, notice};
use crate::{Context, Error, Result};
use app_commands::{
    AppCommand, AppRestoreOptions, ApplicationCommand, Command, ServiceCommand, SetOptions,
    VolumeCommand,
};
use node_client::output::Output;
use protocol::apps::EVENTS_BYTES_MAX;
use protocol::backup_writer::StageApplication;
use servers::Retention;
use std::num::NonZeroUsize;

/// Runs a command to completion.
pub(crate) fn execute(context: Context<'_>, command: Command) -> Result<Output> {
    match command {
        Command::Application(command) => application(context, command),
        Command::Service(ServiceCommand::Run { manifests }) => services::run(context, &manifests),
        Command::Service(ServiceCommand::Stop { names }) => services::stop(context, &names),
        Command::Service(ServiceCommand::Service(command)) => {
            replicated::services::execute(context, command)
        }
        Command::Backup(options) => {
            let retention = Retention {
                keep: options.keep.unwrap_or(NonZeroUsize::MAX),
                former_nodes: options.former_nodes,
            };
            Installer::open(context)?.back_up(&options.server, retention)
        }
        Command::Restore(options) => {
            let mut server = options.server;
            (server.buckets, server.storage) = (options.buckets, options.storage);
            Installer::open(context)?.restore(&options.name, &options.at, server)
        }
        Command::Describe(name) => Installer::describe(context, name.as_deref(), &[]),
        Command::DescribeWithRestored(names) => Installer::describe(context, None, &names),
        Command::Sync => Installer::open(context).map(|_| Output::default()),
        Command::Flush(names) => Ok((String::new(), flush_all(context.data, &names)?.into())),
        Command::ReadRecipe(argument) => {
            let recipe = crate::recipes::find(context, &argument)?;
            Ok((String::new(), serde_json::to_value(recipe)?))
        }
        Command::Invalid(why) => Err(Error::Usage(why)),
    }
}

fn application(context: Context<'_>, command: ApplicationCommand) -> Result<Output> {
    match command {
        ApplicationCommand::Install(options) => install::install(context, *options),
        ApplicationCommand::Update(options) => install::update(context, options),
        ApplicationCommand::Withdraw(options) => install::withdraw(context, &options),
        ApplicationCommand::Uninstall { name } => Installer::open(context)?.uninstall(&name),
        ApplicationCommand::Apps => list::list(context.data),
        ApplicationCommand::App(command) => app(context, *command),
        ApplicationCommand::Volume(command) => volume(context, command),
        ApplicationCommand::Exec(options) => exit_status(exec::exec(context.data, options)?),
    }
}

fn exit_status(status: u8) -> Result<Output> {
    match status {
        // Its output may not end with a line break.
        0 => Ok(("\n".into(), ().into())),
        status => Err(Error::ExitStatus(status)),
    }
}

fn app(context: Context<'_>, command: AppCommand) -> Result<Output> {
    let change = |action, target| Installer::open(context)?.change_run_state(action, &target);
    match command {
        AppCommand::Show { name } => list::show(context.data, &name),
        AppCommand::Restore(options) => restore(context, options),
        AppCommand::Stop(target) => change(Action::Stop, target),
        AppCommand::Start(target) => change(Action::Start, target),
        AppCommand::Restart(target) => change(Action::Restart, target),
        AppCommand::Run(options) => exit_status(exec::run_one_off(context.data, options)?),
        // The events have the lines twice: as text, and as JSON.
        AppCommand::Logs(options) => logs::read_log(context.data, &options, EVENTS_BYTES_MAX / 3),
        AppCommand::Set(options) => set(context, options),
        AppCommand::Recipe(command) => recipes::execute(context, command),
    }
}

fn set(context: Context<'_>, options: SetOptions) -> Result<Output> {
    let mut server = options.server;
    (server.buckets, server.storage) = (options.buckets, options.storage);
    let mut unchanged = servers::Options::default();
    (unchanged.wait, unchanged.watch, unchanged.yes) = (server.wait, server.watch, server.yes);
    if serde_json::to_value(&server)? == serde_json::to_value(&unchanged)? {
        return Err(Error::Usage(
            "give an option to change; see `trousseau app set --help`".into(),
        ));
    }
    let installer = Installer::open(context)?;
    if let Some(kept) = installer.find(&options.name)?.kept_version {
        let version = kept.server.version;
        notice(&format!(
            "After this change, `app rollback` can no longer return to version {version} and its data.\n"
        ));
        if !server.yes && !ask_yes_no("Continue?") {
            return Err(Error::Declined);
        }
    }
    installer.reinstall(&options.name, server, Refresh::Nothing)
}

fn restore(context: Context<'_>, mut options: AppRestoreOptions) -> Result<Output> {
    let wanted = StageApplication {
        name: options.name,
        backup: options.backup,
        is_local: options.storage.local,
        accepts_damage: options.accept_damage,
    };
    options.server.storage = options.storage;
    Installer::restore_application(context, wanted, options.from.is_some(), options.server)
}

fn volume(context: Context<'_>, command: VolumeCommand) -> Result<Output> {
    let installer = || Installer::open(context);
    match command {
        VolumeCommand::Replicate { name, disk, yes } => {
            let mut options = servers::Options::default();
            (options.disk, options.yes) = (disk, yes);
            installer()?.replicate(&name, options)
        }
        VolumeCommand::Grow { name, disk } => installer()?.grow_volume(&name, disk),
        VolumeCommand::Import {
            name,
            directory,
            part,
            yes,
        } => {
            let from = context.host.local(Request::Directory, &directory)?;
            installer()?.import(&name, &from, &part.path.unwrap_or_default(), yes)
        }
        VolumeCommand::Export {
            name,
            directory,
            part,
            at,
        } => {
            let to = context.host.local(Request::NewDirectory, &directory)?;
            let from = part.path.unwrap_or_default();
            match at {
                Some(time) => snapshot_files::export(context, &name, &time, &from, &to),
                None => installer()?.export(&name, &from, &to),
            }
        }
        VolumeCommand::Files { name, path, at } => {
            snapshot_files::list(context, &name, at.as_deref(), &path.unwrap_or_default())
        }
        VolumeCommand::Delete { name, yes } => installer()?.delete_volume(&name, yes),
    }
}
