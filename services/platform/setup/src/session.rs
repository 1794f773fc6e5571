//! The other end of the `setup` process's channel: checks the code, and keeps the progress. It runs
//! in the boot stage until the node is installed, and in `config` afterwards.

use crate::calls::{Action, Answer, Call, Plan, Stage, State};
use crate::guesses::Guesses;
use crate::{Certificate, Code, Settings};
use protocol::Channel;
use protocol::channel::{ReceiveBuffer, ReceiveError};
use protocol::text::os_error;
use rustix::net::{RecvFlags, SendFlags};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Instant;

/// The state of setup, from the boot until the owner has seen the result.
#[derive(Serialize, Deserialize)]
pub struct Session {
    /// The temporary host name.
    pub host: String,
    /// The setup code.
    pub code: Code,
    /// Whether the owner chose the code. Such a code is never displayed.
    pub is_code_from_file: bool,
    certificate: Certificate,
    /// The addresses of the machine.
    pub addresses: Vec<IpAddr>,
    #[serde(skip)]
    guesses: Guesses,
    /// The boot stage fills in the list of disks for each response.
    pub stage: Stage,
    /// Set from the abandonment of an installation until it is undone.
    pub after_undo: Option<Stage>,
    /// The plan that is being carried out.
    pub plan: Option<Plan>,
    /// The recovery key of the accepted plan. Each response has it, because a restart would lose
    /// it.
    pub recovery_key: Option<String>,
    /// Whether the node is installed on the disk from which the machine has booted.
    pub is_on_boot_disk: bool,
    /// Set once the node is ready or admitted. Its installation is then never undone.
    pub is_final: bool,
}

impl Session {
    /// Generates the name, the certificate and, unless the owner has chosen one, the code.
    pub fn new(chosen: Option<Code>) -> Result<Self, rcgen::Error> {
        let host = format!("trousseau-{}", hex::encode(runtime::random::<3>()));
        Ok(Self {
            is_code_from_file: chosen.is_some(),
            code: chosen.unwrap_or(Code::generate(runtime::random())),
            certificate: Certificate::generate(&host)?,
            host,
            addresses: Vec::new(),
            guesses: Guesses::default(),
            stage: waiting_after(None),
            after_undo: None,
            plan: None,
            recovery_key: None,
            is_on_boot_disk: false,
            is_final: false,
        })
    }

    /// The settings of the `setup` process.
    pub fn settings(&self) -> Settings {
        let addresses = self.addresses.iter().filter_map(|ip| match ip {
            IpAddr::V4(ip) => Some(*ip),
            IpAddr::V6(_) => None,
        });
        Settings {
            host: self.host.clone(),
            addresses: addresses.collect(),
            certificate: self.certificate.clone(),
        }
    }

    /// Returns whether they have changed.
    pub fn set_addresses(&mut self, addresses: Vec<IpAddr>) -> bool {
        std::mem::replace(&mut self.addresses, addresses) != self.addresses
    }

    /// Shows the owner the current step.
    pub fn work_on(&mut self, step: impl Into<String>) {
        self.stage = Stage::Working { step: step.into() };
    }

    /// Whether the new node must stop, so that its installation can be undone.
    pub fn is_abandoned(&self) -> bool {
        self.after_undo.is_some()
    }

    /// Whether the new node has yet to become ready or to be admitted.
    pub fn is_starting(&self) -> bool {
        matches!(self.stage, Stage::Working { .. } | Stage::Joining { .. }) && !self.is_abandoned()
    }

    /// Answers a call. While setup waits for a plan, `take_plan` gets one, and whether to install
    /// it or only to check it. Its error is for the owner.
    pub fn answer(
        &mut self,
        Call { peer, request }: Call,
        take_plan: impl FnOnce(&mut Self, Plan, bool) -> Result<(), String>,
    ) -> Answer {
        let is_right = || {
            self.code
                .accepts(&request.credential, &self.certificate.der)
        };
        if let Err(why) = self.guesses.check(peer, Instant::now(), is_right) {
            return Answer::Denied(why.into());
        }
        let result = match (request.action, &self.stage) {
            (Action::Status, _) => Ok(()),
            (Action::Install(plan), _) if self.plan.as_ref() == Some(&plan) => Ok(()),
            (Action::StartOver, _) if self.is_final => {
                Err("the node is already a member of its cluster".into())
            }
            (Action::StartOver, Stage::Joining { .. }) => {
                self.abandon(None);
                Ok(())
            }
            (Action::StartOver, _) if !self.is_starting() => Ok(()),
            (Action::Check(plan), Stage::Waiting { .. }) => take_plan(self, plan, false),
            (Action::Install(plan), Stage::Waiting { .. }) => take_plan(self, plan, true),
            _ => Err("another request has already started the installation".into()),
        };
        match result {
            Err(why) => Answer::Error(os_error(&why)),
            Ok(()) => Answer::State(State {
                host: self.host.clone(),
                proof: self.code.server_proof(&self.certificate.der).into(),
                stage: self.stage.clone(),
                recovery_key: self.recovery_key.clone(),
            }),
        }
    }

    /// Returns to the form, once the node has stopped and the installation is undone.
    pub fn abandon(&mut self, error: Option<String>) {
        // Not before the undo, which changes the disk and with it the ID in a new plan.
        self.after_undo = Some(waiting_after(error));
        self.work_on("Undoing the installation");
        (self.plan, self.recovery_key) = (None, None);
    }
}

fn waiting_after(error: Option<String>) -> Stage {
    Stage::Waiting {
        disks: Vec::new(),
        error: error.as_ref().map(os_error),
    }
}

/// Answers the next call of the `setup` process, if there is one. Drops a channel that has failed.
pub fn answer_call(channel: &mut Option<Channel>, answer: impl FnOnce(Call) -> Answer) {
    channel.take_if(|channel| {
        match channel.receive(&mut ReceiveBuffer::new(), RecvFlags::DONTWAIT) {
            Err(ReceiveError::System(rustix::io::Errno::AGAIN)) => false,
            Ok(Some(packet)) => !postcard::from_bytes(&packet.bytes)
                .ok()
                .and_then(|call| postcard::to_vec(&answer(call)).ok())
                .is_some_and(|answer| channel.send(&answer, &[], SendFlags::DONTWAIT).is_ok()),
            _ => true,
        }
    });
}
