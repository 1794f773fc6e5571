//! membership: tracks the members of the cluster by SWIM gossip (foca) over one UDP descriptor from
//! the bus and over the bus's links, only between nodes in the roster.
//!
//! Given: `door` (connections; the bus's own connection delivers the descriptors), `gossip-key`
//! (the secret for its datagrams), `roster` (the file in which it stores the roster). Serves:
//! `protocol::membership`. Calls: nobody. It is a single-threaded poll loop, which handles each
//! datagram, timer and call at once. It binds no sockets, is not in the data path, and does not
//! decide who is a member. Its datagrams also unlock encrypted disks.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod codec;
mod datagram_cipher;
mod gossip;
mod identity;
mod joining;
mod known_paths;
mod local_node;
mod probes;
mod state_file;
#[cfg(test)]
mod tests;
mod timers;
mod unlocking;

#[cfg(feature = "fuzz")]
pub use gossip::fuzz;

pub use state_file::{own_addresses, stored_roster};
pub use unlocking::{enrol, helpers_of};

use datagram_cipher::{DATAGRAM_BYTES_MAX, DatagramCipher, Duplicates};
use gossip::Gossip;
use identity::NodeId;
use joining::Joining;
use known_paths::KnownPaths;
use local_node::LocalNode;
use probes::{Outgoing, Probes, Transport};
use protocol::channel::ReceiveBuffer;
use protocol::cluster::{NodeKey, NodeStatus, Roster, address_of};
use protocol::encryption::Challenge;
use protocol::membership::{Membership, MembershipAnswer, MembershipCall, scope};
use protocol::paths::Paths;
use protocol::start::{HEARTBEAT_MS, SupervisorMessage};
use protocol::text::count;
use protocol::token::Token;
use runtime::{Given, PollServer, Supervisor};
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recvfrom, sendto};
use serde::{Deserialize, Serialize};
use state_file::{SavedState, StateFile};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::time::Instant;
use unlocking::Unlocking;

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The maximum number of datagrams per loop iteration, so that a flood does not delay calls and
/// heartbeats.
const DATAGRAMS_PER_ITERATION_MAX: usize = 64;

/// Why membership exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The service did not get the grants in its manifest, or its supervisor has died.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// The secret is not 32 bytes.
    #[error("the gossip key is not 32 bytes")]
    Key,
    /// The roster could not be read or written. It is read from disk again after the restart.
    #[error("roster in the data directory: {0}")]
    Roster(Errno),
    /// poll(2) failed.
    #[error("poll: {0}")]
    Poll(Errno),
    /// The cluster has refused the node. The field says why.
    #[error("{0}")]
    NotAdmitted(String),
}

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The node's name.
    pub node: String,
    /// Its public key.
    pub node_key: NodeKey,
    /// Its zone.
    pub zone: String,
    /// The capacity that it offers to the cluster.
    pub capacity_bytes: u64,
    /// The gossip address to advertise, if it differs from the bound one.
    pub advertised_gossip: Option<SocketAddr>,
    /// The bus address to advertise, if it differs from the bound one.
    pub advertised_mesh: Option<SocketAddr>,
    /// Used until the node is a member.
    pub invitation: Option<Token>,
    /// Whether the node stops if the cluster refuses it. Otherwise it keeps trying.
    pub exit_if_refused: bool,
    /// The version of the program.
    pub version: String,
    /// The services that run on the node.
    pub services: Vec<String>,
    /// The requests to the helpers while the disk is locked; `None` if it is not.
    pub challenges: Option<Vec<Challenge>>,
}

