//! One value of `--site`.

use crate::routes::{is_service_name, service_and_port};
use serde::{Deserialize, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

const PATH_BYTES_MAX: usize = 128;

/// `NAME[/PATH][=CONTAINER|=PORT|=CONTAINER:PORT]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Site {
    /// A bucket name, which the installer checks.
    pub name: String,
    /// Empty for the whole site. Otherwise it begins with a slash, and does not end with one.
    pub path: String,
    pub(crate) service: Option<String>,
    pub(crate) port: Option<u16>,
}

impl Site {
    /// `NAME[/PATH]`.
    pub(crate) fn location(&self) -> String {
        format!("{}{}", self.name, self.path)
    }

    pub(crate) fn uses_main_port(&self) -> bool {
        self.service.is_none() && self.port.is_none()
    }
}

impl FromStr for Site {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (location, target) = text.split_once('=').unzip();
        let location = location.unwrap_or(text).trim_end_matches('/');
        let (name, path) = location.split_at(location.find('/').unwrap_or(location.len()));
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~@".contains(&byte);
        let is_segment = |one: &str| !matches!(one, "" | "." | "..") && one.bytes().all(is_plain);
        if path.len() > PATH_BYTES_MAX || !path.split('/').skip(1).all(is_segment) {
            return Err(
                "expected NAME or NAME/PATH, with up to 128 of letters, digits and -._~@/ in PATH",
            );
        }
        let (service, port) = match target {
            None => (None, None),
            Some(name) if is_service_name(name) => (Some(name.into()), None),
            Some(text) => service_and_port(text).map(|(service, port)| (service, Some(port)))?,
        };
        Ok(Self {
            name: name.to_ascii_lowercase(),
            path: path.into(),
            service,
            port,
        })
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location())?;
        match (&self.service, self.port) {
            (Some(service), Some(port)) => write!(f, "={service}:{port}"),
            (Some(service), None) => write!(f, "={service}"),
            (None, Some(port)) => write!(f, "={port}"),
            (None, None) => Ok(()),
        }
    }
}

impl TryFrom<String> for Site {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Site> for String {
    fn from(site: Site) -> Self {
        site.to_string()
    }
}

/// Whether release 0.3 can serve these sites: at most one, whole, at the main port.
pub(crate) fn fits_0_3(all: &[Site]) -> bool {
    all.len() <= 1
        && all
            .iter()
            .all(|one| one.path.is_empty() && one.uses_main_port())
}

/// The stored form. Release 0.3 reads `null` or a name. It refuses a list, so it misreads nothing.
pub(crate) fn serialize<S: Serializer>(all: &[Site], to: S) -> Result<S::Ok, S::Error> {
    match fits_0_3(all) {
        true => all.first().serialize(to),
        false => all.serialize(to),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Server;
    use serde_json::json;

    #[test]
    fn only_one_plain_site_is_stored_in_the_0_3_format() {
        for (sites, stored) in [
            ("", json!(null)),
            ("Pad/", json!("pad")),
            ("pad/API/", json!(["pad/API"])),
            ("pad=80", json!(["pad=80"])),
            (
                "pad=web box/a/b=web:81",
                json!(["pad=web", "box/a/b=web:81"]),
            ),
        ] {
            let sites = sites.split_whitespace().map(|one| one.parse().unwrap());
            let server = Server {
                sites: sites.collect(),
                ..Server::default()
            };
            let record = serde_json::to_value(&server).unwrap();
            assert_eq!(record["site"], stored);
            assert_eq!(serde_json::from_value::<Server>(record).unwrap(), server);
        }
    }

    #[test]
    fn invalid_path_or_target_is_refused() {
        for text in ["a//b", "a/../b", "a/b?c", "a=", "a=0", "a=b:", "a=:80"] {
            assert!(text.parse::<Site>().is_err(), "{text}");
        }
    }
}
