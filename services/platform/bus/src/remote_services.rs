//! Connections to placed services that run on other nodes.
//!
//! The orchestrator provides the nodes of each service
//! ([`SupplyCall::Elsewhere`](protocol::bus::SupplyCall::Elsewhere)). The list may be out of date,
//! and a service may be in the middle of a move. A call therefore tries each node in turn, starting
//! over when the list changes, until it connects or times out. Concurrent attempts are limited per
//! service, so an unresponsive service cannot block clients of other services.

use crate::broker::{Broker, WaitingCall};
use crate::mesh::{Dial, Purpose};
use protocol::bus::{BusError, REMOTE_TIMEOUT_MS};
use protocol::mesh::OpenRemote;
use protocol::schedule::PLACED_MAX;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The pause after a failed attempt, before the next attempt for the same service.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The per-node timeout if a service has several nodes. With only one, [`REMOTE_TIMEOUT_MS`]
/// applies.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of connection attempts in progress for one service.
const ATTEMPTS_MAX: usize = 4;

/// The placed services that run on other nodes only.
#[derive(Default)]
pub(crate) struct RemoteServices {
    elsewhere: BTreeMap<String, RemoteService>,
}

/// The nodes of one service.
struct RemoteService {
    /// The node names, as in the roster.
    nodes: Vec<String>,
    /// The index of the next node. Connections are spread over all nodes.
    cursor: usize,
    /// The time of the next attempt.
    retry_at: Instant,
}

impl RemoteServices {
    /// Whether clients of a service must be connected to another node. If the service still has a
    /// door here, it is about to stop.
    pub(crate) fn is_elsewhere(&self, service: &str) -> bool {
        self.elsewhere.contains_key(service)
    }

    fn runs_on(&self, service: &str, node: &str) -> bool {
        let remote = self.elsewhere.get(service);
        remote.is_some_and(|remote| remote.nodes.iter().any(|name| name == node))
    }
}

impl RemoteService {
    /// The node to try now, and the deadline of the attempt.
    fn next(&mut self, now: Instant) -> Option<(String, Instant)> {
        if now < self.retry_at {
            return None;
        }
        let at = self.cursor.checked_rem(self.nodes.len())?;
        self.cursor = at + 1;
        let timeout = match self.nodes.len() {
            1 => Duration::from_millis(REMOTE_TIMEOUT_MS),
            _ => FAILOVER_TIMEOUT,
        };
        Some((self.nodes.get(at)?.clone(), now + timeout))
    }
}

impl Broker {
    /// Replaces the list of placed services on other nodes. Attempts to reach a node on which the
    /// service no longer runs are cancelled, and their calls wait for another node.
    pub(crate) fn set_remote_services(&mut self, services: Vec<(String, Vec<String>)>) {
        let now = Instant::now();
        let policy = &self.policy;
        let is_placed = |service: &str| {
            let manifest = policy.get(service);
            manifest.is_some_and(|manifest| manifest.placement.is_some())
        };
        let each = services.into_iter();
        let each = each
            .filter(|(service, _)| is_placed(service))
            .take(PLACED_MAX);
        let remote = |nodes| RemoteService {
            nodes,
            cursor: 0,
            retry_at: now,
        };
        self.placed.elsewhere = each
            .map(|(service, nodes)| (service, remote(nodes)))
            .collect();
        let Some(remote_nodes) = &mut self.remote_nodes else {
            return;
        };
        let placed = &self.placed;
        let cancelled = remote_nodes
            .mesh
            .cancel_moved(|service, node| placed.runs_on(service, node));
        for Dial { purpose, open, .. } in cancelled {
            if let Purpose::Service {
                id,
                until: Some(until),
                ..
            } = purpose
            {
                self.waiting.push(WaitingCall::for_placed(id, open, until));
            }
        }
    }

    /// Starts a connection to one of the service's nodes, or lets the call wait until an attempt is
    /// possible.
    pub(crate) fn connect_remote(&mut self, waiting_call: WaitingCall) {
        let (client, service, conversation) = (
            &waiting_call.client,
            &waiting_call.service,
            &waiting_call.conversation,
        );
        // Defense in depth: manifest validation already requires calls to a placed service to be
        // declared as cross-node calls.
        if !self.policy.allows_across(client, service, conversation) {
            return self.refuse(&waiting_call.client, waiting_call.id, BusError::Denied);
        }
        let remote = self.placed.elsewhere.get_mut(service);
        let (Some(remote_nodes), Some(remote)) = (&mut self.remote_nodes, remote) else {
            return self.waiting.push(waiting_call);
        };
        if !remote_nodes.can_hand_over() || remote_nodes.mesh.attempts_to(service) >= ATTEMPTS_MAX {
            return self.waiting.push(waiting_call);
        }
        let Some((node, deadline)) = remote.next(Instant::now()) else {
            return self.waiting.push(waiting_call);
        };
        let open = OpenRemote {
            client: waiting_call.client,
            service: waiting_call.service,
            conversation: waiting_call.conversation,
        };
        if let Err(error) = remote_nodes.dial(
            &node,
            waiting_call.id,
            open.clone(),
            Some(waiting_call.until),
            deadline,
        ) {
            self.retry_remote(waiting_call.id, open, waiting_call.until, error);
        }
    }

    /// Handles a failed attempt: queues the call for a retry, unless the error is specific to the
    /// client.
    pub(crate) fn retry_remote(
        &mut self,
        id: u32,
        open: OpenRemote,
        until: Instant,
        error: BusError,
    ) {
        let error = match error {
            BusError::Unavailable | BusError::Unreachable(_) | BusError::UnknownToPeer => error,
            // The list is older than the roster, or the other node was just started without the
            // service.
            BusError::NoSuchNode | BusError::Unknown => BusError::Unavailable,
            BusError::Denied | BusError::Quota | BusError::System(_) | BusError::NoListener(_) => {
                return self.refuse(&open.client, id, error);
            }
        };
        if let Some(remote) = self.placed.elsewhere.get_mut(&open.service) {
            remote.retry_at = Instant::now() + RETRY_DELAY;
        }
        let waiting_call = WaitingCall::for_placed(id, open, until);
        self.waiting.push(WaitingCall {
            error: Some(error),
            ..waiting_call
        });
    }

    /// The time of the next possible attempt for a waiting call.
    pub(crate) fn next_retry_at(&self) -> Option<Instant> {
        let remote_nodes = self
            .remote_nodes
            .as_ref()
            .filter(|remote_nodes| remote_nodes.can_hand_over())?;
        let has_room = |service: &str| remote_nodes.mesh.attempts_to(service) < ATTEMPTS_MAX;
        let waiting = self
            .waiting
            .iter()
            .filter(|waiting_call| has_room(&waiting_call.service));
        let remotes =
            waiting.filter_map(|waiting_call| self.placed.elsewhere.get(&waiting_call.service));
        let candidates = remotes.filter(|remote| !remote.nodes.is_empty());
        candidates.map(|remote| remote.retry_at).min()
    }
}

impl WaitingCall {
    fn for_placed(id: u32, open: OpenRemote, until: Instant) -> Self {
        Self {
            client: open.client,
            id,
            service: open.service,
            conversation: open.conversation,
            until,
            error: None,
        }
    }
}
