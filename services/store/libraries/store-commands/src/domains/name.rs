//! Parses a domain as people type or paste it.

use s3_wire::hosts::is_public;
use s3_wire::names::validate_bucket_name;

/// The longest domain in bytes: it becomes an alias of a bucket.
const DOMAIN_BYTES_MAX: usize = 63;

/// Returns the domain in lower case, without a scheme, port, path or final dot.
pub(super) fn parse(text: &str) -> Result<String, String> {
    let text = text.trim();
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let with_port = authority.rsplit_once(':');
    let with_port = with_port.filter(|(_, port)| port.parse::<u16>().is_ok());
    let host = with_port.map_or(authority, |(host, _)| host);
    let domain = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        !label.is_empty() && label.trim_matches('-') == label && label.bytes().all(is_allowed)
    };
    Err(if domain.starts_with("*.") {
        "wildcards are not supported; add each name".into()
    } else if !domain.is_ascii() || domain.starts_with("xn--") {
        "write a domain with accents in Punycode, and put a label such as www in front of it".into()
    } else if !domain.split('.').all(is_label) || !is_public(&domain) {
        "expected a public domain name, such as www.example.net".into()
    } else if domain.len() > DOMAIN_BYTES_MAX {
        format!("the domain of a site can have at most {DOMAIN_BYTES_MAX} characters")
    } else if stored_sites::split_preview_name(&domain).is_some() {
        "this name has the form of a site's preview".into()
    } else if let Err(error) = validate_bucket_name(&domain) {
        error.to_string()
    } else {
        return Ok(domain);
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn other_spellings_give_the_same_domain() {
        for text in [
            "www.example.net",
            " WWW.Example.NET. ",
            "https://www.example.net/",
            "HTTP://www.example.net.:8080/a/b.html?c=d#e",
            "www.example.net/about",
        ] {
            assert_eq!(parse(text).as_deref(), Ok("www.example.net"), "{text}");
        }
    }

    #[test]
    fn names_that_cannot_be_served_are_refused() {
        let long = format!("{}.net", "a".repeat(60));
        for (text, expected) in [
            ("", "public domain"),
            ("blog", "public domain"),
            ("nas.local", "public domain"),
            ("203.0.113.7", "public domain"),
            ("[2001:db8::1]", "public domain"),
            ("a..net", "public domain"),
            ("a.-b.net", "public domain"),
            ("ana@example.net", "public domain"),
            ("*.example.net", "wildcards"),
            ("café.example", "Punycode"),
            (long.as_str(), "63"),
        ] {
            assert!(
                parse(text).is_err_and(|why| why.contains(expected)),
                "{text}"
            );
        }
    }

    proptest! {
        #[test]
        fn every_result_is_a_canonical_alias(text in "(https?://)?[a-bA.:/é0 -]{0,12}(\\.net)?") {
            if let Ok(domain) = parse(&text) {
                prop_assert!(validate_bucket_name(&domain).is_ok());
                prop_assert_eq!(parse(&domain), Ok(domain.clone()));
            }
        }
    }
}