/// Takes the door, reports readiness, then gossips and answers calls until the supervisor stops it.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let server = PollServer::new(given.channel("door")?);
    let secret = secret(&given.descriptor("gossip-key")?)?;
    let file = Rc::new(given.descriptor("roster")?);
    let mut saved = StateFile::open(file.clone()).map_err(Error::Roster)?;
    let paths = KnownPaths::open(file).map_err(Error::Roster)?;
    let key = settings.node_key;
    let datagram_cipher = DatagramCipher::new(key, secret);
    let local_node = LocalNode {
        key,
        gossip_key: datagram_cipher.public(),
        name: settings.node,
        zone: settings.zone,
        capacity_bytes: settings.capacity_bytes,
        advertised: (settings.advertised_gossip, settings.advertised_mesh),
        bound: (None, None),
    };
    let supervisor = given.finish()?;

    if saved.damaged {
        runtime::error!(
            "the roster in the data directory is damaged; a node with metadata restores it, and a gateway needs an empty directory and a new invitation"
        );
    }
    let (is_locked, seconds) = (settings.challenges.is_some(), runtime::unix_ms() / 1_000);
    let starts = next_start(saved.content().starts, is_locked, seconds);
    let content = SavedState {
        starts,
        ..saved.content().clone()
    };
    saved.save(content).map_err(Error::Roster)?;
    let seed = runtime::random_u64();
    let now = Instant::now();
    let id = NodeId::new(key, starts, &settings.version, &settings.services.join(" "));
    let random: [u8; 32] = runtime::random();
    let challenges = settings.challenges.unwrap_or_default();
    let mut node = Node {
        server: Some(server),
        gossip: Gossip::new(id, seed, now),
        probes: Probes::default(),
        unlocking: Unlocking::new(key, secret, random, challenges, now),
        datagram_cipher,
        local_node,
        joining: None,
        exit_if_refused: settings.exit_if_refused,
        saved,
        last_sent_roster: None,
        paths,
        duplicates: Duplicates::default(),
        for_bus: Vec::new(),
        socket: None,
        rejected: 0,
    };
    node.restore(settings.invitation, now);
    supervisor.ready(format!("seed {seed}"))?;
    let served = node.serve(&supervisor);
    if let Err(error @ Error::NotAdmitted(_)) = &served {
        // A restart would fail in the same way.
        supervisor.failed(error)?;
    }
    served
}

/// The start counter increases even if the clock goes backwards. It is also at least the Unix time,
/// so it still increases after an old copy of the file is restored.
///
/// A locked node counts in a copy of the file that is discarded. The start after it must be higher,
/// so it skips one number, and the locked node ignores its clock, which may be ahead.
fn next_start(saved: u64, is_locked: bool, unix_seconds: u64) -> u64 {
    if is_locked {
        saved.saturating_add(1)
    } else {
        saved.saturating_add(2).max(unix_seconds)
    }
}

/// Reads the 32 bytes from a sealed memory file.
fn secret(file: &OwnedFd) -> Result<[u8; 32], Error> {
    let mut bytes = [0; 33];
    match rustix::io::pread(file, &mut bytes, 0) {
        Ok(32) => bytes.first_chunk().copied().ok_or(Error::Key),
        _ => Err(Error::Key),
    }
}

struct Node {
    /// `None` after the bus has died, until `init` attaches the new bus's door.
    server: Option<PollServer<Membership>>,
    gossip: Gossip,
    probes: Probes,
    unlocking: Unlocking,
    datagram_cipher: DatagramCipher,
    local_node: LocalNode,
    /// Set while the node has an invitation and is not a member.
    joining: Option<Joining>,
    /// The process exits if the cluster refuses the node.
    exit_if_refused: bool,
    saved: StateFile,
    /// The roster that was last sent to the bus.
    last_sent_roster: Option<Roster>,
    paths: KnownPaths,
    duplicates: Duplicates,
    /// Unsolicited messages for the bus.
    for_bus: Vec<MembershipAnswer>,
    /// The socket for datagrams, and its bound address.
    socket: Option<(OwnedFd, SocketAddr)>,
    /// The number of datagrams that were not valid gossip from a member.
    rejected: u64,
}

