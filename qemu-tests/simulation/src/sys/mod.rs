//! Virtual time and seeded random bytes for the simulation's thread, in place of the kernel's.
//!
//! The program is static, so the three functions here replace those of the C library for all crates.
//! Other threads still get the kernel's results. `traps` catches the calls that bypass the library.

mod traps;

use libc::{c_int, c_uint, c_void};
use std::cell::Cell;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const NS_PER_MS: u64 = 1_000_000;
const NS_PER_S: u64 = 1_000_000_000;
/// The true time at the start of a run, in seconds since 1970, plus up to an hour.
const START_S: u64 = 1_800_000_000;
/// The time from a machine's boot to the start of its services.
const BOOT_NS: u64 = 20 * NS_PER_S;
/// The duration of one iteration of the event loop, so that time passes in a busy loop, too.
const ITERATION_NS: u64 = 1_000;

/// How the clocks of a node differ from the true time.
#[derive(Clone, Copy, Default)]
pub(crate) struct Clocks {
    /// The error of its wall clock.
    pub(crate) ahead_ms: i64,
    /// When it booted.
    pub(crate) booted_at: Duration,
}

thread_local! {
    /// `None` on other threads.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
    static ELAPSED_NS: Cell<u64> = const { Cell::new(0) };
    static RANDOM_WORDS: Cell<u64> = const { Cell::new(0) };
    static CLOCKS: Cell<Clocks> = const { Cell::new(Clocks { ahead_ms: 0, booted_at: Duration::ZERO }) };
}

/// Makes this thread the simulation's thread.
pub(crate) fn activate(seed: u64) {
    SEED.set(Some(seed));
    traps::install();
    assert_eq!(
        runtime::since_boot_ms(),
        BOOT_NS / NS_PER_MS,
        "the clock is not simulated"
    );
}

/// The simulated time since the start of the run.
pub(crate) fn elapsed() -> Duration {
    Duration::from_nanos(ELAPSED_NS.get())
}

/// Sets the clocks that the following code sees, and returns the previous ones.
pub(crate) fn set_clocks(clocks: Clocks) -> Clocks {
    CLOCKS.replace(clocks)
}

fn fill_random(bytes: &mut [u8]) {
    for chunk in bytes.chunks_mut(8) {
        let number = RANDOM_WORDS.replace(RANDOM_WORDS.get() + 1);
        let word = xxh3_64_with_seed(&number.to_le_bytes(), SEED.get().unwrap_or_default());
        chunk.copy_from_slice(&word.to_le_bytes()[..chunk.len()]);
    }
}

/// clock_gettime(2).
///
/// # Safety
/// `time` must be valid for writes.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let Some(seed) = SEED.get() else {
        // SAFETY: the caller's arguments, for the call that it meant.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    };
    let (elapsed_ns, clocks) = (ELAPSED_NS.get(), CLOCKS.get());
    let ns = match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => {
            let start_s = START_S + xxh3_64_with_seed(b"start", seed) % 3_600;
            let true_ns = start_s * NS_PER_S + elapsed_ns;
            true_ns.saturating_add_signed(clocks.ahead_ms * NS_PER_MS as i64)
        }
        libc::CLOCK_BOOTTIME => BOOT_NS + elapsed_ns - clocks.booted_at.as_nanos() as u64,
        // All nodes share the timers of one event loop, and therefore this clock.
        _ => BOOT_NS + elapsed_ns,
    };
    let now = libc::timespec {
        tv_sec: (ns / NS_PER_S) as i64,
        tv_nsec: (ns % NS_PER_S) as i64,
    };
    // SAFETY: the caller guarantees that `time` is valid.
    unsafe { time.write(now) };
    0
}

/// getrandom(2).
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    if SEED.get().is_none() || length == 0 {
        // SAFETY: the caller's arguments, for the call that it meant.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    }
    // SAFETY: the caller guarantees that the buffer is valid. It is only written.
    fill_random(unsafe { std::slice::from_raw_parts_mut(buffer.cast(), length) });
    length as isize
}

/// epoll_wait(2). If no descriptor is ready, advances the time instead of waiting. tokio's paused
/// clock would advance even if a socket has just become readable.
///
/// # Safety
/// `events` must be valid for writes of `capacity` events.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    epoll: c_int,
    events: *mut libc::epoll_event,
    capacity: c_int,
    timeout_ms: c_int,
) -> c_int {
    let real_timeout_ms = SEED.get().map_or(timeout_ms, |_| 0);
    // SAFETY: the caller's arguments. Without a signal mask, this is the call that it meant.
    let count =
        unsafe { libc::epoll_pwait(epoll, events, capacity, real_timeout_ms, std::ptr::null()) };
    let now_ns = ELAPSED_NS.get();
    ELAPSED_NS.set(match u64::try_from(timeout_ms) {
        // tokio counts its timeouts from the last whole millisecond.
        Ok(ms @ 1..) if count == 0 => (now_ns / NS_PER_MS + ms) * NS_PER_MS,
        _ => now_ns + ITERATION_NS,
    });
    count
}
