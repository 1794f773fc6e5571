//! The value of a scalar without quotes, which Docker Compose reads by type and then prints.

use super::Value;

pub(super) fn resolve(text: &str) -> Value {
    Value::Text(match text {
        "" | "~" | "null" | "Null" | "NULL" => return Value::Null,
        "True" | "TRUE" | "False" | "FALSE" => text.to_ascii_lowercase(),
        _ => number(text).unwrap_or_else(|| text.to_owned()),
    })
}

/// The normal form of a number; `None` if `text` stays as it is.
fn number(text: &str) -> Option<String> {
    let bare = text.replace('_', "").to_ascii_lowercase();
    let digits = bare.trim_prefix(['+', '-']);
    if text.starts_with('_') || !digits.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    let (radix, digits) = match digits.split_at_checked(2) {
        Some(("0x", rest)) => (16, rest),
        Some(("0o", rest)) => (8, rest),
        Some(("0b", rest)) => (2, rest),
        _ if digits.contains(['.', 'e']) => return float(&bare),
        // Docker Compose turns the umask 022 into 18. Installed applications have it as written.
        Some(_) if digits.starts_with('0') => return None,
        _ => (10, digits),
    };
    let sign = if bare.starts_with('-') { "-" } else { "" };
    let magnitude = u64::from_str_radix(digits, radix).ok()?;
    (!digits.starts_with('+')).then(|| format!("{sign}{magnitude}"))
}

/// The shortest form, as Go's `%g` prints it.
fn float(text: &str) -> Option<String> {
    let number: f64 = text.parse().ok()?;
    // Infinity has no exponent, so a commit id such as 12e4567 stays a string.
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e')?;
    Some(match exponent.parse::<i32>().ok()? {
        -4..6 => number.to_string(),
        exponent => format!("{mantissa}e{exponent:+03}"),
    })
}
