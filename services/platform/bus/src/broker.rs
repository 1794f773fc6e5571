//! The main loop of the bus: handles the requests of services, and cuts the connections of services
//! that have exited.

use crate::connections::{Connections, have_events};
use crate::doors::Doors;
use crate::host_names::HostNames;
use crate::remote_nodes::{RELAY, RemoteNodes};
use crate::remote_services::RemoteServices;
use crate::sockets::Sockets;
use crate::supply::{Starter, Supplies};
use crate::{Error, LISTENER, Settings};
use manifests::{BuiltIn, ENCODED_SETTINGS, Grant, Kind, Policy, UNAVAILABLE_PREFIX};
use protocol::Channel;
use protocol::bus::{
    Accept, BusError, CONNECTIONS_MAX, Connect, ConnectAnswer, ConnectCall, Door, Origin,
    RESTART_TIMEOUT_MS,
};
use protocol::channel::ReceiveBuffer;
use protocol::cluster::NODES_MAX;
use protocol::membership::{self, Membership, MembershipAnswer, MembershipCall};
use protocol::mesh::OpenRemote;
use protocol::start::{HEARTBEAT_MS, SupervisorMessage};
use protocol::trace::Side;
use protocol::wire::{Conversation, Numbered};
use runtime::{Given, Supervisor, trace};
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

/// The maximum number of calls handled per client per loop iteration, so that a client that floods
/// the bus does not delay the others.
const CALLS_PER_ITERATION_MAX: usize = 16;
/// The maximum number of calls of one client that may wait for a restarting server.
const WAITING_MAX: usize = 64;

/// A call that is queued until its server restarts or, for a placed service, until another node can
/// be tried.
pub(crate) struct WaitingCall {
    pub(crate) client: String,
    pub(crate) id: u32,
    pub(crate) service: String,
    pub(crate) conversation: String,
    pub(crate) until: Instant,
    /// The error of the last attempt, if there was one.
    pub(crate) error: Option<BusError>,
}

/// The state of the bus.
pub(crate) struct Broker {
    pub(crate) policy: Policy,
    /// The guests' manifests of the last update, packed. Most updates repeat them.
    guests: Option<String>,
    pub(crate) sockets: Sockets,
    pub(crate) doors: Doors,
    pub(crate) connections: Connections,
    /// The bus's end of each service's restricted channel, keyed by service name. The channel
    /// identifies the caller.
    pub(crate) clients: BTreeMap<String, Channel>,
    pub(crate) supplies: Supplies,
    pub(crate) waiting: Vec<WaitingCall>,
    pub(crate) placed: RemoteServices,
    /// The bus's own connection to membership.
    pub(crate) membership: Option<Channel>,
    /// `None` if the node has no connections to other nodes.
    pub(crate) remote_nodes: Option<RemoteNodes>,
    pub(crate) host_names: HostNames,
}

impl Broker {
    pub(crate) fn new(
        policy: Policy,
        sockets: Sockets,
        daemons: Vec<(&str, Channel)>,
        supply: Channel,
        clients: Vec<(&str, Channel)>,
        remote_nodes: Option<RemoteNodes>,
    ) -> Self {
        let mut broker = Self {
            policy,
            guests: None,
            sockets,
            doors: Doors::default(),
            connections: Connections::default(),
            clients: clients
                .into_iter()
                .map(|(name, end)| (name.to_owned(), end))
                .collect(),
            supplies: Supplies {
                orchestrator: Some(supply),
                spawner: None,
            },
            waiting: Vec::new(),
            placed: RemoteServices::default(),
            membership: None,
            remote_nodes,
            host_names: HostNames::default(),
        };
        for (name, door) in daemons {
            broker.doors.open(name, door);
        }
        broker.connect_membership();
        broker
    }

