//! `clock accept`, and the findings about clocks that have jumped.

use crate::QUERY_TIMEOUT;
use crate::safety::{Finding, Kind, Level};
use console::report::{Answer, CommandError, done, duration, format_date};
use console::{Console, ReadOnlyConsole, optional_with_timeout};
use protocol::message;
use protocol::message::Message;
use protocol::metadata::{CLOCK_TOLERANCE_MS, ClockReport, request};
use serde_json::json;

/// How long a clock jump is still reported after its correction, in milliseconds.
const JUMP_REPORT_MS: u64 = 24 * 3_600_000;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Accept the time of a clock that has jumped.
    ///
    /// See docs/operations/node.md#wrong-clock.
    #[command(add = command_syntax::admin("node clock accept --downtime"))]
    Accept {
        /// The node was off for that long, so objects have aged.
        #[arg(long)]
        downtime: bool,
    },
}

/// `clock accept`.
pub(crate) async fn accept(console: &Console, is_downtime: bool) -> Answer {
    let clocks = console.change(request::AcceptClock { is_downtime }).await?;
    let (_, own) = clocks.first().ok_or(CommandError::Mismatch("metadata"))?;
    let (now, jump) = (format_date(own.clock_ms), difference(own));
    let sentence = match (own.is_steady(), own.clock_ms > own.expected_ms, is_downtime) {
        (true, _, _) => format!("The clock shows the expected time, {now}. Nothing changed."),
        (_, false, _) => format!("Set the time back by {jump}, to {now}."),
        (_, true, true) => format!("The time is {now}. Objects have aged by {jump}."),
        (_, true, false) => {
            format!("The time is {now}. Objects have not aged by the jump of {jump}.")
        }
    };
    let fields = json!({"time_ms": own.clock_ms, "expected_ms": own.expected_ms, "changed": !own.is_steady()});
    done(sentence, fields)
}

/// The findings about the clocks of all nodes. Empty if metadata is unavailable.
pub(crate) async fn findings(console: &ReadOnlyConsole) -> Vec<Finding> {
    let clocks = optional_with_timeout(QUERY_TIMEOUT, console.read(request::Clocks)).await;
    assess(&clocks.unwrap_or_default())
}

fn difference(clock: &ClockReport) -> Message {
    duration(clock.clock_ms.abs_diff(clock.expected_ms))
}

/// Returns the findings about `clocks`, whose first entry is this node.
fn assess(clocks: &[(String, ClockReport)]) -> Vec<Finding> {
    let Some((own_name, own)) = clocks.first() else {
        return Vec::new();
    };
    let finding = |(name, clock): &(String, ClockReport)| {
        let skew_ms = clock.clock_ms.abs_diff(own.clock_ms);
        let (message, remedy) = if !clock.is_steady() {
            jump(name, clock)
        } else if own.is_steady() && skew_ms > CLOCK_TOLERANCE_MS {
            let skew = duration(skew_ms);
            (
                message!(
                    "clocks-differ",
                    "The clocks of {own_name} and {name} differ by {skew}. Expiry uses the earlier one.",
                    own_name,
                    name,
                    skew
                ),
                message!("clocks-differ-advice", "Set the clock that is wrong."),
            )
        } else {
            return past_jump(name, clock);
        };
        Some(Finding {
            kind: Kind::new("clock").with("node", name),
            level: Level::Note,
            subject: format!("clock of {name}"),
            message,
            remedy,
        })
    };
    clocks.iter().filter_map(finding).collect()
}

/// The problem and the advice for a clock that does not show the expected time.
fn jump(name: &str, clock: &ClockReport) -> (Message, Message) {
    let (shown, offset) = (format_date(clock.clock_ms), difference(clock));
    let is_ahead = clock.clock_ms > clock.expected_ms;
    let direction = if is_ahead {
        message!("ahead-of", "ahead of")
    } else {
        message!("behind", "behind")
    };
    let fact = message!(
        "clock-jump",
        "The clock of {name} shows {shown}, {offset} {direction} the expected time.",
        name,
        shown,
        offset,
        direction
    );
    if clock.is_confirmed {
        let message = message!(
            "clock-outvoted",
            "{fact} The store uses the time of the other nodes.",
            fact
        );
        return (
            message,
            message!("clock-outvoted-advice", "Set the clock of {name}.", name),
        );
    }
    let message = message!(
        "clock-unconfirmed",
        "{fact} Objects, snapshots and retentions expire by the earlier time.",
        fact
    );
    let remedy = match is_ahead && clock.may_be_downtime {
        true => message!(
            "accept-downtime",
            "If the clock is wrong, set it. If {name} was switched off for {offset}, run `trousseau node clock accept --downtime` there: lifecycle rules then delete what has expired meanwhile. If the clock was wrong before, run `trousseau node clock accept`.",
            name,
            offset
        ),
        false => message!(
            "accept-clock",
            "If the clock is wrong, set it. If it is right, run `trousseau node clock accept` on {name}.",
            name
        ),
    };
    (message, remedy)
}

fn past_jump(name: &str, clock: &ClockReport) -> Option<Finding> {
    let is_recent = |until_ms: &u64| clock.expected_ms.abs_diff(*until_ms) < JUMP_REPORT_MS;
    let until = format_date(clock.wrong_until_ms.filter(is_recent)?);
    Some(Finding {
        kind: Kind::new("clock-corrected").with("node", name),
        level: Level::Note,
        subject: String::new(),
        message: message!(
            "clock-corrected",
            "The clock of {name} was wrong until {until}. Objects that were written meanwhile may show a wrong time.",
            name,
            until
        ),
        remedy: Message::default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;
    const DAY: u64 = 24 * 3_600_000;

    fn clock(clock_ms: u64, expected_ms: u64) -> ClockReport {
        ClockReport {
            clock_ms,
            expected_ms,
            is_confirmed: false,
            unconfirmed_since_ms: None,
            may_be_downtime: false,
            wrong_until_ms: None,
            gaps: Vec::new(),
        }
    }

    #[test]
    fn each_wrong_clock_is_reported_with_its_remedy() {
        let check = |other: ClockReport, expected: &[&str]| {
            let found = assess(&[("n1".into(), clock(NOW, NOW)), ("n2".into(), other)]);
            let text: String = found
                .iter()
                .map(|one| one.message.to_string() + &one.remedy)
                .collect();
            assert_eq!(found.is_empty(), expected.is_empty(), "{text}");
            assert!(expected.iter().all(|part| text.contains(part)), "{text}");
        };
        check(clock(NOW + 1_000, NOW), &[]);
        check(
            clock(NOW - 9 * DAY, NOW),
            &["9 d behind", "clock accept` on n2"],
        );
        check(
            clock(NOW + 3 * DAY, NOW + 3 * DAY),
            &["n1 and n2 differ by 3 d"],
        );
        let mut off = clock(NOW, NOW - 30 * DAY);
        off.may_be_downtime = true;
        check(off.clone(), &["30 d ahead", "clock accept --downtime"]);
        off.is_confirmed = true;
        check(off, &["time of the other nodes"]);
        let mut returned = clock(NOW, NOW);
        returned.wrong_until_ms = Some(NOW - 1_000);
        check(returned.clone(), &["n2 was wrong until"]);
        returned.wrong_until_ms = Some(NOW - 2 * DAY);
        check(returned, &[]);
    }
}
