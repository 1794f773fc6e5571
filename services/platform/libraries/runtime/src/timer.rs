//! Deadlines that cost one wake-up, for periodic work.
//!
//! tokio keeps distant timers in slots of 64 ms, counted from the start of the event loop. It wakes
//! the thread at the start of the slot, and again at the deadline.

use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

const SLOT: Duration = Duration::from_millis(64);

thread_local! {
    static START: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Called just after this thread's event loop was created. tokio has read the clock less than a
/// millisecond ago, and rounds each deadline up to a whole millisecond.
pub(crate) fn record_start() {
    START.set(Instant::now().checked_sub(Duration::from_millis(1)));
}

/// Sleeps until `deadline`, or up to 64 ms longer if that saves a wake-up.
pub fn sleep_until_about(deadline: Instant) -> Sleep {
    let start = START.get().unwrap_or(deadline);
    sleep_until(next_slot(start, deadline))
}

fn next_slot(start: Instant, deadline: Instant) -> Instant {
    match (deadline - start).as_nanos() % SLOT.as_nanos() {
        0 => deadline,
        past_ns => deadline + SLOT - Duration::from_nanos(past_ns as u64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_moves_to_the_next_slot_and_never_back() {
        let start = Instant::now();
        let at = |us| start + Duration::from_micros(us);
        for (deadline_us, expected_us) in [
            (0, 0),
            (1, 64_000),
            (64_000, 64_000),
            (500_000, 512_000),
            (1_000_000, 1_024_000),
        ] {
            assert_eq!(next_slot(start, at(deadline_us)), at(expected_us));
        }
    }
}
