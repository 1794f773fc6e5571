//! The bus's conversation with membership: the roster, the paths, gossip on links, and joining a
//! cluster.

use crate::broker::Broker;
use crate::mesh::{Dial, Purpose};
use crate::remote_nodes::{RemoteNodes, dial_deadline, log_outdated};
use protocol::cluster::{Admission, NodeKey, Roster};
use protocol::membership::{Membership, MembershipAnswer, MembershipCall};
use protocol::mesh::OpenRemote;
use protocol::paths::{Contact, Paths};
use protocol::text::count;
use protocol::wire::{Conversation, Numbered};
use rustix::net::{SendFlags, Shutdown, shutdown};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

/// The service that requests admission for a new node, and the service that grants it.
pub(crate) const JOINING_SERVICE: &str = "membership";
const ADMITTING_SERVICE: &str = "metadata";
/// The initial and the maximum delay between join attempts. The delay doubles each time.
const JOIN_RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// The state of the conversation.
pub(crate) struct MembershipState {
    /// Whether a request for the roster is pending.
    roster_requested: bool,
    reported_paths: Option<Paths>,
    next_join: Instant,
    join_delay: Duration,
}

impl MembershipState {
    pub(crate) fn new() -> Self {
        Self {
            roster_requested: false,
            reported_paths: None,
            next_join: Instant::now(),
            join_delay: JOIN_RETRY_DELAYS.0,
        }
    }
}

impl Broker {
    /// Sends a call without waiting. Returns whether it was sent.
    pub(crate) fn call_membership(&self, body: MembershipCall, ends: &[BorrowedFd<'_>]) -> bool {
        let call = Numbered { id: 0, body };
        self.membership.as_ref().is_some_and(|membership| {
            let sent = membership.send_message::<Membership>(&call, ends, SendFlags::DONTWAIT);
            sent.is_ok()
        })
    }

    /// Starts over with a new connection to membership.
    pub(crate) fn reset_membership(&mut self) {
        if let Some(mut remote_nodes) = self.remote_nodes.take() {
            let state = &mut remote_nodes.membership;
            (state.roster_requested, state.reported_paths) = (false, None);
            self.report_paths(&mut remote_nodes);
            self.remote_nodes = Some(remote_nodes);
        }
        self.request_roster();
    }

    /// Requests the roster from membership, unless a request is pending.
    pub(crate) fn request_roster(&mut self) {
        let idle = self.remote_nodes.as_ref();
        let Some(idle) = idle.filter(|nodes| !nodes.membership.roster_requested) else {
            return;
        };
        let newer_than = idle.mesh.version();
        let is_sent = self.call_membership(MembershipCall::Roster { newer_than }, &[]);
        if let Some(remote_nodes) = &mut self.remote_nodes {
            remote_nodes.membership.roster_requested = is_sent;
        }
    }

    /// Sends the paths to membership if they have changed.
    pub(crate) fn report_paths(&self, remote_nodes: &mut RemoteNodes) {
        let paths = Some(remote_nodes.mesh.links.paths());
        let reported = &mut remote_nodes.membership.reported_paths;
        if *reported != paths {
            let call = |paths: &Paths| MembershipCall::SetPaths(paths.clone());
            *reported = paths.filter(|paths| self.call_membership(call(paths), &[]));
        }
    }

    /// Handles a response from membership.
    pub(crate) fn handle_membership_answer(&mut self, answer: MembershipAnswer) {
        let Some(remote_nodes) = &mut self.remote_nodes else {
            return;
        };
        match answer {
            MembershipAnswer::Roster(roster) => {
                remote_nodes.membership.roster_requested = false;
                if let Some(roster) = roster {
                    self.update_roster(roster);
                }
            }
            MembershipAnswer::JoinRequired(contacts) => {
                remote_nodes.membership.roster_requested = false;
                self.join(contacts);
            }
            MembershipAnswer::Refused => remote_nodes.membership.roster_requested = false,
            MembershipAnswer::Addresses(book) => remote_nodes.mesh.links.restore(book),
            MembershipAnswer::Datagram { to, datagram } => {
                remote_nodes.mesh.links.send_gossip(to, datagram);
            }
            // Acknowledgements, and responses to calls that the bus never makes.
            MembershipAnswer::Using
            | MembershipAnswer::Stored
            | MembershipAnswer::Members(_)
            | MembershipAnswer::Own(_)
            | MembershipAnswer::Paths(_) => {}
        }
    }

    /// Applies a newer roster. Former members lose every connection at once. Connections that were
    /// dialled to a member's old address are cut as well: after a change of IP address, nothing at
    /// the old address resets them, and TCP would wait for its timeout.
    fn update_roster(&mut self, roster: Roster) {
        let Some(remote_nodes) = &mut self.remote_nodes else {
            return;
        };
        let known = remote_nodes.mesh.version();
        if roster.version < known {
            return;
        }
        let cut = self
            .connections
            .cut_remote(|peer| peer.member && roster.member(&peer.key).is_none());
        let has_moved = |key: &NodeKey| {
            let before = remote_nodes
                .mesh
                .roster()
                .and_then(|before| before.member(key));
            let both = before.zip(roster.member(key));
            both.is_some_and(|(before, now)| before.mesh != now.mesh)
        };
        log_outdated(self.connections.cut_outgoing(|peer| has_moved(&peer.key)));
        // Membership returns the same version again if an address has changed.
        if roster.version > known {
            runtime::info!(
                "cluster {}: roster {}, {}; closed {} of former members",
                roster.cluster,
                roster.version,
                count(roster.members().count(), "member"),
                count(cut, "connection")
            );
        }
        remote_nodes.mesh.update_roster(roster);
        remote_nodes.membership.join_delay = JOIN_RETRY_DELAYS.0;
        if known == 0 {
            self.call_membership(MembershipCall::Addresses, &[]);
        }
    }

    /// Connects to all contacts in the join token, unless an attempt is in progress. The first one
    /// that responds is used.
    fn join(&mut self, contacts: Vec<Contact>) {
        let now = Instant::now();
        let busy = self.connections.is_joining(JOINING_SERVICE);
        let Some(remote_nodes) = &mut self.remote_nodes else {
            return;
        };
        if busy
            || remote_nodes.mesh.is_joining()
            || now < remote_nodes.membership.next_join
            || !remote_nodes.can_hand_over()
        {
            return;
        }
        let state = &mut remote_nodes.membership;
        state.next_join = now + state.join_delay;
        state.join_delay = (state.join_delay * 2).min(JOIN_RETRY_DELAYS.1);
        for (key, address) in contacts {
            let dial = Dial {
                purpose: Purpose::Join,
                node: "the inviting node".into(),
                key,
                open: OpenRemote {
                    client: JOINING_SERVICE.into(),
                    service: ADMITTING_SERVICE.into(),
                    conversation: Admission::NAME.into(),
                },
            };
            // The mesh logs a failure.
            let _ = remote_nodes.mesh.dial(dial, Some(address), dial_deadline());
        }
    }

    /// Gives membership the connection on which to request admission.
    pub(crate) fn request_admission(&self, remote_nodes: &mut RemoteNodes, end: &OwnedFd) {
        remote_nodes.mesh.stop_joining();
        // The request contains this node's address.
        self.report_paths(remote_nodes);
        if !self.call_membership(MembershipCall::Join, &[end.as_fd()]) {
            let _ = shutdown(end, Shutdown::Both);
        }
    }
}
