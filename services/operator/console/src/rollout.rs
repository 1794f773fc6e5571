//! `upgrade` with a signed system: sends it to the other appliances, and then starts the rolling
//! restart. The work continues after the command has returned, because a line can be slow.

use crate::console::{Console, Supervisor};
use crate::report::{Answer, CommandError, done, insert};
use crate::{cluster, schedule};
use protocol::bus::{Accept, Origin};
use protocol::inspect::{InspectAnswer, InspectCall};
use protocol::membership::{Member, MemberState};
use protocol::metadata::request;
use protocol::release;
use protocol::schedule::ScheduleReport;
use protocol::systems::{Piece, Progress, SignedSystem, Systems};
use runtime::{Link, Serve};
use serde_json::json;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How long `upgrade` waits for the transfers before it refers to `status`.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
/// The time for one piece. The receiver installs the system before it answers the last one.
const PIECE_TIMEOUT: Duration = Duration::from_secs(300);
/// The number of attempts for a piece, and the pause between them.
const ATTEMPTS_MAX: u32 = 6;
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// A transfer ends after this multiple of the system's length, so that two nodes that send
/// different systems do not continue forever.
const TRANSFERS_MAX: u64 = 3;

/// The state of the last rollout that this process has run.
pub(crate) type Rollout = watch::Sender<State>;

#[derive(Clone, Default)]
pub(crate) enum State {
    #[default]
    Idle,
    Requested(SignedSystem),
    /// The receiver, and the percentage that it has.
    Sending(String, u64),
    Restarting(Outcome),
    /// The reason, and the other nodes that have the system.
    Failed(String, Vec<String>),
    /// The rolling restart has stopped, and this node has removed the system.
    Withdrawn,
}

#[derive(Clone, Default)]
pub(crate) struct Outcome {
    /// The other nodes that have the system.
    installed: Vec<String>,
    /// The remaining nodes, each with the reason.
    skipped: Vec<(String, &'static str)>,
    schedule: ScheduleReport,
}

impl State {
    fn is_running(&self) -> bool {
        matches!(self, Self::Requested(_) | Self::Sending(..))
    }

    /// The line for `status`.
    pub(crate) fn describe(&self) -> Option<String> {
        match self {
            Self::Idle => None,
            Self::Requested(_) => Some("offering the system to the other nodes".into()),
            Self::Sending(node, percent) => {
                Some(format!("sending the system to {node}: {percent} %"))
            }
            Self::Restarting(outcome) => Some(outcome.lines().join(" ")),
            Self::Withdrawn => Some("the new system was withdrawn from this node, because the rolling restart has stopped; to try again, repeat `node install` and `cluster upgrade`".into()),
            Self::Failed(why, installed) => {
                let mut nodes = vec!["this node"];
                nodes.extend(installed.iter().map(String::as_str));
                Some(format!(
                    "{why}. No node was restarted; run `cluster upgrade` again to continue. The system stays installed for the next boot of: {}",
                    nodes.join(", ")
                ))
            }
        }
    }
}

impl Outcome {
    fn lines(&self) -> Vec<String> {
        let installed = self
            .installed
            .iter()
            .map(|node| format!("{node} has the system."));
        let skipped = self
            .skipped
            .iter()
            .map(|(node, why)| format!("Skipped {node}: {why}."));
        installed.chain(skipped).collect()
    }

