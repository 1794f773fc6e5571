//! The date formats of S3: ISO 8601 with milliseconds in XML, HTTP dates in headers, and
//! `x-amz-date`. All times are UTC, counted from 1970.
//!
//! `time` does the calendar arithmetic. Its parser is not used, because it refuses leap seconds and
//! accepts a sign before the year.

use time::macros::format_description;
use time::{Date, Month, UtcDateTime};

/// The number of seconds in a day.
pub const DAY_S: u64 = 86_400;

/// The latest timestamp with a four-digit year, in milliseconds.
const MS_MAX: u64 = 253_402_300_799_999;
const DAYS: [&str; 7] = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"];
const DAYS_LONG: [&str; 7] = [
    "Sunday",
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
];
const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];

/// Formats a date for access log lines, log object keys and messages.
pub struct LogDate(UtcDateTime);

impl LogDate {
    /// Converts a Unix timestamp.
    pub fn of(unix_s: u64) -> Self {
        Self(date_time(unix_s))
    }

    /// `2009-10-12`, with this separator.
    pub fn day(&self, separator: &str) -> String {
        let (year, month, day) = self.0.to_calendar_date();
        format!("{year}{separator}{:02}{separator}{day:02}", u8::from(month))
    }

    /// `2009-10-12-17-50-30`.
    pub fn in_key(&self) -> String {
        let format = format_description!("[year]-[month]-[day]-[hour]-[minute]-[second]");
        self.0.format(format).unwrap_or_default()
    }

    /// `12/Oct/2009:17:50:30 +0000`.
    pub fn in_line(&self) -> String {
        let format =
            format_description!("[day]/[month repr:short]/[year]:[hour]:[minute]:[second] +0000");
        self.0.format(format).unwrap_or_default()
    }
}

/// Appends `2009-10-12T17:50:30.000Z`, the format of all dates in S3's XML.
pub fn write_iso8601(out: &mut String, unix_ms: u64) {
    let unix_ms = unix_ms.min(MS_MAX);
    let time = date_time(unix_ms / 1000);
    let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.as_hms());
    // The formatter of `time` takes 130 ns instead of 40, which would add 6 % to the CPU time of a
    // listing of 1,000 objects.
    let mut text = *b"0000-00-00T00:00:00.000Z";
    let fields = [
        (u64::from(year.unsigned_abs()), 0..4),
        (u8::from(month).into(), 5..7),
        (day.into(), 8..10),
        (hour.into(), 11..13),
        (minute.into(), 14..16),
        (second.into(), 17..19),
        (unix_ms % 1000, 20..23),
    ];
    for (mut value, range) in fields {
        for digit in text.get_mut(range).unwrap_or_default().iter_mut().rev() {
            *digit = b'0' + u8::try_from(value % 10).unwrap_or(0);
            value /= 10;
        }
    }
    out.push_str(std::str::from_utf8(&text).unwrap_or_default());
}

/// `2009-10-12T17:50:30.000Z`.
pub fn iso8601(unix_ms: u64) -> String {
    let mut out = String::with_capacity(24);
    write_iso8601(&mut out, unix_ms);
    out
}

/// `Mon, 12 Oct 2009 17:50:00 GMT`, the format of all dates in HTTP headers (IMF-fixdate, RFC 9110,
/// section 5.6.7).
pub fn http_date(unix_s: u64) -> String {
    let format = format_description!(
        "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
    );
    date_time(unix_s).format(format).unwrap_or_default()
}

/// `20130524T000000Z`, the format of `x-amz-date`. Its first eight characters are the date in the
/// credential scope.
pub fn amz_date(unix_s: u64) -> String {
    let format = format_description!("[year][month][day]T[hour][minute][second]Z");
    date_time(unix_s).format(format).unwrap_or_default()
}

/// Parses `20130524T000000Z` strictly. `None` for anything else.
pub fn parse_amz_date(text: &str) -> Option<u64> {
    let mut cursor = Cursor(text);
    let (year, month, day) = (cursor.digits(4)?, cursor.digits(2)?, cursor.digits(2)?);
    cursor.literal("T")?;
    let clock = [cursor.digits(2)?, cursor.digits(2)?, cursor.digits(2)?];
    cursor.literal("Z")?;
    cursor.end()?;
    unix_seconds(year, month, day, clock)
}

/// Parses `2009-10-12T17:50:30Z`, or the same with an offset such as `+02:00`. The seconds are
/// optional, and their fractions are dropped.
pub fn parse_iso8601(text: &str) -> Option<u64> {
    let mut cursor = Cursor(text);
    let year = cursor.digits(4)?;
    cursor.literal("-")?;
    let month = cursor.digits(2)?;
    cursor.literal("-")?;
    let day = cursor.digits(2)?;
    cursor.one_of(&["T", "t"])?;
    let hour = cursor.digits(2)?;
    cursor.literal(":")?;
    let (minute, mut second) = (cursor.digits(2)?, 0);
    if cursor.literal(":").is_some() {
        second = cursor.digits(2)?;
        if cursor.literal(".").is_some() {
            cursor.digits(1)?;
            cursor.0 = cursor.0.trim_start_matches(|c: char| c.is_ascii_digit());
        }
    }
    let offset_s = cursor.zone(&["Z", "z"])?;
    unix_seconds(year, month, day, [hour, minute, second])?.checked_add_signed(-offset_s)
}

