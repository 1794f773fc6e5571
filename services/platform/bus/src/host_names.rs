//! Connections to hosts that the operator has configured. The resolver looks up their addresses;
//! the bus waits for its answer before it connects a service.

use crate::broker::Broker;
use manifests::Outside;
use protocol::Channel;
use protocol::bus::{BusError, REASON_BYTES_MAX};
use protocol::channel::ReceiveBuffer;
use protocol::names::{Names, Resolve};
use protocol::wire::{Conversation, Numbered};
use rustix::net::{RecvFlags, SendFlags};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// The service that resolves host names.
pub(crate) const RESOLVER: &str = "resolver";

/// The bus's own connection to the resolver.
#[derive(Default)]
pub(crate) struct HostNames {
    pub(crate) resolver: Option<Channel>,
    /// The calls that wait for addresses, by query id.
    waiting: BTreeMap<u32, WaitingDial>,
    next: u32,
}

struct WaitingDial {
    client: String,
    id: u32,
    kind: Outside,
    port: u16,
}

impl HostNames {
    /// The number of calls of `client` that wait for addresses.
    pub(crate) fn waiting_for(&self, client: &str) -> usize {
        let waiting = self.waiting.values();
        waiting.filter(|one| one.client == client).count()
    }

    /// Drops the pending calls of `client`.
    pub(crate) fn forget(&mut self, client: &str) {
        self.waiting.retain(|_, one| one.client != client);
    }
}

impl Broker {
    /// Opens the bus's own connection to the resolver, which has just started.
    pub(crate) fn connect_resolver(&mut self) {
        self.resolver_ended();
        self.host_names.resolver = self.doors.connect(RESOLVER, Names::NAME).ok();
    }

    /// Connects a client to `host` once its address is known.
    pub(crate) fn dial_host(
        &mut self,
        client: &str,
        id: u32,
        kind: Outside,
        host: &str,
        port: u16,
    ) {
        let names = &mut self.host_names;
        let (number, host) = (names.next, host.to_owned());
        let question = Numbered {
            id: number,
            body: Resolve { host },
        };
        let sent = names.resolver.as_ref().is_some_and(|resolver| {
            let sent = resolver.send_message::<Names>(&question, &[], SendFlags::DONTWAIT);
            sent.is_ok()
        });
        if !sent {
            return self.refuse(client, id, no_resolver());
        }
        names.next = number.wrapping_add(1);
        let client = client.to_owned();
        names.waiting.insert(
            number,
            WaitingDial {
                client,
                id,
                kind,
                port,
            },
        );
    }

    /// Handles the answers of the resolver.
    pub(crate) fn read_resolver(&mut self, buffer: &mut ReceiveBuffer) {
        while let Some(resolver) = &self.host_names.resolver {
            let answer = resolver.receive_message::<Names, Numbered<Result<Vec<IpAddr>, String>>>(
                buffer,
                RecvFlags::DONTWAIT,
            );
            match answer {
                Ok(Some((Numbered { id, body }, _))) => self.handle_addresses(id, body),
                Err(error) if error.would_block() => return,
                Ok(None) | Err(_) => self.resolver_ended(),
            }
        }
    }

    fn handle_addresses(&mut self, number: u32, found: Result<Vec<IpAddr>, String>) {
        // The client may have ended.
        let Some(WaitingDial {
            client,
            id,
            kind,
            port,
        }) = self.host_names.waiting.remove(&number)
        else {
            return;
        };
        match found {
            Ok(found) => {
                let addresses = found.into_iter().map(|ip| SocketAddr::new(ip, port));
                let allowed: Vec<_> = addresses
                    .filter(|at| kind != Outside::Internet || self.is_internet(*at))
                    .collect();
                match allowed.is_empty() {
                    true => self.refuse(&client, id, BusError::Denied),
                    false => self.dial_first(&client, id, allowed),
                }
            }
            Err(why) => {
                let end = why.floor_char_boundary(REASON_BYTES_MAX);
                let why = why.get(..end).unwrap_or_default().to_owned();
                self.refuse(&client, id, BusError::Unreachable(why));
            }
        }
    }

    fn resolver_ended(&mut self) {
        self.host_names.resolver = None;
        for one in std::mem::take(&mut self.host_names.waiting).into_values() {
            self.refuse(&one.client, one.id, no_resolver());
        }
    }
}

fn no_resolver() -> BusError {
    BusError::Unreachable("the resolver, which knows the addresses of hosts, is not running".into())
}
