//! The simulator's random choices. The services get their random bytes from `sys`.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::time::Duration;

thread_local! {
    static GENERATOR: RefCell<StdRng> = RefCell::new(StdRng::seed_from_u64(0));
}

pub(crate) fn set_seed(seed: u64) {
    GENERATOR.set(StdRng::seed_from_u64(seed));
}

/// A number in `range`.
pub fn number(range: RangeInclusive<u64>) -> u64 {
    GENERATOR.with_borrow_mut(|generator| generator.random_range(range))
}

/// A number below `length`, which must not be 0.
pub fn index(length: usize) -> usize {
    number(0..=length as u64 - 1) as usize
}

/// True in `percent` of 100 calls.
pub fn chance(percent: u64) -> bool {
    number(1..=100) <= percent
}

/// One of `items`, which must not be empty.
pub fn pick<T: Clone>(items: &[T]) -> T {
    items[index(items.len())].clone()
}

/// A duration in a range of milliseconds.
pub fn duration(range_ms: RangeInclusive<u64>) -> Duration {
    Duration::from_millis(number(range_ms))
}

/// Sleeps for a duration in a range of milliseconds.
pub async fn sleep(range_ms: RangeInclusive<u64>) {
    tokio::time::sleep(duration(range_ms)).await;
}
