//! What the operator's commands tell a running server, by files of its tree, which the program
//! cannot change. They can only take rights away: the manifest stays the upper bound.

use crate::TICK;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, File};
use tokio::sync::watch;

/// The directory of these files, below the root of the tree.
pub const ORDERS: &str = ".orders";
/// The program does not start while this file is locked, so that its data can be copied.
pub const PAUSE_FILE: &str = ".orders/pause";
/// The set of its [`Right`]s, in JSON. It appears when this version is committed.
pub const RIGHTS_FILE: &str = ".orders/rights.json";

/// A kind of connections.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Right {
    /// From its listener.
    Listen,
    /// To another server, or to [`crate::S3_HOST`].
    Use(String),
    /// To any other host.
    Internet,
}

/// The content of [`RIGHTS_FILE`]. Without that file, the manifest alone decides.
pub(crate) struct Orders(watch::Sender<Option<BTreeSet<Right>>>);

impl Orders {
    pub(crate) fn follow() -> Self {
        let read = || serde_json::from_slice(&fs::read(RIGHTS_FILE).ok()?).ok();
        let sender = watch::Sender::new(read());
        let orders = Self(sender.clone());
        tokio::task::spawn_local(async move {
            loop {
                tokio::time::sleep(TICK).await;
                let now = read();
                if now.is_some() && now != *sender.borrow() {
                    sender.send_replace(now);
                }
            }
        });
        orders
    }

    pub(crate) fn allow(&self, right: &Right) -> bool {
        allows(self.0.borrow().as_ref(), right)
    }

    /// Does `work`, and ends it when the right is withdrawn.
    pub(crate) async fn while_allowed<T>(
        &self,
        right: &Right,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut rights = self.0.subscribe();
        tokio::select! {
            biased;
            _ = rights.wait_for(|all| !allows(all.as_ref(), right)) => None,
            done = work => Some(done),
        }
    }

    pub(crate) async fn committed(&self) {
        let _ = self.0.subscribe().wait_for(Option::is_some).await;
    }
}

fn allows(all: Option<&BTreeSet<Right>>, right: &Right) -> bool {
    all.is_none_or(|all| all.contains(right))
}

pub(crate) async fn end_of_pause() {
    while File::open(PAUSE_FILE).is_ok_and(|file| file.try_lock_shared().is_err()) {
        tokio::time::sleep(TICK).await;
    }
}
