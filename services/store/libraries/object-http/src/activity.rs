//! Tracks each connection's phase and its start time, so that a scan once a second
//! ([`crate::connections`]) can find the connections to close or park.
//!
//! There is no timer per connection. The socket records its activity with a clock that advances
//! once a second.

use crate::limits::{
    BUSY_HEAD_TIMEOUT_S, HEAD_TIMEOUT_S, IDLE_TIMEOUT_S, PARK_DELAY_S, PROXIED_TIMEOUT_S,
    WRITE_TIMEOUT_S,
};
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use tokio::sync::Notify;

/// State that all connections of one thread share.
#[derive(Default)]
pub(crate) struct SharedState {
    /// Seconds since the thread started, as of its last tick.
    pub(crate) seconds: Cell<u64>,
    /// Connections that have a request and wait for an active slot. While there are any,
    /// connections park as soon as they are idle, and the timeout for request headers is shorter.
    pub(crate) waiting: Cell<usize>,
}

/// The phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Between two requests, or before the first. Only the socket is held.
    Parked,
    /// Bytes have arrived; the connection is waiting for an active slot.
    Waiting,
    /// Between two requests, with the buffers for the next one.
    Idle,
    /// Some of a request's headers have arrived.
    Headers,
    /// A request is being handled.
    Busy,
    /// The response is complete, but the client has not received all of it.
    Flushing,
    /// The connection has switched to another protocol and holds no active slot.
    Upgraded,
    /// An upgraded connection that is closed in one direction.
    HalfClosed,
    /// An HTTP/2 connection without requests. It holds no active slot, and cannot park.
    AwaitingStreams,
}

/// An instruction to a connection. A later variant overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Instruction {
    /// Release everything but the socket, if still idle.
    Park,
    /// Close after the current request.
    CloseAfterRequest,
    /// Close immediately.
    CloseNow,
}

/// The state of one connection; shared by its socket, its task and the table.
pub struct Activity {
    shared: Rc<SharedState>,
    phase: Cell<Phase>,
    since_s: Cell<u64>,
    /// When writes to the client started to block.
    blocked_since_s: Cell<Option<u64>>,
    /// Whether to park as soon as the current response is sent.
    parks_next: Cell<bool>,
    /// Held until the current response is sent; set only for proxied responses.
    reservation: RefCell<Option<Box<dyn Any>>>,
    /// Whether the socket must send an [interim response](crate::interim).
    pub(crate) is_interim_due: Cell<bool>,
    instruction: Cell<Option<Instruction>>,
    notify: Notify,
}

impl Activity {
    /// A new connection.
    pub(crate) fn new(shared: Rc<SharedState>) -> Self {
        let now_s = shared.seconds.get();
        Self {
            shared,
            phase: Cell::new(Phase::Parked),
            since_s: Cell::new(now_s),
            blocked_since_s: Cell::new(None),
            parks_next: Cell::new(false),
            reservation: RefCell::new(None),
            is_interim_due: Cell::new(false),
            instruction: Cell::new(None),
            notify: Notify::new(),
        }
    }

