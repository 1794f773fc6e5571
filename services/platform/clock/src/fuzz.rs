//! Entry points for the fuzzer: untrusted responses from time servers.

use crate::sntp::{
    Correction, Instant, MESSAGE_BYTES, Response, Sample, TIME_MAX, TIME_MIN, correction,
    majority_offset, parse_response, request,
};

/// The cookie of the request, which responses echo.
const COOKIE: u64 = 7;
const SECOND: Instant = 1_000_000_000;
const SENT: Instant = 1_800_000_000 * SECOND;
const RECEIVED: Instant = SENT + SECOND / 100;

/// Evaluates a sequence of responses, each of [`MESSAGE_BYTES`]. Returns whether one was valid.
pub fn evaluate_answers(bytes: &[u8]) -> bool {
    let answers = bytes.chunks(MESSAGE_BYTES);
    let valid = answers.filter_map(|bytes| parse_response(bytes, COOKIE, SENT, RECEIVED));
    let times = valid.filter_map(|response| match response {
        Response::Time(sample) => Some(sample),
        Response::Refusal(_) => None,
    });
    let samples: Vec<Sample> = times.collect();
    for sample in &samples {
        assert!((0..=SECOND).contains(&sample.error), "{sample:?}");
        let theirs = (RECEIVED + sample.offset) / SECOND;
        assert!(
            (TIME_MIN - 2..=TIME_MAX + 2).contains(&theirs),
            "{sample:?}"
        );
    }
    if let Some(offset) = majority_offset(&samples) {
        let near = |one: &&Sample| (one.offset - offset).abs() <= one.error + SECOND;
        assert!(samples.iter().filter(near).count() * 2 > samples.len());
        let chosen = correction(offset, None, true);
        assert!(
            chosen != Correction::Step,
            "a single round never steps a clock that was set"
        );
    }
    !samples.is_empty()
}

/// Seed inputs: a single response, and three responses of which one has the wrong time.
pub fn seeds() -> Vec<Vec<u8>> {
    let three = [
        response(0),
        response(90_000 * SECOND),
        response(SECOND / 10),
    ];
    vec![response(SECOND), three.concat()]
}

/// The response of a server whose clock is ahead by `ahead`.
fn response(ahead: Instant) -> Vec<u8> {
    let stamp = |at: Instant| {
        const UNIX_EPOCH_S: Instant = 2_208_988_800;
        let seconds = ((at / SECOND + UNIX_EPOCH_S) as u64) << 32;
        (seconds | (((at % SECOND) << 32) / SECOND) as u64).to_be_bytes()
    };
    let mut bytes = vec![0x24, 2];
    bytes.extend_from_slice(&request(COOKIE)[2..24]);
    bytes.extend_from_slice(&COOKIE.to_be_bytes());
    bytes.extend_from_slice(&stamp(SENT + ahead + SECOND / 1_000));
    bytes.extend_from_slice(&stamp(SENT + ahead + SECOND / 500));
    bytes
}
