//! The backups of `[backup]`: starts `backup-writer` when one is due, and `backup now`.
//!
//! Each node keeps a [`Record`] in the vault. So the schedule survives a restart, nodes with the
//! same bucket take turns, and the node that sends the alerts knows the failures of all others.

mod record;
pub(crate) mod target;
mod writer;

pub use record::{BackupSchedule, BackupTiming};

use crate::safety::Finding;
use crate::{QUERY_TIMEOUT, vault};
use clap::Subcommand;
use command_syntax::admin;
use console::report::{Answer, CommandError, done};
use console::{Console, ReadOnlyConsole, optional_with_timeout};
use protocol::backup_writer::{BackupAnswer, BackupCall, SERVICE, WriteBackup, WrittenBackup};
use protocol::membership::{Member, MemberState};
use protocol::message;
use protocol::message::Message;
use protocol::metadata::request::DeleteVaultEntry;
use protocol::metadata::{MetadataError, VaultEntry};
use record::{Peer, Record};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

/// Vault entries are named with this prefix plus a node's key. The value is a [`Record`] in JSON.
/// Backups leave out everything below `backup/`.
pub(crate) const PREFIX: &str = "backup/schedule/";
/// A node changes this entry before it starts a backup to a bucket. Of the nodes that have read the
/// same revision, only one succeeds.
const TURN: &str = "backup/schedule/turn";
/// The longest pause, after which a change of the clock or of another node's record is noticed.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The pause while another node writes a backup, after which its loss is noticed.
const STANDBY_INTERVAL: Duration = Duration::from_secs(10);
/// The first pause while the vault is unavailable. It doubles up to [`POLL_INTERVAL`].
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long `backup now` waits for the result.
const RESULT_TIMEOUT: Duration = Duration::from_secs(20);

thread_local! {
    static STATE: RefCell<State> = RefCell::default();
}

#[derive(Default)]
struct State {
    /// `None` without `[backup]`.
    schedule: Option<BackupSchedule>,
    /// This node's record, once it has been loaded. It can be newer than the one in the vault.
    own: Option<Record>,
    request: Option<Request>,
    wake: Rc<Notify>,
}

/// A `backup now` that has not started yet.
struct Request {
    is_new: bool,
    reply: oneshot::Sender<Result<WrittenBackup, Message>>,
}

/// The commands for scheduled backups.
#[derive(Subcommand)]
pub enum BackupCommand {
    /// Start a backup to the target in `[backup]`.
    ///
    /// The command waits 20 seconds for the result. A longer backup continues, and `status` shows
    /// its result. See docs/operations/backup.md#scheduled-backups.
    #[command(add = admin("backup now"))]
    Now {
        /// Accept a target whose earlier backups are gone or belong to another cluster, or a
        /// directory on the node's own file system.
        #[arg(long)]
        new: bool,
    },
}

impl BackupCommand {
    pub(crate) async fn run(self) -> Answer {
        let Self::Now { new: is_new } = self;
        let (reply, result) = oneshot::channel();
        STATE
            .with_borrow_mut(|state| {
                let is_running = state.own.as_ref().is_some_and(|own| own.is_running);
                if state.schedule.is_none() {
                    return Err(not_configured());
                }
                if is_running || state.request.is_some() {
                    return Err(message!(
                        "backup-running",
                        "a backup is already running; `trousseau status` shows its result"
                    ));
                }
                state.request = Some(Request { is_new, reply });
                state.wake.notify_one();
                Ok(())
            })
            .map_err(CommandError::Coded)?;
        let Ok(result) = timeout(RESULT_TIMEOUT, result).await else {
            let message = "The backup is still running. `trousseau status` shows its result.";
            return done(message, json!({"running": true}));
        };
        let result = result.unwrap_or_else(|_| Err("[backup] has been removed".into()));
        let written = result.map_err(CommandError::Coded)?;
        let lines = std::iter::once(&written.summary).chain(&written.problem);
        let text = Vec::from_iter(lines.map(String::as_str)).join("\n");
        if !written.is_success {
            return Err(CommandError::Failed(text));
        }
        let facts = json!({"running": false, "backup": written.name, "warning": written.problem});
        done(text, facts)
    }
}

/// Applies the node's configuration.
pub(crate) fn configure(schedule: Option<BackupSchedule>) {
    STATE.with_borrow_mut(|state| {
        if state.schedule != schedule {
            state.schedule = schedule;
            state.wake.notify_one();
        }
    });
}

/// Whether this node has `[backup]`.
pub(crate) fn is_configured() -> bool {
    STATE.with_borrow(|state| state.schedule.is_some())
}

