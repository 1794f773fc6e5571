//! The steps of reverse and relayed connections: the requests on links, and the connections that
//! arrive with a ticket.

use super::link::Attempt;
use super::outgoing::State;
use super::{Event, Mesh, MeshError};
use protocol::cluster::NodeKey;
use protocol::mesh::{LinkMessage, Ticket};
use protocol::paths::Path;
use protocol::text::os_error;
use std::os::fd::OwnedFd;
use std::time::Instant;

impl Mesh {
    /// Handles a message from the member `sender`.
    pub(super) fn handle_link_message(
        &mut self,
        sender: NodeKey,
        message: LinkMessage,
        now: Instant,
    ) -> Option<Event> {
        match message {
            LinkMessage::Gossip(datagram) => return Some(Event::Gossip(datagram)),
            LinkMessage::ForwardGossip { to, datagram } => {
                self.links.send(&to, &LinkMessage::Gossip(datagram));
            }
            LinkMessage::CallBack(ticket) => self.callbacks.add(sender, ticket, now),
            LinkMessage::Relay { ticket, to } => {
                let is_accepted = self.prepare_crossing((sender, ticket), to, now);
                let reply = LinkMessage::Relaying {
                    ticket,
                    is_accepted,
                };
                self.links.send(&sender, &reply);
            }
            LinkMessage::Relaying {
                ticket,
                is_accepted,
            } => self.connect_to_relay(sender, ticket, is_accepted),
            // The links handle these.
            LinkMessage::Ping | LinkMessage::Pong | LinkMessage::View(_) => {}
        }
        None
    }

    pub(super) fn advance_callbacks(&mut self, now: Instant) {
        // Only an address that this node has verified is used, never one from the request.
        let address_of = |member: &NodeKey| self.links.direct_address(member);
        for ((member, address), connected) in self.callbacks.advance(address_of, now) {
            if connected.is_ok() {
                self.links
                    .observe_attempt((member, address), Attempt::Connected, now);
            }
            let (incoming, identity) = (&mut self.incoming, &self.identity);
            let add = |socket| incoming.add_callback(socket, address.ip(), identity, now);
            if let Err(error) = connected.and_then(add) {
                let why = format!("cannot connect back to {address}: {}", os_error(&error));
                self.log_problem(&format!("callback to {member}"), &why);
            }
        }
        for (contact, attempt) in self.callbacks.attempts() {
            self.links.observe_attempt(contact, attempt, now);
        }
    }

    /// Runs on the relaying node: expects the requester's connection, and asks `to` to connect too.
    fn prepare_crossing(&mut self, from: (NodeKey, Ticket), to: NodeKey, now: Instant) -> bool {
        let ticket = runtime::random();
        self.links.has_link(&to)
            && self.crossings.expect([from, (to, ticket)], now)
            && self.links.send(&to, &LinkMessage::CallBack(ticket))
    }

    fn connect_to_relay(&mut self, relay: NodeKey, ticket: Ticket, is_accepted: bool) {
        let Some(call) = self.calls.iter_mut().find(|call| {
            call.path == Path::Relayed(relay)
                && matches!(call.state, State::AwaitingRelay(awaited) if awaited == ticket)
        }) else {
            return;
        };
        let address = self.links.direct_address(&relay).filter(|_| is_accepted);
        let connecting = address.map_or(Err(MeshError::NoLink), |to| {
            State::connect((relay, to), Some(ticket))
        });
        call.state = connecting.unwrap_or_else(State::Failed);
    }

    /// Takes a connection that has presented a ticket. It is closed unless a session or a crossing
    /// expects it.
    pub(super) fn redeem_ticket(&mut self, ticket: Ticket, socket: OwnedFd) -> Option<Event> {
        let mut states = self.calls.iter_mut().map(|call| &mut call.state);
        match states.find(|state| matches!(state, State::AwaitingCallback(one) if *one == ticket)) {
            Some(state) => {
                *state = State::Connected(socket);
                None
            }
            None => self
                .crossings
                .add_connection(ticket, socket)
                .map(Event::Crossing),
        }
    }
}
