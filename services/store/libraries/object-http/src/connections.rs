//! The per-thread connection table: counts connections, assigns active slots and evicts idle
//! connections.
//!
//! A *parked* connection is a socket and an entry here, about 1.5 KiB. When bytes arrive it gets an
//! *active slot* with buffers and everything that a request needs, 20 KiB and more. It keeps the
//! slot while it is busy, so further requests reuse these buffers. It parks after it has been idle
//! for a while ([`crate::limits::PARK_DELAY_S`]), or immediately if other connections wait for a
//! slot. So the number of slots limits the memory of a service, and further connections are cheap.
//!
//! A request to an installed server can last for hours. It therefore adds an [`ExtraSlot`], and an
//! *upgraded* connection has no slot at all. Both are bounded by the limit on [`Upstream`] sockets.

use crate::activity::{Activity, Instruction, Phase, SharedState};
use crate::limits::ConnectionLimits;
use runtime::log::LimitWarning;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

static TABLE_FULL: LimitWarning = LimitWarning::new();
static SLOTS_BUSY: LimitWarning = LimitWarning::new();

/// The connections of one thread.
pub struct Connections {
    shared: Rc<SharedState>,
    limits: ConnectionLimits,
    slots: Arc<Semaphore>,
    /// In-use slots to discard on release, because an [`ExtraSlot`] was dropped.
    surplus_slots: Cell<usize>,
    upstream_count: Cell<usize>,
    /// Parked connections by idle time and number: the first has been idle for the longest time.
    parked: RefCell<BTreeMap<(u64, u64), Rc<Activity>>>,
    /// Upgraded connections, by number.
    upgraded: RefCell<BTreeMap<u64, Rc<Activity>>>,
    /// All other connections, by number.
    active: RefCell<HashMap<u64, Rc<Activity>>>,
    next: Cell<u64>,
    finishing: Cell<bool>,
    parked_count: Cell<usize>,
}

/// A connection's entry in the table; removed when dropped.
pub struct Entry {
    table: Rc<Connections>,
    number: u64,
    /// The connection's state.
    pub activity: Rc<Activity>,
}

/// An active slot; released when dropped.
pub struct ActiveSlot {
    table: Rc<Connections>,
    /// `None` only while it is dropped.
    permit: Option<OwnedSemaphorePermit>,
}

/// Reserves table capacity for a socket to an installed server; released when dropped.
pub struct Upstream(Rc<Connections>);

/// Adds one active slot to the thread until dropped.
pub struct ExtraSlot(Rc<Connections>);

impl Drop for ActiveSlot {
    fn drop(&mut self) {
        let surplus = &self.table.surplus_slots;
        if let Some(permit) = self.permit.take().filter(|_| surplus.get() > 0) {
            surplus.update(|count| count - 1);
            permit.forget();
        }
    }
}

impl Drop for Upstream {
    fn drop(&mut self) {
        self.0.upstream_count.update(|count| count - 1);
    }
}

impl Drop for ExtraSlot {
    fn drop(&mut self) {
        if self.0.slots.forget_permits(1) == 0 {
            self.0.surplus_slots.update(|count| count + 1);
        }
    }
}

/// Counts one connection that waits for a slot.
struct WaitingConnection(Rc<SharedState>);

impl Drop for WaitingConnection {
    fn drop(&mut self) {
        self.0.waiting.set(self.0.waiting.get().saturating_sub(1));
    }
}

impl Connections {
    /// An empty table with these limits.
    pub fn new(limits: ConnectionLimits) -> Rc<Self> {
        Rc::new(Self {
            shared: Rc::default(),
            limits,
            slots: Arc::new(Semaphore::new(limits.active_max)),
            surplus_slots: Cell::new(0),
            upstream_count: Cell::new(0),
            parked: RefCell::default(),
            upgraded: RefCell::default(),
            active: RefCell::default(),
            next: Cell::new(0),
            finishing: Cell::new(false),
            parked_count: Cell::new(0),
        })
    }