    /// Runs until the supervisor stops it.
    pub(crate) fn serve(
        mut self,
        supervisor: &Supervisor,
        built_in: BuiltIn<'_>,
    ) -> Result<(), Error> {
        let mut buffer = ReceiveBuffer::new();
        let (mut heartbeats, mut tick) = (runtime::Heartbeats::default(), Instant::now());
        loop {
            if tick <= Instant::now() {
                heartbeats.send_if_due(supervisor)?;
                // Without membership, the bus would never learn that a node is revoked.
                if self.membership.is_none() && self.doors.has("membership") {
                    self.connect_membership();
                }
                self.request_roster();
                tick = Instant::now() + runtime::until_tick(HEARTBEAT_MS);
            }
            if self.wait(supervisor, tick)?
                && self
                    .serve_local(supervisor, built_in, &mut buffer)?
                    .is_break()
            {
                return Ok(());
            }
            self.read_membership(&mut buffer);
            self.read_resolver(&mut buffer);
            self.advance_remote_nodes();
            // Runs last, because completed dials to other nodes may have freed slots for new
            // attempts.
            self.serve_waiting();
        }
    }

    /// Handles the messages, datagrams and hang-ups of this node's processes.
    fn serve_local(
        &mut self,
        supervisor: &Supervisor,
        built_in: BuiltIn<'_>,
        buffer: &mut ReceiveBuffer,
    ) -> Result<ControlFlow<()>, Error> {
        // Init sends policy updates to the bus before anyone else. Reading init's messages
        // after the calls therefore guarantees that the bus's policy is as new as each
        // caller's.
        let mut calls = self.supplies.receive(buffer);
        while let Some((order, mut descriptors)) = supervisor.order(buffer)? {
            match order {
                SupervisorMessage::Stop => return Ok(ControlFlow::Break(())),
                SupervisorMessage::Attach { name } if name.starts_with(LISTENER) => {
                    for (name, listener) in name.split(' ').zip(descriptors) {
                        self.sockets
                            .add_listener(name.trim_start_matches(LISTENER), listener);
                    }
                }
                SupervisorMessage::Attach { name } => {
                    // A new process must not receive a response meant for its predecessor.
                    calls.retain(|(starter, _)| starter.channel_name() != name);
                    self.attach(&name, descriptors.pop());
                }
                SupervisorMessage::Packed(grants) => {
                    self.update(supervisor.update(grants, descriptors)?, built_in)?;
                }
                // The runtime handles trace messages.
                SupervisorMessage::Trace { .. } | SupervisorMessage::Flush => {}
            }
        }
        self.remove_exited();
        self.connections.forward_datagrams(buffer);
        for (starter, call) in calls {
            self.answer_supply(starter, call);
        }
        self.answer_clients(buffer);
        Ok(ControlFlow::Continue(()))
    }

