//! Decides whether a path needs no login.

use percent_encoding::percent_decode_str;

/// Whether the raw path of a request is one of `exempt`, or is below it for every server.
pub(super) fn contains(exempt: &[String], path: &str) -> bool {
    exempt.iter().any(|prefix| {
        let rest = path.strip_prefix(prefix.trim_end_matches('/'));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/') && is_unambiguous(rest))
    })
}

/// Some servers decode twice, split at a backslash, ignore the text after a semicolon, trim
/// spaces, or normalise the compatibility forms of dots and slashes.
fn is_unambiguous(rest: &str) -> bool {
    let is_special = |one: char| {
        one.is_control()
            || "%;\\\u{2024}\u{2025}\u{fe30}\u{fe52}\u{ff0e}\u{ff0f}\u{ff3c}".contains(one)
    };
    percent_decode_str(rest).decode_utf8().is_ok_and(|path| {
        !path.contains(is_special)
            && !path
                .split('/')
                .any(|part| part.trim_start().starts_with(".."))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn no_spelling_of_the_parent_is_exempt(
            below in "/api(/[a-z]{1,3}(%20|%C3%A9|\\.js)?){0,2}",
            parent in r"(/|%2f|%5C|\\|;|%252f)(\.|%2e|%2E|%252e|%u002e|%c0%ae|%EF%BC%8E){2}(;x|%20|%00)?(/admin)?",
        ) {
            let exempt = ["/api".to_owned()];
            assert!(contains(&exempt, &below));
            assert!(!contains(&exempt, &(below + &parent)));
        }
    }
}
