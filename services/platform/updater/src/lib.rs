//! updater: the system service that receives, confirms and withdraws the systems of an appliance.
//!
//! It stores a new system without parsing it, and lends it and the EFI partition to the job
//! [`writer`].
#![forbid(unsafe_code)]

mod peer_upload;
mod upgrades;
pub mod writer;

use jobs::TaskFile;
use machine::Systems;
use peer_upload::PeerUpload;
use protocol::inspect::{InspectAnswer, InspectCall, Upgrade};
use protocol::systems::Progress;
use runtime::Given;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::path::PathBuf;
use system_files::slots;
use system_service::{Call, Error as Failure, Init, Next, Service, SystemsNotice, or_refused};
use upgrades::{Error, Upgrades};

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// Why the appliance rolled back.
const NEVER_READY: &str = "the new system did not become ready after several boots";

/// What the service keeps between its processes.
#[derive(Serialize, Deserialize)]
pub struct State {
    /// The absolute path of the data directory.
    #[serde(with = "system_service::any_path")]
    pub data: PathBuf,
    /// `None` on a host.
    pub systems: Option<Systems>,
    /// Whether it has reacted to the start of all services.
    pub has_started: bool,
}

impl State {
    /// The part that init needs.
    pub fn notice(&self) -> SystemsNotice {
        let notice = |systems: &Systems| SystemsNotice {
            upgrade: match systems.upgrade {
                Some(slots::Upgrade::Pending) => Some(Upgrade::Waits),
                Some(slots::Upgrade::Failed) => Some(Upgrade::Failed(NEVER_READY.into())),
                Some(slots::Upgrade::Unconfirmed) | None => None,
            },
            is_unconfirmed: systems.upgrade == Some(slots::Upgrade::Unconfirmed),
            pending: systems.pending().cloned(),
            has_secure_boot: systems.has_secure_boot,
        };
        self.systems.as_ref().map(notice).unwrap_or_default()
    }
}

struct Updater {
    state: State,
    init: Init,
    peer_upload: PeerUpload,
}

/// Runs the service.
pub fn run(given: Given) -> Result<(), Failure> {
    let peer_upload = PeerUpload::default();
    system_service::serve(given, |mut state: State, init| {
        state.systems.iter_mut().for_each(Systems::check_pending);
        Ok(Updater {
            state,
            init,
            peer_upload,
        })
    })
}

impl Updater {
    fn upgrades(&mut self) -> Result<Upgrades<'_>, Error> {
        Ok(Upgrades {
            systems: self.state.systems.as_mut().ok_or(Error::NotAnAppliance)?,
            peer_upload: &mut self.peer_upload,
            trusted: self
                .init
                .board
                .node
                .upgrade_keys
                .iter()
                .map(|(key, _)| *key)
                .collect(),
            data: &self.state.data,
            init: &self.init,
        })
    }

    /// Takes the file that `apps` has received.
    fn install_upload(&mut self, hash: &[u8; 32]) -> Result<(), Error> {
        let path = self.state.data.join(node_data::PARTIAL_UPLOAD);
        let file = File::open(&path);
        let _ = fs::remove_file(path);
        let installed = self.upgrades()?.install_upload(file.ok(), hash);
        installed.map_err(|why| Error::Install(why.into()))
    }
}

impl Service for Updater {
    fn init(&mut self) -> &mut Init {
        &mut self.init
    }

    fn turn(&mut self) -> Result<Next, Failure> {
        let board = &self.init.board;
        if board.is_proven
            && !board.is_locked()
            && !std::mem::replace(&mut self.state.has_started, true)
        {
            self.upgrades().into_iter().for_each(Upgrades::confirm);
        }
        self.init.call(Call::PublishSystems(self.state.notice()))?;
        Ok(match self.peer_upload.is_in_progress() {
            true => Next::Busy,
            false => Next::Idle(Default::default()),
        })
    }

    fn answer(&mut self, call: InspectCall) -> InspectAnswer {
        or_refused(match call {
            InspectCall::InstallSystem { hash } => {
                self.install_upload(&hash).map(|()| InspectAnswer::Done)
            }
            InspectCall::ReadSystem { digest, offset } => self
                .upgrades()
                .and_then(|all| all.read_piece(&digest, offset))
                .map(InspectAnswer::Piece),
            InspectCall::ReceivePiece { sender, piece } => {
                let progress = self.upgrades().map(|all| all.receive(&sender, &piece));
                Ok(InspectAnswer::Progress(
                    progress.unwrap_or(Progress::NotAnAppliance),
                ))
            }
            InspectCall::WithdrawSystem { digest } => self
                .upgrades()
                .and_then(|all| all.withdraw(&digest))
                .map(|()| InspectAnswer::Done),
            _ => Ok(system_service::out_of_scope()),
        })
    }

    fn save(&self, file: &TaskFile) -> Result<(), jobs::Error> {
        file.write(&self.state)
    }
}