    /// Returns whether there is work for [`Self::serve_local`]. On an idle node there is none.
    fn wait(&self, supervisor: &Supervisor, until: Instant) -> Result<bool, Error> {
        let readable = std::iter::once(supervisor.as_fd())
            .chain(self.supplies.descriptors())
            .chain(self.clients.values().map(AsFd::as_fd))
            .chain(self.connections.datagram_descriptors())
            .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        // poll(2) always reports hang-ups. The bus must not read the data of these connections.
        let watched = self
            .doors
            .descriptors()
            .chain(self.connections.descriptors());
        let watched = watched.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::empty()));
        let mut set = Vec::from_iter(readable.chain(watched));
        let local_count = set.len();
        let servers = self.membership.iter().chain(&self.host_names.resolver);
        set.extend(servers.map(|channel| PollFd::new(channel, PollFlags::IN)));
        let remote_nodes = self.remote_nodes.iter().zip(self.sockets.mesh());
        let sessions = remote_nodes
            .clone()
            .flat_map(|(remote_nodes, listener)| remote_nodes.mesh.poll_set(listener));
        set.extend(sessions);
        let until = self
            .waiting
            .iter()
            .map(|waiting_call| waiting_call.until)
            .chain(self.next_retry_at())
            .chain(remote_nodes.filter_map(|(remote_nodes, _)| remote_nodes.mesh.deadline()))
            .chain(self.connections.deadline())
            .fold(until, Instant::min);
        runtime::wait_on(&mut set, until).map_err(Error::Poll)?;
        let mut local = set.iter().take(local_count);
        Ok(local.any(|one| !one.revents().is_empty()))
    }

    /// Applies a changed guest list, and cuts the connections that it no longer allows. A removed
    /// guest keeps its connections until it exits.
    fn update(&mut self, mut given: Given, built_in: BuiltIn<'_>) -> Result<(), Error> {
        let settings: Settings = serde_json::from_str(&given.setting(ENCODED_SETTINGS)?)?;
        let guests = crate::guests_of(&mut given);
        if self.guests.as_ref() != Some(&guests) {
            self.policy = crate::policy_of(&guests, built_in)?;
            self.guests = Some(guests);
            self.connections.cut_withdrawn(&self.policy);
        }
        self.sockets.outside = settings.destinations;
        let unavailable = given.settings_named(UNAVAILABLE_PREFIX);
        self.sockets.apply_policy(&self.policy, unavailable);
        Ok(())
    }

    /// Takes our end of a newly started daemon's channel from `init`.
    fn attach(&mut self, name: &str, end: Option<OwnedFd>) {
        let Some(end) = end else {
            return;
        };
        let end = Channel::from(end);
        match name.strip_prefix("door:") {
            Some(daemon) => {
                self.connections.cut(daemon);
                self.doors.open(daemon, end);
                if daemon == "membership" {
                    self.connect_membership();
                }
            }
            None if name.starts_with("client:") => {
                let daemon = name.trim_start_matches("client:");
                self.connections.cut(daemon);
                self.forget_calls_of(daemon);
                self.clients.insert(daemon.into(), end);
            }
            // A new orchestrator restarts every service, because all services die with the old one.
            // It also resends the service placement.
            None if name == Starter::Orchestrator.channel_name() => {
                self.supplies.orchestrator = Some(end);
                self.set_remote_services(Vec::new());
            }
            None if name == Starter::Spawner.channel_name() => self.supplies.spawner = Some(end),
            None => runtime::warn!("ignored the unknown channel {name} from init"),
        }
    }

    /// Opens the bus's own connection to membership, and sends the UDP descriptor.
    fn connect_membership(&mut self) {
        let call = Numbered {
            id: 0,
            body: MembershipCall::Use {
                address: self.sockets.gossip_address(),
                mesh: self.sockets.mesh_address(),
            },
        };
        let opened = self.doors.connect("membership", membership::scope::LINES);
        let opened = opened.and_then(|ours| {
            let gossip = [self.sockets.gossip()];
            ours.send_message::<Membership>(&call, &gossip, SendFlags::DONTWAIT)?;
            Ok(ours)
        });
        match opened {
            Ok(ours) => {
                self.membership = Some(ours);
                self.reset_membership();
            }
            Err(error) => {
                runtime::warn!("could not send the UDP descriptor to membership: {error}")
            }
        }
    }

    fn read_membership(&mut self, buffer: &mut ReceiveBuffer) {
        while let Some(channel) = &self.membership {
            let answer = channel.receive_message::<Membership, Numbered<MembershipAnswer>>(
                buffer,
                RecvFlags::DONTWAIT,
            );
            match answer {
                Ok(Some((Numbered { body, .. }, _))) => self.handle_membership_answer(body),
                Err(error) if error.would_block() => return,
                Ok(None) | Err(_) => self.membership = None,
            }
        }
    }

    /// Cuts the connections of processes that have exited. Their peers see a hang-up at once, and
    /// connect again.
    fn remove_exited(&mut self) {
        for server in self.doors.take_closed() {
            self.connections.cut(&server);
            if server == RELAY {
                self.reset_relay();
            }
        }
        self.connections.remove_closed();
    }

    /// Drops the pending calls of `client`.
    pub(crate) fn forget_calls_of(&mut self, client: &str) {
        self.waiting
            .retain(|waiting_call| waiting_call.client != client);
        self.host_names.forget(client);
        if let Some(remote_nodes) = &mut self.remote_nodes {
            remote_nodes.mesh.forget(client);
        }
    }

    fn answer_clients(&mut self, buffer: &mut ReceiveBuffer) {
        let readable = have_events(self.clients.values().map(AsFd::as_fd), PollFlags::IN);
        let callers = self
            .clients
            .keys()
            .zip(readable)
            .filter(|(_, has_call)| *has_call);
        let names = Vec::from_iter(callers.map(|(name, _)| name.clone()));
        for client in names {
            for _ in 0..CALLS_PER_ITERATION_MAX {
                let Some(channel) = self.clients.get(&client) else {
                    break;
                };
                let call = channel
                    .receive_message::<Connect, Numbered<ConnectCall>>(buffer, RecvFlags::DONTWAIT);
                match call {
                    Ok(Some((Numbered { id, body }, _))) => self.handle_call(&client, id, body),
                    Err(error) if error.would_block() => break,
                    // The client has exited, or has sent an invalid message. In both cases it loses
                    // all its connections.
                    Ok(None) | Err(_) => {
                        self.clients.remove(&client);
                        self.forget_calls_of(&client);
                        self.connections.cut(&client);
                    }
                }
            }
        }
    }

    fn handle_call(&mut self, client: &str, id: u32, call: ConnectCall) {
        let span = trace::begin(Side::Served, Connect::NAME, Connect::kind(&call));
        let result = match call {
            ConnectCall::Open {
                service,
                conversation,
            } => self.open(client, id, service, conversation),
            ConnectCall::Listen { name } => self.listen(client, id, &name),
            ConnectCall::CheckListener { address } => self.check_listener(client, id, &address),
            ConnectCall::Dial { kind, name } => self.dial(client, id, &kind, &name),
            ConnectCall::OpenOn {
                node,
                service,
                conversation,
            } => {
                let open = OpenRemote {
                    client: client.into(),
                    service,
                    conversation,
                };
                self.open_on(id, &node, open)
            }
        };
        if let Err(error) = result {
            self.refuse(client, id, error);
        }
        span.over(0, 0);
    }

    /// Returns a listener that the caller's manifest declares. Used by daemons, and by servers
    /// for the ports that they did not get at startup.
    fn listen(&mut self, client: &str, id: u32, name: &str) -> Result<(), BusError> {
        let manifest = self.policy.get(client);
        let mut grants = manifest.iter().flat_map(|manifest| &manifest.grants);
        let port = name.parse().ok();
        let is_requested = |grant: &&Grant| match port {
            Some(port) => grant.own_address().is_some_and(|all| all.contains(port)),
            None => grant.kind == Kind::Listener && grant.name == name,
        };
        let Some(grant) = grants.find(is_requested) else {
            runtime::warn!("{client} asked for the listener {name}: denied by the manifests");
            return Err(BusError::Denied);
        };
        let name = grant.listen.as_deref().unwrap_or_default();
        let listener = match grant.own_address() {
            Some(range) => self.sockets.service_listener(port.unwrap_or(range.first))?,
            None => self.sockets.listener(name).ok_or(BusError::Unknown)?,
        };
        let end = rustix::io::fcntl_dupfd_cloexec(listener, 0).map_err(system_error)?;
        self.answer(client, id, Ok(ConnectAnswer::Opened), Some(&end.into()));
        Ok(())
    }

    fn check_listener(&mut self, client: &str, id: u32, address: &str) -> Result<(), BusError> {
        let manifest = self.policy.get(client).filter(|one| one.is_built_in());
        manifest.ok_or(BusError::Denied)?;
        let range = address.parse().map_err(|()| BusError::Unknown)?;
        self.sockets.first_of_open_range(range)?;
        self.answer(client, id, Ok(ConnectAnswer::Listening), None);
        Ok(())
    }

    /// A service that calls itself on other nodes needs a further connection for each node.
    fn connections_max(&self, client: &str) -> usize {
        let manifest = self.policy.get(client);
        let mut calls = manifest.iter().flat_map(|manifest| &manifest.calls);
        match calls.any(|call| call.across && call.service == client) {
            true => CONNECTIONS_MAX + NODES_MAX,
            false => CONNECTIONS_MAX,
        }
    }

    /// Fails if a client has reached its limit of open and pending connections.
    pub(crate) fn check_quota(&self, client: &str) -> Result<(), BusError> {
        let waiting = self
            .waiting
            .iter()
            .filter(|waiting_call| waiting_call.client == client);
        let remote_nodes = self.remote_nodes.as_ref();
        let dialled = remote_nodes.map_or(0, |remote_nodes| remote_nodes.mesh.pending_for(client));
        let waiting = waiting.count() + dialled + self.host_names.waiting_for(client);
        if self.connections.open_count(client) + waiting >= self.connections_max(client)
            || waiting >= WAITING_MAX
        {
            return Err(BusError::Quota);
        }
        Ok(())
    }

    pub(crate) fn open(
        &mut self,
        client: &str,
        id: u32,
        service: String,
        conversation: String,
    ) -> Result<(), BusError> {
        self.policy.get(&service).ok_or(BusError::Unknown)?;
        if !self.policy.allows(client, &service, &conversation) {
            runtime::warn!(
                "{client} asked for {conversation} of {service}: denied by the manifests"
            );
            return Err(BusError::Denied);
        }
        self.check_quota(client)?;
        let waiting_call = WaitingCall {
            client: client.into(),
            id,
            service,
            conversation,
            until: Instant::now() + Duration::from_millis(RESTART_TIMEOUT_MS),
            error: None,
        };
        self.connect_or_wait(waiting_call);
        Ok(())
    }

    /// Connects a client if its server is running locally or on another node. If the door turns out
    /// to be closed, the server has just exited, and the call waits for its restart.
    fn connect_or_wait(&mut self, waiting_call: WaitingCall) {
        if self.placed.is_elsewhere(&waiting_call.service) {
            return self.connect_remote(waiting_call);
        }
        if !self.doors.has(&waiting_call.service) {
            return self.waiting.push(waiting_call);
        }
        let (client, id) = (waiting_call.client.as_str(), waiting_call.id);
        let (service, conversation) = (&waiting_call.service, &waiting_call.conversation);
        // The policy may have changed while the call waited.
        if self.policy.has_withdrawn(client, service, conversation) {
            return self.refuse(client, id, BusError::Denied);
        }
        let (theirs, served) = match self.connections.create(client, service, conversation) {
            Ok(ends) => ends,
            Err(errno) => return self.refuse(client, id, system_error(errno)),
        };
        let accept = Accept {
            client: client.into(),
            conversation: conversation.clone(),
            origin: Origin::Here,
        };
        if self.doors.deliver(service, &accept, &served).is_err() {
            return self.waiting.push(waiting_call);
        }
        // One end for each of the two services.
        trace::begin(Side::Asked, Door::NAME, &accept.client).over(0, 2);
        self.answer(client, id, Ok(ConnectAnswer::Opened), Some(&theirs));
    }

    /// Connects queued calls whose server has restarted, and fails calls that have timed out.
    fn serve_waiting(&mut self) {
        let now = Instant::now();
        for waiting_call in std::mem::take(&mut self.waiting) {
            if waiting_call.until <= now && !self.runs_here(&waiting_call.service) {
                let why = waiting_call.error.unwrap_or(BusError::Unavailable);
                self.refuse(&waiting_call.client, waiting_call.id, why);
            } else {
                self.connect_or_wait(waiting_call);
            }
        }
    }

    /// Whether clients may connect to a service on this node. A placed service that is leaving the
    /// node may still have an open door, but gets no new clients.
    pub(crate) fn runs_here(&self, service: &str) -> bool {
        self.doors.has(service) && !self.placed.is_elsewhere(service)
    }

    pub(crate) fn refuse(&mut self, client: &str, id: u32, error: BusError) {
        self.answer(client, id, Err(error), None);
    }

    /// Answers a call. Disconnects a client that does not read its responses.
    pub(crate) fn answer(
        &mut self,
        client: &str,
        id: u32,
        body: Result<ConnectAnswer, BusError>,
        end: Option<&Channel>,
    ) {
        let Some(channel) = self.clients.get(client) else {
            return;
        };
        let borrowed: Vec<BorrowedFd<'_>> = end.iter().map(|end| end.as_fd()).collect();
        let sent =
            channel.send_message::<Connect>(&Numbered { id, body }, &borrowed, SendFlags::DONTWAIT);
        if sent.is_err() {
            self.clients.remove(client);
            self.connections.cut(client);
        }
    }
}

pub(crate) fn system_error(errno: Errno) -> BusError {
    BusError::System(errno.raw_os_error())
}
