//! The command line. This process runs the commands that have a module here. It sends all others to
//! the running node, whose `console` service parses them with the same definitions.

mod backup;
mod caps;
mod complete;
mod config;
mod context;
mod directory;
mod disk;
mod function;
mod image;
mod import;
mod key_import;
mod logs;
mod manual;
mod new;
mod publish;
mod reach;
#[cfg(test)]
mod reference;
mod restore;
mod setup;
mod shared_options;
mod site;
mod system;
#[cfg(test)]
mod tests;
mod up;
mod user_export;
mod user_import;

use crate::control;
use crate::output::{Error, Output, print, show_output};
use app_commands::{AppCommand, ApplicationCommand, ServiceCommand};
use clap::{FromArgMatches, Subcommand};
use command_syntax::{Parsed, Place, Rejection, Spellings, inspect, local};
use protocol::roles::Role;
use shared_options::SharedOptions;
use std::path::Path;
use std::process::ExitCode;
use store_commands::{KeyImportOptions, UserExportOptions};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A command that runs in this process. Some are still sent to the node, depending on their
/// options.
#[derive(Subcommand)]
enum Command {
    /// Run a node in the foreground. This is the default command.
    ///
    /// SIGTERM or Ctrl-C stops it. Options override the settings in the --config file. The secret
    /// key is printed at the first start; `key first` shows it later. With --json, it prints one
    /// line when the node is ready: `ready`, `s3`, `access_key`, `secret_key`, `region`, and `ssh`,
    /// `web`, `https` and `console` if they are enabled.
    ///
    /// In the address of a listener, :PORT means all addresses of the host, and localhost is
    /// 127.0.0.1.
    #[command(add = local("up --s3 :3900 --web :3902\nup --nodes 3"))]
    Up(Box<up::Options>),
    /// Check this host: each missing feature, what it costs, and how to fix it.
    ///
    /// Run it as the node's user, with the node's --data. It needs no running node, and changes no
    /// setting. The exit status is 1 if a node cannot run. See docs/install.md.
    #[command(add = local("doctor"))]
    Doctor,
    /// The same as `backup create`, or with --server as `app backup`.
    #[command(add = local("backup create /mnt/usb/trousseau --keep 30\napp backup wiki"))]
    Backup(backup::Options),
    /// The same as `backup restore`, or with --at as `app rollback`.
    #[command(add = local(
        "backup restore /mnt/usb/trousseau --bucket photos --as photos-copy\napp rollback wiki --at now"
    ))]
    Restore(Box<restore::Options>),
    /// Copy buckets from another S3 store, with their settings, versions, ETags and dates.
    ///
    /// Set AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY for the old store, and
    /// AWS_CA_BUNDLE for a private certificate authority. Each run copies only the differences, and
    /// preserves clients' writes and deletions here. The exit status is 1 if something was not
    /// copied or differs. See docs/operations/import.md.
    #[command(add = local(
        "bucket import s3://photos --rate 20Mbit\nbucket import --all --read-through\nbucket import --all --finish"
    ))]
    Import(import::Options),
    #[command(flatten)]
    Application(ApplicationCommand),
    /// Deploy static web sites, with rollbacks and previews.
    ///
    /// See docs/operations/sites.md.
    #[command(subcommand)]
    Site(site::Command),
    /// Deploy and manage functions.
    #[command(subcommand)]
    Function(function::Command),
    /// Create a project for a service or a function of your own.
    ///
    /// See docs/operations/services.md.
    #[command(add = local("service create hello --library ~/trousseau"))]
    New(new::Options),
    #[command(flatten)]
    Service(ServiceCommand),
    /// Build a disk image that boots as a node: an appliance.
    ///
    /// See docs/install.md.
    #[command(add = local("node image -o trousseau.img\nnode image --node node.toml -o attic.img\nnode image --efi BOOTX64.EFI"))]
    Image(image::Options),
    /// Set up a machine that has booted the generic image.
    ///
    /// Without --code, it lists such machines in the local network. Without --disk, it lists the
    /// machine's disks. It changes nothing until --erase repeats the ID of that disk. See
    /// docs/install.md.
    #[command(add = local(
        "node setup\nnode setup 192.168.1.20 --code 7QKM-2XWD-9RTB\nnode setup --code 7QKM-2XWD-9RTB --name attic --admin id_ed25519.pub --new-cluster --disk nvme0n1"
    ))]
    Setup(Box<setup::Options>),
    /// Install a new system on an appliance.
    ///
    /// Over ssh, the file is the standard input. See docs/operations/upgrade.md#appliance.
    #[command(add = command_syntax::admin("node install BOOTX64.EFI"))]
    InstallSystem {
        /// The file that `node image --efi` has created.
        file: std::path::PathBuf,
    },
    /// Operate a cluster from this computer, over ssh.
    #[command(subcommand)]
    Context(context::Command),
    #[command(flatten)]
    Directory(cluster_directory::Command),
    /// Print the version of this program.
    #[command(add = local("version"))]
    Version,
    /// Show each process's grants and actual resources: descriptors, system calls, limits.
    ///
    /// With --can, it needs no running node.
    #[command(add = inspect("caps\ncaps --can web metadata:keys"))]
    Caps(caps::Options),
    /// Print shell completions for COMP_LINE. bash adds three arguments.
    #[command(hide = true, disable_help_flag = true)]
    Complete {
        #[arg(allow_hyphen_values = true)]
        ignored: Vec<String>,
    },
    /// Print the manual page, for packaging.
    #[command(hide = true)]
    Manual,
}