impl Node {
    /// Starts with the saved roster, or with the invitation.
    fn restore(&mut self, token: Option<Token>, now: Instant) {
        if let Some(roster) = &self.saved.content().roster {
            self.datagram_cipher.update_roster(roster);
            self.gossip.update_roster(roster);
        }
        // A member does not need the invitation.
        if !self.is_member() {
            self.joining = token.map(|token| Joining::new(token, now));
        }
    }

    fn roster(&self) -> Option<&Roster> {
        self.saved.content().roster.as_ref()
    }

    fn is_member(&self) -> bool {
        let own = self.local_node.key;
        self.roster()
            .is_some_and(|roster| roster.member(&own).is_some())
    }

    fn serve(mut self, supervisor: &Supervisor) -> Result<(), Error> {
        let mut buffer = ReceiveBuffer::new();
        let mut heartbeats = runtime::Heartbeats::default();
        loop {
            heartbeats.send_if_due(supervisor)?;
            self.wait(supervisor)?;
            while let Some((order, mut descriptors)) = supervisor.order(&mut buffer)? {
                match (order, descriptors.pop()) {
                    (SupervisorMessage::Stop, _) => return Ok(()),
                    (SupervisorMessage::Attach { .. }, Some(door)) => {
                        self.server = Some(PollServer::new(door.into()));
                    }
                    _ => {}
                }
            }
            self.answer(&mut buffer)?;
            self.join()?;
            self.receive();
            self.gossip.tick(Instant::now());
            if let Some(roster) = &self.saved.content().roster {
                let is_old = |key: &NodeKey| self.gossip.runs_old_release(key);
                self.unlocking.tick(roster, is_old, Instant::now());
            }
            for share in self.unlocking.shares.drain(..) {
                supervisor.share(share)?;
            }
            self.send()?;
        }
    }

    fn wait(&self, supervisor: &Supervisor) -> Result<(), Error> {
        let doors = self.server.iter().flat_map(PollServer::descriptors);
        let all = std::iter::once(supervisor.as_fd())
            .chain(doors)
            .chain(self.socket.iter().map(|(socket, _)| socket.as_fd()))
            .map(|one| PollFd::from_borrowed_fd(one, PollFlags::IN))
            .chain(self.joining.iter().filter_map(Joining::poll_fd));
        let joining = self.joining.as_ref().and_then(Joining::deadline);
        let until = [self.gossip.deadline(), self.probes.deadline(), joining];
        // For the heartbeats, and for the retries of unlocking.
        let tick = Instant::now() + runtime::until_tick(HEARTBEAT_MS);
        let until = until.into_iter().flatten().fold(tick, Instant::min);
        runtime::wait_for(all, until).map_err(Error::Poll)
    }

    fn answer(&mut self, buffer: &mut ReceiveBuffer) -> Result<(), Error> {
        let Some(mut door) = self.server.take() else {
            return Ok(());
        };
        let mut failed = None;
        let result = door.turn(buffer, |granted, call, mut descriptors| {
            let answer = self.handle_call(granted, call, descriptors.pop());
            answer.unwrap_or_else(|error| {
                failed = Some(error);
                MembershipAnswer::Refused
            })
        });
        match result {
            Ok(()) => self.server = Some(door),
            // The bus has died. The new bus can bind the address only if this socket is closed.
            Err(_) => (self.socket, self.paths.current) = (None, Paths::default()),
        }
        failed.map_or(Ok(()), Err)
    }

