//! names: changes the DNS records of the operator's domains, by RFC 2136 ([`update`]) or by the
//! dyndns2 protocol ([`dyndns`]).
//!
//! Given: `door`, `bus` (restricted to the provider). Serves: `protocol::records`. It is a separate
//! process because the credentials usually give access to more than these records. Absent: any
//! decision about addresses.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod dyndns;
mod update;

use dyndns::Dyndns;
use outside::OutsideStream;
use protocol::bus::Accept;
use protocol::records::{Records, RecordsCall};
use runtime::{Bus, Error, Given, Serve};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use update::{Key, Update};

/// The timeout for one change.
const WITHIN: Duration = Duration::from_secs(10);

/// Takes the descriptors, and changes records until the supervisor stops the process.
///
/// # Errors
/// A grant or setting of its manifest is missing, or its supervisor or the bus has exited.
pub fn run(mut given: Given) -> Result<(), Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let (domains, hosts) = (given.words("domains")?, given.words("hosts")?);
    let (url, zone) = (given.setting("url")?, given.setting("zone")?);
    let (login, authorities) = (given.setting("login")?, given.setting("authorities")?);
    let provider = match url.as_str() {
        "" => Key::parse(&login).map(Provider::Server),
        url => Dyndns::new(url, &login, &authorities).map(Provider::Dyndns),
    };
    let provider = provider.ok_or(Error::Setting("[dns]".into(), url))?;
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        supervisor.ready("")?;
        let names = Names {
            bus,
            domains,
            hosts,
            zone,
            provider,
        };
        runtime::serve::<Records, _>(door, supervisor, Rc::new(names)).await
    })
}

enum Provider {
    Server(Key),
    Dyndns(Dyndns),
}

/// The manifest explains the settings.
struct Names {
    bus: Bus,
    domains: Vec<String>,
    hosts: Vec<String>,
    zone: String,
    provider: Provider,
}

impl Serve<Records> for Names {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        _: &(),
        call: RecordsCall,
        _: Vec<OwnedFd>,
    ) -> (Result<(), String>, Vec<OwnedFd>) {
        let changed = tokio::time::timeout(WITHIN, self.change(&call)).await;
        let changed = changed.unwrap_or(Err("no answer in time".into()));
        let changed = changed.map_err(|why| format!("the provider of the domain: {why}"));
        match (&changed, call) {
            (Err(why), _) => runtime::warn!("{why}"),
            (Ok(()), RecordsCall::Addresses { domain, addresses }) => {
                runtime::info!("{domain} leads to {addresses:?}")
            }
            (Ok(()), RecordsCall::Proof { .. }) => {}
        }
        (changed, Vec::new())
    }
}

impl Names {
    async fn change(&self, call: &RecordsCall) -> Result<(), String> {
        let (RecordsCall::Addresses { domain: name, .. } | RecordsCall::Proof { host: name, .. }) =
            call;
        let domain = self
            .domains
            .iter()
            .find(|domain| self.names_of(domain).any(|one| one == name));
        let domain = domain.ok_or(format!("{name} is not a domain of this node"))?;
        let stream = OutsideStream::connect(&self.bus, "dns-provider", "dns").await?;
        match (&self.provider, call) {
            (Provider::Dyndns(provider), RecordsCall::Addresses { addresses, .. }) => {
                provider.set(stream, domain, addresses).await
            }
            (Provider::Dyndns(_), RecordsCall::Proof { .. }) => {
                Err("dyndns2 cannot write the proof for a wildcard".into())
            }
            (Provider::Server(key), call) => {
                let signed = self
                    .update(domain, call)?
                    .sign(key, runtime::unix_ms() / 1_000)?;
                let answer = stream.ask_dns(&signed.message).await;
                signed.check(key, &answer.map_err(|error| error.to_string())?)
            }
        }
    }

    /// A domain, and the hosts directly below it.
    fn names_of<'a>(&'a self, domain: &'a String) -> impl Iterator<Item = &'a String> {
        let is_below = move |host: &&String| {
            host.split_once('.')
                .is_some_and(|(_, parent)| parent == domain)
        };
        std::iter::once(domain).chain(self.hosts.iter().filter(is_below))
    }

    fn update(&self, domain: &String, call: &RecordsCall) -> Result<Update, String> {
        let mut update = Update::new(if self.zone.is_empty() {
            domain
        } else {
            &self.zone
        })?;
        match call {
            RecordsCall::Proof { host, text } => {
                update.set_text(&format!("_acme-challenge.{host}"), text.as_deref())?
            }
            RecordsCall::Addresses { addresses, .. } if addresses.is_empty() => {
                return Err("no home knows its public address, which --open-ports or --public-address would tell".into());
            }
            RecordsCall::Addresses { addresses, .. } => {
                for name in self.names_of(domain) {
                    update.set_addresses(&format!("*.{name}"), addresses)?;
                    // The domain itself often points to another server. A host needs records of its
                    // own, because a wildcard does not cover a name with names below it.
                    if name != domain {
                        update.set_addresses(name, addresses)?;
                    }
                }
            }
        }
        Ok(update)
    }
}
