//! Duck DNS. A subdomain has one A, one AAAA and one TXT record, which all names below it share.
//!
//! Source: <https://www.duckdns.org/spec.jsp>

use crate::endpoint::{Endpoint, first_of_each_family};
use http::{Method, StatusCode};
use std::net::IpAddr;

pub(crate) struct DuckDns {
    pub(crate) endpoint: Endpoint,
    pub(crate) token: String,
}

impl DuckDns {
    /// Sets the first address of each family. Without any, the provider uses the source address.
    /// If one family has no address, its old record stays, because the API can only clear both at
    /// once.
    pub(crate) async fn set_addresses(
        &self,
        zone: &str,
        domain: &str,
        addresses: &[IpAddr],
    ) -> Result<(), String> {
        let [v4, v6] = first_of_each_family(addresses);
        let parameters = [
            v4.map(|v4| format!("&ip={v4}")),
            v6.map(|v6| format!("&ipv6={v6}")),
        ];
        let parameters: String = parameters.into_iter().flatten().collect();
        self.update(zone, domain, &parameters).await
    }

    pub(crate) async fn set_text(
        &self,
        zone: &str,
        domain: &str,
        text: Option<&str>,
    ) -> Result<(), String> {
        let parameters = match text {
            Some(text) => format!("&txt={text}"),
            // Without a `txt`, `clear` deletes the addresses.
            None => "&txt=removed&clear=true".into(),
        };
        self.update(zone, domain, &parameters).await
    }

    async fn update(&self, zone: &str, domain: &str, parameters: &str) -> Result<(), String> {
        let below = domain.strip_suffix(&format!(".{zone}"));
        let subdomain = below.and_then(|below| below.rsplit('.').next());
        let subdomain =
            subdomain.ok_or_else(|| format!("{domain} is not a subdomain of {zone}"))?;
        let query = format!("domains={subdomain}&token={}{parameters}", self.token);
        let (target, mut session) = (self.endpoint.with_query(&query), self.endpoint.session());
        let response = session.send(Method::GET, &target, &[], "").await?;
        match (response.status, response.text().trim()) {
            (StatusCode::OK, "OK") => Ok(()),
            (_, "KO") => Err(format!(
                "it rejected the credentials: `token` is wrong, or {subdomain} does not belong to its account"
            )),
            // An error page can quote the URL, which contains the token.
            (status, _) => Err(format!("unexpected response with HTTP {status}")),
        }
    }
}
