//! SNTP messages, and the evaluation of the responses (RFC 5905, section 14 and figure 8). No I/O.

use crate::servers::Refusal;

/// The size of a message without extensions.
pub(crate) const MESSAGE_BYTES: usize = 48;
/// Seconds from 1900, the beginning of NTP's era 0, to 1970.
const UNIX_EPOCH_S: i128 = 2_208_988_800;
const NANOS: i128 = 1_000_000_000;
/// The largest accepted root distance (the error relative to the server's reference clock), in
/// nanoseconds. Beyond it, the server is no better than our own clock.
const ROOT_DISTANCE_MAX: i128 = NANOS;
/// The largest accepted round-trip time, in nanoseconds. Beyond it, the response is too inaccurate.
const DELAY_MAX: i128 = NANOS;
/// The range of plausible times in Unix seconds: 2026-01-01 (when this program was written) to
/// 2100-01-01.
pub(crate) const TIME_MIN: i128 = 1_767_225_600;
pub(crate) const TIME_MAX: i128 = 4_102_444_800;

/// Nanoseconds since 1970. Any value is possible, because clocks may be wrong.
pub(crate) type Instant = i128;

/// The measurement from one server's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sample {
    /// The server's clock minus ours, in nanoseconds.
    pub(crate) offset: i128,
    /// The maximum error of `offset`, in nanoseconds.
    pub(crate) error: i128,
}

/// A parsed response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Response {
    Time(Sample),
    /// The server refuses to be queried.
    Refusal(Refusal),
}

/// A request. The server echoes the random `cookie`, so off-path attackers cannot forge a response.
/// The cookie replaces the transmit timestamp, so the request does not leak our clock.
pub(crate) fn request(cookie: u64) -> [u8; MESSAGE_BYTES] {
    let mut bytes = [0; MESSAGE_BYTES];
    bytes[0] = 0x23; // no leap, version 4, mode 3 (client)
    bytes[40..].copy_from_slice(&cookie.to_be_bytes());
    bytes
}

/// Parses the response to the request with `cookie`. `sent` and `received` are local clock times.
pub(crate) fn parse_response(
    bytes: &[u8],
    cookie: u64,
    sent: Instant,
    received: Instant,
) -> Option<Response> {
    let [flags, stratum, ..] = *bytes else {
        return None;
    };
    let word = |at: usize| Some(u64::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
    let half = |at: usize| Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
    let (leap, mode) = (flags >> 6, flags & 7);
    if mode != 4 || word(24) != Some(cookie) {
        return None;
    }
    if stratum == 0 {
        // The other codes report problems of the server itself, which has no valid time (RFC 5905,
        // 7.4).
        return match bytes.get(12..16)? {
            b"DENY" => Some(Refusal::Denied(*b"DENY")),
            b"RSTR" => Some(Refusal::Denied(*b"RSTR")),
            b"RATE" => Some(Refusal::RateLimited),
            _ => None,
        }
        .map(Response::Refusal);
    }
    // The server's clock is not synchronized.
    if leap == 3 || stratum >= 16 {
        return None;
    }
    // Seconds in fixed point, 16.16 bits.
    let root_delay = (i128::from(half(4)?) * NANOS) >> 16;
    let root_dispersion = (i128::from(half(8)?) * NANOS) >> 16;
    let (server_received, server_sent) = (time(word(32)?), time(word(40)?));
    let delay = (received - sent) - (server_sent - server_received);
    let error = delay / 2 + root_delay / 2 + root_dispersion;
    let is_valid = (TIME_MIN * NANOS..TIME_MAX * NANOS).contains(&server_sent)
        && server_sent >= server_received
        && (0..=DELAY_MAX).contains(&delay)
        && error <= ROOT_DISTANCE_MAX;
    let offset = ((server_received - sent) + (server_sent - received)) / 2;
    is_valid.then_some(Response::Time(Sample { offset, error }))
}

/// Converts seconds since 1900 in fixed point, 32.32 bits. Small numbers belong to era 1, which
/// begins in 2036.
fn time(timestamp: u64) -> Instant {
    let seconds = i128::from(timestamp >> 32);
    let era = if seconds < 1 << 31 { 1_i128 << 32 } else { 0 };
    let fraction = (i128::from(timestamp & 0xFFFF_FFFF) * NANOS) >> 32;
    (seconds + era - UNIX_EPOCH_S) * NANOS + fraction
}

/// The offset that a majority of the servers agrees on. It takes the largest set of samples whose
/// ranges have a common point, and returns the sample with the smallest error. `None` if no
/// majority agrees, so a single server that others contradict is ignored.
pub(crate) fn majority_offset(samples: &[Sample]) -> Option<i128> {
    let contains = |one: &Sample, point: i128| (point - one.offset).abs() <= one.error;
    // One of the ranges begins at the point where most ranges overlap (K. Marzullo).
    let ends = samples.iter().map(|one| one.offset - one.error);
    let point =
        ends.max_by_key(|point| samples.iter().filter(|one| contains(one, *point)).count())?;
    let agreeing: Vec<&Sample> = samples.iter().filter(|one| contains(one, point)).collect();
    let best = agreeing.iter().min_by_key(|one| one.error)?;
    (agreeing.len() * 2 > samples.len()).then_some(best.offset)
}

/// The correction for an offset.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Correction {
    /// Set the clock at once.
    Step,
    /// Let the clock run slightly faster or slower.
    Slew,
    /// Do nothing yet. A large offset must be confirmed by the next round.
    Unconfirmed,
}

