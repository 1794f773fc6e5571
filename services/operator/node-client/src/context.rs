//! Contexts: clusters that this computer reaches over ssh.
//!
//! After [`select`], the functions of this crate use one node of the context in place of the sockets
//! in a data directory. Their argument `data` is then the context's own [`Context::directory`].

mod backup;
mod login;
mod s3;
mod stored;

pub use backup::{serve_backup, with_progress};
pub use login::{HostKeys, Login};
pub use s3::serve_s3;
pub use stored::{Address, Context, Node};

pub(crate) use backup::connect_for_backup;
pub(crate) use s3::forward_s3;

use crate::output::warn;
use nix::sys::signal::{SigSet, Signal};
use serde::de::DeserializeOwned;
use ssh_tunnel::{Stream, Target};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// A failed login is not repeated for this long. A node bans an address that keeps failing.
const RETRY_DELAY: Duration = Duration::from_secs(4);

static SELECTED: OnceLock<(Selection, Mutex<Attempts>)> = OnceLock::new();

/// The nodes that may run the command of this process.
pub struct Selection {
    /// Has only the named node, if the operator has named one.
    pub context: Context,
    /// Whether another node may stand in for the first.
    pub may_fail_over: bool,
    /// The value of `--context`, for the commands that a response suggests.
    pub option: Option<String>,
}

#[derive(Default)]
struct Attempts {
    /// The position of the node that has responded, and the last login to it.
    success: Option<(usize, Arc<Login>)>,
    failure: Option<(Instant, String)>,
}

/// Directs all later calls of this process to a context. The first call logs in.
pub fn select(selection: Selection) {
    SELECTED.get_or_init(|| (selection, Mutex::default()));
}

/// What [`select`] was given.
pub fn selection() -> Option<&'static Selection> {
    SELECTED.get().map(|(selection, _)| selection)
}

/// Whether the node is on another computer.
pub fn is_selected() -> bool {
    selection().is_some()
}

/// The ssh key of the selected context, unless it leaves the choice to ssh.
pub fn identity() -> Option<PathBuf> {
    selection()?.context.identity.clone()
}

/// Where the user's ssh keys are, if a context is selected. Its node chooses which files of a
/// Compose project it reads, and must not get these.
pub fn key_paths() -> Vec<PathBuf> {
    let home = selection().and_then(|_| host_network::home_directory());
    home.map(|home| home.join(".ssh"))
        .into_iter()
        .chain(identity())
        .collect()
}

/// Logs in. Returns whether another node stands in for the first.
pub fn has_failed_over() -> Result<bool, String> {
    connect().map(|(position, _)| position > 0)
}

/// Opens a stream to the node. This needs the role `admin`.
pub fn open(target: &Target) -> io::Result<Stream> {
    let stream = login().map_err(io::Error::other)?.tunnel.open()?;
    stream.send(target, &[]).map(|()| stream)
}

/// Opens a stream, and returns the node's only message.
pub fn ask<T: DeserializeOwned>(target: &Target) -> io::Result<T> {
    Ok(open(target)?.receive()?.0)
}

pub(crate) fn login() -> Result<Arc<Login>, String> {
    connect().map(|(_, login)| login)
}

/// Once a node has responded, no other is tried: the command may have begun there.
fn connect() -> Result<(usize, Arc<Login>), String> {
    let (selection, attempts) = SELECTED.get().ok_or("no context is selected")?;
    let mut attempts = attempts.lock().unwrap_or_else(PoisonError::into_inner);
    let result = match (&attempts.success, &attempts.failure) {
        (Some(success), _) if success.1.tunnel.failure().is_none() => return Ok(success.clone()),
        (_, Some((at, why))) if at.elapsed() < RETRY_DELAY => return Err(why.clone()),
        (Some((position, _)), _) => selection.log_in(*position, 1),
        _ if selection.may_fail_over => selection.log_in(0, usize::MAX),
        _ => selection
            .log_in(0, 1)
            .map_err(|why| match selection.context.nodes.len() {
                1 => why,
                _ => format!("{why}\n{}", selection.choose_node()),
            }),
    };
    match &result {
        Ok(success) => attempts.success = Some(success.clone()),
        Err(why) => attempts.failure = Some((Instant::now(), why.clone())),
    }
    result
}

impl Selection {
    /// The explanation for a command that no other node may take over.
    pub fn choose_node(&self) -> String {
        format!(
            "This command acts on one node, so it has not run on another. Choose one with --context {}/NODE",
            self.context.name
        )
    }

    /// Logs in to the first of these nodes that responds.
    fn log_in(&self, first: usize, count: usize) -> Result<(usize, Arc<Login>), String> {
        let mut problems = Vec::new();
        for (position, Node { name, address, .. }) in self
            .context
            .nodes
            .iter()
            .enumerate()
            .skip(first)
            .take(count)
        {
            let why = match Login::open(&self.context, address, HostKeys::Known) {
                Ok((login, greeting)) if greeting.node == *name => {
                    if !problems.is_empty() {
                        warn(&format!("{}\nUsing {name} instead.", problems.join("\n")));
                    }
                    return Ok((position, login.into()));
                }
                Ok((_, greeting)) => format!("this is now the node {}", greeting.node),
                Err(why) => why,
            };
            problems.push(format!("cannot log in to {name} at {address}: {why}"));
        }
        Err(problems.join("\n"))
    }
}

/// Starts a thread that leaves the signals of a terminal to the command's own handlers.
fn spawn<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> std::thread::JoinHandle<T> {
    std::thread::spawn(|| {
        let _ = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]).thread_block();
        work()
    })
}
