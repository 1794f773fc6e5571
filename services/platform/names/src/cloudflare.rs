//! Cloudflare's API v4. One batch applies all changes in a transaction.
//!
//! Source: <https://developers.cloudflare.com/api/resources/dns/subresources/records/>

use crate::api::{RecordSet, encode_query_name, parse};
use crate::endpoint::{Endpoint, Session};
use http::Method;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;

/// The lowest TTL outside of Enterprise plans.
const TTL_S: u32 = 60;

pub(crate) struct Cloudflare {
    pub(crate) endpoint: Endpoint,
    pub(crate) token: String,
}

#[derive(Deserialize)]
struct Envelope<T> {
    success: bool,
    result: T,
}

#[derive(Deserialize)]
struct Zone {
    id: String,
}

#[derive(Deserialize)]
struct Record {
    id: String,
    content: String,
    #[serde(default)]
    proxied: bool,
}

impl Cloudflare {
    pub(crate) async fn set(&self, zone: &str, sets: &[RecordSet]) -> Result<(), String> {
        let session = &mut self.endpoint.session();
        let path = format!("/zones?name={zone}");
        let zones: Vec<Zone> = self.call(session, Method::GET, &path, "").await?;
        let unknown = || format!("`token` has no access to a zone named {zone}; check `zone`");
        let records = format!(
            "/zones/{}/dns_records",
            zones.first().ok_or_else(unknown)?.id
        );
        let (mut deletes, mut posts) = (Vec::new(), Vec::new());
        for set in sets {
            let path = format!(
                "{records}?type={}&name={}",
                set.kind,
                encode_query_name(&set.name)
            );
            let existing: Vec<Record> = self.call(session, Method::GET, &path, "").await?;
            // A proxied name resolves to Cloudflare, whatever its record contains.
            let (proxied, direct): (Vec<_>, Vec<_>) =
                existing.into_iter().partition(|one| one.proxied);
            let direct = direct.into_iter().map(|one| (one.id, one.content));
            let (missing, mut stale) = set.changes(direct.collect());
            stale.extend(proxied.into_iter().map(|one| one.id));
            deletes.extend(stale.iter().map(|id| json!({"id": id})));
            posts.extend(missing.iter().map(
                |value| json!({"type": set.kind, "name": set.name, "content": value, "ttl": TTL_S}),
            ));
        }
        if deletes.is_empty() && posts.is_empty() {
            return Ok(());
        }
        let batch = json!({"deletes": deletes, "posts": posts}).to_string();
        let path = format!("{records}/batch");
        let _: IgnoredAny = self.call(session, Method::POST, &path, &batch).await?;
        Ok(())
    }

    async fn call<T: DeserializeOwned>(
        &self,
        session: &mut Session<'_>,
        method: Method,
        path: &str,
        body: &str,
    ) -> Result<T, String> {
        let authorization = format!("Bearer {}", self.token);
        let headers = [("authorization", authorization.as_str())];
        let target = self.endpoint.with_path(path);
        let response = session.send(method, &target, &headers, body).await?;
        let Envelope { success, result } = parse(&response, &[&self.token])?;
        success.then_some(result).ok_or("the request failed".into())
    }
}