/// The name of the target in `[backup]`.
pub(crate) fn configured_target() -> Option<String> {
    STATE.with_borrow(|state| Some(state.schedule.as_ref()?.target.clone()))
}

/// Runs the backups until the process exits.
pub(crate) async fn follow(console: Rc<Console>) {
    let wake = STATE.with_borrow(|state| state.wake.clone());
    let (mut retry_delay, started) = (RETRY_DELAY, Instant::now());
    loop {
        let (schedule, mut request) =
            STATE.with_borrow_mut(|state| (state.schedule.clone(), state.request.take()));
        let pause = match schedule {
            Some(schedule) => step(&console, &schedule, &mut request, started).await,
            None => forget(&console).await.map(|()| Duration::MAX),
        };
        if let (Some(request), Err(error)) = (request, &pause) {
            let _ = request.reply.send(Err(error.message()));
        }
        retry_delay = match pause {
            Ok(_) => RETRY_DELAY,
            Err(_) => POLL_INTERVAL.min(retry_delay * 2),
        };
        let _ = timeout(pause.unwrap_or(retry_delay), wake.notified()).await;
    }
}

/// Makes a backup if one is due or requested. Returns the time until the next step.
async fn step(
    console: &Console,
    schedule: &BackupSchedule,
    request: &mut Option<Request>,
    started: Instant,
) -> Result<Duration, CommandError> {
    let Records {
        node_key,
        stored,
        peers,
        turn,
    } = Records::read(console).await?;
    let loaded = STATE.with_borrow(|state| state.own.clone());
    let loaded = loaded.or_else(|| stored.clone().map(Record::after_restart));
    let mut own = Record::for_target(loaded, schedule);
    let peers = own.sharing_target(peers);
    own.plan(schedule.timing, &peers, runtime::unix_ms());
    remember(&own);
    if stored.as_ref() != Some(&own) {
        store(console, &node_key, &own).await?;
    }

    if let Some(Peer { node, .. }) = peers
        .iter()
        .find(|peer| peer.is_writing(runtime::unix_ms()))
    {
        let reason = format!("the node {node} is writing a backup to this target now");
        request.take().map(|one| one.reply.send(Err(reason.into())));
        return Ok(STANDBY_INTERVAL);
    }
    // After a start, the writer counts as gone until gossip has reached it.
    let has_writer = peers.iter().any(|peer| peer.record.is_running);
    if has_writer && request.is_none() && started.elapsed() < STANDBY_INTERVAL {
        return Ok(STANDBY_INTERVAL);
    }
    let wait_ms = own.next_ms.saturating_sub(runtime::unix_ms());
    if request.is_none() && wait_ms > 0 {
        return Ok(POLL_INTERVAL.min(Duration::from_millis(wait_ms)));
    }

    let call = WriteBackup {
        target: own.target.clone(),
        previous: own.location,
        is_new: request.as_ref().is_some_and(|request| request.is_new),
    };
    own.start(runtime::unix_ms());
    // The attempt is stored first, so that a backup that crashes the node is retried with backoff.
    store(console, &node_key, &own).await?;
    // A node that reads the new revision also sees this attempt. After a failure, the next step
    // stores the remembered record again.
    if schedule.is_shared {
        take_turn(console, turn).await?;
    }
    remember(&own);
    let result = write(console, &call, &mut own).await;
    own.plan(schedule.timing, &peers, runtime::unix_ms());
    remember(&own);
    let stored = store(console, &node_key, &own).await;
    request.take().map(|one| one.reply.send(result));
    stored.map(|()| Duration::ZERO)
}

async fn take_turn(console: &Console, seen: Option<VaultEntry>) -> Result<(), CommandError> {
    match vault::put(console, TURN.into(), seen, Vec::new()).await {
        Err(CommandError::Metadata(MetadataError::PreconditionFailed)) => Err(
            CommandError::Failed("another node has just started a backup".into()),
        ),
        result => result,
    }
}

