//! Connections to hosts that the operator has configured. The resolver looks up their addresses;
//! the bus waits for its response before it connects a service.

use crate::broker::Broker;
use crate::dials::Dial;
use protocol::Channel;
use protocol::bus::{BusError, REASON_BYTES_MAX};
use protocol::channel::ReceiveBuffer;
use protocol::resolver::{Names, Resolve, Source};
use protocol::wire::{Conversation, Numbered};
use rustix::net::{RecvFlags, SendFlags};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The service that resolves host names.
pub(crate) const RESOLVER: &str = "resolver";

/// The bus's own connection to the resolver.
#[derive(Default)]
pub(crate) struct HostNames {
    pub(crate) resolver: Option<Channel>,
    /// The calls that wait for addresses, by query id.
    waiting: BTreeMap<u32, Dial>,
    next: u32,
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
        self.reset_resolver();
        self.host_names.resolver = self.doors.connect(RESOLVER, Names::NAME).ok();
    }

    /// Connects a client to `host` once its address is known.
    pub(crate) fn dial_host(&mut self, dial: Dial, host: String) -> Result<(), BusError> {
        let names = &mut self.host_names;
        let query = Numbered {
            id: names.next,
            body: Resolve {
                host,
                source: Source::HostsOrDns,
            },
        };
        let resolver = names.resolver.as_ref().ok_or_else(no_resolver)?;
        let sent = resolver.send_message::<Names>(&query, &[], SendFlags::DONTWAIT);
        sent.map_err(|_| no_resolver())?;
        names.next = query.id.wrapping_add(1);
        names.waiting.insert(query.id, dial);
        Ok(())
    }

    /// Handles the responses of the resolver.
    pub(crate) fn read_resolver(&mut self, buffer: &mut ReceiveBuffer) {
        while let Some(resolver) = &self.host_names.resolver {
            let answer = resolver.receive_message::<Names, Numbered<Result<Vec<IpAddr>, String>>>(
                buffer,
                RecvFlags::DONTWAIT,
            );
            match answer {
                Ok(Some((Numbered { id, body }, _))) => self.handle_addresses(id, body),
                Err(error) if error.would_block() => return,
                Ok(None) | Err(_) => self.reset_resolver(),
            }
        }
    }

    fn handle_addresses(&mut self, query_id: u32, found: Result<Vec<IpAddr>, String>) {
        // The client may have exited.
        let Some(dial) = self.host_names.waiting.remove(&query_id) else {
            return;
        };
        let found = found.map_err(|mut why| {
            why.truncate(why.floor_char_boundary(REASON_BYTES_MAX));
            BusError::Unreachable(why)
        });
        if let Err(error) = found.and_then(|addresses| self.dial_first(&dial, &addresses)) {
            self.refuse(&dial.client, dial.id, error);
        }
    }

    fn reset_resolver(&mut self) {
        self.host_names.resolver = None;
        for one in std::mem::take(&mut self.host_names.waiting).into_values() {
            self.refuse(&one.client, one.id, no_resolver());
        }
    }
}

fn no_resolver() -> BusError {
    BusError::Unreachable("the DNS resolver is not running".into())
}