    /// Answers one call. An error is a disk error, after which the process must exit.
    fn handle_call(
        &mut self,
        granted: &str,
        call: MembershipCall,
        descriptor: Option<OwnedFd>,
    ) -> Result<MembershipAnswer, Error> {
        Ok(match call {
            MembershipCall::Members => {
                MembershipAnswer::Members(self.local_node.members(self.roster(), &self.gossip))
            }
            MembershipCall::Use { address, mesh } => match (address.parse(), descriptor) {
                (Ok(bound), Some(socket)) => {
                    self.local_node.bound = (Some(bound), mesh.parse().ok());
                    if !mesh.is_empty() {
                        self.paths.set_wildcard(self.local_node.wildcard());
                    }
                    self.advertise();
                    self.socket = Some((socket, bound));
                    MembershipAnswer::Using
                }
                _ => MembershipAnswer::Refused,
            },
            MembershipCall::Roster { newer_than } if granted == scope::LINES => {
                self.answer_bus(newer_than)
            }
            MembershipCall::Join => self.request_admission(descriptor),
            MembershipCall::Roster { newer_than } => {
                let roster = self.roster().cloned();
                MembershipAnswer::Roster(roster.filter(|roster| roster.version > newer_than))
            }
            MembershipCall::Own => self
                .local_node
                .entry(&self.gossip)
                .map_or(MembershipAnswer::Refused, MembershipAnswer::Own),
            MembershipCall::Learn { roster } => self.update_roster(roster)?,
            MembershipCall::Exclude { keys } => self.exclude(&keys)?,
            MembershipCall::Contact { key, address } => self.contact(key, &address),
            MembershipCall::Paths => {
                let mut paths = self.paths.current.clone();
                if let Some(advertised) = self.local_node.advertised.1 {
                    paths.own = vec![advertised];
                }
                MembershipAnswer::Paths(paths)
            }
            MembershipCall::SetPaths(paths) => {
                if self
                    .paths
                    .update(paths, self.saved.content().roster.as_ref())
                {
                    self.gossip.restart_announcements();
                }
                self.advertise();
                MembershipAnswer::Stored
            }
            MembershipCall::Datagram(datagram) => {
                self.handle_datagram(&datagram, Transport::Bus);
                MembershipAnswer::Stored
            }
            MembershipCall::Addresses => {
                MembershipAnswer::Addresses(self.paths.saved().members.clone())
            }
            MembershipCall::Unconfirmed { also } => {
                let keys = self
                    .roster()
                    .map(|roster| self.unlocking.unconfirmed(roster, also));
                let keys = keys.unwrap_or_default();
                let mut members = self.local_node.members(self.roster(), &self.gossip);
                members.retain(|one| {
                    keys.contains(&one.key) && !self.gossip.runs_old_release(&one.key)
                });
                MembershipAnswer::Members(members)
            }
        })
    }

    /// Puts this node's current addresses into its gossip.
    fn advertise(&mut self) {
        let own = self.paths.current.own.first().map(SocketAddr::ip);
        let (gossip, mesh) = self.local_node.reachable_at(own);
        self.gossip.set_addresses(gossip, mesh);
    }

    /// Replies to the bus with a request to connect to the inviting node, or with the roster if the
    /// roster or one of its addresses has changed.
    fn answer_bus(&mut self, newer_than: u64) -> MembershipAnswer {
        if let Some(joining) = &mut self.joining
            && let Some(request) = joining.connection_request(Instant::now())
        {
            return request;
        }
        let Some(roster) = self.roster() else {
            return MembershipAnswer::Roster(None);
        };
        let now = local_node::with_addresses(roster, &self.gossip);
        if now.version <= newer_than && self.last_sent_roster.as_ref() == Some(&now) {
            return MembershipAnswer::Roster(None);
        }
        self.last_sent_roster = Some(now.clone());
        MembershipAnswer::Roster(Some(now))
    }

    /// Sends the admission request over the stream that the bus has delivered.
    fn request_admission(&mut self, stream: Option<OwnedFd>) -> MembershipAnswer {
        let own = self.local_node.entry(&self.gossip);
        match (&mut self.joining, stream, own) {
            (Some(joining), Some(stream), Some(own)) => {
                joining.request_admission(stream, own, Instant::now());
                MembershipAnswer::Using
            }
            _ => MembershipAnswer::Refused,
        }
    }

