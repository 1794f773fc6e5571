//! Names, paths, sizes and durations, in Compose file syntax.

use crate::error::{Outcome, invalid, needs_host_access};
use crate::host_paths::is_host_path;

/// The maximum length of a DNS label, which is below the kernel's limit for a host name.
pub(crate) const HOST_NAME_BYTES_MAX: usize = 63;
/// The maximum length of aliases and of the names of volumes, configs and secrets.
pub(crate) const NAME_BYTES_MAX: usize = 200;
const PATH_BYTES_MAX: usize = 1024;

/// A name that is safe as a file name, and as a field in `/etc/hosts`.
pub(crate) fn name(text: &str, bytes_max: usize) -> Outcome<String> {
    let is_valid = text.len() <= bytes_max
        && text.starts_with(|c| c != '.' && c != '-')
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    is_valid.then(|| text.to_owned()).ok_or_else(|| {
        invalid(format!(
            "`{text}` is not a valid name: use 1 to {bytes_max} letters, digits, `_`, `.` and `-`, \
             and no `.` or `-` at the start"
        ))
    })
}

/// A path below the directory of the Compose file, without `.` and empty components.
pub(crate) fn project_path(text: &str) -> Outcome<String> {
    if is_host_path(text) {
        return Err(needs_host_access(format!(
            "`{text}` is a path of the host; use a path below the directory of the Compose file"
        )));
    }
    normalised(text)
}

/// An absolute path in a container, other than its root.
pub(crate) fn target_path(text: &str) -> Outcome<String> {
    if !text.starts_with('/') || text.split('/').any(|part| part == "..") {
        let message = format!("the target `{text}` must be an absolute path without `..`");
        return Err(invalid(message));
    }
    Ok(format!("/{}", normalised(text)?))
}

pub(crate) fn normalised(text: &str) -> Outcome<String> {
    if text.len() > PATH_BYTES_MAX || text.contains(char::is_control) {
        let message =
            format!("a path has at most {PATH_BYTES_MAX} bytes, and no control characters");
        return Err(invalid(message));
    }
    let parts = text.split('/').filter(|part| !matches!(*part, "" | "."));
    match parts.collect::<Vec<_>>().join("/") {
        path if path.is_empty() => Err(invalid(format!(
            "`{text}` is the whole directory; name a file or a directory in it"
        ))),
        path => Ok(path),
    }
}

pub(crate) fn number<T: std::str::FromStr>(text: &str) -> Outcome<T> {
    let number = text.parse();
    number.map_err(|_| invalid(format!("`{text}` is not a valid number")))
}

/// A size such as `512m` or `1.5GB`. `None` for 0, which selects the default.
pub(crate) fn bytes(text: &str) -> Outcome<Option<u64>> {
    let error = || invalid(format!("`{text}` is not a size such as 512m"));
    let (amount, unit) = split_amount(text).ok_or_else(error)?;
    let shift = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "ki" | "kib" => 10,
        "m" | "mb" | "mi" | "mib" => 20,
        "g" | "gb" | "gi" | "gib" => 30,
        "t" | "tb" | "ti" | "tib" => 40,
        _ => return Err(error()),
    };
    let bytes = to_integer(amount * (1u64 << shift) as f64).ok_or_else(error)?;
    Ok((bytes > 0).then_some(bytes))
}

/// A duration such as `1m30s`.
pub(crate) fn milliseconds(text: &str) -> Outcome<u64> {
    let error = || invalid(format!("`{text}` is not a duration such as 1m30s"));
    let (mut rest, mut sum) = (text, 0.0);
    loop {
        let (amount, tail) = split_amount(rest).ok_or_else(error)?;
        rest = tail.trim_start_matches(char::is_alphabetic);
        let unit_ms = match tail.strip_suffix(rest) {
            Some("") if text == "0" => 0.0,
            Some("ns") => 1e-6,
            Some("us" | "µs") => 1e-3,
            Some("ms") => 1.0,
            Some("s") => 1e3,
            Some("m") => 60e3,
            Some("h") => 3600e3,
            _ => return Err(error()),
        };
        sum += amount * unit_ms;
        if rest.is_empty() {
            return to_integer(sum).ok_or_else(error);
        }
    }
}

fn split_amount(text: &str) -> Option<(f64, &str)> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    Some((text.strip_suffix(rest)?.parse().ok()?, rest))
}

/// Rounds to an integer. The upper bound prevents precision loss and overflow in sums.
fn to_integer(amount: f64) -> Option<u64> {
    (amount < 1e15).then(|| amount.round() as u64)
}
