//! The DNS server in each network namespace of a server. It knows the names inside the cluster, and
//! asks the node's resolver for the records of allowed hosts.

use super::caller::Caller;
use super::hosts::Hosts;
use crate::POLL_INTERVAL;
use protocol::resolver::{Lookup, Lookups, RecordKind};
use runtime::{Bus, Link};
use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::spawn_local;

pub(super) const DNS_PORT: u16 = 53;
/// The maximum UDP message size, unless the client advertises a larger one (RFC 1035, 4.2.1).
const DATAGRAM_BYTES: usize = 512;
/// The maximum number of queries in progress, counted separately for UDP and TCP. Further queries
/// wait.
const QUERIES_MAX: usize = 64;
/// The maximum number of lookups in progress, because all services of the node share the resolver.
const LOOKUPS_MAX: usize = 8;
/// The maximum lifetime of a TCP connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
const TTL_S: u32 = 60;

/// A response code, and the answers.
type Records = (RCODE, Vec<ResourceRecord<'static>>);

/// One query.
struct Query<'a> {
    /// The response, still without answers.
    response: Packet<'a>,
    /// The queried name, in lower case.
    name: String,
    kind: Option<RecordKind>,
    datagram_bytes_max: usize,
}

impl<'a> Query<'a> {
    fn parse(message: &'a [u8]) -> Option<Self> {
        let query = Packet::parse(message).ok()?;
        let question = query.questions.first()?.clone();
        let announced = query
            .opt()
            .map_or(0, |options| options.udp_packet_size.into());
        let mut response = Packet::new_reply(query.id());
        response.set_flags(PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE);
        response.questions.push(question.clone());
        // RFC 6891, 6.1.1. Rspamd drops a short response that has no record at all.
        *response.opt_mut() = query.opt().map(|_| OPT {
            opt_codes: Vec::new(),
            udp_packet_size: DATAGRAM_BYTES as u16,
            version: 0,
            flags: 0,
        });
        Some(Self {
            response,
            name: question.qname.to_string().to_ascii_lowercase(),
            kind: match question.qtype {
                QTYPE::TYPE(TYPE::A) => Some(RecordKind::A),
                QTYPE::TYPE(TYPE::PTR) => Some(RecordKind::Ptr),
                QTYPE::TYPE(TYPE::MX) => Some(RecordKind::Mx),
                QTYPE::TYPE(TYPE::SRV) => Some(RecordKind::Srv),
                QTYPE::TYPE(TYPE::TXT) => Some(RecordKind::Txt),
                _ => None,
            },
            datagram_bytes_max: DATAGRAM_BYTES.max(announced),
        })
    }

    /// Does nothing for a query of another type.
    fn add_address(&mut self, address: Ipv4Addr) {
        if let (Some(RecordKind::A), Some(question)) = (self.kind, self.response.questions.first())
        {
            let data = RData::A(address.into());
            let record = ResourceRecord::new(question.qname.clone(), CLASS::IN, TTL_S, data);
            self.response.answers.push(record);
        }
    }

    /// Answers without the resolver if possible. Otherwise returns the type to look up.
    fn answer_locally(&mut self, caller: &Caller, hosts: &mut Hosts) -> Option<RecordKind> {
        let containers = caller.names.iter().filter(|(name, _)| *name == self.name);
        let addresses = BTreeSet::from_iter(containers.map(|(_, address)| *address));
        // A mail server has a public name, whose other records it still needs.
        let is_outside = caller.may_look_up(&self.name);
        if !addresses.is_empty() {
            addresses.into_iter().for_each(|one| self.add_address(one));
            return self
                .kind
                .filter(|kind| is_outside && *kind != RecordKind::A);
        } else if caller.uses(&self.name) {
            self.add_address(hosts.substitute(&self.name));
        } else if is_outside {
            return self.kind;
        } else {
            *self.response.rcode_mut() = RCODE::NameError;
        }
        None
    }
}

pub(super) struct NameServer {
    hosts: Rc<RefCell<Hosts>>,
    resolver: Link<Lookups>,
    lookups: Semaphore,
}

impl NameServer {
    pub(super) fn new(bus: Bus, hosts: Rc<RefCell<Hosts>>) -> Rc<Self> {
        Rc::new(Self {
            hosts,
            resolver: Link::new(bus, "resolver"),
            lookups: Semaphore::new(LOOKUPS_MAX),
        })
    }

    /// Serves the current network namespace. With `has_tcp` it also listens on TCP, for clients
    /// whose response does not fit into a datagram.
    pub(super) fn listen(
        self: &Rc<Self>,
        caller: &Rc<Caller>,
        address: Ipv4Addr,
        has_tcp: bool,
    ) -> io::Result<()> {
        let address = SocketAddr::from((address, DNS_PORT));
        spawn_local(
            self.clone()
                .serve_udp(caller.clone(), super::bind_udp(address)?.into()),
        );
        if has_tcp {
            spawn_local(
                self.clone()
                    .serve_tcp(caller.clone(), super::listen(address)?),
            );
        }
        Ok(())
    }