/// Like [`parse_iso8601`], but also accepts a date without a time, which means midnight.
pub(crate) fn parse_date_or_time(text: &str) -> Option<u64> {
    parse_iso8601(text).or_else(|| parse_iso8601(&format!("{text}T00:00:00Z")))
}

/// Parses an HTTP date in any of the three formats that RFC 9110 requires. The day's name is not
/// checked against the date.
pub fn parse_http_date(text: &str) -> Option<u64> {
    imf_fixdate(text)
        .or_else(|| rfc850_date(text))
        .or_else(|| asctime_date(text))
}

/// `Sun, 06 Nov 1994 08:49:37 GMT`. Clients such as s3cmd write the zone as an offset (RFC 5322).
fn imf_fixdate(text: &str) -> Option<u64> {
    let mut cursor = Cursor(text);
    cursor.one_of(&DAYS)?;
    cursor.literal(", ")?;
    let day = cursor.digits(2)?;
    cursor.literal(" ")?;
    let month = cursor.one_of(&MONTHS)? + 1;
    cursor.literal(" ")?;
    let year = cursor.digits(4)?;
    cursor.literal(" ")?;
    let clock = cursor.clock()?;
    cursor.literal(" ")?;
    let offset_s = cursor.zone(&["GMT", "UTC"])?;
    unix_seconds(year, month, day, clock)?.checked_add_signed(-offset_s)
}

/// `Sunday, 06-Nov-94 08:49:37 GMT`. Two-digit years below 70 mean 20xx, because no date here is
/// before 1970.
fn rfc850_date(text: &str) -> Option<u64> {
    let mut cursor = Cursor(text);
    cursor.one_of(&DAYS_LONG)?;
    cursor.literal(", ")?;
    let day = cursor.digits(2)?;
    cursor.literal("-")?;
    let month = cursor.one_of(&MONTHS)? + 1;
    cursor.literal("-")?;
    let year = cursor.digits(2)?;
    let year = if year < 70 { 2000 + year } else { 1900 + year };
    cursor.literal(" ")?;
    let clock = cursor.clock()?;
    cursor.literal(" GMT")?;
    cursor.end()?;
    unix_seconds(year, month, day, clock)
}

/// `Sun Nov  6 08:49:37 1994`.
fn asctime_date(text: &str) -> Option<u64> {
    let mut cursor = Cursor(text);
    cursor.one_of(&DAYS)?;
    cursor.literal(" ")?;
    let month = cursor.one_of(&MONTHS)? + 1;
    cursor.literal(" ")?;
    let day = if cursor.literal(" ").is_some() {
        cursor.digits(1)?
    } else {
        cursor.digits(2)?
    };
    cursor.literal(" ")?;
    let clock = cursor.clock()?;
    cursor.literal(" ")?;
    let year = cursor.digits(4)?;
    cursor.end()?;
    unix_seconds(year, month, day, clock)
}

/// Clamps times to the end of the year 9999.
fn date_time(unix_s: u64) -> UtcDateTime {
    UtcDateTime::from_unix_timestamp(unix_s.min(MS_MAX / 1000).cast_signed())
        .unwrap_or(UtcDateTime::MAX)
}

/// `None` if a field is out of range or the year is before 1970.
fn unix_seconds(year: u64, month: u64, day: u64, [hour, minute, second]: [u64; 3]) -> Option<u64> {
    let month = Month::try_from(u8::try_from(month).ok()?).ok()?;
    let date = Date::from_calendar_date(year.try_into().ok()?, month, day.try_into().ok()?).ok()?;
    let midnight = u64::try_from(date.midnight().as_utc().unix_timestamp()).ok()?;
    // A leap second has the number 60; it counts as the first second of the next minute.
    (hour < 24 && minute < 60 && second <= 60)
        .then(|| midnight + hour * 3_600 + minute * 60 + second)
}

/// The unread part of a date.
struct Cursor<'a>(&'a str);

