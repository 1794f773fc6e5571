//! Control files, through which the operator's commands reach a running server. They are in its
//! root filesystem, read-only for the program. They can only revoke rights: the manifest stays the
//! upper bound.

use crate::POLL_INTERVAL;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use tokio::sync::watch;

/// The control file directory, relative to the server's root filesystem.
pub const CONTROL_DIR: &str = ".orders";
/// The program does not start while this file is locked, so that its data can be copied.
pub const PAUSE_FILE: &str = ".orders/pause";
/// The server's [`Right`]s, in JSON. The file is created when this version is committed.
pub const RIGHTS_FILE: &str = ".orders/rights.json";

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
}

/// The current rights, polled from [`RIGHTS_FILE`].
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
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                let now = sender.borrow().after_read(fs::read(RIGHTS_FILE));
                if now != *sender.borrow() {
                    sender.send_replace(now);
                }
            }
        });
        live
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

pub(crate) async fn wait_while_paused() {
    while File::open(PAUSE_FILE).is_ok_and(|file| file.try_lock_shared().is_err()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
