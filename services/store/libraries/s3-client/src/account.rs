//! A store's endpoint and credentials, from the standard environment variables.

use crate::{Failure, Result};
use http::{HeaderValue, Uri};

/// The header with the session token. It must be signed.
pub(crate) const SESSION_TOKEN: &str = "x-amz-security-token";

/// An S3 endpoint and an access key for it.
#[derive(Clone, PartialEq, Eq)]
pub struct Account {
    /// The scheme and host, without a trailing slash.
    pub endpoint: String,
    /// The region for which requests are signed.
    pub region: String,
    /// The id of the access key.
    pub access_key: String,
    /// Its secret.
    pub secret_key: String,
    /// The session token of temporary credentials.
    pub session_token: Option<String>,
}

impl Account {
    /// Reads the settings that `variable` returns. `subject` prefixes the error for a missing
    /// variable.
    pub fn with(subject: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        let setting = |name: &str| variable(name).filter(|value| !value.is_empty());
        let required_setting = |name: &str| {
            setting(name)
                .ok_or_else(|| Failure(format!("{subject}: the variable {name} is not set")))
        };
        let region = setting("AWS_REGION").or_else(|| setting("AWS_DEFAULT_REGION"));
        let region = region.unwrap_or_else(|| "us-east-1".into());
        let endpoint = setting("AWS_ENDPOINT_URL_S3").or_else(|| setting("AWS_ENDPOINT_URL"));
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let endpoint = endpoint.trim_end_matches('/');
        let is_valid = host_of(endpoint)
            .is_some_and(|host| !host.is_empty() && !host.contains(['/', '@', '?', '#']));
        if !is_valid || endpoint.parse::<Uri>().is_err() {
            return Err(Failure(format!(
                "the endpoint {endpoint:?} is not a URL such as https://s3.example.org"
            )));
        }
        Ok(Self {
            endpoint: endpoint.into(),
            access_key: required_setting("AWS_ACCESS_KEY_ID")?,
            secret_key: required_setting("AWS_SECRET_ACCESS_KEY")?,
            session_token: setting("AWS_SESSION_TOKEN"),
            region,
        })
    }

    /// The value of the header [`SESSION_TOKEN`], if the credentials are temporary.
    pub(crate) fn session_token_header(&self) -> Result<Option<HeaderValue>> {
        let value = self.session_token.as_deref().map(HeaderValue::from_str);
        let invalid = |_| Failure("AWS_SESSION_TOKEN contains an invalid character".into());
        value.transpose().map_err(invalid)
    }

    /// The value of the `Host` header.
    pub fn host(&self) -> &str {
        host_of(&self.endpoint).unwrap_or_default()
    }

    /// Whether connections use TLS.
    pub fn is_secure(&self) -> bool {
        self.endpoint.starts_with("https://")
    }

    /// `HOST:PORT`.
    pub fn address(&self) -> String {
        let host = self.host();
        match (host.contains(':') && !host.ends_with(']'), self.is_secure()) {
            (true, _) => host.into(),
            (false, true) => format!("{host}:443"),
            (false, false) => format!("{host}:80"),
        }
    }
}

fn host_of(endpoint: &str) -> Option<&str> {
    endpoint
        .strip_prefix("https://")
        .or_else(|| endpoint.strip_prefix("http://"))
}
