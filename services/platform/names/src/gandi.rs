//! Gandi's LiveDNS API v5. One request replaces or deletes one record set.
//!
//! Source: <https://api.gandi.net/docs/livedns/>

use crate::api::{RecordSet, parse};
use crate::endpoint::Endpoint;
use http::{Method, StatusCode};
use serde::de::IgnoredAny;
use serde_json::json;

/// The lowest TTL that Gandi accepts.
const TTL_S: u32 = 300;

pub(crate) struct Gandi {
    pub(crate) endpoint: Endpoint,
    pub(crate) token: String,
}

impl Gandi {
    pub(crate) async fn set(&self, zone: &str, sets: &[RecordSet]) -> Result<(), String> {
        let mut session = self.endpoint.session();
        let authorization = format!("Bearer {}", self.token);
        let headers = [("authorization", authorization.as_str())];
        // Deletions come last, so that a failure leaves no name without an address.
        let (deleted, replaced): (Vec<_>, Vec<_>) =
            sets.iter().partition(|set| set.values.is_empty());
        for set in replaced.into_iter().chain(deleted) {
            let path = format!(
                "/domains/{zone}/records/{}/{}",
                set.name_in(zone)?,
                set.kind
            );
            let target = self.endpoint.with_path(&path);
            let records = json!({"rrset_values": set.values, "rrset_ttl": TTL_S});
            let (method, body) = match set.values.is_empty() {
                true => (Method::DELETE, String::new()),
                false => (Method::PUT, records.to_string()),
            };
            let response = session.send(method, &target, &headers, &body).await?;
            let was_absent = set.values.is_empty() && response.status == StatusCode::NOT_FOUND;
            if !was_absent {
                parse::<IgnoredAny>(&response, &[&self.token])?;
            }
        }
        Ok(())
    }
}
