//! Counts work in progress, even if its task is cancelled.

use std::cell::Cell;
use std::rc::Rc;

/// Adds an amount to a counter until it is dropped.
pub(crate) struct Charge(Rc<Cell<usize>>, usize);

impl Charge {
    pub(crate) fn new(counter: &Rc<Cell<usize>>, amount: usize) -> Self {
        counter.set(counter.get() + amount);
        Self(counter.clone(), amount)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.set(self.0.get() - self.1);
    }
}
