//! Limits the guesses of the setup code for each address. There is no limit for all addresses
//! together, because a neighbour could use it to lock the owner out.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// After a wrong code, its address must wait this long.
const DELAY: Duration = Duration::from_secs(1);
const ADDRESSES_MAX: usize = 1_024;

/// The recent wrong guesses, oldest first.
#[derive(Default)]
pub(crate) struct Guesses(VecDeque<(IpAddr, Instant)>);

impl Guesses {
    /// Calls `is_right` unless `peer` has to wait. The error is for the client.
    pub(crate) fn check(
        &mut self,
        peer: IpAddr,
        now: Instant,
        is_right: impl FnOnce() -> bool,
    ) -> Result<(), &'static str> {
        self.0.retain(|(_, at)| now < *at + DELAY);
        if self.0.iter().any(|(address, _)| *address == peer) {
            return Err("too many attempts; wait a second, and try again");
        }
        if is_right() {
            return Ok(());
        }
        if self.0.len() == ADDRESSES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((peer, now));
        Err("wrong setup code; the screen shows a new one after each restart")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_code_delays_only_its_own_address() {
        let (mut guesses, now) = (Guesses::default(), Instant::now());
        let address = |number: u32| IpAddr::from(number.to_be_bytes());
        for number in 1..=2_000 {
            assert!(guesses.check(address(number), now, || false).is_err());
        }
        assert_eq!(guesses.0.len(), ADDRESSES_MAX);
        assert!(guesses.check(address(0), now, || true).is_ok());
        assert!(guesses.check(address(2_000), now, || true).is_err());
        assert!(guesses.check(address(2_000), now + DELAY, || true).is_ok());
    }
}
