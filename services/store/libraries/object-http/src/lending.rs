//! Moves connections with small requests between the two serving threads of a pair.
//!
//! Other processes do much of the work of a small request. Splitting a few such connections across
//! two threads halves the batch size and doubles the wakeups. So the second thread of a pair
//! *lends* these connections to the first. It gets a connection back after a large request, and
//! when the connection parks.
//!
//! A connection moves only between two requests. It always counts towards the load of its owning
//! thread, so lending does not change where new connections go.

use crate::limits::{LENDING_THRESHOLD, LENT_MAX};
use crate::server::AcceptedConnection;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The other thread of a pair.
pub(crate) struct Partner {
    /// Weak, because a thread exits only when all senders to its queue are dropped.
    connections: mpsc::WeakSender<AcceptedConnection>,
    /// The loans that this thread can still make; none on the first thread of a pair.
    loans: Arc<Semaphore>,
}

/// One of the [`LENT_MAX`] loans of a pair; free again when dropped.
pub(crate) struct Loan {
    _permit: OwnedSemaphorePermit,
}

/// Decides when a connection migrates to the other thread.
pub(crate) struct Lending {
    partner: Option<Rc<Partner>>,
    state: Cell<State>,
}

enum State {
    /// The connection is on its owning thread. Counts consecutive small requests.
    Own(u8),
    /// Migrates to the partner thread when it next parks.
    Leaving(Loan),
    /// The connection is on the partner thread.
    Lent(Loan),
}

impl Partner {
    /// The partner of thread `number`. With an odd thread count, the last thread has none.
    pub(crate) fn of(number: usize, threads: &[mpsc::Sender<AcceptedConnection>]) -> Option<Self> {
        let lends = number % 2 == 1;
        Some(Self {
            connections: threads.get(number ^ 1)?.downgrade(),
            loans: Arc::new(Semaphore::new(if lends { LENT_MAX } else { 0 })),
        })
    }

    fn loan(&self) -> Option<Loan> {
        let permit = self.loans.clone().try_acquire_owned().ok()?;
        Some(Loan { _permit: permit })
    }
}

impl Lending {
    /// Creates the state for a newly arrived connection; `loan` is set if it is lent.
    pub(crate) fn new(partner: Option<Rc<Partner>>, loan: Option<Loan>) -> Self {
        let state = Cell::new(loan.map_or(State::Own(0), State::Lent));
        Self { partner, state }
    }

    /// Records a response; `active` is this thread's number of active connections. Returns whether
    /// the connection should park after the response, so that it can move.
    pub(crate) fn on_response(&self, is_small: bool, active: usize) -> bool {
        let (state, parks) = match (self.state.replace(State::Own(0)), is_small) {
            (State::Lent(loan), _) => (State::Lent(loan), !is_small),
            (_, false) => (State::Own(0), false),
            // The next request arrived before the connection could park.
            (State::Leaving(loan), true) => (State::Leaving(loan), true),
            (State::Own(small), true) if small + 1 < LENDING_THRESHOLD => {
                (State::Own(small + 1), false)
            }
            (State::Own(_), true) => {
                // With more connections, this thread already sends full batches and needs its own
                // core.
                let partner = self.partner.as_ref().filter(|_| active <= LENT_MAX);
                match partner.and_then(|partner| partner.loan()) {
                    Some(loan) => (State::Leaving(loan), true),
                    None => (State::Own(0), false),
                }
            }
        };
        self.state.set(state);
        parks
    }

    /// Called when the connection has parked. If it moves now, returns its reserved slot in the
    /// partner's queue and the loan that goes with it. It stays if that queue is full or the
    /// service stops.
    pub(crate) fn on_park(&self) -> Option<(mpsc::OwnedPermit<AcceptedConnection>, Option<Loan>)> {
        let queue_slot = || {
            let connections = self.partner.as_ref()?.connections.upgrade()?;
            connections.try_reserve_owned().ok()
        };
        match self.state.replace(State::Own(0)) {
            State::Own(_) => None,
            State::Leaving(loan) => Some((queue_slot()?, Some(loan))),
            State::Lent(loan) => {
                let queue_slot = queue_slot();
                if queue_slot.is_none() {
                    self.state.set(State::Lent(loan));
                }
                Some((queue_slot?, None))
            }
        }
    }
}
