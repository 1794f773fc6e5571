//! Connections to and from other nodes: authorization, and the hand-over to a service after the
//! handshake.

use crate::broker::{Broker, system_error};
use crate::connections::RemotePeer;
use crate::membership::{JOINING_SERVICE, MembershipState};
use crate::mesh::{
    Authorization, AuthorizedSession, Crossing, Dial, Event, Identity, Mesh, Opened, Purpose,
    TlsBackend,
};
use crate::sockets::remote_address;
use protocol::Channel;
use protocol::bus::{
    Accept, BusError, ConnectAnswer, Door, NAME_BYTES_MAX, Origin, REMOTE_TIMEOUT_MS,
};
use protocol::cluster::{NodeKey, Roster, address_of};
use protocol::membership::MembershipCall;
use protocol::mesh::OpenRemote;
use protocol::paths::Path;
use protocol::relay::{ABOUT_BYTES_MAX, RELAYED_MAX, Relay, RelayRequest};
use protocol::text::count;
use protocol::tls::SessionKeys;
use protocol::trace::Side;
use protocol::wire::Conversation;
use runtime::trace;
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, SendFlags, Shutdown, SocketFlags, SocketType, shutdown, socketpair,
};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

/// The service that handles TLS records if the kernel does not.
pub(crate) const RELAY: &str = "relay";
/// The maximum number of connections from one other node to one service of this node.
const PER_NODE_MAX: usize = 64;
/// The maximum number of connections from all other nodes together. Each needs two descriptors.
const INCOMING_MAX: usize = 1_024;
/// Once the relay carries this many connections, it accepts no more on behalf of other members. The
/// remaining capacity is reserved for this node's own connections.
const FORWARDING_RELAYED_MAX: usize = RELAYED_MAX * 3 / 4;
/// The maximum number of forwarded connections from and to one member.
const FORWARDED_PER_NODE_MAX: usize = FORWARDING_RELAYED_MAX / 3;
/// The maximum number of connections from non-members that request admission, and the time limit
/// for each connection.
const UNKNOWN_MAX: usize = 8;
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of the connections to other nodes.
pub(crate) struct RemoteNodes {
    pub(crate) mesh: Mesh,
    tls_backend: TlsBackend,
    /// Our end of the connection to the relay.
    relay: Option<Channel>,
    pub(crate) membership: MembershipState,
}

impl RemoteNodes {
    pub(crate) fn new(identity: Identity, tls_backend: TlsBackend, bound: SocketAddr) -> Self {
        Self {
            mesh: Mesh::new(identity, bound),
            tls_backend,
            relay: None,
            membership: MembershipState::new(),
        }
    }

    /// Whether a connection can be handed over after its handshake.
    pub(crate) fn can_hand_over(&self) -> bool {
        matches!(self.tls_backend, TlsBackend::Kernel) || self.relay.is_some()
    }

    /// Dials the member `node` for the call `id`, until `deadline`. For `until`, see
    /// [`Purpose::Service`].
    pub(crate) fn dial(
        &mut self,
        node: &str,
        id: u32,
        open: OpenRemote,
        until: Option<Instant>,
        deadline: Instant,
    ) -> Result<(), BusError> {
        let entry = self.mesh.roster().and_then(|roster| roster.named(node));
        let entry = entry.ok_or(BusError::NoSuchNode)?.clone();
        if !self.can_hand_over() {
            return Err(BusError::Unavailable);
        }
        let client = open.client.clone();
        let dial = Dial {
            purpose: Purpose::Service { client, id, until },
            node: entry.name,
            key: entry.key,
            open,
        };
        let address = self
            .mesh
            .links
            .last_reached(&entry.key)
            .or(address_of(&entry.mesh));
        self.mesh.dial(dial, address, deadline)
    }
}

