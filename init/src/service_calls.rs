//! Init's responses to the system services.

use crate::system_services::receive;
use crate::{Init, host};
use protocol::channel::ReceiveBuffer;
use protocol::text::os_error;
use protocol::wire;
use rustix::net::SendFlags;
use std::os::fd::{AsFd, OwnedFd};
use system_service::{Answer, Board, Call, Calls, Plan, SystemService};

/// The number of log lines in which setup looks for the reason why the cluster is unreachable.
const RECENT_LINES: u32 = 12;

impl Init<'_> {
    /// Answers one call of each, and starts one job.
    pub(crate) fn answer_system_services(&mut self, buffer: &mut ReceiveBuffer) {
        for caller in SystemService::ALL {
            if let Some(packet) = receive(&mut self.system_services.get(caller).jobs, buffer) {
                self.jobs
                    .start(caller, packet, &self.manifests, self.daemons.spawner());
            }
            let Some(packet) = receive(&mut self.system_services.get(caller).calls, buffer) else {
                continue;
            };
            let answer = match wire::decode::<Calls, Call>(&packet.bytes) {
                Ok(call) if call.is_open_to(caller) => {
                    self.perform(caller, call, packet.descriptors)
                }
                _ => Answer::Failed("this service may not make this call".into()),
            };
            let setup = self
                .daemons
                .setup_channel
                .take_if(|_| matches!(answer, Answer::Setup { .. }));
            let descriptor = setup.as_ref().map(AsFd::as_fd);
            // Without its answer, the service exits when the channel closes.
            self.system_services.get(caller).calls.take_if(|channel| {
                channel
                    .send_message::<Calls>(&answer, descriptor.as_slice(), SendFlags::DONTWAIT)
                    .is_err()
            });
        }
    }

    fn perform(&mut self, caller: SystemService, call: Call, descriptors: Vec<OwnedFd>) -> Answer {
        match call {
            Call::Board => return self.current_board(),
            Call::BeginTurn => {
                self.system_services.get(caller).begin_turn();
                return self.current_board();
            }
            Call::EndTurn(wake_up) => self.system_services.get(caller).end_turn(wake_up),
            Call::Addresses => return Answer::Addresses(crate::addresses()),
            Call::Announce(line) => self.log.announce(&line),
            Call::RestartNode => self.restart_node(),
            Call::PublishNode(notice) => {
                self.board.node = notice;
                self.system_services.notify(SystemService::Disks);
            }
            Call::Settings(daemon, settings) => self.daemons.resources.stage(daemon, settings),
            Call::Programs(names) => self.daemons.resources.set_programs(&names, descriptors),
            Call::Apply(plan) => self.apply(plan),
            Call::ListenForWeb(address) => {
                let opened = self.daemons.resources.listen_for_web(address);
                return opened.map_or_else(Answer::Failed, |()| Answer::Done);
            }
            Call::Probe(address) => {
                let error = std::net::TcpListener::bind(address).err();
                return Answer::Errno(error.and_then(|error| error.raw_os_error()));
            }
            Call::Setup => {
                let log =
                    ["bus", "membership"].map(|daemon| self.log.last(Some(daemon), RECENT_LINES));
                return Answer::Setup {
                    ssh: self.daemons.ssh.clone(),
                    log: log.concat(),
                };
            }
            Call::PublishDisks(notice) => {
                self.board.disks = Some(notice);
                self.system_services.notify(SystemService::Config);
            }
            Call::PublishDrives(drives) => self.drives = drives,
            Call::TakeShares => return Answer::Shares(std::mem::take(&mut self.shares)),
            Call::PublishSystems(notice) => self.board.systems = notice,
        }
        Answer::Done
    }

    fn current_board(&self) -> Answer {
        Answer::Board(Box::new(Board {
            is_settled: self.daemons.is_settled(),
            is_stopping: self.stopping.is_some(),
            is_program_replaced: self.appliance.is_none() && self.upgrade().is_some(),
            behind: self.system_services.behind(),
            ..self.board.clone()
        }))
    }

    fn apply(&mut self, plan: Plan) {
        if self.stopping.is_some() {
            return;
        }
        host::raise_open_files(plan.open_files);
        if self.appliance.is_some()
            && plan.has_guests
            && let Some(disk) = &self.daemons.spawner().cgroups.disk
            && let Err(error) = host::enable_io_weights(disk)
        {
            self.log_missing_features(vec![format!("disk I/O weights: {}", os_error(&error))]);
        }
        self.daemons.apply(plan);
        self.board.has_plan = true;
    }
}
