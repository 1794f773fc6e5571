//! The dyndns2 protocol: one GET sets the addresses of one name.
//!
//! Sources: <https://help.dyn.com/remote-access-api/perform-update/>,
//! <https://help.dyn.com/return-codes/>

use crate::endpoint::{Endpoint, first_of_each_family};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::Method;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// The pause after the provider has reported a problem of its own.
const PAUSE: Duration = Duration::from_secs(30 * 60);

pub(crate) struct Dyndns {
    endpoint: Endpoint,
    authorization: String,
    ipv6_parameter: String,
    refusals: RefCell<Refusals>,
}

impl Dyndns {
    /// `login` is `USER:PASSWORD`.
    pub(crate) fn new(endpoint: Endpoint, login: &str, ipv6_parameter: String) -> Self {
        Self {
            endpoint,
            authorization: format!("Basic {}", BASE64_STANDARD.encode(login)),
            ipv6_parameter,
            refusals: RefCell::default(),
        }
    }

    /// Whether the provider has forbidden further updates of this domain.
    pub(crate) fn has_stopped(&self, domain: &str) -> bool {
        self.refusals.borrow().fatal(domain).is_some()
    }

    /// Sets the first address of each family. Without any, the provider uses the source address.
    pub(crate) async fn set(&self, domain: &str, addresses: &[IpAddr]) -> Result<(), String> {
        self.refusals.borrow().check(domain, Instant::now())?;
        let addresses = address_parameters(addresses, &self.ipv6_parameter);
        let target = self
            .endpoint
            .with_query(&format!("hostname={domain}{addresses}"));
        let headers = [("authorization", self.authorization.as_str())];
        let mut session = self.endpoint.session();
        let response = session.send(Method::GET, &target, &headers, "").await?;
        let (status, body) = (response.status.as_u16(), response.text());
        let mut refusals = self.refusals.borrow_mut();
        refusals.record(domain, status, &body, Instant::now())
    }
}

/// The address parameters of the query string. Only some providers accept a list in `myip`, but all
/// ignore unknown parameters.
fn address_parameters(addresses: &[IpAddr], ipv6_parameter: &str) -> String {
    match first_of_each_family(addresses) {
        [None, None] => String::new(),
        [Some(only), None] | [None, Some(only)] => format!("&myip={only}"),
        [Some(v4), Some(v6)] if ipv6_parameter == "myip" => format!("&myip={v4},{v6}"),
        [Some(v4), Some(v6)] => format!("&myip={v4}&{ipv6_parameter}={v6}"),
    }
}

/// The responses that forbid further updates. Providers block clients that repeat a refused update,
/// so a fatal response stays in effect until the operator restarts this service.
#[derive(Default)]
struct Refusals {
    account: Option<String>,
    /// At most one entry for each configured domain.
    domains: BTreeMap<String, String>,
    paused: Option<(Instant, String)>,
}

impl Refusals {
    fn fatal(&self, domain: &str) -> Option<&String> {
        self.account.as_ref().or(self.domains.get(domain))
    }

    /// Whether an update may be sent.
    fn check(&self, domain: &str, now: Instant) -> Result<(), String> {
        if let Some(why) = self.fatal(domain) {
            return Err(format!("updates have stopped: {why}"));
        }
        match &self.paused {
            Some((until, why)) if now < *until => Err(format!(
                "it is unavailable ({why}); updates pause for {} minutes",
                PAUSE.as_secs() / 60
            )),
            _ => Ok(()),
        }
    }

    /// Interprets the response to an update.
    fn record(
        &mut self,
        domain: &str,
        status: u16,
        body: &str,
        now: Instant,
    ) -> Result<(), String> {
        let mut words = body.split_whitespace();
        let (code, address) = (words.next().unwrap_or_default(), words.next());
        let mut stop_domain = |why| drop(self.domains.insert(domain.into(), why));
        match (status, code, address) {
            // `good 127.0.0.1` means that the update was ignored.
            (_, "badagent", _) | (200, "good", Some("127.0.0.1")) => {
                self.account = Some("it does not accept this client (badagent)".into());
            }
            (200, "good" | "nochg", _) => return Ok(()),
            (_, "abuse", _) => stop_domain(format!("it has blocked {domain} (abuse)")),
            (_, "nohost" | "notfqdn" | "!yours", _) => {
                stop_domain(format!("{domain} does not belong to the account ({code})"));
            }
            (_, "numhost", _) => stop_domain(format!("{domain} has several records (numhost)")),
            (_, "!donator" | "badsys", _) => {
                self.account = Some(format!(
                    "the account may not use an option in `url` ({code})"
                ));
            }
            (401, ..) | (_, "badauth", _) => {
                self.account = Some("authentication failed; check `user` and `password`".into());
            }
            (_, "911" | "dnserr", _) => self.paused = Some((now + PAUSE, code.into())),
            (429, ..) => self.paused = Some((now + PAUSE, "HTTP 429".into())),
            _ => {
                let code: String = code.chars().take(40).collect();
                return Err(format!("unexpected response: HTTP {status}, {code:?}"));
            }
        }
        self.check(domain, now)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn each_family_has_its_own_parameter() {
        let check = |addresses: &[&str], parameter, expected: &str| {
            let addresses = Vec::from_iter(addresses.iter().map(|one| one.parse().unwrap()));
            assert_eq!(address_parameters(&addresses, parameter), expected);
        };
        let all = ["2a01::1", "9.9.0.2", "9.9.0.3"];
        check(&all, "myipv6", "&myip=9.9.0.2&myipv6=2a01::1");
        check(&all, "myip", "&myip=9.9.0.2,2a01::1");
        check(&["9.9.0.2"], "myipv6", "&myip=9.9.0.2");
        check(&["2a01::1"], "myipv6", "&myip=2a01::1");
        check(&[], "myipv6", "");
    }

    #[test]
    fn refusal_stops_or_pauses_updates() {
        // `expected`: whether updates are allowed for the same domain now, another domain now, and
        // the same domain after the pause.
        let check = |status, body: &str, expected: [bool; 3]| {
            let (mut refusals, now) = (Refusals::default(), Instant::now());
            assert!(refusals.record("a", status, body, now).is_err(), "{body}");
            let next = [("a", now), ("b", now), ("a", now + PAUSE)];
            let allowed = next.map(|(domain, at)| refusals.check(domain, at).is_ok());
            assert_eq!(allowed, expected, "{body}");
        };
        for body in ["badauth", "badagent", "!donator", "good 127.0.0.1"] {
            check(200, body, [false; 3]);
        }
        check(401, "", [false; 3]);
        for body in ["abuse\n", "nohost", "notfqdn", "numhost"] {
            check(200, body, [false, true, false]);
        }
        for (status, body) in [(200, "911"), (500, "dnserr"), (429, "")] {
            check(status, body, [false, false, true]);
        }
        check(502, "<html>", [true; 3]);
    }

    proptest! {
        #[test]
        fn only_good_and_nochg_succeed(status in 199_u16..202, body in "(good|nochg|abuse)?[ \n]?(?s:.){0,200}") {
            match Refusals::default().record("a", status, &body, Instant::now()) {
                Ok(()) => prop_assert!(status == 200 && (body.contains("good") || body.contains("nochg"))),
                Err(why) => prop_assert!(why.len() < 500 && !why.contains(char::is_control)),
            }
        }
    }
}
