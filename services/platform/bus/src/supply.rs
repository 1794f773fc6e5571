//! Handles requests from the orchestrator and app-spawner for the descriptors of the services they
//! start.

use crate::broker::{Broker, system_error};
use crate::host_names::RESOLVER;
use crate::remote_nodes::RELAY;
use manifests::Kind;
use protocol::Channel;
use protocol::bus::{BusError, Supply, SupplyAnswer, SupplyCall};
use protocol::channel::ReceiveBuffer;
use protocol::trace::Side;
use protocol::wire::{Conversation, Numbered};
use runtime::trace;
use rustix::net::{RecvFlags, SendFlags};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// A process that starts services.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Starter {
    Orchestrator,
    /// Starts installed servers only.
    Spawner,
}

impl Starter {
    /// The grant name of this starter's channel.
    pub(crate) fn channel_name(self) -> &'static str {
        match self {
            Self::Orchestrator => "supply",
            Self::Spawner => "supply:app-spawner",
        }
    }
}

/// The bus's ends of the starters' channels; `None` while the process does not run.
pub(crate) struct Supplies {
    pub(crate) orchestrator: Option<Channel>,
    pub(crate) spawner: Option<Channel>,
}

impl Supplies {
    fn channel_mut(&mut self, starter: Starter) -> &mut Option<Channel> {
        match starter {
            Starter::Orchestrator => &mut self.orchestrator,
            Starter::Spawner => &mut self.spawner,
        }
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.orchestrator
            .iter()
            .chain(&self.spawner)
            .map(AsFd::as_fd)
    }

    /// Receives the pending call of each starter. A starter makes one call at a time.
    pub(crate) fn receive(
        &mut self,
        buffer: &mut ReceiveBuffer,
    ) -> Vec<(Starter, Numbered<SupplyCall>)> {
        let mut calls = Vec::new();
        for starter in [Starter::Orchestrator, Starter::Spawner] {
            let slot = self.channel_mut(starter);
            let Some(channel) = slot else { continue };
            match channel.receive_message::<Supply, _>(buffer, RecvFlags::DONTWAIT) {
                Ok(Some((call, _))) => calls.push((starter, call)),
                Err(error) if error.would_block() => {}
                Ok(None) | Err(_) => *slot = None,
            }
        }
        calls
    }
}

impl Broker {
    pub(crate) fn answer_supply(&mut self, starter: Starter, call: Numbered<SupplyCall>) {
        let Numbered { id, body } = call;
        let span = trace::begin(Side::Served, Supply::NAME, Supply::kind(&body));
        let (body, descriptors) = match self.supply(starter, body) {
            Ok((answer, descriptors)) => (Ok(answer), descriptors),
            Err(error) => (Err(error), Vec::new()),
        };
        span.over(0, descriptors.len());
        let borrowed: Vec<BorrowedFd<'_>> = descriptors.iter().map(AsFd::as_fd).collect();
        self.supplies.channel_mut(starter).take_if(|channel| {
            let answer = Numbered { id, body };
            let sent = channel.send_message::<Supply>(&answer, &borrowed, SendFlags::DONTWAIT);
            sent.is_err()
        });
    }

    fn supply(
        &mut self,
        starter: Starter,
        call: SupplyCall,
    ) -> Result<(SupplyAnswer, Vec<OwnedFd>), BusError> {
        let is_server = |name| {
            self.policy
                .get(name)
                .is_some_and(|one| one.tree.is_some() || one.helper)
        };
        let is_for_server = matches!(&call, SupplyCall::Pack { service } if is_server(service));
        match call {
            _ if starter == Starter::Spawner && !is_for_server => Err(BusError::Denied),
            SupplyCall::Pack { service } => {
                let (names, descriptors) = self.create_grants(&service)?;
                Ok((SupplyAnswer::Packed(names), descriptors))
            }
            SupplyCall::Revoke { service } => {
                let count = self.connections.cut(&service);
                Ok((SupplyAnswer::Revoked(count), Vec::new()))
            }
            SupplyCall::Elsewhere { services } => {
                self.set_remote_services(services);
                Ok((SupplyAnswer::Updated, Vec::new()))
            }
        }
    }

    /// Creates the descriptors that the manifest of `service` declares. Cuts the connections of its
    /// previous process.
    fn create_grants(&mut self, service: &str) -> Result<(Vec<String>, Vec<OwnedFd>), BusError> {
        let manifest = self.policy.get(service).ok_or(BusError::Unknown)?.clone();
        self.connections.cut(service);
        self.forget_calls_of(service);
        let (mut names, mut descriptors) = (Vec::new(), Vec::new());
        for grant in manifest.grants.iter().filter(|grant| grant.kind.from_bus()) {
            let descriptor = match grant.kind {
                Kind::Door => {
                    let (ours, theirs) = Channel::pair().map_err(system_error)?;
                    self.doors.open(service, ours);
                    theirs.into_socket()
                }
                Kind::Bus => {
                    let (ours, theirs) = Channel::pair().map_err(system_error)?;
                    self.clients.insert(service.into(), ours);
                    theirs.into_socket()
                }
                _ => {
                    let name = grant.listen.as_deref().unwrap_or_default();
                    let listener = match grant.own_address() {
                        Some(range) => self.sockets.first_of_open_range(range),
                        None => self.sockets.listener(name).ok_or(BusError::Unknown),
                    };
                    match listener {
                        Ok(listener) => rustix::io::fcntl_dupfd_cloexec(listener, 0),
                        Err(_) if grant.optional => continue,
                        Err(error) => return Err(error),
                    }
                    .map_err(system_error)?
                }
            };
            names.push(grant.name.clone());
            descriptors.push(descriptor);
        }
        if service == RELAY {
            self.reset_relay();
            self.connect_relay();
        }
        if service == RESOLVER && manifest.is_built_in() {
            self.connect_resolver();
        }
        Ok((names, descriptors))
    }
}