    async fn serve_udp(self: Rc<Self>, caller: Rc<Caller>, socket: Rc<UdpSocket>) {
        let (mut query, permits) = ([0; DATAGRAM_BYTES], Arc::new(Semaphore::new(QUERIES_MAX)));
        while let Ok(permit) = permits.clone().acquire_owned().await
            && let Ok((count, from)) = socket.recv_from(&mut query).await
        {
            let (server, caller, socket) = (self.clone(), caller.clone(), socket.clone());
            spawn_local(async move {
                let _permit = permit;
                let response = server.respond(&caller, query.get(..count)?, true).await?;
                socket.send_to(&response, from).await.ok()
            });
        }
    }

    async fn serve_tcp(self: Rc<Self>, caller: Rc<Caller>, listener: TcpListener) {
        let permits = Arc::new(Semaphore::new(QUERIES_MAX));
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let (server, caller) = (self.clone(), caller.clone());
            spawn_local(async move {
                let _permit = permit;
                tokio::time::timeout(CONNECTION_TIMEOUT, server.serve_connection(&caller, stream))
                    .await
            });
        }
    }

    /// Each message is prefixed with its length (RFC 1035, 4.2.2).
    async fn serve_connection(&self, caller: &Caller, mut stream: TcpStream) -> Option<()> {
        loop {
            let mut query = vec![0; stream.read_u16().await.ok()?.into()];
            stream.read_exact(&mut query).await.ok()?;
            let response = self.respond(caller, &query, false).await?;
            let length = u16::try_from(response.len()).ok()?.to_be_bytes();
            stream
                .write_all(&[&length, response.as_slice()].concat())
                .await
                .ok()?;
        }
    }

    async fn respond(&self, caller: &Caller, message: &[u8], is_udp: bool) -> Option<Vec<u8>> {
        let mut query = Query::parse(message)?;
        let kind = query.answer_locally(caller, &mut self.hosts.borrow_mut());
        if let Some(kind) = kind {
            let found = self.look_up(&query.name, kind).await;
            if kind == RecordKind::A && !self.accept_addresses(caller, &query.name, &found).await {
                query.add_address(self.hosts.borrow_mut().substitute(&query.name));
            } else {
                (*query.response.rcode_mut(), query.response.answers) = found;
            }
        }
        let mut response = query.response;
        let whole = response.build_bytes_vec_compressed().ok()?;
        if !is_udp || whole.len() <= query.datagram_bytes_max {
            return Some(whole);
        }
        response.answers.clear();
        response.set_flags(PacketFlag::TRUNCATION);
        response.build_bytes_vec().ok()
    }

    /// Remembers the real addresses of `name`. Returns false if it needs a substitute: the host has
    /// only IPv6, or the operator has named it and it has no usable address at the moment.
    async fn accept_addresses(
        &self,
        caller: &Caller,
        name: &str,
        (code, answers): &Records,
    ) -> bool {
        let addresses = Vec::from_iter(answers.iter().filter_map(|one| match &one.rdata {
            RData::A(record) => Some(Ipv4Addr::from(record.address)),
            _ => None,
        }));
        let is_usable = |address: &Ipv4Addr| self.hosts.borrow().is_usable(*address);
        if caller.has_host(name) && (addresses.is_empty() || !addresses.iter().all(is_usable)) {
            return false;
        }
        if addresses.is_empty() && *code == RCODE::NoError {
            let (_, answers) = self.look_up(name, RecordKind::Aaaa).await;
            return answers
                .iter()
                .all(|one| one.rdata.type_code() != TYPE::AAAA);
        }
        for address in addresses {
            self.hosts.borrow_mut().add(name, address);
        }
        true
    }

    async fn look_up(&self, name: &str, kind: RecordKind) -> Records {
        let _permit = self.lookups.acquire().await;
        let name = name.into();
        let found = self.resolver.repeat(&Lookup { name, kind }).await;
        let message = found
            .map_err(|error| error.to_string())
            .and_then(|(found, _)| found)
            .inspect_err(|why| runtime::warn!("DNS lookup failed: {why}"))
            .unwrap_or_default();
        match Packet::parse(&message) {
            Ok(found) => (
                found.rcode(),
                found
                    .answers
                    .into_iter()
                    .map(|one| one.into_owned())
                    .collect(),
            ),
            Err(_) => (RCODE::ServerFailure, Vec::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::LiveRights;
    use manifests::Connections;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn no_query_resolves_a_name_that_is_not_granted(changed in prop::collection::vec((0_usize..20, any::<u8>()), 0..4)) {
            let mut question = *b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x02db\0\0\x01\0\x01";
            let connections = Connections { servers: ["db".into()].into(), ..Connections::default() };
            let caller = Caller { connections, names: Vec::new(), issuer: None, rights: LiveRights::unrestricted() };
            for (at, byte) in changed {
                question[at] = byte;
            }
            if let Some(mut query) = Query::parse(&question) {
                prop_assert_eq!(query.answer_locally(&caller, &mut Hosts::new(true)), None);
                let is_granted = query.name == "db" && query.kind == Some(RecordKind::A);
                prop_assert_eq!(query.response.answers.len(), usize::from(is_granted));
            }
        }
    }
}