/// The definitions of all commands, without the options that they share.
fn definitions() -> clap::Command {
    command_syntax::extend::<Command>(&store_commands::APPLICATION.definitions())
        .name("trousseau")
        .about("Trousseau joins computers in several homes into one cluster, with an S3 store, web sites and applications.")
        .add(Spellings {
            place: Place::Host,
            forwarded: app_commands::Command::augment_subcommands,
        })
}

/// Runs a command. Exit status: 0 success, 1 refused or failed, 2 usage error.
pub(crate) fn run(arguments: Vec<String>) -> ExitCode {
    let run = || {
        let (mut shared, cli_args) = SharedOptions::extract(arguments)?;
        let definitions = definitions().args(SharedOptions::definitions());
        let cli_args = command_first(&definitions, cli_args);
        let cli_args = backup::with_old_target(&definitions, cli_args, Path::is_dir);
        match parse(definitions, &cli_args) {
            Ok(parsed) => {
                reach::select(&mut shared, &parsed, &cli_args)?;
                dispatch(parsed, &shared, &Place::Host.resolve(&cli_args))
            }
            Err(status) => Ok(status),
        }
    };
    run().unwrap_or_else(Error::show)
}

/// Parses the arguments. `Err` holds the exit status after printing help or a usage error. Consumes
/// the definitions to free their memory, because `up` runs for months.
fn parse(definitions: clap::Command, cli_args: &[String]) -> Result<Parsed, ExitCode> {
    command_syntax::parse(&definitions, cli_args, Role::Admin).map_err(
        |rejection| match rejection {
            Rejection::Help(text) => print(&text),
            Rejection::Usage(error) => Error::Usage(error).show(),
        },
    )
}

/// Moves the command in front of the options of `up`, which may precede it. The default command is
/// `up`.
fn command_first(definitions: &clap::Command, mut cli_args: Vec<String>) -> Vec<String> {
    match cli_args.first().map(String::as_str) {
        Some("--help" | "-h") => return cli_args,
        Some("--version" | "-V") => return vec!["version".into()],
        _ => {}
    }
    let is_flag = |word: &str| {
        let up = definitions.find_subcommand("up");
        let mut options = up.into_iter().flat_map(clap::Command::get_arguments);
        let option = options.find(|option| option.get_long() == word.strip_prefix("--"));
        option.is_some_and(|option| !option.get_action().takes_values())
    };
    let mut at = 0;
    while let Some(option) = cli_args.get(at).filter(|word| word.starts_with('-')) {
        at += if is_flag(option) { 1 } else { 2 };
    }
    let command = (at < cli_args.len()).then(|| cli_args.remove(at));
    cli_args.insert(0, command.unwrap_or_else(|| "up".into()));
    cli_args
}