/// The largest offset, in nanoseconds, that slewing at 500 ppm corrects in acceptable time.
const SLEW_MAX: i128 = 500_000_000;

/// Chooses the correction. `before` is the previous offset, and `is_set` tells whether the clock
/// was ever set.
pub(crate) fn correction(offset: i128, before: Option<i128>, is_set: bool) -> Correction {
    if is_set && offset.abs() <= SLEW_MAX {
        return Correction::Slew;
    }
    let is_confirmed = before.is_some_and(|before| (before - offset).abs() <= SLEW_MAX);
    if !is_set || is_confirmed {
        Correction::Step
    } else {
        Correction::Unconfirmed
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::indexing_slicing, reason = "a panic is how a test fails")]
    use super::*;
    use proptest::prelude::*;

    const NOW: Instant = 1_800_000_000 * NANOS;
    const MS: i128 = 1_000_000;

    fn stamp(at: Instant) -> [u8; 8] {
        let seconds = ((at / NANOS + UNIX_EPOCH_S) as u64) << 32;
        let fraction = ((at % NANOS) << 32) / NANOS;
        (seconds | fraction as u64).to_be_bytes()
    }

    /// The response of a server whose clock is ahead by `ahead`, to a request that arrived after 5
    /// ms.
    fn response(cookie: u64, ahead: i128) -> Vec<u8> {
        let mut bytes = request(cookie).to_vec();
        bytes[0] = 0x24;
        bytes[1] = 2;
        bytes[24..32].copy_from_slice(&cookie.to_be_bytes());
        bytes[32..40].copy_from_slice(&stamp(NOW + ahead + 5 * MS));
        bytes[40..48].copy_from_slice(&stamp(NOW + ahead + 6 * MS));
        bytes
    }

    fn parsed_time(bytes: &[u8]) -> Option<Sample> {
        match parse_response(bytes, 7, NOW, NOW + 11 * MS) {
            Some(Response::Time(sample)) => Some(sample),
            _ => None,
        }
    }

    #[test]
    fn server_offset_is_measured() {
        let sample = parsed_time(&response(7, 3 * NANOS)).unwrap_or(Sample {
            offset: 0,
            error: 0,
        });
        assert!((sample.offset - 3 * NANOS).abs() < MS, "{sample:?}");
        assert!(sample.error >= 5 * MS - MS && sample.error < 6 * MS);
        assert_eq!(time(0), (i128::from(u32::MAX) + 1 - UNIX_EPOCH_S) * NANOS); // 2036
    }

    #[test]
    fn invalid_answers_are_refused() {
        let with_byte = |at: usize, byte: u8| {
            let mut bytes = response(7, 0);
            bytes[at] = byte;
            parsed_time(&bytes)
        };
        assert!(parsed_time(&response(7, 0)).is_some());
        assert_eq!(parsed_time(&response(8, 0)), None); // response to another request
        assert_eq!(with_byte(0, 0x23), None); // a request
        assert_eq!(with_byte(0, 0xE4), None); // not synchronized
        assert_eq!(with_byte(1, 0), None);
        assert_eq!(with_byte(1, 16), None);
        assert_eq!(with_byte(5, 9), None); // 9 s from its own reference
        assert_eq!(parsed_time(&response(7, -20 * 365 * 86_400 * NANOS)), None); // 2007
        assert_eq!(
            parse_response(&response(7, 0), 7, NOW, NOW + 3 * NANOS),
            None
        ); // round trip too long
    }

    #[test]
    fn refusal_differs_from_a_missing_time() {
        let refused = |code: &[u8; 4], cookie| {
            // As servers send it: the leap indicator is "unknown", and there is no time.
            let mut bytes = response(cookie, 0);
            bytes[0] = 0xE4;
            bytes[1] = 0;
            bytes[12..16].copy_from_slice(code);
            bytes[32..48].fill(0);
            parse_response(&bytes, 7, NOW, NOW + 11 * MS)
        };
        let denied = |code| Some(Response::Refusal(Refusal::Denied(code)));
        assert_eq!(refused(b"DENY", 7), denied(*b"DENY"));
        assert_eq!(refused(b"RSTR", 7), denied(*b"RSTR"));
        assert_eq!(
            refused(b"RATE", 7),
            Some(Response::Refusal(Refusal::RateLimited))
        );
        assert_eq!(refused(b"INIT", 7), None);
        assert_eq!(refused(b"XABC", 7), None);
        assert_eq!(
            refused(b"DENY", 8),
            None,
            "the sender has not seen the request"
        );
    }

    #[test]
    fn one_wrong_server_among_three_is_ignored() {
        let sample = |offset, error| Sample { offset, error };
        let good = [sample(100 * MS, 20 * MS), sample(105 * MS, 10 * MS)];
        assert_eq!(majority_offset(&good), Some(105 * MS));
        assert_eq!(
            majority_offset(&[good[0], sample(90_000 * MS, MS), good[1]]),
            Some(105 * MS)
        );
        assert_eq!(majority_offset(&[good[0], sample(90_000 * MS, MS)]), None);
        assert_eq!(majority_offset(&good[..1]), Some(100 * MS));
        assert_eq!(majority_offset(&[]), None);
    }

    #[test]
    fn clock_is_stepped_once_and_then_slewed() {
        assert_eq!(correction(9 * NANOS, None, false), Correction::Step);
        assert_eq!(correction(100 * MS, Some(0), true), Correction::Slew);
        assert_eq!(
            correction(9 * NANOS, Some(0), true),
            Correction::Unconfirmed
        );
        assert_eq!(
            correction(9 * NANOS, Some(9 * NANOS), true),
            Correction::Step
        );
    }

    proptest! {
        #[test]
        fn any_datagram_is_a_valid_sample_or_ignored(mut bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            if let Some(place) = bytes.get_mut(24..32) {
                place.copy_from_slice(&7_u64.to_be_bytes());
            }
            if let Some(sample) = parsed_time(&bytes) {
                prop_assert!((0..=ROOT_DISTANCE_MAX).contains(&sample.error));
            }
        }
    }
}
