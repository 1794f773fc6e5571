//! Parses and formats human-readable sizes, and parses durations.

use crate::message;
use crate::message::Message;

const MIB: u64 = 1 << 20;

/// A prefix and its bytes.
type Unit = (&'static str, u128);
const BINARY: [Unit; 4] = [
    ("Ti", 1 << 40),
    ("Gi", 1 << 30),
    ("Mi", 1 << 20),
    ("Ki", 1 << 10),
];
const DECIMAL: [Unit; 4] = [
    ("T", 1_000_000_000_000),
    ("G", 1_000_000_000),
    ("M", 1_000_000),
    ("K", 1_000),
];

/// Parses a size: `10GiB`, `10G` (the same), `1.5TB` (powers of 1000), `4096`. `Err` explains the
/// error.
pub fn size(text: &str) -> Result<u64, String> {
    let invalid = || format!("{text:?} is not a size; examples: 10GiB, 1.5TB or 1048576");
    let is_numeric = |byte: &u8| byte.is_ascii_digit() || *byte == b'.';
    let length = text.bytes().take_while(is_numeric).count();
    let (number, unit) = text.split_at_checked(length).ok_or_else(invalid)?;
    let (whole, fraction) = match number.split_once('.') {
        Some((whole, fraction)) if !fraction.is_empty() => (whole, fraction),
        None if !number.is_empty() => (number, ""),
        _ => return Err(invalid()),
    };
    let unit: u64 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kib" => 1 << 10,
        "m" | "mib" => 1 << 20,
        "g" | "gib" => 1 << 30,
        "t" | "tib" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return Err(invalid()),
    };
    // Uses fixed-point arithmetic with three decimals. Plain bytes cannot be fractional.
    if fraction.len() > 3 || (unit == 1 && !fraction.is_empty()) {
        return Err(invalid());
    }
    let thousandths: u128 = format!("{whole}{fraction:0<3}")
        .parse()
        .map_err(|_| invalid())?;
    let bytes = thousandths.checked_mul(unit.into()).ok_or_else(invalid)? / 1_000;
    u64::try_from(bytes).map_err(|_| invalid())
}

/// Formats a measured size, rounded down, in the largest binary unit. `ui/format.js` of the web
/// console has the same formats as this module.
pub fn format_size(bytes: u64) -> Message {
    with_unit(rounded_size(bytes, BINARY))
}

/// Formats a limit. A round one keeps the unit in which it was typed: `5 GB`, `1500 MiB`.
pub fn format_limit(bytes: u64) -> Message {
    exact_size(bytes).map_or_else(|| format_size(bytes), with_unit)
}

/// Formats a measured size that stands beside its limit, in decimal units if the limit has them.
pub fn format_part(bytes: u64, limit_bytes: u64) -> Message {
    match exact_size(limit_bytes) {
        _ if bytes == limit_bytes => format_limit(bytes),
        Some((_, prefix)) if !prefix.ends_with('i') => with_unit(rounded_size(bytes, DECIMAL)),
        _ => format_size(bytes),
    }
}

/// The hundredths of the largest unit that fits, rounded down to tenths.
fn rounded_size(bytes: u64, units: [Unit; 4]) -> (u128, &'static str) {
    let bytes = u128::from(bytes);
    let largest = units.into_iter().find(|(_, unit)| bytes >= *unit);
    let (prefix, unit) = largest.unwrap_or(("", 1));
    (bytes * 10 / unit * 10, prefix)
}

