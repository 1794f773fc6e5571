//! Init's responses to the `console` service.

use crate::{Init, machine_facts, upgrade};
use protocol::channel::ReceiveBuffer;
use protocol::inspect::{InspectAnswer, InspectCall, Node, Power};

/// The response to `reboot` on a host.
const REBOOT_REFUSED: &str =
    "this node is a process on a shared host, and does not reboot it; `poweroff` stops the node";

/// The response to `restart --node` if the launcher starts several nodes.
const NO_OWN_COMMAND: &str = "`up --nodes` has started this node with others, and cannot start it again alone: stop all nodes, and start them";

/// The response to `restart --node` if it would be an upgrade that nobody requested.
const UPGRADE_WAITS: &str =
    "another program is installed, and the node would start with it: `trousseau upgrade` does that";

/// The response to `install` on a host.
const NO_SYSTEM: &str = "this node is a program on a host: install its package there, and then use `trousseau upgrade`; for servers, use `trousseau install` there";

impl Init {
    pub(crate) fn answer(&mut self, buffer: &mut ReceiveBuffer) {
        let mut renew = false;
        let Self {
            daemons,
            log,
            processes,
            config,
            identity,
            started,
            missing,
            machine,
            stopping,
            starts_again,
            ..
        } = self;
        let ready = daemons.all_ready();
        let services = daemons.describe();
        let answer = |call: InspectCall| match call {
            InspectCall::Node => InspectAnswer::Node(Node {
                name: identity.name.clone(),
                zone: identity.zone.clone(),
                s3: match machine {
                    Some(_) => machine_facts::reachable(&config.s3()),
                    None => config.s3(),
                },
                region: config.node.s3.region.clone().unwrap_or_default(),
                version: env!("CARGO_PKG_VERSION").into(),
                uptime_ms: started.elapsed().as_millis() as u64,
                ready,
                founder: identity.founder,
                missing: missing.clone(),
                machine: machine.as_ref().map(|_| machine_facts::machine()),
                upgrade: upgrade(config, machine.as_ref()),
            }),
            InspectCall::Processes => InspectAnswer::Processes(processes.all()),
            InspectCall::Services => InspectAnswer::Services(services.clone()),
            InspectCall::Logs { service, lines } => {
                InspectAnswer::Logs(log.last(service.as_deref(), lines))
            }
            // The supervised daemons answer these calls; no daemon has this name.
            InspectCall::Restart { .. }
            | InspectCall::Trace { .. }
            | InspectCall::Traced { .. } => InspectAnswer::Refused("no such daemon".into()),
            InspectCall::Power(Power::Reboot) if machine.is_none() => {
                InspectAnswer::Refused(REBOOT_REFUSED.into())
            }
            InspectCall::Renew if upgrade(config, machine.as_ref()).is_none() => {
                InspectAnswer::Refused("no other program is installed".into())
            }
            InspectCall::RestartNode if machine.is_some() => {
                *starts_again |= stopping.is_none();
                stopping.get_or_insert(Power::Reboot);
                InspectAnswer::Done
            }
            InspectCall::RestartNode if config.installed.is_none() => {
                InspectAnswer::Refused(NO_OWN_COMMAND.into())
            }
            InspectCall::RestartNode if upgrade(config, None).is_some() => {
                InspectAnswer::Refused(UPGRADE_WAITS.into())
            }
            InspectCall::Renew | InspectCall::RestartNode => {
                renew = true;
                InspectAnswer::Done
            }
            InspectCall::ReceiveSystem { .. }
            | InspectCall::InstallSystem { .. }
            | InspectCall::KeepUpload { .. }
            | InspectCall::ServerCommand(_)
            | InspectCall::ServerResult => match machine {
                Some(machine) => machine.answer(call),
                None => InspectAnswer::Refused(NO_SYSTEM.into()),
            },
            InspectCall::Power(then) => {
                log.line("init", &format!("info: an operator requests {then:?}"));
                stopping.get_or_insert(then);
                InspectAnswer::Done
            }
        };
        daemons.answer(buffer, answer);
        if renew {
            self.renew(0);
        }
    }
}
