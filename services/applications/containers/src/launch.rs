//! Sets up a container process and executes its program. This runs in a new single-threaded
//! process, which is already in the container's PID namespace.

use crate::{Account, Application, Installed, context, program, root, trust};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{
    CapabilitySet, CapabilitySets, Gid, Uid, capabilities, remove_capability_from_bounding_set,
    set_capabilities, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

/// The `argv[0]` that makes this binary run [`launch`].
pub const LAUNCH: &str = "container";
/// The exit status that shells use for a command that cannot be run.
const CANNOT_RUN: u8 = 127;
/// Leaves descriptor 3 free for the listener of a socket-activated program.
const FIRST_OWN_DESCRIPTOR: i32 = 4;

/// The task of the new process, passed as JSON in its only argument.
#[derive(Serialize, Deserialize)]
pub(crate) enum Launch {
    /// Starts the container with this name. The standard input is a pipe for an error message,
    /// which is closed once the container runs.
    Start(String),
    /// Like `Start`, with the arguments of [`Application::read_program`].
    StartProgram(String, Option<SocketAddr>),
    /// Runs a command in the container whose first process is `pid`.
    Enter { pid: u32, exec: Exec },
    /// Runs a command in a new container, whose writable layer has this name.
    Run { exec: Exec, layer: String },
}

/// A command in a running container.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Exec {
    /// The name of the container.
    pub container: String,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Replaces the container's user.
    pub user: Option<String>,
    /// The value of `TERM`, if the standard input is a terminal.
    pub terminal: Option<String>,
}

/// Executes the requested program. Returns only on failure, or after acting as the container's
/// init.
pub fn launch(request: &str) -> ExitCode {
    let mut errors: Option<File> = None;
    let launched = (|| {
        let request = serde_json::from_str(request)?;
        if !matches!(request, Launch::Enter { .. } | Launch::Run { .. }) {
            errors = Some(fcntl_dupfd_cloexec(io::stdin(), FIRST_OWN_DESCRIPTOR)?.into());
            rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
        }
        match request {
            Launch::Start(name) => start(&Application::read()?, &name, &mut errors),
            Launch::StartProgram(name, listener) => {
                let application = Application::read_program(&name, listener)?;
                start(&application, &name, &mut errors)
            }
            Launch::Enter { pid, exec } => enter(&Application::read()?, pid, &exec),
            Launch::Run { exec, layer } => run_one_off(&Application::read()?, &exec, &layer),
        }
    })();
    launched.unwrap_or_else(|error| {
        let message = protocol::text::os_error(&error);
        let _ = match errors {
            Some(mut errors) => write!(errors, "{message}"),
            None => writeln!(io::stderr(), "{message}"),
        };
        ExitCode::from(CANNOT_RUN)
    })
}

pub(crate) fn find<'a>(application: &'a Application, name: &str) -> io::Result<&'a Installed> {
    let found = application.containers.get(name);
    found.ok_or_else(|| io::Error::other(format!("no container is named {name:?}")))
}

fn start(application: &Application, name: &str, errors: &mut Option<File>) -> io::Result<ExitCode> {
    let installed = find(application, name)?;
    if application.program.is_none() {
        create_container(application, name, name)?;
    } else if let Some(authorities) = trust::Authorities::read() {
        authorities.add_to_program();
    }
    let command_line = installed.container.command.as_deref().unwrap_or_default();
    let mut command = prepare(application, installed, &installed.account, command_line)?;
    let address = application.program.as_ref().and_then(|one| one.listener);
    let listener = address.map(|address| program::activate(&mut command, address));
    let _inherited = listener.transpose()?;
    execute(command, installed, errors)
}

/// Runs the first program of a container.
fn execute(
    mut command: Command,
    installed: &Installed,
    errors: &mut Option<File>,
) -> io::Result<ExitCode> {
    if !installed.container.has_init {
        return Err(cannot_run(&command)(command.exec()));
    }
    let child = command.spawn().map_err(cannot_run(&command))?;
    errors.take();
    act_as_init(Pid::from_raw(child.id().cast_signed()))
}

fn create_container(application: &Application, name: &str, layer: &str) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWCGROUP)?;
    root::enter(application, name, layer, find(application, name)?)
}

fn run_one_off(application: &Application, exec: &Exec, layer: &str) -> io::Result<ExitCode> {
    let installed = find(application, &exec.container)?;
    create_container(application, &exec.container, layer)?;
    execute(
        command_for(application, installed, exec)?,
        installed,
        &mut None,
    )
}

