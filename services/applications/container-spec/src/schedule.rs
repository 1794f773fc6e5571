//! The times at which a job runs, in UTC.

use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;
use time::OffsetDateTime;

const MINUTE_MS: u64 = 60_000;
const MONTHS: &str = "jan feb mar apr may jun jul aug sep oct nov dec";
const WEEKDAYS: &str = "sun mon tue wed thu fri sat";

/// When a job runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Schedule {
    /// At each multiple of this many milliseconds since 1970, so that no restart delays it.
    Every(NonZeroU64),
    /// The five fields of crontab(5) as bit sets, and whether one of the two days suffices.
    Cron([u64; 5], bool),
}

impl Schedule {
    /// Parses the five fields of crontab(5), or a name such as `@daily`.
    pub fn parse_cron(text: &str) -> Option<Self> {
        let text = match text {
            "@hourly" => "0 * * * *",
            "@daily" => "0 0 * * *",
            "@weekly" => "0 0 * * 0",
            "@monthly" => "0 0 1 * *",
            "@yearly" => "0 0 1 1 *",
            fields => fields,
        };
        let fields = Vec::from_iter(text.split_whitespace());
        let [minute, hour, day, month, weekday] = fields.try_into().ok()?;
        let weekdays = parse_field(weekday, 0, 7, WEEKDAYS)?;
        let sets = [
            parse_field(minute, 0, 59, "")?,
            parse_field(hour, 0, 23, "")?,
            parse_field(day, 1, 31, "")?,
            parse_field(month, 1, 12, MONTHS)?,
            weekdays | weekdays >> 7, // 7 is Sunday, too
        ];
        Some(Self::Cron(
            sets,
            !day.starts_with('*') && !weekday.starts_with('*'),
        ))
    }

    /// The first time after `now_ms` at which the job may be due. Both count from 1970.
    pub fn next_tick_ms(self, now_ms: u64) -> u64 {
        let period_ms = match self {
            Self::Every(ms) => ms.get(),
            Self::Cron(..) => MINUTE_MS,
        };
        (now_ms / period_ms + 1).saturating_mul(period_ms)
    }

    /// Whether the job is due at a result of [`Schedule::next_tick_ms`].
    pub fn is_due(self, tick_ms: u64) -> bool {
        let Self::Cron([minutes, hours, days, months, weekdays], is_either_day) = self else {
            return true;
        };
        let Ok(at) = OffsetDateTime::from_unix_timestamp((tick_ms / 1_000).cast_signed()) else {
            return false;
        };
        let has = |set: u64, value: u8| set >> value & 1 == 1;
        let is_day = has(days, at.day());
        let is_weekday = has(weekdays, at.weekday().number_days_from_sunday());
        has(minutes, at.minute())
            && has(hours, at.hour())
            && has(months, at.month().into())
            && if is_either_day {
                is_day || is_weekday
            } else {
                is_day && is_weekday
            }
    }
}

/// `names` stand for the values from `min` on.
fn parse_field(text: &str, min: usize, max: usize, names: &str) -> Option<u64> {
    let value = |word: &str| {
        let mut names = names.split_whitespace();
        let named = names.position(|name| name.eq_ignore_ascii_case(word));
        named.map(|at| min + at).or(word.parse().ok())
    };
    let mut set = 0;
    for part in text.split(',') {
        let (range, step) = part.split_once('/').unwrap_or((part, "1"));
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => (value(first)?, value(last)?),
            None if range == "*" => (min, max),
            None => (value(part)?, value(part)?),
        };
        let step = step
            .parse()
            .ok()
            .filter(|step| (1..=max + 1).contains(step))?;
        [min, first, last, max].is_sorted().then_some(())?;
        (first..=last).step_by(step).for_each(|one| set |= 1 << one);
    }
    Some(set)
}

#[cfg(test)]
mod tests {
    use super::*;
    use time::macros::datetime;

    #[test]
    fn next_run_is_that_of_cron() {
        let friday = datetime!(2027-01-01 10:07:30 UTC);
        for (text, expected) in [
            ("* * * * *", datetime!(2027-01-01 10:08 UTC)),
            ("*/5 * * * *", datetime!(2027-01-01 10:10 UTC)),
            ("7,9 1-9/4 * * *", datetime!(2027-01-02 01:07 UTC)),
            ("0 3 * * 7", datetime!(2027-01-03 03:00 UTC)),
            ("0 0 15 * Mon", datetime!(2027-01-04 00:00 UTC)),
            ("0 0 */2 * mon", datetime!(2027-01-11 00:00 UTC)),
            ("0 0 31 feb-mar *", datetime!(2027-03-31 00:00 UTC)),
            ("@monthly", datetime!(2027-02-01 00:00 UTC)),
        ] {
            let schedule = Schedule::parse_cron(text).unwrap();
            let mut at_ms = schedule.next_tick_ms(friday.unix_timestamp() as u64 * 1_000);
            while !schedule.is_due(at_ms) {
                at_ms = schedule.next_tick_ms(at_ms);
            }
            assert_eq!(at_ms, expected.unix_timestamp() as u64 * 1_000, "{text}");
        }
    }

    #[test]
    fn invalid_fields_are_refused() {
        for minute in ["", "60", "5-1", "*/0", "*/90", "5/2", "1,", "mon", "* *"] {
            assert_eq!(Schedule::parse_cron(&format!("{minute} * * * *")), None);
        }
    }
}