/// Has `backup-writer` make a backup, and logs and records the result.
async fn write(
    console: &Console,
    call: &WriteBackup,
    own: &mut Record,
) -> Result<WrittenBackup, Message> {
    let target = &call.target;
    runtime::info!("starting a backup to {target}");
    let answer = writer::call(console, BackupCall::Write(call.clone())).await;
    let is_locked = answer == Ok(BackupAnswer::Locked);
    let result = match answer {
        Ok(BackupAnswer::Locked) => Err(message!(
            "target-locked",
            "another node or command has locked it; the lock of a lost node expires after 30 minutes"
        )),
        Ok(BackupAnswer::Written(written)) => Ok(written),
        Ok(_) => Err(CommandError::Mismatch(SERVICE).message()),
        Err(reason) => Err(reason),
    };
    let result = result.map_err(|reason| {
        message!("cannot-back-up", "cannot back up to {target}: ", target) + reason
    });
    match &result {
        Ok(written) => {
            runtime::info!("{}", written.summary);
            (written.problem.iter()).for_each(|problem| runtime::warn!("{problem}"));
        }
        Err(reason) => runtime::warn!("{reason}"),
    }
    match &result {
        Err(reason) if is_locked => own.finish_locked(reason.clone(), runtime::unix_ms()),
        _ => own.finish(&result, runtime::unix_ms()),
    }
    result
}

fn remember(own: &Record) {
    STATE.with_borrow_mut(|state| state.own = Some(own.clone()));
}

async fn store(console: &Console, node_key: &str, own: &Record) -> Result<(), CommandError> {
    let name = format!("{PREFIX}{node_key}");
    let existing = vault::get(console, name.clone()).await?;
    let value = serde_json::to_vec(own).unwrap_or_default();
    vault::put(console, name, existing, value).await
}

/// Removes the record of a node that no longer has `[backup]`, and with it its findings.
async fn forget(console: &Console) -> Result<(), CommandError> {
    STATE.with_borrow_mut(|state| state.own = None);
    let (own, _) = members(console).await?;
    let name = format!("{PREFIX}{}", own.key);
    let Some(entry) = vault::get(console, name.clone()).await? else {
        return Ok(());
    };
    let revision = entry.revision;
    console.change(DeleteVaultEntry { name, revision }).await
}

/// This node, and the other members.
async fn members(console: &ReadOnlyConsole) -> Result<(Member, Vec<Member>), CommandError> {
    let mut members = console::cluster::known_members(console).await?.into_iter();
    let own = members.next();
    let own = own.ok_or(CommandError::Mismatch("membership"))?;
    let others = members.filter(|member| member.state != MemberState::Left);
    Ok((own, others.collect()))
}

/// The records in the vault.
struct Records {
    node_key: String,
    /// That of this node.
    stored: Option<Record>,
    peers: Vec<Peer>,
    turn: Option<VaultEntry>,
}

impl Records {
    async fn read(console: &ReadOnlyConsole) -> Result<Self, CommandError> {
        // In this order: on a new node, the vault responds only after the join. A list of members
        // from before it would hide the records of all other nodes.
        let entries = vault::list(console, PREFIX).await?;
        let (own, others) = members(console).await?;
        let record_of = |member: &Member| -> Option<Record> {
            let name = format!("{PREFIX}{}", member.key);
            let entry = entries.iter().find(|entry| entry.name == name)?;
            serde_json::from_slice(&entry.value).ok()
        };
        let peer = |member: &Member| {
            Some(Peer {
                record: record_of(member)?,
                node: member.name.clone(),
                is_alive: member.state.is_up(),
                has_lower_key: member.key.0 < own.key.0,
            })
        };
        Ok(Self {
            node_key: own.key.to_string(),
            stored: record_of(&own),
            peers: others.iter().filter_map(peer).collect(),
            turn: entries.iter().find(|entry| entry.name == TURN).cloned(),
        })
    }
}

/// In `monitor`: reads this node's record, which `console` maintains.
pub(crate) async fn load(console: &ReadOnlyConsole) {
    if let Ok(records) = Records::read(console).await {
        STATE.with_borrow_mut(|state| state.own = records.stored);
    }
}

/// For `status`: the fields of this node's schedule, and the findings of all nodes.
pub(crate) async fn status(
    console: &ReadOnlyConsole,
) -> (Vec<(&'static str, Value)>, Vec<Finding>) {
    let (records, members) = tokio::join!(
        optional_with_timeout(QUERY_TIMEOUT, Records::read(console)),
        console::status::members(console)
    );
    let own = STATE.with_borrow(|state| state.own.clone());
    let name = members.first().map_or("this node", |own| own.name.as_str());
    let own = own.map(|record| Peer {
        node: name.into(),
        record,
        is_alive: true,
        has_lower_key: false,
    });
    let peers = records.map(|records| records.peers).unwrap_or_default();
    record::summary::summarize(own, peers, runtime::unix_ms())
}

fn not_configured() -> Message {
    message!(
        "backup-not-configured",
        "this node has no [backup] section; `trousseau status` names the nodes that have one"
    )
}