    /// Notes a node's answer. Returns whether the node needs more of the system.
    fn note(&mut self, node: &str, progress: Progress) -> Result<bool, String> {
        match progress {
            Progress::Needs(_) => return Ok(true),
            Progress::Refused(why) => return Err(format!("{node} refuses the system: {why}")),
            Progress::Installed => self.installed.push(node.into()),
            Progress::NotAnAppliance => self
                .skipped
                .push((node.into(), "it is a host, so install the package there")),
        }
        Ok(false)
    }
}

/// Starts the rollout of `system` unless one is running, and reports its state.
pub(crate) async fn start(console: &Console, system: SignedSystem) -> Answer {
    if !console.rollout.borrow().is_running() {
        console.rollout.send_replace(State::Requested(system));
    }
    let mut changes = console.rollout.subscribe();
    let _ = timeout(
        COMMAND_TIMEOUT,
        changes.wait_for(|state| !state.is_running()),
    )
    .await;
    let state = changes.borrow().clone();
    let text = state.describe().unwrap_or_default();
    match state {
        State::Restarting(outcome) => {
            let (message, mut fields) = schedule::report(&outcome.schedule);
            let skipped = outcome
                .skipped
                .iter()
                .map(|(node, why)| json!({"node": node, "why": why}));
            insert(&mut fields, "skipped", Vec::from_iter(skipped));
            insert(&mut fields, "installed", outcome.installed.clone());
            done([outcome.lines(), vec![message]].concat().join("\n"), fields)
        }
        State::Failed(..) | State::Withdrawn => Err(CommandError::Failed(text)),
        _ => done(
            format!(
                "Still {text}. The rolling restart starts when all appliances have the system; `status` shows the progress."
            ),
            json!({"rollout": text}),
        ),
    }
}

/// Runs each rollout that [`start`] requests.
pub(crate) async fn follow(console: Rc<Console>) {
    let mut changes = console.rollout.subscribe();
    while changes.changed().await.is_ok() {
        let State::Requested(system) = changes.borrow_and_update().clone() else {
            continue;
        };
        let mut outcome = Outcome::default();
        let result = roll_out(&console, &system, &mut outcome).await;
        console.rolled_out.send_replace(system.digest);
        console.rollout.send_replace(match result {
            Ok(()) => State::Restarting(outcome),
            Err(why) => {
                runtime::warn!("the upgrade has stopped: {why}");
                State::Failed(why, outcome.installed)
            }
        });
    }
}

async fn roll_out(
    console: &Console,
    system: &SignedSystem,
    outcome: &mut Outcome,
) -> Result<(), String> {
    let text = |error: CommandError| error.to_string();
    let members = cluster::known_members(console).await.map_err(text)?;
    if let Some(offline) = members
        .iter()
        .find(|member| member.state == MemberState::Gone)
    {
        return Err(format!(
            "{} is offline, and a rolling restart needs every node: start it, or remove it from the cluster",
            offline.name
        ));
    }
    let mut receivers = Vec::new();
    // All nodes get the offer first, so that a refusal does not come after a long transfer.
    for member in members.iter().skip(1) {
        let node = member.name.as_str();
        match (member.state, reason_to_skip(member)) {
            (MemberState::Alive | MemberState::Suspect, None) => {
                let link = Link::on(console.bus.clone(), "console", node);
                if outcome.note(node, send(&link, node, offer(system)).await?)? {
                    receivers.push((node, link));
                }
            }
            (_, why) => outcome.skipped.extend(why.map(|why| (node.into(), why))),
        }
    }
    for (node, link) in receivers {
        let read = async |offset: u64| {
            let percent = offset.saturating_mul(100) / system.bytes.max(1);
            console
                .rollout
                .send_replace(State::Sending(node.into(), percent));
            let call = InspectCall::ReadSystem {
                digest: system.digest,
                offset,
            };
            match console
                .inspect(Supervisor::Init, call)
                .await
                .map_err(text)?
            {
                InspectAnswer::Piece(piece) => Ok(piece),
                _ => Err(text(CommandError::Mismatch("init"))),
            }
        };
        let progress = transfer(system, read, async |piece| send(&link, node, piece).await);
        outcome.note(node, progress.await?)?;
    }
    outcome.schedule = console
        .change(request::RestartRolling)
        .await
        .map_err(text)?;
    Ok(())
}

fn reason_to_skip(member: &Member) -> Option<&'static str> {
    match member.state {
        MemberState::Alive | MemberState::Suspect
            if release::of_version(&member.version) < release::V0_3 =>
        {
            Some("it runs a release before 0.3, so install the new one there")
        }
        _ => None,
    }
}

fn offer(system: &SignedSystem) -> Piece {
    Piece {
        system: system.clone(),
        offset: 0,
        bytes: Vec::new(),
    }
}

