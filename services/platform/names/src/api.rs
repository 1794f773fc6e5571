//! Code shared by the clients of DNS providers' REST APIs: record sets, JSON responses and error
//! messages.

use crate::endpoint::Response;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::net::IpAddr;

/// The maximum length of a provider's error message.
const MESSAGE_CHARS_MAX: usize = 200;

/// The desired records of one name and type. Without values, the records are deleted.
pub(crate) struct RecordSet {
    /// The full name, without a final dot.
    pub(crate) name: String,
    /// `A`, `AAAA` or `TXT`.
    pub(crate) kind: &'static str,
    /// As in a zone file: text is in quotes.
    pub(crate) values: Vec<String>,
}

impl RecordSet {
    /// The A and the AAAA records of a name.
    pub(crate) fn addresses(name: &str, addresses: &[IpAddr]) -> [Self; 2] {
        [("A", true), ("AAAA", false)].map(|(kind, is_ipv4)| {
            let family = addresses.iter().filter(|one| one.is_ipv4() == is_ipv4);
            Self {
                name: name.into(),
                kind,
                values: family.map(IpAddr::to_string).collect(),
            }
        })
    }

    pub(crate) fn text(name: String, text: Option<&str>) -> Self {
        let values = Vec::from_iter(text.map(|text| format!("\"{text}\"")));
        Self {
            name,
            kind: "TXT",
            values,
        }
    }

    /// The name without the zone.
    pub(crate) fn name_in(&self, zone: &str) -> Result<&str, String> {
        let name = self.name.strip_suffix(zone);
        let name = name.and_then(|name| name.strip_suffix('.'));
        name.ok_or_else(|| format!("{} is not in the zone {zone}", self.name))
    }

    /// Compares this set with the provider's records, given as (id, value) pairs. Returns the
    /// values to create, and the ids to delete.
    pub(crate) fn changes<Id>(&self, existing: Vec<(Id, String)>) -> (Vec<&String>, Vec<Id>) {
        let (mut missing, mut stale) = (Vec::from_iter(&self.values), Vec::new());
        for (id, value) in existing {
            match missing.iter().position(|one| is_same(one, &value)) {
                Some(at) => drop(missing.remove(at)),
                None => stale.push(id),
            }
        }
        (missing, stale)
    }
}

/// Providers add or remove quotes, and spell IPv6 addresses differently.
fn is_same(first: &str, second: &str) -> bool {
    match (first.parse::<IpAddr>(), second.parse::<IpAddr>()) {
        (Ok(first), Ok(second)) => first == second,
        _ => first.trim_matches('"') == second.trim_matches('"'),
    }
}

/// Encodes a name for a query. Names contain no other reserved character.
pub(crate) fn encode_query_name(name: &str) -> String {
    name.replace('*', "%2A")
}

/// Parses the JSON of a successful response. An empty body is `null`.
///
/// # Errors
/// The provider's message, without `secrets`.
pub(crate) fn parse<T: DeserializeOwned>(
    response: &Response,
    secrets: &[&str],
) -> Result<T, String> {
    let status = response.status.as_u16();
    if response.status.is_success() {
        let body = Some(&*response.body).filter(|body| !body.is_empty());
        let parsed = serde_json::from_slice(body.unwrap_or(b"null"));
        return parsed.map_err(|_| format!("unexpected response with HTTP {status}; check `url`"));
    }
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let places = ["/errors/0/message", "/errors/0/description", "/message"];
    let message = places.iter().find_map(|at| body.pointer(at)?.as_str());
    let mut message = message
        .unwrap_or("no details")
        .replace(char::is_control, " ");
    for secret in secrets {
        message = message.replace(secret, "…");
    }
    let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
    Err(match status {
        401 | 403 => format!("it rejected the credentials (HTTP {status}): {message}"),
        _ => format!("HTTP {status}: {message}"),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_differences_are_changed() {
        let addresses = ["2a01::1", "2a01::2", "9.9.0.2"].map(|one| one.parse().unwrap());
        let [_, set] = RecordSet::addresses("a", &addresses);
        let existing = [(1, "2a01:0::1"), (2, "2a01::1"), (3, "2a01::3")];
        let (missing, stale) = set.changes(existing.map(|(id, at)| (id, at.into())).into());
        assert_eq!((missing, stale), (vec![&"2a01::2".to_owned()], vec![2, 3]));
        let set = RecordSet::text("a".into(), Some("x"));
        assert_eq!(set.changes(vec![(1, "x".into())]), (vec![], vec![]));
    }

    proptest! {
        #[test]
        fn error_is_one_short_line_without_the_secret(
            status in 200_u16..600,
            text in "(sesame|(?s:.)){0,300}",
            is_json: bool,
        ) {
            let body = if is_json { serde_json::json!({"message": text}).to_string() } else { text };
            let response = Response { status: status.try_into().unwrap(), body: body.into() };
            if let Err(why) = parse::<Vec<u64>>(&response, &["sesame"]) {
                prop_assert!(why.chars().count() < 250 && !why.contains(char::is_control));
                prop_assert!(!why.contains("sesame"));
            }
        }
    }
}
