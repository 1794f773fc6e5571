//! Parses the parameters and the credentials of a request (RFC 6749, RFC 6750).

use base64::prelude::{BASE64_STANDARD, Engine};
use percent_encoding::percent_decode_str;
use protocol::identity::REQUEST_BYTES_MAX;
use std::collections::BTreeMap;

pub(crate) struct Form(BTreeMap<String, String>);

impl Form {
    /// `None` if it is too long, or a parameter has two values. An empty value counts as absent.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut values = BTreeMap::<String, String>::new();
        let bytes = Some(bytes).filter(|bytes| bytes.len() <= REQUEST_BYTES_MAX)?;
        for (name, value) in form_urlencoded::parse(bytes).filter(|pair| !pair.1.is_empty()) {
            let earlier = values.insert(name.into(), value.to_string());
            if earlier.is_some_and(|earlier| earlier != value) {
                return None;
            }
        }
        Some(Self(values))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Empty if the parameter is absent.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// The client's ID, and its secret, which may be empty.
    pub(crate) fn client(&self, authorization: &str) -> Option<(String, String)> {
        let Some(basic) = credentials(authorization, "basic") else {
            let secret = self.text("client_secret");
            return Some((self.get("client_id")?.into(), secret.into()));
        };
        let pair = String::from_utf8(BASE64_STANDARD.decode(basic).ok()?).ok()?;
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let (id, secret) = pair.split_once(':')?;
        Some((decode(id), decode(secret)))
    }
}

/// The rest of an `Authorization` header with this scheme.
pub(crate) fn credentials<'a>(authorization: &'a str, scheme: &str) -> Option<&'a str> {
    let (found, rest) = authorization.split_once(' ')?;
    found.eq_ignore_ascii_case(scheme).then_some(rest.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_authenticates_in_the_header_or_in_the_body() {
        let encoded = format!("BASIC {}", BASE64_STANDARD.encode("a%2Db:c"));
        for (body, header, expected) in [
            ("client_id=a&client_secret=b%2B", "", Some(("a", "b+"))),
            ("client_id=a&client_id=a", "", Some(("a", ""))),
            ("client_id=a&client_id=b", "", None),
            ("", &encoded, Some(("a-b", "c"))),
            ("client_id=a", "Basic !", None),
        ] {
            let found = Form::parse(body.as_bytes()).and_then(|form| form.client(header));
            assert_eq!(found, expected.map(|(id, key)| (id.into(), key.into())));
        }
    }
}