impl Broker {
    /// Handles a call for a service on another node.
    pub(crate) fn open_on(
        &mut self,
        id: u32,
        node: &str,
        open: OpenRemote,
    ) -> Result<(), BusError> {
        let (client, service, conversation) = (&open.client, &open.service, &open.conversation);
        self.policy.get(service).ok_or(BusError::Unknown)?;
        if !self.policy.allows_across(client, service, conversation) {
            runtime::warn!(
                "{client} asked for {conversation} of {service} on another node: denied by the manifests"
            );
            return Err(BusError::Denied);
        }
        let is_built_in = self
            .policy
            .get(service)
            .is_some_and(|one| one.is_built_in());
        let is_here = (self.remote_nodes.as_ref()).is_none_or(|nodes| nodes.mesh.is_own_name(node));
        if is_here && is_built_in && self.policy.allows(client, service, conversation) {
            return self.open(client, id, service.clone(), conversation.clone());
        }
        self.check_quota(client)?;
        let remote_nodes = self.remote_nodes.as_mut().ok_or(BusError::NoSuchNode)?;
        remote_nodes.dial(node, id, open, None, dial_deadline())
    }

    /// Makes progress on all connections to other nodes.
    pub(crate) fn advance_remote_nodes(&mut self) {
        let Some(listener) = self.sockets.mesh() else {
            return;
        };
        let Some(mut remote_nodes) = self.remote_nodes.take() else {
            return;
        };
        let can_hand_over = remote_nodes.can_hand_over();
        let mut denied = Vec::new();
        let events = remote_nodes.mesh.advance(listener, |key, roster, open| {
            let authorization = self.authorize(can_hand_over, key, roster, open);
            // A request for a service that has moved is not a policy violation.
            if let Authorization::Denied(error) = &authorization
                && *error != BusError::Unavailable
            {
                denied.push((*key, open.clone(), error.clone()));
            }
            authorization
        });
        for (key, open, error) in denied {
            log_problem(&mut remote_nodes.mesh, &key, &open, &error);
        }
        for event in events {
            match event {
                Event::Dialled(dial, result) => self.finish_dial(&mut remote_nodes, dial, *result),
                Event::Authorized(session) => self.deliver_incoming(&mut remote_nodes, *session),
                Event::Crossing(crossing) => self.forward(&mut remote_nodes, &crossing),
                Event::Gossip(datagram) => {
                    self.call_membership(MembershipCall::Datagram(datagram), &[]);
                }
                Event::LinksTested(tested) => log_outdated(self.connections.cut_dead(&tested)),
                Event::PathsChanged => {
                    self.cut_outdated_relaying(&remote_nodes);
                    self.report_paths(&mut remote_nodes);
                }
            }
        }
        let now = Instant::now();
        self.connections
            .cut_remote(|peer| peer.until.is_some_and(|until| until <= now));
        self.remote_nodes = Some(remote_nodes);
    }

    /// Cuts connections relayed through a member that has failed or is no longer needed as a relay.
    /// Their clients connect again, on the best path.
    fn cut_outdated_relaying(&mut self, remote_nodes: &RemoteNodes) {
        let links = &remote_nodes.mesh.links;
        self.connections.cut_remote(|peer| {
            peer.via
                .is_some_and(|via| links.has_link(&peer.key) || !links.has_link(&via))
        });
    }

