//! `trousseau up`: runs one node in the foreground. Init is the same as on an appliance, but runs
//! as PID 1 of a new PID namespace.

use crate::certificate_files::CertificateFiles;
use crate::keeper::{self, Handover};
use crate::listeners::{self, Listeners};
use crate::namespaces::User;
use crate::ready::Announcement;
use crate::{extra_services, output, static_program, sys};
use apps::guest_reader::{self, GuestReader};
use config::{ConfigFile, ConfigSource, HostFile, NameFiles};
use init::{Descriptors, InstalledProgram, Next, handover};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::Pid;
use node_config::{NodeConfig, PeerAddress, Platform};
use node_data::DataDir;
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use protocol::start::{ProcessMessage, Start};
use rustix::net::{RecvFlags, SendFlags};
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use system_service::UpgradeOutcome;

/// The poll timeout when no deadline is pending.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// The options of one node.
pub(crate) struct Options {
    pub(crate) data: PathBuf,
    pub(crate) json: bool,
    /// The `--config` file.
    pub(crate) config: Option<PathBuf>,
    /// The parts of which `node` consists.
    pub(crate) layers: Layers,
    /// The `--service` manifests.
    pub(crate) services: Vec<PathBuf>,
    /// Whether rerunning this process's command line starts exactly this node, as an upgrade
    /// restart requires.
    pub(crate) can_restart: bool,
    /// The settings, with the defaults of [`Platform::Host`].
    pub(crate) node: NodeConfig,
}

/// The text of the configuration file, and the options that override it.
#[derive(Clone, Default)]
pub(crate) struct Layers {
    pub(crate) text: String,
    pub(crate) flags: NodeConfig,
    /// The names of the options.
    pub(crate) options: Vec<String>,
}

impl Options {
    /// `None` if the node does not have a configuration of its own.
    fn source(&self) -> Option<ConfigSource> {
        let file = ConfigFile::Host(HostFile::new(self.config.as_deref(), &self.data));
        let Layers {
            text,
            flags,
            options,
        } = self.layers.clone();
        let source = ConfigSource::new(file, text, Platform::Host).with_flags(flags, options);
        self.can_restart.then_some(source)
    }
}

/// Runs the node until SIGTERM or SIGINT, or until it cannot continue.
pub(crate) fn up(mut options: Options) -> Result<ExitCode, String> {
    let mut handover = Handover::from_environment();
    let mut open = handover
        .as_mut()
        .map_or_else(Vec::new, |handover| std::mem::take(&mut handover.listeners));
    let mut source = options.source();
    if let Some(node) = source.as_mut().and_then(|one| one.load(&options.data)) {
        options.node = node;
    }
    listeners::add_default_console(&mut options.node, &mut open);
    listeners::add_chosen_web(&options.data, &mut options.node, &mut open);
    let node = start(&options, source, handover.as_ref(), open)?;
    let Some((number, mut open)) = node.supervise(&options, handover.as_ref())? else {
        return Ok(ExitCode::SUCCESS);
    };
    if let Some(next) = options.source().and_then(|one| one.next(&options.data)) {
        listeners::close_unused(&mut open, next, &options.data);
    }
    keeper::renew(handover.is_some(), number, open)
}

/// Fills in missing settings from the data directory. A member of a cluster that is
/// started without a mesh address keeps its last one, because it would be isolated otherwise.
/// `name` is the node's name, if it has started before.
fn complete_config(options: &Options, name: Option<String>) -> NodeConfig {
    let mut node = options.node.clone();
    if node.cluster.mesh.is_some() {
        return node;
    }
    let roster = File::open(options.data.join("roster"));
    let found = name.zip(roster.ok());
    let found = found.and_then(|(name, roster)| membership::own_addresses(roster.into(), &name));
    if let Some((mesh, gossip)) = found {
        eprintln!("trousseau: using the previous mesh address {mesh}; use --mesh to change it");
        node.cluster.mesh = Some(PeerAddress(mesh));
        node.cluster.gossip = Some(PeerAddress(gossip));
    } else if let Some(mesh) = node.cluster.mesh() {
        eprintln!(
            "trousseau: listening for other nodes on port {} of all addresses; use --mesh to change it",
            mesh.port()
        );
    }
    node
}

