//! Parses human-readable sizes and durations.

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