fn with_unit((hundredths, prefix): (u128, &'static str)) -> Message {
    let whole = hundredths / 100;
    match format!("{:02}", hundredths % 100).trim_end_matches('0') {
        "" => message!("whole-size", "{whole} {prefix}B", whole, prefix),
        fraction => message!(
            "size",
            "{whole}.{fraction} {prefix}B",
            whole,
            fraction,
            prefix
        ),
    }
}

/// The hundredths of the largest unit that needs at most four digits and no rounding.
fn exact_size(bytes: u64) -> Option<(u128, &'static str)> {
    let ([tebi, gibi, mebi, _], [tera, giga, mega, kilo]) = (BINARY, DECIMAL);
    let units = [tebi, tera, gibi, giga, mebi, mega, kilo];
    units.into_iter().find_map(|(prefix, unit)| {
        let hundredths = (u128::from(bytes) * 100).div_ceil(unit);
        let step = match hundredths {
            ..100 | 1_000_000.. => return None,
            // Every multiple of ten bytes is an exact fraction of a kilobyte.
            ..10_000 if prefix != "K" => 1,
            _ => 100,
        };
        let is_exact = hundredths * unit / 100 == u128::from(bytes);
        (is_exact && hundredths % step == 0).then_some((hundredths, prefix))
    })
}

/// Formats a limit that is stored in whole MiB, so that `5GB` does not become `4768 MiB`.
pub fn format_mebibytes(count: impl Into<u64>) -> Message {
    let count = count.into();
    let bytes = count.saturating_mul(MIB);
    let is_round = count % 128 == 0 || count % 100 == 0;
    let steps = [50_000_000, 64_000_000].into_iter();
    let mut decimal = steps.filter_map(|step| bytes.checked_next_multiple_of(step));
    let typed = decimal.find(|one| !is_round && one / MIB == count && exact_size(*one).is_some());
    format_limit(typed.unwrap_or(bytes))
}

/// Parses a duration: `30m`, `24h`, `7d`. `None` if it is invalid, or 0.
pub fn duration_ms(text: &str) -> Option<u64> {
    let units = [("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
    units.into_iter().find_map(|(unit, ms)| {
        let number = text.strip_suffix(unit)?;
        let is_plain = number.bytes().all(|byte| byte.is_ascii_digit());
        let number: u64 = is_plain.then(|| number.parse().ok())??;
        number.checked_mul(ms).filter(|ms| *ms > 0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_shown_as_they_were_typed() {
        let parse = |text: &str| size(&text.replace(' ', "")).unwrap_or_default();
        for text in [
            "5 GB", "5 GiB", "1.5 TB", "1.25 GiB", "1500 MiB", "512 MB", "96 MiB",
        ] {
            assert_eq!(format_limit(parse(text)), text);
            assert_eq!(format_mebibytes(parse(text) / MIB), text);
        }
        for text in ["0 B", "1023 B", "1.5 KiB", "500 KB", "1.2 GiB"] {
            assert_eq!(format_limit(parse(text)), text);
        }
        assert_eq!(format_limit(5_000_000_001), "4.6 GiB");
        assert_eq!(format_limit(u64::MAX), "16777215.9 TiB");
    }

    #[test]
    fn measured_size_is_decimal_only_beside_a_decimal_limit() {
        assert_eq!(format_size(7_552_000), "7.2 MiB");
        assert_eq!(format_size(1_000), "1000 B");
        assert_eq!(format_part(7_552_000, 1 << 30), "7.2 MiB");
        assert_eq!(format_part(49_999_999, 50_000_000), "49.9 MB");
        assert_eq!(format_part(0, 50_000_000), "0 B");
        assert_eq!(format_part(1_500 * MIB, 1_500 * MIB), "1500 MiB");
    }

    #[test]
    fn sizes_parse_with_binary_and_decimal_units() {
        let check =
            |text: &str, expected: Option<u64>| assert_eq!(size(text).ok(), expected, "{text}");
        check("0", Some(0));
        check("4096", Some(4096));
        check("10GiB", Some(10 << 30));
        check("10g", Some(10 << 30));
        check("500MB", Some(500_000_000));
        check("16TiB", Some(16 << 40));
        check("1.5GB", Some(1_500_000_000));
        check("0.25kib", Some(256));
        check(".5M", Some(1 << 19));
        check("1.5G", Some(3 << 29));
        for invalid in [
            "",
            "-1",
            "GiB",
            "1.5",
            "1.G",
            "1.2.3G",
            "1.2345T",
            "1 G",
            "1X",
            "99999999999T",
            "99999999999999999999",
            "١",
        ] {
            check(invalid, None);
        }
    }
}