/// A started node.
struct Node {
    /// Whether this is the node's first start.
    is_new: bool,
    init: Pid,
    channel: Channel,
    signals: SignalFd,
    listeners: Listeners,
}

fn start(
    options: &Options,
    source: Option<ConfigSource>,
    handover: Option<&Handover>,
    open: Vec<OwnedFd>,
) -> Result<Node, String> {
    let executable =
        File::open("/proc/self/exe").map_err(|error| format!("/proc/self/exe: {error}"))?;
    // Checked before anything is written. Otherwise the supervisors would retry a dynamically
    // linked program forever.
    if static_program::is_dynamically_linked(&executable) {
        return Err(static_program::NOT_STATIC.into());
    }
    let (fixed, _) = extra_services::read(&crate::roles::manifests(), &options.services)?;
    let mut descriptors = Descriptors::default();
    for service in &fixed {
        service.check_program()?;
        descriptors.insert(
            format!("{}{}", handover::PROGRAMS, service.name),
            guest_reader::seal(service)?,
        );
    }
    let secret_files = options
        .config
        .iter()
        .chain(&options.node.https.certificates);
    let guests = GuestReader::new(&options.data, fixed, secret_files.cloned().collect());
    let (data, lock) = DataDir::lock(&options.data).map_err(|error| match error {
        node_data::OpenError::InUse => format!(
            "{} is in use by another node: stop it first, or choose another directory with --data",
            options.data.display()
        ),
        node_data::OpenError::System(errno) => format!("{}: {errno}", options.data.display()),
    })?;
    let program = sandbox_profiles::program(init::PROGRAM, executable.as_fd())
        .map_err(|error| error.to_string())?;
    sys::share_code_with(program.as_fd());
    let (ours, theirs) = Channel::pair().map_err(|errno| errno.to_string())?;
    let signals = catch_signals()?;
    let user = User::current();
    let context = |error: std::io::Error| format!("cannot open the node's executable: {error}");
    let installed = match options.can_restart {
        true => Some(
            InstalledProgram::new(keeper::path().map_err(context)?, &executable)
                .map_err(context)?,
        ),
        false => None,
    };
    let name = data.node_name();
    let is_new = name.is_none();
    let mut node = complete_config(options, name);
    let name_files = Some(NameFiles::read("/etc".into(), &mut node));
    let listeners = listeners::open(&node, open);
    descriptors.insert("lock", lock);
    descriptors.insert(handover::PROGRAM, program);
    descriptors.insert(handover::LAUNCHER, theirs.into_socket());
    let node = boot::Node {
        data,
        config: node,
        source,
        guests,
        ids: user.ids(),
        renewal: handover.map_or_else(UpgradeOutcome::default, |handover| handover.renewal.clone()),
        name_files,
        installed,
        appliance: None,
    };
    // Parsing the command line has left much free memory in the heap, which both would keep.
    runtime::heap::trim();
    let forked = sys::fork_into(user.namespaces());
    match forked.map_err(|errno| format!("cannot create namespaces: {errno}. {}", user.advice()))? {
        Some(init) => Ok(Node {
            is_new,
            init,
            channel: ours,
            signals,
            listeners,
        }),
        None => {
            drop(ours);
            for (name, listener) in listeners {
                descriptors.insert(format!("{}{name}", handover::LISTENERS), listener);
            }
            let Err(error) = run_init(node, &mut descriptors, &user) else {
                std::process::exit(0);
            };
            let message = ProcessMessage::Failed {
                reason: error.to_string(),
            };
            if let Ok(launcher) = descriptors.duplicate(handover::LAUNCHER) {
                let _ = Channel::from(launcher).send_message::<Start>(
                    &message,
                    &[],
                    SendFlags::empty(),
                );
            }
            std::process::exit(1);
        }
    }
}

