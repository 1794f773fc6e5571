//! Carries the cluster's settings from the vault to `config`, and publishes how far this node is.

pub mod nodes;
mod restart_lock;

use crate::report::CommandError;
use crate::{Console, cluster, optional_with_timeout, status, vault};
use nodes::Reports;
use protocol::cluster_settings::{ENTRY, Header, SignedSettings, Stage, SyncCall, SyncReport};
use protocol::inspect::{InspectAnswer, InspectCall};
use protocol::membership::{Member, MemberState};
use protocol::metadata::{MetadataError, VaultEntry, VaultSecret, request};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Without an answer from the vault in this time, the node uses its last copy.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval while the node starts, or waits for its turn to restart or for trust in a signer.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// While the node has a problem, the interval doubles between these bounds.
const RETRY_INTERVAL_MIN: Duration = Duration::from_secs(5);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// The state of the task [`follow`].
#[derive(Default)]
pub struct Follower {
    wake_up: Notify,
    /// The entry's revision and the number of members at the last poll.
    observed: Cell<Option<(u64, usize)>>,
    /// Whether the cluster has settings.
    is_used: Cell<bool>,
    /// Each clone pauses the task. A command holds one, so that its node applies the change last.
    pub(crate) pause: Rc<()>,
}

/// What the vault holds.
pub(crate) struct Stored {
    entry: Option<VaultEntry>,
    pub(crate) reports: Reports,
}

impl Follower {
    /// Applies the settings again, after something has changed that they depend on.
    pub fn request_sync(&self) {
        if self.is_used.get() {
            self.wake_up.notify_one();
        }
    }
}

impl Stored {
    /// `None` without a quorum.
    pub(crate) async fn read(console: &Console) -> Option<Self> {
        let read = async {
            let entry = vault::get(console, ENTRY.into()).await?;
            Ok(Self {
                entry,
                reports: Reports::read(console).await?,
            })
        };
        optional_with_timeout(READ_TIMEOUT, read).await
    }

    pub(crate) fn serial(&self) -> u64 {
        header_of(self.entry.as_ref()).serial
    }

    /// Replaces the entry. Returns false if it has changed since it was read.
    pub(crate) async fn replace(
        &self,
        console: &Console,
        new: &SignedSettings,
    ) -> Result<bool, CommandError> {
        console.settings.is_used.set(true);
        let entry = VaultEntry {
            name: ENTRY.into(),
            revision: self.entry.as_ref().map_or(0, |entry| entry.revision),
            value: serde_json::to_vec(&new.header).unwrap_or_default(),
            due_ms: None,
            secret: VaultSecret::Plain(new.bytes.clone()),
        };
        match console.change(request::PutVaultEntry(entry)).await {
            Err(CommandError::Metadata(MetadataError::PreconditionFailed)) => Ok(false),
            result => result.map(|()| true),
        }
    }

    pub(crate) fn signed(&self) -> &[u8] {
        match self.entry.as_ref().map(|entry| &entry.secret) {
            Some(VaultSecret::Plain(bytes)) => bytes,
            _ => &[],
        }
    }
}

/// Takes the revision of [`ENTRY`] from a poll of the vault; 0 if there is none.
pub async fn observe(console: &Console, revision: u64) {
    let members = match revision {
        0 => 0,
        _ => status::members(console)
            .await
            .into_iter()
            .filter(is_member)
            .count(),
    };
    let now = Some((revision, members));
    if console.settings.observed.replace(now) != now {
        console.settings.wake_up.notify_one();
    }
}

/// Polls the vault, for a caller of [`observe`] that is busy.
pub async fn poll(console: &Console, interval: Duration) -> ! {
    loop {
        sleep(interval).await;
        if let Ok(found) = vault::list(console, ENTRY).await {
            observe(console, found.first().map_or(0, |entry| entry.revision)).await;
        }
    }
}

