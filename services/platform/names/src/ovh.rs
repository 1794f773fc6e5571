//! OVHcloud's API 1.0. Each record needs its own requests, and a refresh publishes the changes.
//!
//! Sources: <https://docs.ovhcloud.com/en/guides/manage-and-operate/api/first-steps>, and
//! `/domain/zone` in <https://eu.api.ovh.com/console/>

use crate::api::{RecordSet, encode_query_name, parse};
use crate::endpoint::{Endpoint, Session};
use http::Method;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;

const TTL_S: u32 = 60;
/// The maximum number of records of one name and type. Each costs a request.
const RECORDS_MAX: usize = 100;

pub(crate) struct Ovh {
    endpoint: Endpoint,
    keys: Keys,
}

struct Keys {
    application: String,
    secret: String,
    consumer: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    field_type: String,
    sub_domain: Option<String>,
    target: String,
}

/// The signed requests of one change to a zone.
struct Zone<'a> {
    ovh: &'a Ovh,
    name: &'a str,
    session: Session<'a>,
    /// The provider's clock minus this node's. A signature is valid only near the provider's time.
    clock_offset_s: i64,
}

impl Ovh {
    /// `login` is `APPLICATION_KEY:APPLICATION_SECRET:CONSUMER_KEY`.
    pub(crate) fn new(endpoint: Endpoint, login: &str) -> Option<Self> {
        let keys = Keys::parse(login)?;
        Some(Self { endpoint, keys })
    }

    pub(crate) async fn set(&self, zone: &str, sets: &[RecordSet]) -> Result<(), String> {
        let mut session = self.endpoint.session();
        let target = self.endpoint.with_path("/auth/time");
        let time: i64 = parse(&session.send(Method::GET, &target, &[], "").await?, &[])?;
        let mut zone = Zone {
            ovh: self,
            name: zone,
            session,
            clock_offset_s: time.saturating_sub(now_s()),
        };
        let mut stale = Vec::new();
        for set in sets {
            stale.extend(zone.create_missing(set).await?);
        }
        // Deletions come last, so that a failure leaves no name without an address.
        for id in stale {
            let path = format!("record/{id}");
            let _: IgnoredAny = zone.call(Method::DELETE, &path, "").await?;
        }
        // Refresh even if nothing changed: an earlier attempt may have failed before this step.
        let _: IgnoredAny = zone.call(Method::POST, "refresh", "").await?;
        Ok(())
    }
}

impl Zone<'_> {
    /// Creates the missing records. Returns the ids of existing records that are not in the set.
    async fn create_missing(&mut self, set: &RecordSet) -> Result<Vec<u64>, String> {
        let name = set.name_in(self.name)?;
        let path = format!(
            "record?fieldType={}&subDomain={}",
            set.kind,
            encode_query_name(name)
        );
        let ids: Vec<u64> = self.call(Method::GET, &path, "").await?;
        if ids.len() > RECORDS_MAX {
            return Err(format!("{} has more than {RECORDS_MAX} records", set.name));
        }
        let mut existing = Vec::new();
        for id in ids {
            let record: Record = self.call(Method::GET, &format!("record/{id}"), "").await?;
            // The filters are SQL patterns, so they can match other records.
            let has_name = record
                .sub_domain
                .is_some_and(|one| one.eq_ignore_ascii_case(name));
            if has_name && record.field_type == set.kind {
                existing.push((id, record.target));
            }
        }
        let (missing, stale) = set.changes(existing);
        for value in missing {
            let record =
                json!({"fieldType": set.kind, "subDomain": name, "target": value, "ttl": TTL_S});
            let _: IgnoredAny = self
                .call(Method::POST, "record", &record.to_string())
                .await?;
        }
        Ok(stale)
    }

    async fn call<T: DeserializeOwned>(
        &mut self,
        method: Method,
        path: &str,
        body: &str,
    ) -> Result<T, String> {
        let Ovh { endpoint, keys } = self.ovh;
        let target = endpoint.with_path(&format!("/domain/zone/{}/{path}", self.name));
        let url = format!("https://{}{target}", endpoint.host());
        let time = now_s().saturating_add(self.clock_offset_s).to_string();
        let signature = keys.sign(&method, &url, body, &time);
        let headers = [
            ("x-ovh-application", keys.application.as_str()),
            ("x-ovh-consumer", &keys.consumer),
            ("x-ovh-timestamp", &time),
            ("x-ovh-signature", &signature),
        ];
        let response = self.session.send(method, &target, &headers, body).await?;
        parse(&response, &[&keys.secret, &keys.consumer])
    }
}

impl Keys {
    fn parse(login: &str) -> Option<Self> {
        let (application, rest) = login.split_once(':')?;
        let (secret, consumer) = rest.split_once(':')?;
        Some(Self {
            application: application.into(),
            secret: secret.into(),
            consumer: consumer.into(),
        })
    }

    fn sign(&self, method: &Method, url: &str, body: &str, time: &str) -> String {
        let signed = format!(
            "{}+{}+{method}+{url}+{body}+{time}",
            self.secret, self.consumer
        );
        let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, signed.as_bytes());
        format!("$1${}", hex::encode(hash))
    }
}

fn now_s() -> i64 {
    (runtime::unix_ms() / 1_000).cast_signed()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn signature_matches_a_known_value() {
        let keys =
            Keys::parse("a:EXEgWIz07P0HYwtQDs7cNIqCiQaWSuHF:MtSwSrPpNjqfVSmJhLbPyr2i45lSwPU1");
        let url = "https://eu.api.ovh.com/1.0/domains/";
        assert_eq!(
            keys.unwrap().sign(&Method::GET, url, "", "1366560945"),
            "$1$d3705e8afb27a0d2970a322b96550abfc67bb798"
        );
    }
}