    /// Adds a new connection, which is parked until bytes arrive. If the table is full, the
    /// longest-idle connection is closed before the next one is accepted; `None` if none is idle. A
    /// connection that sends a request slowly is not idle.
    pub fn enter(self: &Rc<Self>) -> Option<Entry> {
        if self.is_full() && !self.make_room() {
            TABLE_FULL.log(format_args!(
                "connection limit reached and no connection is idle: closing new connections"
            ));
            return None;
        }
        let number = self.next.get();
        self.next.set(number.wrapping_add(1));
        let activity = Rc::new(Activity::new(self.shared.clone()));
        if self.finishing.get() {
            activity.instruct(Instruction::CloseAfterRequest);
        }
        let key = (activity.since_s(), number);
        self.parked.borrow_mut().insert(key, activity.clone());
        Some(Entry {
            table: self.clone(),
            number,
            activity,
        })
    }

    /// Reserves room for a request's upstream socket, and adds a slot to make up for the one that
    /// the request holds. `None` at [`ConnectionLimits::proxied_max`], or if the table is full and
    /// no connection is idle.
    pub fn reserve_upstream(self: &Rc<Self>) -> Option<(Upstream, ExtraSlot)> {
        let is_at_limit = self.upstream_count.get() >= self.limits.proxied_max();
        if is_at_limit || (self.is_full() && !self.make_room()) {
            return None;
        }
        self.upstream_count.update(|count| count + 1);
        match self.surplus_slots.get() {
            0 => self.slots.add_permits(1),
            surplus => self.surplus_slots.set(surplus - 1),
        }
        Some((Upstream(self.clone()), ExtraSlot(self.clone())))
    }

    fn is_full(&self) -> bool {
        self.count() + self.upstream_count.get() >= self.limits.connections
    }

    /// Closes the connection with the longest idle time. Parked connections have been idle for
    /// longer than those with a slot.
    fn make_room(&self) -> bool {
        if let Some((_, activity)) = self.parked.borrow_mut().pop_first() {
            activity.instruct(Instruction::CloseNow);
            return true;
        }
        let mut active = self.active.borrow_mut();
        let idle = active
            .iter()
            .filter(|(_, activity)| activity.is_evictable());
        let longest = idle.min_by_key(|(number, activity)| (activity.since_s(), **number));
        let longest = longest.map(|(number, _)| *number);
        let longest = longest.and_then(|number| active.remove(&number));
        longest
            .inspect(|one| one.instruct(Instruction::CloseNow))
            .is_some()
    }

    /// The number of connections.
    pub fn count(&self) -> usize {
        self.parked.borrow().len() + self.active.borrow().len() + self.upgraded.borrow().len()
    }

    /// The number of connections that are neither parked nor upgraded.
    pub(crate) fn active_count(&self) -> usize {
        self.active.borrow().len()
    }

    /// Advances the clock to `now_s`, closes connections whose time limit has passed, and parks
    /// those that have been idle for a while.
    pub fn tick(&self, now_s: u64) {
        self.shared.seconds.set(now_s);
        for activity in self.parked.borrow().values() {
            if !activity.is_timed_out(now_s) {
                break; // the following ones became idle later
            }
            activity.instruct(Instruction::CloseNow);
        }
        let (active, upgraded) = (self.active.borrow(), self.upgraded.borrow());
        for activity in active.values().chain(upgraded.values()) {
            if activity.is_timed_out(now_s) {
                activity.instruct(Instruction::CloseNow);
            } else if activity.should_park(now_s) {
                activity.instruct(Instruction::Park);
            }
        }
    }

    /// Tells all connections, including future ones, to close after their current request.
    pub fn finish(&self) {
        self.finishing.set(true);
        let instruct = |activity: &Rc<Activity>| activity.instruct(Instruction::CloseAfterRequest);
        self.parked.borrow().values().for_each(instruct);
        self.active.borrow().values().for_each(instruct);
        self.upgraded.borrow().values().for_each(instruct);
    }