    /// Applies a roster from metadata.
    fn update_roster(&mut self, mut roster: Roster) -> Result<MembershipAnswer, Error> {
        if let Some(error) = roster.validation_error() {
            runtime::error!("invalid roster from metadata: {error}");
            return Ok(MembershipAnswer::Refused);
        }
        if let Some(saved) = self.roster() {
            if saved.cluster != roster.cluster {
                runtime::error!(
                    "metadata has the roster of cluster {}, but this node is in cluster {}: does the data directory contain files of two nodes?",
                    roster.cluster,
                    saved.cluster
                );
                return Ok(MembershipAnswer::Refused);
            }
            if saved.version >= roster.version {
                return Ok(MembershipAnswer::Stored);
            }
            // Shard 0 may commit other changes between an exclusion and the revocation.
            let entries = saved.nodes.iter();
            let revoked = entries.filter(|node| node.standing == NodeStatus::Revoked);
            let keys: Vec<_> = revoked.map(|node| node.key).collect();
            revoke(&mut roster, &keys);
        }
        self.save(roster)?;
        Ok(MembershipAnswer::Stored)
    }

    /// See [`MembershipCall::Exclude`].
    fn exclude(&mut self, keys: &[NodeKey]) -> Result<MembershipAnswer, Error> {
        let roster = self.roster().cloned();
        let Some(mut roster) = roster.filter(|_| !keys.contains(&self.local_node.key)) else {
            return Ok(MembershipAnswer::Refused);
        };
        revoke(&mut roster, keys);
        self.save(roster)?;
        Ok(MembershipAnswer::Stored)
    }

    /// See [`MembershipCall::Contact`].
    fn contact(&mut self, key: NodeKey, address: &str) -> MembershipAnswer {
        let member = self.roster().and_then(|roster| roster.member(&key));
        let Some(address) = member.and(address_of(address)) else {
            return MembershipAnswer::Refused;
        };
        self.gossip.contact(key, address);
        self.for_bus
            .push(MembershipAnswer::Addresses([(key, vec![address])].into()));
        MembershipAnswer::Stored
    }

    /// Saves a roster and applies it.
    fn save(&mut self, roster: Roster) -> Result<(), Error> {
        self.log_changes(&roster);
        self.datagram_cipher.update_roster(&roster);
        self.gossip.update_roster(&roster);
        let content = SavedState {
            roster: Some(roster),
            ..self.saved.content().clone()
        };
        self.saved.save(content).map_err(Error::Roster)?;
        if self.is_member() {
            self.joining = None;
        }
        Ok(())
    }

    fn log_changes(&self, roster: &Roster) {
        let was_member = |key| self.roster().is_some_and(|old| old.member(key).is_some());
        for node in roster.members().filter(|node| !was_member(&node.key)) {
            let (name, zone) = (&node.name, &node.zone);
            runtime::info!("{name} (zone {zone}) is now a member of the cluster");
        }
        let old = self.roster().into_iter().flat_map(Roster::members);
        for node in old.filter(|node| roster.member(&node.key).is_none()) {
            runtime::info!("{} is no longer a member of the cluster", node.name);
        }
    }

    /// Handles the result of an admission request.
    fn join(&mut self) -> Result<(), Error> {
        let Some(joining) = &mut self.joining else {
            return Ok(());
        };
        let own = (self.local_node.key, self.local_node.gossip_key);
        let Some(roster) = joining.tick(own, Instant::now()) else {
            let refusal = joining.take_refusal().filter(|_| self.exit_if_refused);
            return refusal.map_or(Ok(()), |why| Err(Error::NotAdmitted(why)));
        };
        let nodes = count(roster.members().count(), "node");
        runtime::info!("joined cluster {} ({nodes})", roster.cluster);
        self.save(roster)
    }

    fn receive(&mut self) {
        let mut datagram = [0; DATAGRAM_BYTES_MAX + 1];
        for _ in 0..DATAGRAMS_PER_ITERATION_MAX {
            let Some((socket, _)) = &self.socket else {
                return;
            };
            let Ok((filled, _, _)) = recvfrom(socket, &mut datagram, RecvFlags::DONTWAIT) else {
                return;
            };
            self.handle_datagram(datagram.get(..filled).unwrap_or_default(), Transport::Udp);
        }
    }

