//! Registry credentials, as `docker login` stores them.

use crate::error::{Error, printable};
use crate::reference::normalise_registry;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

const CONFIG_BYTES_MAX: usize = 1 << 20;

/// Credentials by registry. Does not implement `Debug`, to keep passwords out of logs.
#[derive(Default, Clone, Serialize, Deserialize)]
pub(crate) struct Credentials(BTreeMap<String, String>);

impl Credentials {
    /// Reads the `auths` field of Docker's `config.json`. Entries without a password are skipped:
    /// Docker writes them for credentials stored in a credential helper.
    pub(crate) fn from_docker_config(json: &str) -> Result<Self, Error> {
        let json = json.trim_start_matches('\u{feff}');
        if json.len() > CONFIG_BYTES_MAX {
            let why = format!("it has more than {CONFIG_BYTES_MAX} bytes");
            return Err(Error::DockerConfig(why));
        }
        if json.trim().is_empty() {
            return Ok(Self::default());
        }
        // Untyped, because serde's type errors quote the value, which could be a password.
        let config: Value =
            serde_json::from_str(json).map_err(|error| Error::DockerConfig(error.to_string()))?;
        let entries = config.get("auths").and_then(Value::as_object);
        let mut logins = BTreeMap::new();
        for (key, entry) in entries.into_iter().flatten() {
            let field = |name| entry.get(name)?.as_str().filter(|text| !text.is_empty());
            let login = match (field("auth"), field("username"), field("password")) {
                (Some(auth), ..) => BASE64_STANDARD.decode(auth).unwrap_or_default(),
                (None, Some(user), Some(password)) => format!("{user}:{password}").into(),
                _ => continue,
            };
            if !login.contains(&b':') {
                let why = format!(
                    "`auth` of {} is not USER:PASSWORD in base64",
                    printable(key)
                );
                return Err(Error::DockerConfig(why));
            }
            // A key can be a URL, like the key for Docker Hub. A plain host takes precedence.
            let address = key.split_once("://").map_or(key.as_str(), |(_, rest)| rest);
            let registry = normalise_registry(address.split('/').next().unwrap_or_default());
            if *key == registry || !logins.contains_key(&registry) {
                logins.insert(registry, format!("Basic {}", BASE64_STANDARD.encode(login)));
            }
        }
        Ok(Self(logins))
    }

    /// Forgets the logins of all other registries.
    pub(crate) fn retain(&mut self, registry: &str) {
        self.0.retain(|name, _| name == registry);
    }

    /// The value of the `Authorization` header for basic authentication.
    pub(crate) fn basic(&self, registry: &str) -> Option<&str> {
        self.0.get(registry).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn logins_are_found_under_every_form_of_key() {
        let json = "\u{feff}{\"credsStore\": \"pass\",\r\n".to_owned()
            + r#""auths": {
                "https://index.docker.io/v1/": {"auth": "YTpi"},
                "example.org": {"auth": "YTpj"},
                "https://example.org": {"auth": "YTpk"},
                "example.org:5000": {"username": "a", "password": "e"},
                "helper.example.org": {}
            }}"#;
        let credentials = Credentials::from_docker_config(&json).unwrap();
        assert_eq!(credentials.basic("docker.io"), Some("Basic YTpi"));
        assert_eq!(credentials.basic("example.org"), Some("Basic YTpj"));
        assert_eq!(credentials.basic("example.org:5000"), Some("Basic YTpl"));
        assert_eq!(credentials.basic("helper.example.org"), None);
        assert!(Credentials::from_docker_config("\n").unwrap().0.is_empty());
    }

    proptest! {
        #[test]
        fn invalid_config_is_refused_without_quoting_it(rest in "[ -~]{0,20}") {
            let json = format!(r#"{{"auths": {{"example.org": {{"auth": "secret!{rest}"}}}}}}"#);
            let error = Credentials::from_docker_config(&json).err().unwrap();
            prop_assert!(!error.to_string().contains("secret"));
        }
    }
}
