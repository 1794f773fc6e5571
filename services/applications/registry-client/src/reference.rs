//! Image references: `[HOST[:PORT]/]PATH[:TAG][@DIGEST]`, with Docker's defaults.

use crate::error::{Error, printable};
use crate::manifest::Digest;
use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

pub(crate) const DOCKER_HUB: &str = "docker.io";
/// The maximum length of a registry name, and of a repository name.
const NAME_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;

/// The normalised name of an image: `postgres` is `docker.io/library/postgres:latest`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// `HOST` or `HOST:PORT`.
    pub(crate) registry: String,
    pub(crate) repository: String,
    /// Absent only if there is a digest.
    pub(crate) tag: Option<String>,
    /// Takes precedence over the tag.
    pub(crate) digest: Option<Digest>,
}

impl Reference {
    /// The `HOST` or `HOST:PORT` of the registry's API.
    pub fn server(&self) -> &str {
        match self.registry.as_str() {
            DOCKER_HUB => "registry-1.docker.io",
            other => other,
        }
    }

    /// The last component of the path: `app` for `example.org/team/app:1`.
    pub fn short_name(&self) -> &str {
        self.repository.rsplit('/').next().unwrap_or_default()
    }
}

impl FromStr for Reference {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        parse(text).map_err(|why| Error::Reference {
            text: printable(text),
            why,
        })
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}/{}", self.registry, self.repository)?;
        self.tag.iter().try_for_each(|tag| write!(to, ":{tag}"))?;
        self.digest.iter().try_for_each(|one| write!(to, "@{one}"))
    }
}

/// Maps a registry's aliases to its canonical name.
pub(crate) fn normalise_registry(host: &str) -> String {
    match host.to_ascii_lowercase().as_str() {
        "index.docker.io" | "registry-1.docker.io" => DOCKER_HUB.into(),
        other => other.into(),
    }
}

fn parse(text: &str) -> Result<Reference, &'static str> {
    if text.contains("://") {
        return Err("write it without a scheme such as https://");
    }
    let (name, digest) = split(text, '@');
    let digest =
        digest.map(|one| Digest::parse(one).ok_or("a digest is sha256: and 64 hex digits"));
    let (registry, rest) = match name.split_once('/') {
        Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => (host, rest),
        _ => (DOCKER_HUB, name),
    };
    let registry = normalise_registry(registry);
    let (path, tag) = split(rest, ':');
    let repository = match registry == DOCKER_HUB && !path.contains('/') {
        true => format!("library/{path}"),
        false => path.into(),
    };
    if registry.len().max(repository.len()) > NAME_BYTES_MAX {
        return Err("the name is too long");
    }
    if !is_registry(&registry) {
        return Err("a registry is HOST or HOST:PORT");
    }
    if !repository.split('/').all(is_path_component) {
        return Err("a name has lowercase letters and digits, separated by '.', '_', '-' or '/'");
    }
    if !tag.is_none_or(is_tag) {
        return Err(
            "a tag has 1 to 128 letters, digits or '_', and after the first also '.' or '-'",
        );
    }
    Ok(Reference {
        registry,
        repository,
        tag: tag.or(digest.is_none().then_some("latest")).map(Into::into),
        digest: digest.transpose()?,
    })
}

fn split(text: &str, separator: char) -> (&str, Option<&str>) {
    let parts = text.split_once(separator);
    parts.map_or((text, None), |(first, second)| (first, Some(second)))
}

fn is_registry(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some(parts) if !text.ends_with(']') => parts,
        _ => (text, "443"),
    };
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        !label.is_empty() && label.bytes().all(is_allowed)
    };
    let is_host = match host.strip_circumfix('[', ']') {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => host.split('.').all(is_label),
    };
    is_host && !port.starts_with(['+', '0']) && port.parse::<u16>().is_ok()
}

fn is_path_component(text: &str) -> bool {
    let is_plain = |one: char| one.is_ascii_lowercase() || one.is_ascii_digit();
    let is_separator = |run: &str| matches!(run, "." | "_" | "__") || run.chars().all(|c| c == '-');
    text.starts_with(is_plain) && text.ends_with(is_plain) && text.split(is_plain).all(is_separator)
}

fn is_tag(text: &str) -> bool {
    let is_word = |one: char| one.is_ascii_alphanumeric() || one == '_';
    let is_allowed = |one: char| is_word(one) || one == '.' || one == '-';
    text.len() <= TAG_BYTES_MAX && text.starts_with(is_word) && text.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn references_use_docker_defaults() {
        let check = |text: &str, normalised: &str, short_name| {
            let digest = format!("sha256:{}", "0f".repeat(32));
            let reference: Reference = text.replace('#', &digest).parse().unwrap();
            assert_eq!(reference.to_string(), normalised.replace('#', &digest));
            assert_eq!(reference.short_name(), short_name);
        };
        check("postgres", "docker.io/library/postgres:latest", "postgres");
        check("postgres:16", "docker.io/library/postgres:16", "postgres");
        check("index.docker.io/a:V_1.0", "docker.io/library/a:V_1.0", "a");
        check("team/a__b--c", "docker.io/team/a__b--c:latest", "a__b--c");
        check("localhost/app", "localhost/app:latest", "app");
        check(
            "localhost:80",
            "docker.io/library/localhost:80",
            "localhost",
        );
        check("[::1]:5000/app:1", "[::1]:5000/app:1", "app");
        check("Example.org/a/b/c@#", "example.org/a/b/c@#", "c");
        check("host:5000/app:1@#", "host:5000/app:1@#", "app");
    }

    #[test]
    fn invalid_references_are_refused_with_the_reason() {
        for (text, why) in [
            ("", "lowercase"),
            ("Postgres", "lowercase"),
            ("example.org/a/../b", "lowercase"),
            ("example.org/a?b", "lowercase"),
            ("app:", "a tag"),
            ("app:-1", "a tag"),
            ("app@sha256:12", "a digest"),
            ("./app", "a registry"),
            ("host:65536/app", "a registry"),
            ("https://example.org/app", "scheme"),
            ("a".repeat(256).as_str(), "too long"),
        ] {
            let error = text.parse::<Reference>().unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    proptest! {
        #[test]
        fn accepted_reference_is_stable_and_safe_in_a_url(
            text in r"([a-bA.:1\[\]-]{1,6}/)?[a-c1._/-]{1,6}(:[aA1._-]{0,3})?|\PC{0,20}",
        ) {
            if let Ok(reference) = text.parse::<Reference>() {
                prop_assert_eq!(&reference.to_string().parse::<Reference>().unwrap(), &reference);
                let url: http::Uri = format!("https://{reference}").parse().unwrap();
                prop_assert_eq!(url.authority().unwrap().as_str(), reference.registry);
                prop_assert!(url.query().is_none());
                // A tag such as `a..` is valid, and is not a path traversal.
                prop_assert!(url.path().split(['/', ':']).all(|part| part != ".."));
            }
        }
    }
}