/// `cli_args` have the declared words of the command, which nodes of all releases understand.
fn dispatch(
    parsed: Parsed,
    shared: &SharedOptions,
    cli_args: &[String],
) -> Result<ExitCode, Error> {
    let (data, json) = (shared.data.as_path(), shared.json);
    let send_to_node = || Ok(control::run(data, cli_args, json)?);
    let Ok(command) = Command::from_arg_matches(&parsed.matches) else {
        let arguments = parsed.arguments();
        return match Vec::from_iter(parsed.path.iter().map(String::as_str)).as_slice() {
            ["config", ..] => config::run(shared, cli_args),
            ["disk", "add"] => match disk::add_options(arguments) {
                Some((directory, force)) => disk::add(shared, directory, force),
                None => send_to_node(),
            },
            ["disk", "drain" | "remove"] => {
                let args = disk::with_disk_id(arguments, data, cli_args);
                Ok(control::run(
                    data,
                    args.as_deref().unwrap_or(cli_args),
                    json,
                )?)
            }
            ["key", "import"] => match KeyImportOptions::from_arg_matches(arguments) {
                Ok(options) => key_import::run(&options, shared, cli_args),
                Err(_) => send_to_node(),
            },
            ["user", "export"] => match UserExportOptions::from_arg_matches(arguments) {
                Ok(options) if !options.no_files => {
                    Ok(show_output(user_export::run(options, data)?, json))
                }
                _ => send_to_node(),
            },
            ["user", "import"] => match arguments.get_one::<std::path::PathBuf>("ldif") {
                Some(path) => user_import::run(path, shared, cli_args),
                None => send_to_node(),
            },
            ["publish"] => {
                publish::confirm(arguments, shared)?;
                send_to_node()
            }
            ["logs"] if arguments.get_flag("follow") => Ok(logs::follow(data, cli_args, json)),
            _ => send_to_node(),
        };
    };
    let is_restore = parsed.path == ["backup", "restore"];
    drop(parsed);
    if is_restore
        || matches!(
            command,
            Command::Restore(_) | Command::Import(_) | Command::Service(_)
        )
    {
        // These commands bypass the node's `console` service, so log them here. Errors are ignored:
        // the commands report a stopped node themselves.
        let words = cli_args.iter().skip(is_restore.into()).map(String::as_str);
        // An application's variables and arguments can be secret.
        let words = Vec::from_iter(words.take_while(|word| !["--env", "--"].contains(word)));
        let _ = control::call(data, &["note", &words.join(" ")], false, None);
    }
    let result: Output = match command {
        Command::Up(options) => return options.run(shared),
        Command::Directory(command) => return directory::run(command, shared),
        Command::Doctor => return Ok(crate::doctor::run(data, json)),
        Command::Backup(options) => return options.run(shared, send_to_node),
        Command::Restore(options) => return options.run(shared),
        Command::Import(options) => return options.run(shared),
        Command::Caps(options) => return options.answer(shared).unwrap_or_else(send_to_node),
        Command::Function(command) => match command.run(data) {
            Some(result) => result?,
            None => return send_to_node(),
        },
        Command::Application(ApplicationCommand::Exec(options)) => {
            return Ok(apps::exec(data, options)?.into());
        }
        Command::Application(ApplicationCommand::App(command)) => match *command {
            AppCommand::Run(options) => return Ok(apps::run_one_off(data, options)?.into()),
            AppCommand::Logs(options) if options.follow => {
                if apps::follow_log(data, &options, json)? {
                    return Ok(ExitCode::SUCCESS);
                }
                let words = ["logs", &options.name, "--lines", &options.lines.to_string()];
                return Ok(logs::follow(data, &words.map(Into::into), json));
            }
            AppCommand::Logs(options) => apps::read_log(data, &options, usize::MAX)?,
            _ => manage_guests(
                data,
                app_commands::Command::Application(ApplicationCommand::App(command)),
            )?,
        },
        Command::Application(command) => {
            manage_guests(data, app_commands::Command::Application(command))?
        }
        Command::Site(command) => command.run(data)?,
        Command::New(options) => options.run()?,
        Command::Service(command) => manage_guests(data, app_commands::Command::Service(command))?,
        Command::Image(options) => options.run()?,
        Command::Setup(options) => options.run()?,
        Command::InstallSystem { file } => return system::install(&file, shared),
        Command::Context(command) => command.run()?,
        Command::Version => return Ok(print(&format!("trousseau {VERSION}\n"))),
        Command::Complete { .. } => return Ok(print(&complete::from_environment())),
        Command::Manual => return Ok(print(&manual::page().map_err(|error| error.to_string())?)),
    };
    Ok(show_output(result, json))
}

/// Has the node run a command of `apps`, with the operator's files and terminal.
fn manage_guests(data: &Path, command: app_commands::Command) -> Result<Output, Error> {
    let signing_key = || apps::service::signing_key(data);
    apps::submit(data, command, &crate::roles::manifests(), &signing_key)
}