    /// Enters a phase.
    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.set(phase);
        self.since_s.set(self.shared.seconds.get());
    }

    /// Parks an idle connection. It keeps the time at which it became idle.
    pub(crate) fn park(&self) {
        self.phase.set(Phase::Parked);
    }

    /// The current phase.
    #[cfg(test)]
    fn phase(&self) -> Phase {
        self.phase.get()
    }

    /// The start of the current phase, in seconds since the thread started.
    pub(crate) fn since_s(&self) -> u64 {
        self.since_s.get()
    }

    /// The current time, in seconds since the thread started.
    pub(crate) fn now_s(&self) -> u64 {
        self.shared.seconds.get()
    }

    /// Bytes have arrived. On an idle connection this starts a request and its header timeout.
    pub fn on_read(&self) {
        if self.phase.get() == Phase::Idle {
            self.enter(Phase::Headers);
        }
    }

    /// The headers of a request are complete.
    pub fn on_request(&self) {
        self.enter(Phase::Busy);
    }

    /// Sets whether the connection parks as soon as the current response is sent.
    pub(crate) fn park_after_response(&self, parks: bool) {
        self.parks_next.set(parks);
    }

    /// See [`crate::response::ResponseBody::set_reservation`].
    pub(crate) fn set_reservation(&self, reservation: Option<Box<dyn Any>>) {
        self.reservation.replace(reservation);
    }

    /// Records traffic on an upgraded connection, or a half-close if `has_ended`.
    pub(crate) fn on_upgraded_progress(&self, has_ended: bool) {
        self.enter(match has_ended {
            true => Phase::HalfClosed,
            false => self.phase.get(),
        });
    }

    /// hyper has received the whole response.
    pub fn on_response_end(&self) {
        self.enter(Phase::Flushing);
    }

    /// Bytes were sent.
    pub fn on_write(&self) {
        self.blocked_since_s.set(None);
    }

    /// A write to the client would block.
    pub fn on_write_blocked(&self) {
        if self.blocked_since_s.get().is_none() {
            self.blocked_since_s.set(Some(self.shared.seconds.get()));
        }
    }

    /// hyper has nothing left to write.
    pub fn on_flush(&self) {
        if self.phase.get() == Phase::Flushing {
            self.enter(Phase::Idle);
            self.set_reservation(None);
            if self.parks_next.get() || self.shared.waiting.get() > 0 {
                self.instruct(Instruction::Park);
            }
        }
    }

    /// Whether the connection is between two requests and holds an active slot.
    pub fn is_idle(&self) -> bool {
        self.phase.get() == Phase::Idle
    }

    /// Whether the connection is not parked and has no request, so that closing it loses nothing.
    pub(crate) fn is_evictable(&self) -> bool {
        matches!(self.phase.get(), Phase::Idle | Phase::AwaitingStreams)
    }

    /// Waits for an instruction.
    pub async fn next_instruction(&self) -> Instruction {
        loop {
            if let Some(instruction) = self.instruction.take() {
                return instruction;
            }
            self.notify.notified().await;
        }
    }

    /// Waits for an instruction to close.
    pub async fn wait_for_close(&self) {
        while self.next_instruction().await == Instruction::Park {}
    }

    /// Sends an instruction, unless a stronger one is already pending.
    pub(crate) fn instruct(&self, instruction: Instruction) {
        self.instruction
            .set(self.instruction.get().max(Some(instruction)));
        self.notify.notify_one();
    }

    /// The pending instruction.
    #[cfg(test)]
    pub(crate) fn instruction(&self) -> Option<Instruction> {
        self.instruction.get()
    }

    /// Whether the connection has been idle long enough to be parked.
    pub(crate) fn should_park(&self, now_s: u64) -> bool {
        self.is_idle() && now_s.saturating_sub(self.since_s.get()) > PARK_DELAY_S
    }

    /// Whether the connection has timed out. The `Busy` phase has no timeout here, because each
    /// step of a request has its own.
    pub(crate) fn is_timed_out(&self, now_s: u64) -> bool {
        let for_s = now_s.saturating_sub(self.since_s.get());
        let stalled = self
            .blocked_since_s
            .get()
            .is_some_and(|since_s| now_s.saturating_sub(since_s) > self.write_timeout_s());
        stalled
            || match self.phase.get() {
                Phase::Idle | Phase::Parked | Phase::AwaitingStreams => for_s > IDLE_TIMEOUT_S,
                Phase::Headers if self.shared.waiting.get() > 0 => for_s > BUSY_HEAD_TIMEOUT_S,
                Phase::Headers | Phase::Waiting => for_s > HEAD_TIMEOUT_S,
                Phase::HalfClosed => for_s > PROXIED_TIMEOUT_S,
                Phase::Busy | Phase::Flushing | Phase::Upgraded => false,
            }
    }

    fn write_timeout_s(&self) -> u64 {
        let is_upgraded = matches!(self.phase.get(), Phase::Upgraded | Phase::HalfClosed);
        match is_upgraded || self.reservation.borrow().is_some() {
            true => PROXIED_TIMEOUT_S,
            false => WRITE_TIMEOUT_S,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_is_idle_after_a_response() {
        let activity = Activity::new(Rc::default());
        activity.enter(Phase::Idle);
        for phase in [Phase::Headers, Phase::Busy, Phase::Flushing, Phase::Idle] {
            match phase {
                Phase::Headers => activity.on_read(),
                Phase::Busy => activity.on_request(),
                Phase::Flushing => activity.on_response_end(),
                _ => activity.on_flush(),
            }
            assert_eq!(activity.phase(), phase);
        }
        assert_eq!(
            activity.instruction(),
            None,
            "no connection waits for a slot"
        );
    }

    #[test]
    fn proxied_response_may_stall_until_it_is_sent() {
        let activity = Activity::new(Rc::default());
        activity.set_reservation(Some(Box::new(())));
        activity.on_response_end();
        activity.on_write_blocked();
        assert!(!activity.is_timed_out(PROXIED_TIMEOUT_S));
        assert!(activity.is_timed_out(PROXIED_TIMEOUT_S + 1));
        activity.on_flush();
        assert!(activity.is_timed_out(WRITE_TIMEOUT_S + 1));
    }

    #[test]
    fn upgraded_connection_times_out_only_if_half_closed() {
        let activity = Activity::new(Rc::default());
        activity.enter(Phase::Upgraded);
        assert!(!activity.is_timed_out(u64::MAX));
        activity.on_upgraded_progress(true);
        activity.shared.seconds.set(10);
        activity.on_upgraded_progress(false);
        assert!(!activity.is_timed_out(PROXIED_TIMEOUT_S + 10));
        assert!(activity.is_timed_out(PROXIED_TIMEOUT_S + 11));
    }

    #[test]
    fn stronger_instruction_wins() {
        let activity = Activity::new(Rc::default());
        for (instruction, expected) in [
            (Instruction::Park, Instruction::Park),
            (Instruction::CloseNow, Instruction::CloseNow),
            (Instruction::CloseAfterRequest, Instruction::CloseNow),
            (Instruction::Park, Instruction::CloseNow),
        ] {
            activity.instruct(instruction);
            assert_eq!(activity.instruction(), Some(expected));
        }
    }
}