    /// Hands a connection between two other members to the relay. On failure, the crossing is
    /// dropped, so both members see a hang-up.
    fn forward(&mut self, remote_nodes: &mut RemoteNodes, crossing: &Crossing) {
        let (Some(relay), Some(roster)) = (&remote_nodes.relay, remote_nodes.mesh.roster()) else {
            return;
        };
        let are_members = crossing.iter().all(|(key, _)| roster.member(key).is_some());
        if !are_members {
            return;
        }
        let [from, to] = crossing.each_ref().map(|(key, _)| roster.name_of(key));
        let has_too_many = |(key, _): &(NodeKey, _)| {
            self.connections.forwarded_count(|one| one == key) >= FORWARDED_PER_NODE_MAX
        };
        if self.connections.relayed_count() >= FORWARDING_RELAYED_MAX
            || crossing.iter().any(has_too_many)
        {
            let why =
                format!("cannot relay more connections for {from}: make more nodes reachable");
            return remote_nodes
                .mesh
                .log_problem(&format!("relay for {from}"), &why);
        }
        let is_kept = crossing.iter().all(|(key, socket)| {
            let peer = RemotePeer {
                key: *key,
                member: true,
                relayed: true,
                via: None,
                address: remote_address(socket.as_fd()),
                opened: Instant::now(),
                until: None,
            };
            let kept = self
                .connections
                .keep_remote(None, None, peer, &[socket.as_fd()]);
            kept.is_ok()
        });
        let ends = crossing.each_ref().map(|(_, socket)| socket.as_fd());
        let _ = send_to_relay(relay, is_kept, None, &format!("{from} to {to}"), ends);
    }

    /// Grants or denies another node's request for one of our services.
    fn authorize(
        &self,
        can_hand_over: bool,
        key: &NodeKey,
        roster: Option<&Roster>,
        open: &OpenRemote,
    ) -> Authorization {
        let (client, service, conversation) = (&open.client, &open.service, &open.conversation);
        let names = [client, service, conversation];
        let are_short = names.iter().all(|name| name.len() <= NAME_BYTES_MAX);
        let Some(manifest) = self.policy.get(service).filter(|_| are_short) else {
            return Authorization::Denied(BusError::Unknown);
        };
        let member = roster.and_then(|roster| roster.member(key));
        let for_members = manifest.serves_across(client, conversation);
        let origin = match member {
            Some(node) => Origin::Member {
                name: node.name.clone(),
                key: *key,
            },
            None => Origin::Stranger { key: *key },
        };
        let allowed = (member.is_some() && for_members) || manifest.serves_strangers(conversation);
        if !allowed {
            let is_listed = roster.is_some_and(|roster| roster.entry(key).is_some());
            return Authorization::Denied(match for_members && !is_listed {
                true => BusError::UnknownToPeer,
                false => BusError::Denied,
            });
        }
        let connections = &self.connections;
        let at_limit = match member {
            Some(_) => {
                let is_from_node =
                    |server: &str, one: &RemotePeer| server == service && one.key == *key;
                connections.incoming_count(is_from_node) >= PER_NODE_MAX
            }
            None => connections.incoming_count(|_, one| !one.member) >= UNKNOWN_MAX,
        };
        let full = connections.incoming_count(|_, _| true) >= INCOMING_MAX
            || connections.relayed_count() >= RELAYED_MAX;
        if at_limit || full {
            return Authorization::Denied(BusError::Quota);
        }
        // A placed service may come back on any node, so the client must look it up again.
        let runs_here = self.runs_here(service);
        if !runs_here && manifest.placement.is_some() {
            return Authorization::Denied(BusError::Unavailable);
        }
        if !runs_here || !can_hand_over {
            return Authorization::Pending;
        }
        Authorization::Granted(origin)
    }

    /// Delivers an authorized connection from another node to the service.
    fn deliver_incoming(&mut self, remote_nodes: &mut RemoteNodes, session: AuthorizedSession) {
        let AuthorizedSession {
            key,
            origin,
            open,
            socket,
            keys,
        } = session;
        let member = matches!(origin, Origin::Member { .. });
        let peer = RemotePeer {
            key,
            member,
            relayed: self.needs_relay(remote_nodes, &open.service),
            via: None,
            address: remote_address(socket.as_fd()),
            opened: Instant::now(),
            until: (!member).then(|| Instant::now() + ADMISSION_TIMEOUT),
        };
        let about = match &origin {
            Origin::Member { name, .. } => format!("{} on {name} to {}", open.client, open.service),
            _ => format!("non-member {key} to {}", open.service),
        };
        let ends = (None, Some(open.service.as_str()));
        let Ok((end, keys)) = self.hand_over(remote_nodes, ends, peer, &about, socket, keys) else {
            return;
        };
        let accept = Accept {
            client: open.client,
            conversation: open.conversation,
            origin,
        };
        let end = Channel::from(end);
        match self
            .doors
            .deliver_with_keys(&open.service, &accept, &end, keys)
        {
            Ok(()) => trace::begin(Side::Asked, Door::NAME, &accept.client).over(0, 1),
            Err(_) => drop(shutdown(&end, Shutdown::Both)),
        }
    }

