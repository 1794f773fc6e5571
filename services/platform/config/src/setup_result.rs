//! The last part of setup: reports the new node's start and its admission to the owner, and then
//! stops the server.

use crate::{Failure, Node, State};
use protocol::Channel;
use setup::Session;
use setup::calls::{Answer as SetupAnswer, Outcome, Stage};
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};
use system_service::{Answer, Call};

/// The result stays available for this long, in case the owner's phone has gone to sleep.
const UNREAD_RESULT_LIFETIME: Duration = Duration::from_secs(3_600);
/// It stays available for this long once a client has read it. The node may need the ports.
const READ_RESULT_LIFETIME: Duration = Duration::from_secs(30);

/// The `setup` process.
#[derive(Default)]
pub(crate) struct Server {
    channel: Option<Channel>,
    /// When it stops.
    closing: Option<Instant>,
}

impl Server {
    pub(crate) fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.channel.as_ref().map(AsFd::as_fd)
    }

    fn answer(&mut self, session: &mut Session) {
        if let Stage::Done(_) = session.stage {
            self.closing
                .get_or_insert(Instant::now() + UNREAD_RESULT_LIFETIME);
        }
        setup::answer_call(&mut self.channel, |call| {
            // Only the boot stage waits for a plan.
            let answer = session.answer(call, |_, _, _| Ok(()));
            if let (SetupAnswer::State(_), Stage::Done(_)) = (&answer, &session.stage) {
                self.closing = self
                    .closing
                    .min(Some(Instant::now() + READ_RESULT_LIFETIME));
            }
            answer
        });
    }
}

impl State {
    /// Undoing the installation of a member would leave a dead node in the cluster's roster.
    pub fn note_admission(&mut self) {
        if let Some(session) = self.setup.as_mut().filter(|one| one.is_starting())
            && let Ok(file) = File::open(self.data.join("roster"))
            && let Some(roster) = membership::stored_roster(file.into())
        {
            session.is_final |=
                roster.member(&self.node_key).is_some() && roster.members().count() > 1;
        }
    }
}

impl Node<'_> {
    /// Serves the setup page, if this node was just installed.
    pub(crate) fn serve_setup(&mut self) -> Result<(), Failure> {
        self.state.note_admission();
        let Some(session) = &mut self.state.setup else {
            return Ok(());
        };
        let (Answer::Setup { ssh, log }, mut channel) = self.init.exchange(&Call::Setup, &[])?
        else {
            return Ok(());
        };
        self.setup.channel = channel
            .pop()
            .map(Channel::from)
            .or(self.setup.channel.take());
        let has_moved = session.set_addresses(self.init.addresses());
        let board = &self.init.board;
        if board.is_ready && !board.is_stopping && session.is_starting() {
            match board.node.is_founder || self.summary.cluster.iter().any(|one| one.is_member) {
                true => finish(session, &board.node.name, board.node.is_founder, &ssh),
                false => {
                    session.stage = Stage::Joining {
                        problem: last_problem(&log),
                    }
                }
            }
        }
        self.setup.answer(session);
        if session.is_abandoned() {
            self.init.restart_node();
        }
        let is_over = self.setup.closing.is_some_and(|at| at <= Instant::now());
        if is_over {
            (self.state.setup, self.setup.channel) = (None, None);
        }
        if is_over || has_moved {
            self.send_plan(Vec::new())?;
        }
        Ok(())
    }
}

/// `host_key` is the fingerprint with which debug-ssh has reported that it is ready.
fn finish(session: &mut Session, name: &str, is_founder: bool, host_key: &str) {
    session.is_final = true;
    let address = session.addresses.first().map(ToString::to_string);
    let ssh = format!("ssh root@{}", address.as_deref().unwrap_or("ADDRESS"));

    let mut next_steps =
        Vec::from_iter((!session.is_on_boot_disk).then(|| "Remove the USB stick.".into()));
    next_steps.push(format!("Check the node: `{ssh} status`"));
    next_steps.extend(match is_founder {
        true => [
            format!("Get the access key for S3, on port 3900: `{ssh} key first`"),
            format!("Invite another machine: `{ssh} node invite`"),
        ],
        false => [
            format!("Give it a share of the data: `{ssh} layout assign {name}`"),
            format!("Apply the layout: `{ssh} layout apply`"),
        ],
    });
    session.stage = Stage::Done(Outcome {
        name: name.into(),
        addresses: session.addresses.clone(),
        host_key: host_key.into(),
        recovery_key: session.recovery_key.clone(),
        next_steps,
    });
}

fn last_problem(log: &[String]) -> Option<String> {
    log.iter().rev().find_map(|line| {
        let (_, text) = line.split_once(" warn: ").or(line.split_once(" error: "))?;
        Some(text.to_owned())
    })
}
