//! Control files, through which the operator's commands reach a running server. They are in its
//! root filesystem, read-only for the program. They can only revoke rights: the manifest stays the
//! upper bound.

use crate::POLL_INTERVAL;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::Errno;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// The control file directory, relative to the server's root filesystem.
pub const CONTROL_DIR: &str = ".orders";
/// The server's [`Right`]s, in JSON. The file is created when this version is committed.
pub const RIGHTS_FILE: &str = ".orders/rights.json";
/// The keys of the nodes whose operators may send requests, one per line.
pub const TRUSTED_FILE: &str = ".orders/trusted";

/// The containers that are stopped on their own, in JSON. It can be missing if there are none.
pub const STOPPED_FILE: &str = ".orders/stopped.json";

/// Shares the watch of [`LiveRights`], because the host limits inotify instances.
static MAY_HAVE_CHANGED: Notify = Notify::const_new();
/// The same, for [`containers::VERSION_FILE`].
pub(crate) static VERSION_MAY_HAVE_CHANGED: Notify = Notify::const_new();

/// A kind of connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Right {
    /// Inbound, through the server's listeners.
    Listen,
    /// To another server, or to [`crate::S3_HOST`].
    Use(String),
    /// To any other host.
    Internet,
    /// To this `HOST:PORT` outside of the cluster.
    Connect(String),
    /// To the cluster's OpenID Connect provider.
    Issuer,
    /// To the cluster's LDAP directory.
    Ldap,
}

/// The current rights, read from [`RIGHTS_FILE`] after each change.
#[derive(Clone)]
pub(crate) struct LiveRights(watch::Sender<Rights>);

/// The result of the last read.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Rights {
    /// The file has not appeared yet, so the manifest alone decides.
    Unrestricted,
    Listed(BTreeSet<Right>),
    /// Nothing is allowed, because any right may have been withdrawn.
    Unreadable,
}

impl Rights {
    fn after_read(&self, read: io::Result<Vec<u8>>) -> Self {
        match read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(listed) => Self::Listed(listed),
            Err(error) if error.kind() == ErrorKind::NotFound && *self == Self::Unrestricted => {
                Self::Unrestricted
            }
            Err(error) => {
                if *self != Self::Unreadable {
                    runtime::warn!("refusing connections until {RIGHTS_FILE} can be read: {error}");
                }
                Self::Unreadable
            }
        }
    }

    fn allows(&self, right: &Right) -> bool {
        match self {
            Self::Unrestricted => true,
            Self::Listed(listed) => listed.contains(right),
            Self::Unreadable => false,
        }
    }
}

impl LiveRights {
    pub(crate) fn follow() -> Self {
        let sender = watch::Sender::new(Rights::Unrestricted.after_read(fs::read(RIGHTS_FILE)));
        let live = Self(sender.clone());
        tokio::task::spawn_local(async move {
            let changes = Changes::new().ok();
            loop {
                // Before the read, so that no change is missed.
                let watched = changes.as_ref().filter(|changes| changes.watch().is_ok());
                let now = sender.borrow().after_read(fs::read(RIGHTS_FILE));
                MAY_HAVE_CHANGED.notify_one();
                VERSION_MAY_HAVE_CHANGED.notify_one();
                let is_readable = now != Rights::Unreadable;
                if now != *sender.borrow() {
                    sender.send_replace(now);
                }
                // Polls if the host has no watch left, or if the read must be repeated.
                let Some(changes) = watched.filter(|_| is_readable) else {
                    sleep(POLL_INTERVAL).await;
                    continue;
                };
                changes.wait().await;
                // The delay lets the writer set the permissions of a new directory.
                let _ = timeout(POLL_INTERVAL, apply_withdrawals(&sender, changes)).await;
            }
        });
        live
    }

    #[cfg(test)]
    pub(crate) fn unrestricted() -> Self {
        Self(watch::Sender::new(Rights::Unrestricted))
    }

    pub(crate) fn allow(&self, right: &Right) -> bool {
        self.0.borrow().allows(right)
    }

    /// Like [`LiveRights::allow`], but waits while the file cannot be read.
    pub(crate) async fn allow_when_readable(&self, right: &Right) -> bool {
        let mut rights = self.0.subscribe();
        let readable = rights.wait_for(|all| *all != Rights::Unreadable).await;
        readable.is_ok_and(|all| all.allows(right))
    }

    /// Runs `work`, and cancels it when the right is withdrawn.
    pub(crate) async fn while_allowed<T>(
        &self,
        right: &Right,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut rights = self.0.subscribe();
        tokio::select! {
            biased;
            _ = rights.wait_for(|all| !all.allows(right)) => None,
            done = work => Some(done),
        }
    }

    pub(crate) async fn wait_committed(&self) {
        let is_listed = |rights: &Rights| matches!(rights, Rights::Listed(_));
        let _ = self.0.subscribe().wait_for(is_listed).await;
    }
}

/// Applies withdrawals without a delay, until it is cancelled. The command does not wait for a
/// stalled init, which must then see the change before it serves the connections that came later.
async fn apply_withdrawals(rights: &watch::Sender<Rights>, changes: &Changes) {
    loop {
        if let Some(kept) = read_json::<BTreeSet<Right>>(RIGHTS_FILE) {
            rights.send_modify(|rights| {
                if let Rights::Listed(listed) = rights {
                    listed.retain(|right| kept.contains(right));
                }
            });
        }
        changes.wait().await;
    }
}

fn read_json<T: DeserializeOwned>(path: &str) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Reports changes of the control files (inotify(7)).
struct Changes(AsyncFd<OwnedFd>);

impl Changes {
    fn new() -> io::Result<Self> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        crate::sys::register(events).map(Self)
    }

    /// Watches [`CONTROL_DIR`], and also its parent, because the first commit creates it.
    fn watch(&self) -> Result<(), Errno> {
        let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        inotify::add_watch(self.0.get_ref(), ".", names)?;
        let contents = names | WatchFlags::MODIFY | WatchFlags::ATTRIB;
        match inotify::add_watch(self.0.get_ref(), CONTROL_DIR, contents) {
            Ok(_) | Err(Errno::NOENT) => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    /// Returns after a change or an error.
    async fn wait(&self) {
        let discard = |events: &OwnedFd| {
            let mut buffer = [0_u8; 4_096];
            rustix::io::read(events, &mut buffer).map_err(io::Error::from)
        };
        let _ = self.0.async_io(Interest::READABLE, discard).await;
    }
}

/// Applies each change of [`STOPPED_FILE`], even if the command that made it was interrupted.
pub(crate) async fn follow_stopped(workload: std::rc::Rc<containers::Supervisor>) {
    let read = || read_json::<BTreeSet<String>>(STOPPED_FILE);
    let mut last = read().unwrap_or_default();
    loop {
        MAY_HAVE_CHANGED.notified().await;
        if let Some(now) = read() {
            workload.order(&(&now - &last), &(&last - &now));
            last = now;
        }
    }
}
