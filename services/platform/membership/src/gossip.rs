//! The SWIM protocol: foca with its timers. It performs no I/O and has no clock of its own.
//!
//! Incoming messages are already decrypted and authenticated, and outgoing ones are encrypted
//! later. So every message here comes from a member or goes to one.

#[cfg(feature = "fuzz")]
pub mod fuzz;

use crate::codec::{self, MembersOnly};
use crate::datagram_cipher::MESSAGE_BYTES_MAX;
use crate::identity::NodeId;
use crate::timers::Timers;
use foca::{AccumulatingRuntime, Config, Foca, Member, Runtime, State, Timer};
use protocol::cluster::{NodeKey, Roster, address_of};
use protocol::release;
use rand::{SeedableRng, rngs::StdRng};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

/// The direct probe timeout, after which other members probe indirectly: twice the longest round
/// trip between two sites.
const PROBE_RTT: Duration = Duration::from_secs(1);
/// The interval between probes. Each probe targets one member.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The time within which a suspected member may refute the suspicion.
const SUSPECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The initial interval between announcements to unresponsive members. It doubles each time.
const ANNOUNCE_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The longest interval between two announcements.
const ANNOUNCE_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The interval at which foca asks responsive members for all that they know. It need not discover
/// members that way, because the roster lists them.
const FULL_SYNC_INTERVAL: Duration = Duration::from_secs(600);

/// This node's view of the cluster.
pub(crate) struct Gossip {
    foca: Foca<NodeId, MembersOnly, StdRng, foca::NoCustomBroadcast>,
    codec: MembersOnly,
    runtime: AccumulatingRuntime<NodeId>,
    timers: Timers<Timer<NodeId>>,
    now: Instant,
    /// The other members with their last known addresses.
    others: Vec<(NodeKey, Option<SocketAddr>)>,
    /// The time of the next announcement, and the interval after it.
    announce: Option<(Instant, Duration)>,
    /// The members that were suspect at the last check, each with the time it was first seen so.
    suspects: Vec<(Member<NodeId>, Instant)>,
}

fn config() -> Config {
    let mut config = Config::new_wan(NonZeroU32::new(16).unwrap_or(NonZeroU32::MIN));
    config.probe_period = PROBE_INTERVAL;
    config.probe_rtt = PROBE_RTT;
    config.suspect_to_down_after = SUSPECT_TIMEOUT;
    if let Some(announce) = &mut config.periodic_announce {
        announce.frequency = FULL_SYNC_INTERVAL;
    }
    if let Ok(size) = MESSAGE_BYTES_MAX.try_into() {
        config.max_packet_size = size;
    }
    config
}

impl Gossip {
    /// Starts without other members. The same seed, messages and times produce the same behaviour.
    pub(crate) fn new(own: NodeId, seed: u64, now: Instant) -> Self {
        let codec = MembersOnly::default();
        Self {
            foca: Foca::new(own, config(), StdRng::seed_from_u64(seed), codec.clone()),
            codec,
            runtime: AccumulatingRuntime::new(),
            timers: Timers::new(),
            now,
            others: Vec::new(),
            announce: None,
            suspects: Vec::new(),
        }
    }

    /// Sets the addresses of this node. A change starts a new generation of the node, so that
    /// others learn the addresses.
    pub(crate) fn set_addresses(&mut self, gossip: Option<SocketAddr>, mesh: Option<SocketAddr>) {
        let own = self.foca.identity().clone();
        if (own.gossip, own.mesh) != (gossip, mesh) {
            let renewed = NodeId {
                gossip,
                mesh,
                generation: own.generation.saturating_add(1),
                ..own
            };
            // Cannot fail: foca only rejects an unchanged identity.
            let _ = self.foca.change_identity(renewed, &mut self.runtime);
            self.set_timers();
            self.restart_announcements();
        }
    }

    /// Replaces the roster: former members are forgotten, and new ones are contacted.
    pub(crate) fn update_roster(&mut self, roster: &Roster) {
        let own = self.foca.identity().key;
        let is_member = roster.member(&own).is_some();
        let members = roster.members().filter(|_| is_member);
        let members: BTreeSet<NodeKey> = members.map(|node| node.key).collect();
        let gone: Vec<Member<NodeId>> = self
            .foca
            .iter_membership_state()
            .filter(|member| !members.contains(&member.id().key))
            .map(|member| Member::down(member.id().clone()))
            .collect();
        // This is not gossiped, because each node gets the roster from its own metadata.
        let _ = self
            .foca
            .apply_many(gone.into_iter(), false, &mut self.runtime);
        self.set_timers();
        self.others = roster
            .members()
            .filter(|node| node.key != own && members.contains(&node.key))
            .map(|node| (node.key, address_of(&node.gossip)))
            .collect();
        self.codec.trust.borrow_mut().members = members;
        self.restart_announcements();
    }

    /// Sends an announcement to another member at an address that the operator has given. Later
    /// announcements use it too, until the roster changes.
    pub(crate) fn contact(&mut self, key: NodeKey, address: SocketAddr) {
        if let Some((_, known)) = self.others.iter_mut().find(|(other, _)| *other == key) {
            *known = Some(address);
            let to = NodeId::for_announcement(key, address);
            // It fails only if an identity cannot be encoded, which cannot happen here.
            let _ = self.foca.announce(to, &mut self.runtime);
        }
    }

    /// Contacts the unresponsive members now.
    pub(crate) fn restart_announcements(&mut self) {
        self.announce = (!self.others.is_empty()).then_some((self.now, ANNOUNCE_INTERVAL_MIN));
    }