    /// Handles the result of a connection that was dialled for a service or for joining.
    fn finish_dial(
        &mut self,
        remote_nodes: &mut RemoteNodes,
        dial: Dial,
        result: Result<Opened, BusError>,
    ) {
        let (purpose, node, key, open) = (dial.purpose, dial.node, dial.key, dial.open);
        let (client, service, conversation) = (&open.client, &open.service, &open.conversation);
        let is_join = purpose == Purpose::Join;
        let result = match result {
            // The client has exited.
            Ok(_) if !is_join && !self.clients.contains_key(client) => return,
            // Another contact in the token has responded first.
            Ok(_) if is_join && self.connections.is_joining(JOINING_SERVICE) => return,
            Ok(Opened { socket, keys, path }) => {
                let peer = RemotePeer {
                    key,
                    member: !is_join,
                    relayed: self.needs_relay(remote_nodes, client),
                    via: match path {
                        Path::Relayed(relay) => Some(relay),
                        Path::Direct(_) | Path::Reverse => None,
                    },
                    address: remote_address(socket.as_fd()),
                    opened: Instant::now(),
                    until: is_join.then(|| Instant::now() + ADMISSION_TIMEOUT),
                };
                let about = format!("{client} to {service} on {node}");
                let ends = (Some(client.as_str()), None);
                self.hand_over(remote_nodes, ends, peer, &about, socket, keys)
            }
            Err(error) => {
                // Unreachable nodes were logged already. For a placed service that has moved, the
                // orchestrator will send the new nodes.
                let is_moving = error == BusError::Unavailable && purpose.is_for_placed_service();
                if !is_moving && !matches!(error, BusError::Unreachable(_)) {
                    let why = format!("{node}: {conversation} of {service} for {client}: {error}");
                    remote_nodes
                        .mesh
                        .log_problem(&format!("answer of {node}"), &why);
                }
                Err(error)
            }
        };
        match (purpose, result) {
            (Purpose::Service { client, id, .. }, Ok((end, keys))) => {
                let opened = match keys {
                    Some(keys) => ConnectAnswer::OpenedWithKeys(keys),
                    None => ConnectAnswer::OpenedAcross(remote_nodes.tls_backend.sealing()),
                };
                self.answer(&client, id, Ok(opened), Some(&Channel::from(end)));
            }
            (Purpose::Service { client, id, until }, Err(error)) => match until {
                None => self.refuse(&client, id, error),
                Some(until) => self.retry_remote(id, open, until, error),
            },
            (Purpose::Join, Ok((end, _))) => self.request_admission(remote_nodes, &end),
            (Purpose::Join, Err(_)) | (Purpose::Link, _) => {}
        }
    }

    /// Whether neither the kernel nor the local `service` handles the TLS records of its connections.
    fn needs_relay(&self, remote_nodes: &RemoteNodes, service: &str) -> bool {
        let takes_keys = self.policy.get(service).is_some_and(|one| one.session_keys);
        matches!(remote_nodes.tls_backend, TlsBackend::Relay(_)) && !takes_keys
    }

