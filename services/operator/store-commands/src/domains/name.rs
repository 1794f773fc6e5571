//! Parses a domain as people type or paste it, and finds the place of its proof.

use protocol::resolver::PROOF_LABEL;
use s3_wire::hosts::is_public;
use s3_wire::names::{DOMAIN_BYTES_MAX, LABEL_BYTES_MAX, is_domain_name};

/// Returns the domain in lower case, without a scheme, port, path or final dot.
pub(super) fn parse(text: &str) -> Result<String, String> {
    let text = text.trim();
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let with_port = authority.rsplit_once(':');
    let with_port = with_port.filter(|(_, port)| port.parse::<u16>().is_ok());
    let host = with_port.map_or(authority, |(host, _)| host);
    let domain = host.trim_suffix('.').to_ascii_lowercase();
    let has_long_label = domain.split('.').any(|label| label.len() > LABEL_BYTES_MAX);
    Err(if domain.starts_with("*.") {
        "wildcards are not supported; add each name".into()
    } else if !domain.is_ascii() {
        "write a domain with accents in Punycode, which begins with xn--".into()
    } else if domain.len() > DOMAIN_BYTES_MAX || has_long_label {
        format!(
            "a domain has at most {DOMAIN_BYTES_MAX} characters, and at most {LABEL_BYTES_MAX} between two dots"
        )
    } else if !is_domain_name(&domain) || !is_public(&domain) {
        "expected a public domain name, such as www.example.net".into()
    } else if stored_sites::split_preview_name(&domain).is_some() {
        "this name has the form of a site's preview".into()
    } else {
        return Ok(domain);
    })
}

/// The domain below which the proof of `domain` is published. If DNS leaves no room for
/// [`PROOF_LABEL`], this is the nearest parent with room, whose owner also controls `domain`.
pub(super) fn proof_parent(domain: &str) -> &str {
    match domain.split_once('.') {
        Some((_, parent)) if PROOF_LABEL.len() + 1 + domain.len() > DOMAIN_BYTES_MAX => {
            proof_parent(parent)
        }
        _ => domain,
    }
}

/// The name of the TXT record with the proof of `domain`.
pub(super) fn proof_record(domain: &str) -> String {
    format!("{PROOF_LABEL}.{}", proof_parent(domain))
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
        let (long_label, long) = (format!("{}.net", "a".repeat(64)), "a.".repeat(126) + "de");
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
            (long_label.as_str(), "63"),
            (long.as_str(), "253"),
        ] {
            assert!(
                parse(text).is_err_and(|why| why.contains(expected)),
                "{text}"
            );
        }
    }

    #[test]
    fn proof_of_every_valid_domain_fits_in_dns() {
        let fits = "a.".repeat(120) + "de";
        let longest = format!("a.b.c.d.ef.{fits}");
        for domain in [&fits, &format!("a.{fits}"), &longest] {
            assert_eq!(parse(domain).as_ref(), Ok(domain));
            assert_eq!(proof_record(domain), format!("_trousseau.{fits}"));
        }
        assert_eq!((longest.len(), proof_record(&fits).len()), (253, 253));
        assert!(parse("xn--caf-dma.example").is_ok());
    }

    proptest! {
        #[test]
        fn every_result_is_a_canonical_alias(text in "(https?://)?[a-bA.:/é0 -]{0,12}(\\.net)?") {
            if let Ok(domain) = parse(&text) {
                prop_assert!(s3_wire::names::validate_name_or_alias(&domain).is_ok());
                prop_assert_eq!(parse(&domain), Ok(domain.clone()));
            }
        }
    }
}