/// Runs the child, which is PID 1 of the node. It executes no program, so that it keeps sharing
/// the relocated pages of the launcher.
fn run_init(
    node: boot::Node,
    descriptors: &mut Descriptors,
    user: &User,
) -> Result<(), boot::Failure> {
    // The kernel kills the node when its launcher exits, for any reason.

    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    // In its own session, the node does not get the Ctrl-C of the terminal. The launcher gets it,
    // and shuts the node down cleanly.
    let _ = rustix::process::setsid();
    let _ = rustix::thread::set_name(c"init");
    output::detach();
    user.enter()
        .map_err(|error| format!("{error}. {}", user.advice()))?;
    let built_in = &crate::roles::manifests();
    match init::run(
        node.prepare(built_in, descriptors)?,
        descriptors,
        built_in,
        bus::open_endpoint,
    ) {
        Next::Failed(why) => Err(why.into()),
        Next::Power(_) | Next::RestartNode => Ok(()),
    }
}

pub(crate) fn catch_signals() -> Result<SignalFd, String> {
    let set = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]);
    let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
    let signals = set
        .thread_block()
        .and_then(|()| SignalFd::with_flags(&set, flags));
    signals.map_err(|errno| format!("signalfd: {errno}"))
}

impl Node {
    /// Forwards signals, reports that the node is ready, and waits for it to exit. Returns the
    /// restart number and the listeners if it requested a restart; see [`ProcessMessage::Renew`].
    fn supervise(
        self,
        options: &Options,
        handover: Option<&Handover>,
    ) -> Result<Option<(u64, Listeners)>, String> {
        let mut buffer = ReceiveBuffer::new();
        let (mut failed, mut renew, mut is_stopped) = (None, None, false);
        let mut announcement = Announcement::new(self.is_new);
        let mut certificates = CertificateFiles::new(&options.node.https.certificates);
        loop {
            self.wait(&announcement, &certificates)?;
            while let Ok(Some(_)) = self.signals.read_signal() {
                is_stopped = true;
                let _ = kill(self.init, Signal::SIGTERM);
            }
            match self
                .channel
                .receive_message::<Start, ProcessMessage>(&mut buffer, RecvFlags::DONTWAIT)
            {
                Ok(Some((ProcessMessage::Ready { .. }, _))) => {
                    announcement.next = Some(Instant::now());
                    certificates.node_is_ready();
                    handover.iter().for_each(|handover| handover.notify_ready());
                }
                Ok(Some((ProcessMessage::Renew { number }, _))) => renew = Some(number),
                Ok(Some((ProcessMessage::Failed { reason }, _))) => failed = Some(reason),
                Ok(Some((
                    ProcessMessage::Alive
                    | ProcessMessage::Traced { .. }
                    | ProcessMessage::Share(_)
                    | ProcessMessage::Flushed
                    | ProcessMessage::Volume(_)
                    | ProcessMessage::Crashed { .. },
                    _,
                ))) => {}
                Err(error) if error.would_block() => {}
                Ok(None) | Err(_) => break,
            }
            announcement.advance(options);
            certificates.advance(&options.data);
        }
        match (waitpid(self.init, None), failed) {
            (_, Some(reason)) => Err(reason),
            (Ok(WaitStatus::Exited(_, 0)), None) => {
                let renew = renew.filter(|_| !is_stopped);
                Ok(renew.map(|number| (number, self.listeners)))
            }
            (Ok(status), None) => Err(format!("the node exited: {status:?}")),
            (Err(errno), None) => Err(format!("the node exited: {errno}")),
        }
    }

    /// Waits for a signal, a message, a response, or the time of the next request.
    fn wait(
        &self,
        announcement: &Announcement,
        certificates: &CertificateFiles,
    ) -> Result<(), String> {
        let requests = [&announcement.request, &certificates.request];
        let requests = requests.into_iter().flatten().map(AsFd::as_fd);
        let descriptors = [self.signals.as_fd(), self.channel.as_fd()];
        let next = [announcement.next, certificates.next].into_iter().flatten();
        let until = next.min().unwrap_or_else(|| Instant::now() + WAIT_MAX);
        runtime::wait(descriptors.into_iter().chain(requests), until)
            .map_err(|errno| format!("poll: {errno}"))
    }
}