    fn handle_datagram(&mut self, datagram: &[u8], transport: Transport) {
        if let Some((sender, message)) = self.datagram_cipher.open(datagram)
            && (!self.duplicates.is_new(datagram)
                || self.handle_message(sender, &message, transport))
        {
            return;
        }
        self.rejected += 1;
        if self.rejected.is_power_of_two() {
            runtime::warn!("dropped {}", count(self.rejected, "invalid datagram"));
        }
    }

    /// Returns whether the message is valid.
    fn handle_message(&mut self, sender: NodeKey, message: &[u8], transport: Transport) -> bool {
        match (
            unlocking::Message::decode(message),
            &self.saved.content().roster,
        ) {
            (Some(message), Some(roster)) => {
                self.unlocking
                    .receive(sender, message, roster, Instant::now());
                true
            }
            _ => {
                let known = self.gossip.state_of(&sender).map(|(id, ..)| id);
                let identities = (known, self.gossip.own());
                let full = self.probes.receive(sender, identities, message, transport);
                // An unknown short form is normal after a restart, and the full one follows.
                full.is_none_or(|full| self.gossip.receive(sender, &full))
            }
        }
    }

    fn take_message(&mut self) -> Option<Outgoing> {
        let on_both = |(to, address, message)| Outgoing {
            to,
            address,
            message,
            transport: Transport::Both,
        };
        while let Some((to, message)) = self.unlocking.outgoing.pop() {
            if let Some((id, foca::State::Alive | foca::State::Suspect, _)) =
                self.gossip.state_of(&to)
                && !self.gossip.runs_old_release(&to)
            {
                return Some(on_both((to, id.gossip, message.encode())));
            }
        }
        match self.gossip.take_message() {
            Some(message) => Some(self.probes.send(on_both(message), Instant::now())),
            None => self.probes.take_retry(Instant::now()),
        }
    }

    /// Sends pending messages. If a socket is full, a datagram is lost, which gossip tolerates.
    fn send(&mut self) -> Result<(), Error> {
        while let Some(outgoing) = self.take_message() {
            let (to, transport) = (outgoing.to, outgoing.transport);
            let sealed = self.datagram_cipher.seal(&to, &outgoing.message);
            let Some(datagram) = sealed else {
                continue;
            };
            let address = outgoing.address.filter(|_| transport != Transport::Bus);
            let address = address.filter(|address| self.paths.may_be_at(&to, *address));
            if let (Some((socket, bound)), Some(address)) = (&self.socket, address) {
                let address = destination_for(bound, address);
                let _ = sendto(socket, &datagram, SendFlags::DONTWAIT, &address);
            }
            if (transport == Transport::Both || address.is_none()) && self.paths.reaches(&to) {
                self.for_bus
                    .push(MembershipAnswer::Datagram { to, datagram });
            }
        }
        for message in self.for_bus.drain(..) {
            if let Some(server) = &self.server {
                server.notify(scope::LINES, &message);
            }
        }
        Ok(())
    }
}

fn revoke(roster: &mut Roster, keys: &[NodeKey]) {
    for node in &mut roster.nodes {
        if keys.contains(&node.key) {
            node.standing = NodeStatus::Revoked;
        }
    }
}

/// Converts `to` for use on the socket bound to `bound`. An IPv6 socket sends to IPv4 hosts by
/// mapped addresses (RFC 4291, 2.5.5.2).
fn destination_for(bound: &SocketAddr, to: SocketAddr) -> SocketAddr {
    match (bound, to.ip()) {
        (SocketAddr::V6(_), IpAddr::V4(ip)) => (ip.to_ipv6_mapped(), to.port()).into(),
        _ => to,
    }
}
