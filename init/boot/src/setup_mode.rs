//! Setup mode: an unconfigured appliance waits for its owner, installs itself, and reports how its
//! node has started. See docs/internals/setup.md.
//!
//! The sandboxed `setup` process parses all network input. This module checks the code, and performs
//! the typed calls.

mod early_daemon;
mod guesses;
mod inventory;
mod node;
mod plan;
mod sockets;
mod waiting;

pub use early_daemon::boot_jobs;
pub use waiting::Claim;

use crate::appliance_facts;
use crate::log::Log;
use disk_jobs::tpm::Tpm;
use early_daemon::EarlyDaemon;
use guesses::Guesses;
use inventory::Inventory;
use machine::boot::BootDisk;
use machine::install::{CODE_FILE, Medium};
use plan::Installation;
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use protocol::text::os_error;
use rustix::net::{RecvFlags, SendFlags};
use setup::calls::{Action, Answer, Call, Plan, Stage, State};
use setup::{Certificate, Code};
use sockets::Sockets;
use std::cell::Cell;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, BorrowedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use supervision::Spawner;

/// The name of the cgroup of setup mode's processes.
const CGROUP: &str = "trousseau-setup";
/// The result stays available for this long, in case the owner's phone has gone to sleep.
const UNREAD_RESULT_LIFETIME: Duration = Duration::from_secs(3_600);
/// It stays available for this long once a client has read it. The node may need the ports.
const READ_RESULT_LIFETIME: Duration = Duration::from_secs(30);

/// Says why ssh would ignore a public key.
type KeyCheck = fn(&str) -> Result<(), String>;

/// The state of setup, from the boot until the owner has seen the result.
pub struct Setup {
    medium: Arc<Medium>,
    tpm: Tpm,
    check_key: KeyCheck,
    /// The temporary host name.
    host: String,
    code: Code,
    /// Whether the owner chose the code. Such a code is never displayed.
    is_code_from_file: bool,
    certificate: Certificate,
    sockets: Sockets,
    spawner: Spawner,
    server: EarlyDaemon,
    /// Init's end of the channel to `server`.
    channel: Option<Channel>,
    addresses: Vec<IpAddr>,
    guesses: Guesses,
    inventory: Inventory,
    /// The list of disks is filled in for each response.
    stage: Stage,
    /// Set from the abandonment of an installation until it is undone.
    after_undo: Option<Stage>,
    /// The plan that is being carried out.
    plan: Option<Plan>,
    /// An accepted plan whose installation has not begun.
    pending: Option<Installation>,
    /// The disk with the new node.
    installed: Option<BootDisk>,
    /// The recovery key of the accepted plan. Each response has it, because a restart would lose it.
    recovery_key: Option<String>,
    /// Set once the node is ready or admitted. Its installation is then never undone.
    is_final: Rc<Cell<bool>>,
    /// When the server stops.
    closing: Option<Instant>,
}

impl Setup {
    /// Opens the sockets, and generates the name, the code and the certificate. `chosen_code` is the
    /// text of the owner's file. `warn` gets a message if that text is invalid.
    pub fn new(
        medium: Medium,
        tpm: Tpm,
        chosen_code: Option<Result<String, String>>,
        check_key: KeyCheck,
        warn: impl FnOnce(&str),
    ) -> Result<Self, String> {
        let chosen = chosen_code.map(|text| text?.parse::<Code>()).transpose();
        let chosen = chosen.unwrap_or_else(|why| {
            warn(&format!("trousseau: {CODE_FILE} is ignored: {why}"));
            None
        });
        let host = format!("trousseau-{}", hex::encode(runtime::random::<3>()));
        Ok(Self {
            medium: Arc::new(medium),
            tpm,
            check_key,
            is_code_from_file: chosen.is_some(),
            code: chosen.unwrap_or(Code::generate(runtime::random())),
            certificate: Certificate::generate(&host).map_err(|error| error.to_string())?,
            host,
            sockets: Sockets::open().map_err(|errno| format!("setup sockets: {errno}"))?,
            spawner: early_daemon::spawner(CGROUP)?,
            server: EarlyDaemon::new(setup::MANIFEST)?,
            channel: None,
            addresses: Vec::new(),
            guesses: Guesses::default(),
            inventory: Inventory::default(),
            stage: waiting_after(None),
            after_undo: None,
            plan: None,
            pending: None,
            installed: None,
            recovery_key: None,
            is_final: Rc::default(),
            closing: None,
        })
    }

    /// Whether the new node must stop, so that its installation can be undone.
    pub fn is_abandoned(&self) -> bool {
        self.after_undo.is_some()
    }

    /// A function for an error that ends the new node: it undoes the installation, unless that is
    /// final by then. Otherwise the machine would restart into the same error.
    pub fn undo_on_error(&self) -> impl FnOnce() -> Result<(), String> + use<> {
        let (medium, is_final) = (self.medium.clone(), self.is_final.clone());
        let installed = self.installed.clone();
        move || match installed {
            Some(disk) if !is_final.get() => undo(&medium, &disk),
            _ => Ok(()),
        }
    }

    fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Waiting { .. })
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let channel = self.channel.iter().map(AsFd::as_fd);
        self.server.process.descriptors().chain(channel)
    }

    /// Starts the server if that is due.
    fn start_server(&mut self, log: &mut Log) {
        if !self.server.process.due(Instant::now()) {
            return;
        }
        let Ok((ours, theirs)) = Channel::pair() else {
            return;
        };
        let mut grants = self.sockets.grants();
        grants.push(("init", theirs.as_fd()));
        let settings = self.server_settings();
        self.server.start(&self.spawner, grants, &settings, log);
        self.channel = Some(ours);
    }

    fn server_settings(&self) -> setup::Settings {
        setup::Settings {
            host: self.host.clone(),
            addresses: self.ipv4_addresses().collect(),
            certificate: self.certificate.clone(),
        }
    }

    fn ipv4_addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.addresses.iter().filter_map(|ip| match ip {
            IpAddr::V4(ip) => Some(*ip),
            IpAddr::V6(_) => None,
        })
    }

    /// Supervises the server, follows changes of the addresses, and answers a call.
    fn serve(&mut self, log: &mut Log, buffer: &mut ReceiveBuffer) {
        self.server.turn(log, buffer);
        let addresses = appliance_facts::addresses();
        if addresses != self.addresses {
            self.addresses = addresses;
            self.sockets.join_mdns_group(self.ipv4_addresses());
            self.server.update(&self.server_settings());
        }
        let Some(channel) = self.channel.take() else {
            return;
        };
        let is_usable = match channel.receive(buffer, RecvFlags::DONTWAIT) {
            Err(protocol::channel::ReceiveError::System(rustix::io::Errno::AGAIN)) => true,
            Ok(Some(packet)) => postcard::from_bytes(&packet.bytes)
                .and_then(|call| postcard::to_stdvec(&self.answer(call, log)))
                .is_ok_and(|answer| channel.send(&answer, &[], SendFlags::DONTWAIT).is_ok()),
            _ => false,
        };
        match is_usable {
            true => self.channel = Some(channel),
            false if self.server.process.is_stopped() => {}
            false => self.server.process.restart(supervision::STOP_TIMEOUT),
        }
    }

    fn answer(&mut self, Call { peer, request }: Call, log: &mut Log) -> Answer {
        let is_right = || {
            self.code
                .accepts(&request.credential, &self.certificate.der)
        };
        if let Err(why) = self.guesses.check(peer, Instant::now(), is_right) {
            return Answer::Denied(why.into());
        }
        if let Err(why) = self.perform(request.action, peer, log) {
            return Answer::Error(os_error(&why));
        }
        let mut stage = self.stage.clone();
        match &mut stage {
            Stage::Waiting { disks, .. } => {
                let found = self.inventory.disks(&self.medium);
                *disks = found.into_iter().map(|(disk, _)| disk).collect();
            }
            Stage::Done(_) => {
                let latest = Instant::now() + READ_RESULT_LIFETIME;
                self.closing = self.closing.min(Some(latest));
            }
            _ => {}
        }
        Answer::State(State {
            host: self.host.clone(),
            proof: self.code.server_proof(&self.certificate.der).into(),
            stage,
            recovery_key: self.recovery_key.clone(),
        })
    }

    fn perform(&mut self, action: Action, peer: IpAddr, log: &mut Log) -> Result<(), String> {
        match action {
            Action::Status => {}
            Action::Install(plan) if self.plan.as_ref() == Some(&plan) => {}
            Action::StartOver if self.is_final.get() => {
                return Err("the node is already a member of its cluster".into());
            }
            Action::StartOver if matches!(self.stage, Stage::Joining { .. }) => self.abandon(None),
            Action::StartOver if self.is_abandoned() => {}
            _ if !self.is_waiting() => {
                return Err("another request has already started the installation".into());
            }
            Action::StartOver => {}
            Action::Check(plan) => drop(self.check(&plan)?),
            Action::Install(plan) => {
                let installation = self.check(&plan)?;
                let disk = &installation.drive.name;
                log.info(format!(
                    "setup: {peer} has started the installation on {disk}"
                ));
                self.stage = working(format!("Preparing {disk}"));
                self.recovery_key = installation.recovery_key.as_ref().map(ToString::to_string);
                (self.plan, self.pending) = (Some(plan), Some(installation));
            }
        }
        Ok(())
    }

    fn check(&mut self, plan: &Plan) -> Result<Installation, String> {
        let disks = self.inventory.disks(&self.medium);
        Installation::of(plan, self.check_key, &self.tpm, disks)
    }

    /// Returns to the form, once the node has stopped and the installation is undone.
    fn abandon(&mut self, error: Option<String>) {
        // Not before the undo, which changes the disk and with it the ID in a new plan.
        self.after_undo = Some(waiting_after(error));
        self.stage = working("Undoing the installation");
        (self.plan, self.recovery_key) = (None, None);
    }
}

fn undo(medium: &Medium, disk: &BootDisk) -> Result<(), String> {
    let result = medium.undo(disk);
    result.map_err(|error| format!("cannot undo the installation: {error}"))
}

fn waiting_after(error: Option<String>) -> Stage {
    Stage::Waiting {
        disks: Vec::new(),
        error: error.as_ref().map(os_error),
    }
}

fn working(step: impl Into<String>) -> Stage {
    Stage::Working { step: step.into() }
}
