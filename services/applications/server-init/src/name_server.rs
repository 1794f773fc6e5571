//! The DNS server in a server's network namespace. It answers address queries from
//! [`crate::hosts`], and asks the node's resolver for MX, SRV and TXT records.

use crate::POLL_INTERVAL;
use crate::network::Network;
use protocol::resolver::{Lookup, Lookups, RecordKind};
use runtime::Link;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use simple_dns::{Packet, PacketFlag, QTYPE, RCODE, TYPE};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::spawn_local;

pub(crate) const DNS_PORT: u16 = 53;
/// The maximum UDP message size, unless the client advertises a larger one (RFC 1035, 4.2.1).
const DATAGRAM_BYTES: usize = 512;
/// The maximum number of queries in progress, counted separately for UDP and TCP. Further queries
/// wait.
const QUERIES_MAX: usize = 64;
/// The maximum number of lookups in progress, because all services of the node share the resolver.
const LOOKUPS_MAX: usize = 8;
/// The maximum lifetime of a TCP connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// One query.
pub(crate) struct Query<'a> {
    /// The response, still without answers.
    pub(crate) response: Packet<'a>,
    /// The queried name, in lower case.
    pub(crate) name: String,
    kind: Option<RecordKind>,
    datagram_bytes_max: usize,
}

impl<'a> Query<'a> {
    pub(crate) fn parse(message: &'a [u8]) -> Option<Self> {
        let query = Packet::parse(message).ok()?;
        let question = query.questions.first()?.clone();
        let announced = query
            .opt()
            .map_or(0, |options| options.udp_packet_size.into());
        let mut response = Packet::new_reply(query.id());
        response.set_flags(PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE);
        response.questions.push(question.clone());
        Some(Self {
            response,
            name: question.qname.to_string().to_ascii_lowercase(),
            kind: match question.qtype {
                QTYPE::TYPE(TYPE::MX) => Some(RecordKind::Mx),
                QTYPE::TYPE(TYPE::SRV) => Some(RecordKind::Srv),
                QTYPE::TYPE(TYPE::TXT) => Some(RecordKind::Txt),
                _ => None,
            },
            datagram_bytes_max: DATAGRAM_BYTES.max(announced),
        })
    }
}

pub(crate) struct NameServer {
    network: Rc<Network>,
    resolver: Link<Lookups>,
    lookups: Semaphore,
}

impl NameServer {
    /// Starts the name server. With `has_tcp` it also listens on TCP, for clients whose response
    /// does not fit into a datagram.
    pub(crate) async fn start(
        network: Rc<Network>,
        resolver: Link<Lookups>,
        address: Ipv4Addr,
        has_tcp: bool,
    ) -> io::Result<()> {
        let address = SocketAddr::from((address, DNS_PORT));
        let lookups = Semaphore::new(LOOKUPS_MAX);
        let server = Rc::new(Self {
            network,
            resolver,
            lookups,
        });
        // A container that runs its own DNS server binds the same port on the wildcard address.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = rustix::net::socket_with(AddressFamily::INET, SocketType::DGRAM, flags, None)?;
        rustix::net::sockopt::set_socket_reuseaddr(&socket, true)?;
        rustix::net::bind(&socket, &address)?;
        spawn_local(
            server
                .clone()
                .serve_udp(UdpSocket::from_std(socket.into())?.into()),
        );
        if has_tcp {
            spawn_local(server.serve_tcp(TcpListener::bind(address).await?));
        }
        Ok(())
    }

    async fn serve_udp(self: Rc<Self>, socket: Rc<UdpSocket>) {
        let (mut query, permits) = ([0; DATAGRAM_BYTES], Arc::new(Semaphore::new(QUERIES_MAX)));
        while let Ok(permit) = permits.clone().acquire_owned().await
            && let Ok((count, from)) = socket.recv_from(&mut query).await
        {
            let (server, socket) = (self.clone(), socket.clone());
            spawn_local(async move {
                let _permit = permit;
                let response = server.respond(query.get(..count)?, true).await?;
                socket.send_to(&response, from).await.ok()
            });
        }
    }

    async fn serve_tcp(self: Rc<Self>, listener: TcpListener) {
        let permits = Arc::new(Semaphore::new(QUERIES_MAX));
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let server = self.clone();
            spawn_local(async move {
                let _permit = permit;
                tokio::time::timeout(CONNECTION_TIMEOUT, server.serve_connection(stream)).await
            });
        }
    }

    /// Each message is prefixed with its length (RFC 1035, 4.2.2).
    async fn serve_connection(&self, mut stream: TcpStream) -> Option<()> {
        loop {
            let mut query = vec![0; stream.read_u16().await.ok()?.into()];
            stream.read_exact(&mut query).await.ok()?;
            let response = self.respond(&query, false).await?;
            let length = u16::try_from(response.len()).ok()?.to_be_bytes();
            stream
                .write_all(&[&length, response.as_slice()].concat())
                .await
                .ok()?;
        }
    }

    async fn respond(&self, message: &[u8], is_udp: bool) -> Option<Vec<u8>> {
        let Query {
            mut response,
            name,
            kind,
            datagram_bytes_max,
        } = Query::parse(message)?;
        let Some(kind) = kind.filter(|_| self.network.may_look_up(&name)) else {
            self.network.add_address(&mut response, name);
            return response.build_bytes_vec().ok();
        };
        let found = self
            .look_up(Lookup { name, kind })
            .await
            .unwrap_or_default();
        (*response.rcode_mut(), response.answers) = match Packet::parse(&found) {
            Ok(found) => (
                found.rcode(),
                found
                    .answers
                    .into_iter()
                    .map(|one| one.into_owned())
                    .collect(),
            ),
            Err(_) => (RCODE::ServerFailure, Vec::new()),
        };
        let whole = response.build_bytes_vec().ok()?;
        if !is_udp || whole.len() <= datagram_bytes_max {
            return Some(whole);
        }
        response.answers.clear();
        response.set_flags(PacketFlag::TRUNCATION);
        response.build_bytes_vec().ok()
    }

    async fn look_up(&self, lookup: Lookup) -> Option<Vec<u8>> {
        let _permit = self.lookups.acquire().await;
        let found = self.resolver.repeat(&lookup).await;
        let found = found
            .map_err(|error| error.to_string())
            .and_then(|(found, _)| found);
        found
            .inspect_err(|why| runtime::warn!("DNS lookup failed: {why}"))
            .ok()
    }
}