    /// Hands a connection over to the kernel or to the relay, which then handle its TLS records.
    /// Keeps a duplicate to cut it later. Returns the end for the service, with the keys if the
    /// service handles the records.
    fn hand_over(
        &mut self,
        remote_nodes: &mut RemoteNodes,
        (client, server): (Option<&str>, Option<&str>),
        peer: RemotePeer,
        about: &str,
        socket: OwnedFd,
        keys: SessionKeys,
    ) -> Result<(OwnedFd, Option<SessionKeys>), BusError> {
        if !peer.relayed {
            let has_ktls = matches!(remote_nodes.tls_backend, TlsBackend::Kernel);
            if has_ktls && let Err(missing) = tls_records::enable_kernel_tls(socket.as_fd(), &keys)
            {
                // Kernel TLS worked at startup. So this connection is lost, but the next may work.
                runtime::error!("{about}: cannot enable kernel TLS: {missing}");
                return Err(system_error(Errno::IO));
            }
            let kept = self
                .connections
                .keep_remote(client, server, peer, &[socket.as_fd()]);
            kept.map_err(system_error)?;
            return Ok((socket, (!has_ktls).then_some(keys)));
        }
        let relay = remote_nodes.relay.as_ref().ok_or(BusError::Unavailable)?;
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let pair = socketpair(AddressFamily::UNIX, SocketType::STREAM, flags, None);
        let (end, relay_end) = pair.map_err(system_error)?;
        let ends = [socket.as_fd(), relay_end.as_fd()];
        let kept = self.connections.keep_remote(client, server, peer, &ends);
        send_to_relay(relay, kept.is_ok(), Some(keys), about, ends).map(|()| (end, None))
    }

    /// Opens the bus's own connection to the relay.
    pub(crate) fn connect_relay(&mut self) {
        let Some(remote_nodes) = &mut self.remote_nodes else {
            return;
        };
        remote_nodes.relay = self.doors.connect(RELAY, Relay::NAME).ok();
    }

    /// Cuts all relayed connections after the relay has exited.
    pub(crate) fn reset_relay(&mut self) {
        self.connections.cut_remote(|peer| peer.relayed);
        if let Some(remote_nodes) = &mut self.remote_nodes {
            remote_nodes.relay = None;
        }
    }
}

/// Sends a connection to the relay if the bus has kept duplicates of its ends. Otherwise the bus
/// could not cut it later, so it is shut down.
fn send_to_relay(
    relay: &Channel,
    is_kept: bool,
    keys: Option<SessionKeys>,
    about: &str,
    ends: [BorrowedFd<'_>; 2],
) -> Result<(), BusError> {
    let about = about.chars().take(ABOUT_BYTES_MAX / 4).collect();
    let request = RelayRequest { keys, about };
    if is_kept
        && relay
            .send_message::<Relay>(&request, &ends, SendFlags::DONTWAIT)
            .is_ok()
    {
        return Ok(());
    }
    for end in ends {
        let _ = shutdown(end, Shutdown::Both);
    }
    Err(BusError::Unavailable)
}

/// The deadline of a connection attempt that starts now.
pub(crate) fn dial_deadline() -> Instant {
    Instant::now() + Duration::from_millis(REMOTE_TIMEOUT_MS)
}

/// Logs the number of connections that were cut after a change of address.
pub(crate) fn log_outdated(cut: u32) {
    if cut > 0 {
        runtime::info!(
            "closed {} with outdated addresses",
            count(cut, "connection")
        );
    }
}

/// Logs a denied request from another node.
fn log_problem(mesh: &mut Mesh, key: &NodeKey, open: &OpenRemote, error: &BusError) {
    let (client, service, conversation) = (&open.client, &open.service, &open.conversation);
    // Truncates names from other nodes to the length of a valid name.
    let request = format!("its {client:?} asked for {conversation:?} of {service:?}");
    let request: String = request.chars().take(4 * NAME_BYTES_MAX).collect();
    let subject = format!("denied {key}");
    let name = mesh.roster().and_then(|roster| roster.member(key));
    match name.map(|node| node.name.clone()) {
        Some(name) => mesh.log_problem(&subject, &format!("node {name}: {request}: {error}")),
        None => mesh.log_unknown_peer(&subject, &format!("non-member {key}: {request}: {error}")),
    }
}