fn enter(application: &Application, pid: u32, exec: &Exec) -> io::Result<ExitCode> {
    let installed = find(application, &exec.container)?;
    // All namespaces are opened first, because the container's /proc shows different PIDs.
    let namespaces =
        ["net", "uts", "cgroup", "mnt"].map(|kind| File::open(format!("/proc/{pid}/ns/{kind}")));
    for namespace in namespaces {
        setns(namespace?, CloneFlags::empty())?;
    }
    let mut command = command_for(application, installed, exec)?;
    Err(cannot_run(&command)(command.exec()))
}

/// Like [`prepare`], with the user and the terminal of `exec`.
fn command_for(
    application: &Application,
    installed: &Installed,
    exec: &Exec,
) -> io::Result<Command> {
    let other = exec.user.as_ref().map(|user| Account::find(user, &[]));
    let other = other.transpose().map_err(io::Error::other)?;
    let account = other.as_ref().unwrap_or(&installed.account);
    let mut command = prepare(application, installed, account, &exec.command)?;
    if let Some(home) = other.and_then(|other| other.home) {
        command.env("HOME", home);
    }
    if let Some(kind) = &exec.terminal {
        rustix::process::ioctl_tiocsctty(rustix::stdio::stdin())?;
        command.env("TERM", kind);
    }
    Ok(command)
}

fn cannot_run(command: &Command) -> impl FnOnce(io::Error) -> io::Error + use<> {
    let what = format!("cannot run {}", command.get_program().display());
    move |error| {
        let hint = match error.kind() {
            io::ErrorKind::NotFound => " (check its path and its loader)",
            _ => "",
        };
        io::Error::other(format!(
            "{what}: {}{hint}",
            protocol::text::os_error(&error)
        ))
    }
}

/// Applies the container's working directory, session, limits and privileges to this process.
fn prepare(
    application: &Application,
    installed: &Installed,
    account: &Account,
    command_line: &[String],
) -> io::Result<Command> {
    let directory = installed.container.directory.as_deref().unwrap_or("/");
    std::env::set_current_dir(directory).map_err(context(directory))?;
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Some(wanted) = installed.container.open_files {
        let current = Some(wanted.min(maximum.unwrap_or(u64::MAX)));
        setrlimit(Resource::Nofile, Rlimit { current, maximum })?;
    }
    if application.program.is_none() {
        rustix::process::setsid()?;
        drop_privileges(installed, account).map_err(context("cannot change to its user"))?;
    }
    let (program, arguments) = command_line
        .split_first()
        .ok_or(io::Error::other("no command given"))?;
    let mut command = Command::new(program);
    command.args(arguments).env_clear();
    command.envs(trust::environment(match application.program {
        Some(_) => trust::PROGRAM_BUNDLE,
        None => trust::CONTAINER_BUNDLE,
    }));
    command
        .envs(&application.environment)
        .envs(&installed.container.environment);
    Ok(command)
}

/// Root and set-user-ID programs get the whole bounding set, so that set is the container's limit.
fn drop_privileges(installed: &Installed, account: &Account) -> rustix::io::Result<()> {
    let privileges = &installed.container.privileges;
    let allowed = CapabilitySet::from_bits_retain(privileges.bounding_set());
    let all = (0..u64::BITS).map(|number| CapabilitySet::from_bits_retain(1 << number));
    for capability in all.filter(|one| !allowed.contains(*one)) {
        match remove_capability_from_bounding_set(capability) {
            // Past the last capability of this kernel.
            Err(rustix::io::Errno::INVAL) => break,
            other => other?,
        }
    }
    if privileges.no_new_privileges || installed.special_files.is_none() {
        rustix::thread::set_no_new_privs(true)?;
    }
    let (user, group) = (Uid::from_raw(account.user), Gid::from_raw(account.group));
    set_thread_groups(&Vec::from_iter(
        account.groups.iter().map(|id| Gid::from_raw(*id)),
    ))?;
    set_thread_res_gid(group, group, group)?;
    // For any user but root, this drops all capabilities.
    set_thread_res_uid(user, user, user)?;
    let kept = capabilities(None)?.permitted & allowed;
    let sets = CapabilitySets {
        effective: kept,
        permitted: kept,
        inheritable: CapabilitySet::empty(),
    };
    set_capabilities(None, sets)
}

/// Reaps orphans and forwards signals until `program` exits.
fn act_as_init(program: Pid) -> io::Result<ExitCode> {
    let signals = SigSet::from_iter(Signal::iterator());
    signals.thread_block()?;
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG))? {
            WaitStatus::Exited(pid, status) if pid == program => return Ok((status as u8).into()),
            WaitStatus::Signaled(pid, signal, _) if pid == program => {
                return Ok((128 + signal as u8).into());
            }
            WaitStatus::StillAlive => match signals.wait()? {
                Signal::SIGCHLD => {}
                signal => kill(program, signal)?,
            },
            _ => {}
        }
    }
}