/// Syncs at the start, after each change, and when an unconfirmed change expires.
pub(crate) async fn follow(console: Rc<Console>) {
    let mut retry = RETRY_INTERVAL_MIN;
    loop {
        let delay = Box::pin(turn(&console, retry))
            .await
            .unwrap_or(Some(READ_TIMEOUT));
        let woken = timeout(
            delay.unwrap_or(Duration::MAX),
            console.settings.wake_up.notified(),
        )
        .await;
        retry = match woken {
            Ok(()) => RETRY_INTERVAL_MIN,
            Err(_) if delay < Some(retry) => retry,
            Err(_) => RETRY_INTERVAL_MAX.min(retry * 2),
        };
    }
}

/// Returns the time until the next turn is due.
async fn turn(console: &Console, retry: Duration) -> Result<Option<Duration>, CommandError> {
    let (stored, begin_ms) = (Stored::read(console).await, runtime::unix_ms());
    if Rc::strong_count(&console.settings.pause) > 1 {
        return Ok(Some(BUSY_INTERVAL));
    }
    let SyncReport {
        header,
        progress,
        replacement,
    } = sync(console, stored.as_ref(), false).await?;
    let is_used = header.serial > 0 || !progress.problems.is_empty();
    console.settings.is_used.set(is_used);
    let expiry = header
        .confirm_within_ms(begin_ms)
        .map(Duration::from_millis);
    let delay = match (&stored, replacement) {
        (None, _) => {
            // The first poll with a quorum wakes the task.
            console.settings.observed.take();
            let has_expired = header.confirm_by_ms.is_some() && expiry.is_none();
            // The change itself may have cut this node off, so its rollback waits for no lock.
            if has_expired && progress.stage == Stage::NeedsRestart {
                sync(console, None, true).await?;
            }
            is_used.then_some(retry)
        }
        (Some(stored), Some(new)) => stored
            .replace(console, &new)
            .await
            .map(|_| Some(BUSY_INTERVAL))?,
        _ if !is_used => {
            // A first poll that finds no settings either need not start `config` again.
            let observed = &console.settings.observed;
            observed.set(observed.get().or(Some((0, 0))));
            None
        }
        _ if progress.stage == Stage::Busy => Some(BUSY_INTERVAL),
        (Some(stored), None) => {
            stored
                .reports
                .publish(console, stored.serial(), &progress)
                .await?;
            if progress.stage == Stage::NeedsRestart {
                restart_in_turn(console).await?;
                return Ok(Some(BUSY_INTERVAL));
            }
            restart_lock::release(console).await?;
            (!progress.problems.is_empty()).then_some(retry)
        }
    };
    Ok(delay.into_iter().chain(expiry).min())
}

/// Has `config` apply what is stored, or else its last copy.
pub(crate) async fn sync(
    console: &Console,
    stored: Option<&Stored>,
    may_restart: bool,
) -> Result<SyncReport, CommandError> {
    let members = cluster::known_members(console)
        .await?
        .into_iter()
        .filter(is_member);
    let members = Vec::from_iter(members.map(|one| (one.key, one.name)));
    let call = SyncCall {
        stored: stored.map(|stored| stored.signed().into()),
        vouchers: members
            .iter()
            .filter_map(|(key, _)| stored?.reports.voucher(key))
            .collect(),
        members,
        may_restart,
    };
    match console.call_init(InspectCall::SyncSettings(call)).await? {
        InspectAnswer::SyncSettings(report) => Ok(report),
        _ => Err(CommandError::Mismatch("config")),
    }
}

/// Restarts the node with the settings of the last sync, unless another node is restarting.
pub(crate) async fn restart_in_turn(console: &Console) -> Result<(), CommandError> {
    if restart_lock::acquire(console).await? {
        sync(console, None, true).await?;
    }
    Ok(())
}

fn header_of(entry: Option<&VaultEntry>) -> Header {
    entry
        .and_then(|entry| serde_json::from_slice(&entry.value).ok())
        .unwrap_or_default()
}

fn is_member(node: &Member) -> bool {
    node.state != MemberState::Left
}

async fn own_key(console: &Console) -> Result<String, CommandError> {
    let own = cluster::known_members(console).await?.into_iter().next();
    Ok(own
        .ok_or(CommandError::Mismatch("membership"))?
        .key
        .to_string())
}