    /// Sends an announcement to unresponsive members. The first one is often lost, because neither
    /// side may know the other's current address yet.
    fn announce(&mut self) {
        let Some((_, interval)) = self.announce.filter(|(at, _)| *at <= self.now) else {
            return;
        };
        self.announce = Some((
            self.now + interval,
            (interval * 2).min(ANNOUNCE_INTERVAL_MAX),
        ));
        let active: BTreeSet<NodeKey> = self.foca.iter_members().map(|one| one.id().key).collect();
        for (key, address) in &self.others {
            if let Some(address) = address.filter(|_| !active.contains(key)) {
                let to = NodeId::for_announcement(*key, address);
                // It fails only if an identity cannot be encoded, which cannot happen here.
                let _ = self.foca.announce(to, &mut self.runtime);
            }
        }
        self.set_timers();
    }

    /// Follows up on each suspicion, because foca may not.
    ///
    /// The suspect is notified, so that it can refute it. foca stops repeating an update after a few
    /// seconds, so a member whose line was down for that long would never hear of it. This is no
    /// ping, because [`crate::probes`] repeats only the latest ping on other transports.
    ///
    /// A member that stays suspect for too long is declared dead. Normally the member whose probe
    /// has failed does this, but it forgets the suspicion when its own generation changes. If the
    /// suspect is actually alive, it finds out with its next message and starts a new generation.
    fn check_suspects(&mut self) {
        let before = std::mem::take(&mut self.suspects);
        let mut dead = Vec::new();
        let all = self.foca.iter_membership_state();
        for suspect in all.filter(|member| member.state() == State::Suspect) {
            let known = before.iter().find(|(other, _)| other == suspect);
            let since = known.map_or(self.now, |(_, since)| *since);
            let id = suspect.id().clone();
            if self.now - since >= SUSPECT_TIMEOUT * 2 {
                dead.push(Member::new(id, suspect.incarnation(), State::Down));
            } else if let Ok(message) = codec::gossip_with(self.foca.identity(), suspect) {
                self.runtime.send_to(id, &message);
            }
            self.suspects.push((suspect.clone(), since));
        }
        // It fails only if an identity cannot be encoded, which cannot happen here.
        let _ = self
            .foca
            .apply_many(dead.into_iter(), true, &mut self.runtime);
    }

    /// Handles a message that `sender` has authenticated. Returns whether it was a valid SWIM
    /// message.
    pub(crate) fn receive(&mut self, sender: NodeKey, message: &[u8]) -> bool {
        self.codec.trust.borrow_mut().sender = Some(sender);
        let is_valid = self.foca.handle_data(message, &mut self.runtime).is_ok();
        self.set_timers();
        is_valid
    }

    /// Performs all actions that are due at `now`.
    pub(crate) fn tick(&mut self, now: Instant) {
        self.now = now;
        self.announce();
        while let Some(timer) = self.timers.take_due(now) {
            if self.is_refuted(&timer) {
                continue;
            }
            let is_probe = matches!(timer, Timer::ProbeRandomMember(_));
            // An error means that a probe cycle came too late. foca starts the next one
            // automatically.
            let _ = self.foca.handle_timer(timer, &mut self.runtime);
            if is_probe {
                self.check_suspects();
            }
            self.set_timers();
        }
        while self.runtime.to_notify().is_some() {}
    }

    /// Whether the timer belongs to a suspicion that the member has refuted. foca would still tell
    /// it that it is dead. If two members renew their generations at once, they lose each other.
    fn is_refuted(&self, timer: &Timer<NodeId>) -> bool {
        let Timer::ChangeSuspectToDown {
            member_id,
            incarnation,
            ..
        } = timer
        else {
            return false;
        };
        let state = self.state_of(&member_id.key);
        state.is_some_and(|(id, _, current)| (id, current) != (member_id, *incarnation))
    }

    /// The time of the next call to [`Gossip::tick`].
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let announce = self.announce.map(|(at, _)| at);
        let has_updates = self.foca.updates_backlog() > 0;
        let has_work = |timer: &_| has_updates || !matches!(timer, Timer::PeriodicGossip(_));
        [self.timers.next(has_work), announce]
            .into_iter()
            .flatten()
            .min()
    }

    /// The next outgoing message, with its recipient and the recipient's address.
    pub(crate) fn take_message(&mut self) -> Option<(NodeKey, Option<SocketAddr>, Vec<u8>)> {
        self.runtime
            .to_send()
            .map(|(to, message)| (to.key, to.gossip, message.to_vec()))
    }

    /// This node's current generation.
    pub(crate) fn own(&self) -> &NodeId {
        self.foca.identity()
    }

    /// The state of another member; `None` if nothing was received from it or about it.
    pub(crate) fn state_of(&self, key: &NodeKey) -> Option<(&NodeId, State, u16)> {
        let mut all = self.foca.iter_membership_state();
        let member = all.find(|member| member.id().key == *key)?;
        Some((member.id(), member.state(), member.incarnation()))
    }

    /// Whether a member is known to run a release that cannot unlock disks.
    pub(crate) fn runs_old_release(&self, key: &NodeKey) -> bool {
        let state = self.state_of(key);
        state.is_some_and(|(id, ..)| release::of_version(&id.version) < release::V0_3)
    }

    fn set_timers(&mut self) {
        while let Some((after, timer)) = self.runtime.to_schedule() {
            self.timers.set(self.now + after, timer);
        }
    }
}

#[cfg(test)]
mod tests;
