//! Two clocks: the time since boot, for deadlines that processes of a node exchange, and wall-clock
//! time, for people and other nodes.

use nix::sys::time::TimeValLike;
use nix::time::{ClockId, clock_gettime};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Milliseconds since boot, including suspended time (CLOCK_BOOTTIME of clock_gettime(2), which
/// needs no system call). It is the same in all processes of a node, and nobody can set it.
pub fn since_boot_ms() -> u64 {
    // It fails only if the kernel does not have this clock. Linux has had it since 2.6.39.
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(0, |now| now.num_milliseconds());
    u64::try_from(now).unwrap_or_default()
}

/// The time until the next multiple of `interval_ms` since boot. Processes that wake at these
/// moments share the wake-ups of the CPU and of their supervisor.
pub fn until_tick(interval_ms: u64) -> Duration {
    Duration::from_millis(interval_ms - since_boot_ms() % interval_ms)
}

/// Milliseconds since 1970 by this node's clock, which may be wrong and may jump. 0 for a time
/// before 1970.
pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
