//! Init's responses to the operator's services.

use crate::system_services::receive;
use crate::{Init, Next, appliance_facts};
use protocol::bus::Door;
use protocol::channel::ReceiveBuffer;
use protocol::disks::DiskCall;
use protocol::drives::DriveCall;
use protocol::inspect::{InspectAnswer, InspectCall, Node, Power, Service};
use rustix::net::SendFlags;
use std::os::fd::AsFd;
use supervision::SupervisedProcess;
use system_service::{LOCKED, SystemService, UPGRADE_PENDING};

/// The response to `reboot` on a host.
const REBOOT_REFUSED: &str =
    "`node reboot` is only available on an appliance; use `node poweroff` to stop this node";

/// The response to `restart --node` if the launcher starts several nodes.
const IN_LOCAL_CLUSTER: &str =
    "a node started by `up --nodes` cannot restart on its own; restart that command";

impl Init<'_> {
    /// Passes each new connection to the process that serves its scope, and answers init's own.
    pub(crate) fn answer_clients(&mut self, buffer: &mut ReceiveBuffer) {
        if let Some(mut packet) = receive(&mut self.daemons.door, buffer)
            && let (Ok((accept, _)), Some(connection)) =
                (Door::decode(&packet.bytes), packet.descriptors.pop())
        {
            match SystemService::of_scope(&accept.conversation) {
                Some(service) => self.system_services.get(service).accept(accept, connection),
                None => {
                    _ = self.own_door.send(
                        &packet.bytes,
                        &[connection.as_fd()],
                        SendFlags::DONTWAIT,
                    )
                }
            }
        }
        if let Some(mut clients) = self.clients.take() {
            let _ = clients.turn(buffer, |_, call, _| self.respond(call));
            self.clients = Some(clients);
        }
    }

    fn respond(&mut self, call: InspectCall) -> InspectAnswer {
        use InspectCall::{Disks, Drives, Renew, RestartNode, Trace, Traced};
        let (is_host, refused) = (self.appliance.is_none(), |why: &str| {
            InspectAnswer::Refused(why.into())
        });
        match call {
            Disks(_) | Drives(_) | Renew | Trace { .. } | Traced { .. }
                if self.board.is_locked() =>
            {
                refused(LOCKED)
            }
            InspectCall::Node => InspectAnswer::Node(self.describe_node().into()),
            InspectCall::Processes {
                with_descriptors,
                from_pid,
            } => {
                let mut all = self.processes.all();
                if with_descriptors {
                    self.processes.add_descriptors(&mut all);
                }
                page_of(all, from_pid)
            }
            InspectCall::Services => InspectAnswer::Services(self.describe_children()),
            InspectCall::Logs { service, lines } => {
                InspectAnswer::Logs(self.log.last(service.as_deref(), lines))
            }
            Disks(DiskCall::List) => {
                let disks = self.board.disks.iter().flat_map(|disks| &disks.all);
                InspectAnswer::Disks(disks.map(|disk| disk.entry.clone()).collect())
            }
            Drives(DriveCall::List) => InspectAnswer::Drives(self.drives.clone()),
            InspectCall::Power(Power::Reboot) if is_host => refused(REBOOT_REFUSED),
            InspectCall::Power(action) => {
                self.log.info(format!("an operator requested {action:?}"));
                self.stop(Next::Power(action));
                InspectAnswer::Done
            }
            Renew if self.upgrade().is_none() => refused("already running the installed version"),
            Renew => {
                self.renew(0);
                InspectAnswer::Done
            }
            RestartNode if is_host && self.node.installed.is_none() => refused(IN_LOCAL_CLUSTER),
            RestartNode if is_host && self.upgrade().is_some() => refused(UPGRADE_PENDING),
            RestartNode => {
                self.restart_node();
                InspectAnswer::Done
            }
            call => {
                let children = self
                    .daemons
                    .all
                    .iter_mut()
                    .chain(self.system_services.processes_mut());
                supervision::answer(children, &call)
                    .unwrap_or_else(|| refused("init does not answer this call"))
            }
        }
    }

    fn describe_node(&self) -> Node {
        let board = &self.board;
        Node {
            name: board.node.name.clone(),
            zone: board.node.zone.clone(),
            s3: self.s3(),
            region: board.node.region.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            kernel: rustix::system::uname().release().to_string_lossy().into(),
            uptime_ms: self.started.elapsed().as_millis() as u64,
            ready: board.is_ready && self.daemons.all_ready() && !board.is_locked(),
            founder: board.node.is_founder,
            missing: self.missing.clone(),
            machine: board.is_appliance.then(|| appliance_facts::machine(board)),
            upgrade: self.upgrade(),
            rollback_at_ms: board.node.rollback_at_ms,
        }
    }

    fn describe_children(&self) -> Vec<Service> {
        let describe = |process: &SupervisedProcess| {
            let grants = self
                .manifests
                .get(process.name())
                .into_iter()
                .flat_map(|manifest| &manifest.grants);
            process.describe(
                grants
                    .map(|grant| (grant.name.clone(), grant.kind.as_str().to_owned()))
                    .collect(),
            )
        };
        self.daemons
            .all
            .iter()
            .chain(self.system_services.processes())
            .map(describe)
            .collect()
    }
}

/// The processes from `from_pid` on that fit into one answer.
fn page_of(mut all: Vec<protocol::inspect::Process>, from_pid: u32) -> InspectAnswer {
    all.retain(|one| one.host_pid >= from_pid);
    let mut bytes = Vec::new();
    let fitting = all.iter().take_while(|one| {
        protocol::wire::append(one, &mut bytes).is_ok()
            && bytes.len() < protocol::inspect::TEXT_BYTES_MAX
    });
    let count = fitting.count().max(1);
    let next = all.get(count).map(|one| one.host_pid);
    all.truncate(count);
    InspectAnswer::Processes(all, next)
}