    /// How many connections have parked since the last [`Self::reset_parked_count`].
    pub(crate) fn parked_count(&self) -> usize {
        self.parked_count.get()
    }

    /// Resets [`Self::parked_count`].
    pub(crate) fn reset_parked_count(&self) {
        self.parked_count.set(0);
    }

    /// Waits for an active slot.
    pub(crate) async fn slot(self: &Rc<Self>) -> Option<ActiveSlot> {
        let permit = match self.slots.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                let _waiting = self.wait();
                self.slots.clone().acquire_owned().await.ok()?
            }
        };
        Some(ActiveSlot {
            table: self.clone(),
            permit: Some(permit),
        })
    }

    /// Registers a connection as waiting for a slot. The first waiter parks all connections that
    /// are idle now; connections that become idle later park themselves.
    fn wait(&self) -> WaitingConnection {
        let waiting = self.shared.waiting.get();
        self.shared.waiting.set(waiting + 1);
        if waiting == 0 {
            let active = self.active.borrow();
            let idle = active.values().filter(|activity| activity.is_idle());
            let mut idle = idle.peekable();
            if idle.peek().is_none() {
                SLOTS_BUSY.log(format_args!(
                    "limit of concurrent requests reached: new requests wait"
                ));
            }
            idle.for_each(|activity| activity.instruct(Instruction::Park));
        }
        WaitingConnection(self.shared.clone())
    }
}

impl Entry {
    /// Waits for an active slot after bytes have arrived. A slot eventually becomes free, because
    /// each step of a request has a time limit. A connection that waits too long is closed, like
    /// one whose request does not arrive.
    pub async fn activate(&self) -> Option<ActiveSlot> {
        self.unpark(Phase::Waiting);
        let slot = self.table.slot().await?;
        self.activity.enter(Phase::Idle);
        Some(slot)
    }

    /// Begins HTTP/2. The connection never parks again, and its requests take their own slots.
    pub(crate) fn multiplex(&self) {
        self.unpark(Phase::AwaitingStreams);
        self.table.parked_count.update(|count| count + 1); // it frees its buffers when it ends
    }

    fn unpark(&self, phase: Phase) {
        let key = (self.activity.since_s(), self.number);
        // An evicted connection is in neither list, and its instruction to close is pending.
        if let Some(activity) = self.table.parked.borrow_mut().remove(&key) {
            self.table.active.borrow_mut().insert(self.number, activity);
        }
        self.activity.enter(phase);
    }

    /// Releases the slot permanently, because the connection carries no more requests.
    pub(crate) fn upgrade(&self, slot: ActiveSlot) {
        drop(slot);
        self.table.parked_count.update(|count| count + 1); // its buffers are freed, too
        self.activity.enter(Phase::Upgraded);
        if let Some(activity) = self.table.active.borrow_mut().remove(&self.number) {
            self.table
                .upgraded
                .borrow_mut()
                .insert(self.number, activity);
        }
        if self.table.finishing.get() {
            self.activity.instruct(Instruction::CloseAfterRequest);
        }
    }

    /// Releases the slot and parks.
    pub fn park(&self, slot: ActiveSlot) {
        drop(slot);
        self.table.parked_count.update(|count| count + 1);
        self.activity.park();
        if let Some(activity) = self.table.active.borrow_mut().remove(&self.number) {
            let key = (self.activity.since_s(), self.number);
            self.table.parked.borrow_mut().insert(key, activity);
        }
        if self.table.finishing.get() {
            self.activity.instruct(Instruction::CloseAfterRequest);
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let key = (self.activity.since_s(), self.number);
        self.table.parked.borrow_mut().remove(&key);
        self.table.active.borrow_mut().remove(&self.number);
        self.table.upgraded.borrow_mut().remove(&self.number);
    }
}

#[cfg(test)]
mod tests;
