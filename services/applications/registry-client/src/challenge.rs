//! Parses the `WWW-Authenticate` header. Source: RFC 9110, 11.6.1.

use std::collections::BTreeMap;

/// The parameters of the challenge with this scheme, keyed by lowercase name; `None` if the header
/// has no such challenge.
pub(crate) fn parameters(header: &str, scheme: &str) -> Option<BTreeMap<String, String>> {
    let mut found = None;
    for item in items(header) {
        let (before, value) = item.split_once('=').unzip();
        let mut words = before.unwrap_or(&item).split_whitespace();
        let name = value.and_then(|_| words.next_back());
        // A word before the parameter's name starts the next challenge.
        match words.next() {
            Some(_) if found.is_some() => break,
            Some(word) if word.eq_ignore_ascii_case(scheme) => found = Some(BTreeMap::new()),
            _ => {}
        }
        if let (Some(found), Some(name), Some(value)) = (&mut found, name, value) {
            found.insert(name.to_ascii_lowercase(), value.trim().to_owned());
        }
    }
    found
}

/// Splits at the commas outside quotes, and removes quotes and escapes.
fn items(header: &str) -> Vec<String> {
    let (mut items, mut item, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut characters = header.chars();
    while let Some(character) = characters.next() {
        match character {
            '"' => is_quoted = !is_quoted,
            '\\' if is_quoted => item.extend(characters.next()),
            ',' if !is_quoted => items.push(std::mem::take(&mut item)),
            _ => item.push(character),
        }
    }
    items.push(item);
    items
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn quoted_value_is_read_among_other_challenges(realm in "[!-~]{0,30}") {
            let quoted = realm.replace('\\', r"\\").replace('"', "\\\"");
            let header = format!(r#"NTLM, bearer Realm="{quoted}", service = s,Basic realm=b"#);
            let expected = [("realm".into(), realm), ("service".into(), "s".into())];
            prop_assert_eq!(parameters(&header, "Bearer"), Some(expected.into()));
            prop_assert_eq!(&parameters(&header, "Basic").unwrap()["realm"], "b");
            prop_assert_eq!(parameters(&header, "Digest"), None);
        }

        #[test]
        fn header_without_the_scheme_has_no_challenge(header in r#"[a-c =,"\\é]{0,30}"#) {
            prop_assert_eq!(parameters(&header, "Bearer"), None);
        }
    }
}