/// Sends the pieces that a node asks for. Returns its last answer, never [`Progress::Needs`].
async fn transfer(
    system: &SignedSystem,
    read: impl AsyncFn(u64) -> Result<Piece, String>,
    send: impl AsyncFn(Piece) -> Result<Progress, String>,
) -> Result<Progress, String> {
    let (mut progress, mut sent) = (send(offer(system)).await?, 0);
    while let Progress::Needs(offset) = progress {
        let piece = read(offset).await?;
        sent += piece.bytes.len() as u64;
        if piece.bytes.is_empty() || sent > system.bytes * TRANSFERS_MAX {
            let why =
                "the transfer does not end; check whether another node sends a different system";
            return Ok(Progress::Refused(why.into()));
        }
        progress = send(piece).await?;
    }
    Ok(progress)
}

async fn send(link: &Link<Systems>, node: &str, piece: Piece) -> Result<Progress, String> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let why = match timeout(PIECE_TIMEOUT, link.call(&piece)).await {
            Ok(Ok((progress, _))) => return Ok(progress),
            Ok(Err(_)) if attempts < ATTEMPTS_MAX => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some("it does not respond".into()),
        };
        if let Some(why) = why {
            return Err(format!("cannot send the system to {node}: {why}"));
        }
        sleep(RETRY_DELAY).await;
    }
}

/// The receiving side. `updater` decides, because it knows the trusted keys and writes the system.
impl Serve<Systems> for Console {
    /// The name of the sender.
    type Session = String;

    fn connected(&self, accept: Accept) -> String {
        match accept.origin {
            Origin::Member { name, .. } => name,
            Origin::Here | Origin::Stranger { .. } => accept.client,
        }
    }

    async fn answer(
        &self,
        sender: &String,
        piece: Piece,
        _: Vec<OwnedFd>,
    ) -> (Progress, Vec<OwnedFd>) {
        let digest = piece.system.digest;
        let call = InspectCall::ReceivePiece {
            sender: sender.clone(),
            piece,
        };
        let progress = match self.inspect(Supervisor::Init, call).await {
            Ok(InspectAnswer::Progress(progress)) => progress,
            Ok(_) => Progress::Refused(CommandError::Mismatch("init").to_string()),
            Err(error) => Progress::Refused(error.to_string()),
        };
        if progress == Progress::Installed {
            self.rolled_out.send_replace(digest);
        }
        (progress, Vec::new())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use crate::testing::run;
    use std::cell::RefCell;

    /// The offsets that are sent to a node that gives these answers, and the result.
    async fn transfer_to(answers: impl Iterator<Item = Progress>) -> (Vec<u64>, Progress) {
        let system = SignedSystem {
            digest: [1; 32],
            bytes: 30,
            signer: [2; 32],
            version: "0.3.0".into(),
        };
        let (answers, offsets) = (RefCell::new(answers), RefCell::new(Vec::new()));
        let read = async |offset| {
            let bytes = vec![0; if offset < 30 { 10 } else { 0 }];
            Ok(Piece {
                offset,
                bytes,
                ..offer(&system)
            })
        };
        let send = async |piece: Piece| {
            offsets
                .borrow_mut()
                .extend(piece.bytes.first().map(|_| piece.offset));
            Ok(answers.borrow_mut().next().unwrap())
        };
        let result = transfer(&system, read, send).await.unwrap();
        (offsets.take(), result)
    }

    #[test]
    fn transfer_resumes_and_restarts_as_the_receiver_asks() {
        run(async {
            let answers = [10, 20, 0, 10, 20].map(Progress::Needs).into_iter();
            let result = transfer_to(answers.chain([Progress::Installed])).await;
            assert_eq!(result, (vec![10, 20, 0, 10, 20], Progress::Installed));
        });
    }

    #[test]
    fn failure_names_the_nodes_that_have_the_system() {
        let text = State::Failed("n3 refuses".into(), vec!["n2".into()]).describe();
        assert!(text.unwrap().ends_with("next boot of: this node, n2"));
    }

    #[test]
    fn transfer_without_progress_ends() {
        run(async {
            for (offset, pieces) in [(0, 9), (u64::MAX, 0)] {
                let (sent, result) = transfer_to(std::iter::repeat(Progress::Needs(offset))).await;
                assert!(matches!(result, Progress::Refused(_)));
                assert_eq!(sent.len(), pieces);
            }
        });
    }
}