impl Cursor<'_> {
    fn digits(&mut self, count: usize) -> Option<u64> {
        let (head, rest) = self.0.split_at_checked(count)?;
        if !head.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        self.0 = rest;
        head.parse().ok()
    }

    fn literal(&mut self, text: &str) -> Option<()> {
        self.0 = self.0.strip_prefix(text)?;
        Some(())
    }

    fn one_of(&mut self, names: &[&str]) -> Option<u64> {
        let index = names.iter().position(|name| self.0.starts_with(name))?;
        self.literal(names.get(index)?)?;
        u64::try_from(index).ok()
    }

    fn clock(&mut self) -> Option<[u64; 3]> {
        let hour = self.digits(2)?;
        self.literal(":")?;
        let minute = self.digits(2)?;
        self.literal(":")?;
        Some([hour, minute, self.digits(2)?])
    }

    /// Reads the rest as a name of UTC, or as `+02:00`, `+0200` or `+02`. Returns the offset in
    /// seconds.
    fn zone(&mut self, utc_names: &[&str]) -> Option<i64> {
        if utc_names.contains(&self.0) {
            return Some(0);
        }
        let sign = if self.one_of(&["+", "-"])? == 0 {
            1
        } else {
            -1
        };
        let (hours, mut minutes) = (self.digits(2)?, 0);
        if self.end().is_none() {
            self.literal(":");
            minutes = self.digits(2)?;
        }
        self.end()?;
        (hours < 24 && minutes < 60).then(|| sign * (hours * 3_600 + minutes * 60).cast_signed())
    }

    fn end(&self) -> Option<()> {
        self.0.is_empty().then_some(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a test that fails may panic"
    )]
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn examples_from_the_standards_are_parsed_and_formatted() {
        assert_eq!(
            parse_http_date("Sun, 06 Nov 1994 08:49:37 GMT"),
            Some(784_111_777)
        );
        assert_eq!(
            parse_http_date("Sunday, 06-Nov-94 08:49:37 GMT"),
            Some(784_111_777)
        );
        assert_eq!(
            parse_http_date("Sun Nov  6 08:49:37 1994"),
            Some(784_111_777)
        );
        assert_eq!(http_date(784_111_777), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(parse_amz_date("20130524T000000Z"), Some(1_369_353_600));
        assert_eq!(amz_date(1_369_353_600), "20130524T000000Z");
        assert_eq!(iso8601(1_255_369_830_007), "2009-10-12T17:50:30.007Z");
        assert_eq!(
            parse_iso8601("2009-10-12T17:50:30.007Z"),
            Some(1_255_369_830)
        );
        assert_eq!(parse_iso8601("2009-10-12T17:50:30Z"), Some(1_255_369_830));
    }

    #[test]
    fn offsets_are_converted_to_utc() {
        for text in [
            "2009-10-12T19:50:00+02:00",
            "2009-10-12T19:50:00.123456789+0200",
            "2009-10-12T19:50+02",
            "2009-10-12T14:20:00-03:30",
            "2009-10-13T07:50:00+14:00",
            "2009-10-12t17:50:00z",
        ] {
            assert_eq!(parse_iso8601(text), Some(1_255_369_800), "{text}");
        }
        for zone in [
            "", "+2", "+24:00", "+02:60", "+02:", "+02:00Z", "Z+02:00", " 02:00",
        ] {
            assert_eq!(
                parse_iso8601(&format!("2009-10-12T17:50:00{zone}")),
                None,
                "{zone}"
            );
        }
        assert_eq!(parse_iso8601("1970-01-01T00:00:00+02:00"), None);
        for text in [
            "Sun, 06 Nov 1994 08:49:37 +0000",
            "Sun, 06 Nov 1994 09:49:37 +0100",
        ] {
            assert_eq!(parse_http_date(text), Some(784_111_777), "{text}");
        }
    }

    #[test]
    fn leap_days_and_leap_seconds_are_accepted() {
        assert_eq!(parse_amz_date("20000229T000000Z"), Some(951_782_400));
        assert_eq!(parse_amz_date("21000229T000000Z"), None);
        assert_eq!(parse_iso8601("2016-12-31T23:59:60Z"), Some(1_483_228_800));
    }

    #[test]
    fn impossible_dates_are_none() {
        for text in [
            "20130229T000000Z",
            "20131301T000000Z",
            "20130524T240000Z",
            "20130524T000000",
            "20130524T000000Z ",
            "19691231T235959Z",
            "2013-05-24T00:00:00Z",
            "",
            "20130524T0000é0Z",
        ] {
            assert_eq!(parse_amz_date(text), None, "{text}");
        }
        assert_eq!(parse_iso8601("2009-10-12T17:50:30.Z"), None);
        assert_eq!(parse_http_date("Sun, 06 Nov 1994 08:49:37 CET"), None);
    }

    proptest! {
        #[test]
        fn dates_agree_with_the_time_crate(ms in 0..MS_MAX) {
            let moment = time::OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000).unwrap();
            let format = time::macros::format_description!(
                "[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z"
            );
            prop_assert_eq!(iso8601(ms), moment.format(&format).unwrap());
            prop_assert_eq!(parse_iso8601(&iso8601(ms)), Some(ms / 1000));
            prop_assert_eq!(parse_http_date(&http_date(ms / 1000)), Some(ms / 1000));
            prop_assert_eq!(parse_amz_date(&amz_date(ms / 1000)), Some(ms / 1000));
        }

        #[test]
        fn no_text_makes_the_parsers_panic(text in any::<String>()) {
            let _ = (parse_amz_date(&text), parse_http_date(&text), parse_iso8601(&text));
        }

        #[test]
        fn any_number_is_written_without_panic(ms in any::<u64>()) {
            prop_assert_eq!(iso8601(ms).len(), 24);
            prop_assert_eq!(http_date(ms).len(), 29);
        }
    }
}
