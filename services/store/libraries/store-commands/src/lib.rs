//! The operator's commands about the store: access keys, buckets, the layout, shards, and how safe
//! the data is.
//!
//! The `console` service runs them alongside the platform's commands. `status` and `metrics` add
//! the store's facts to those of the platform.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod access_keys;
mod authorization;
mod backup_times;
mod buckets;
mod certificate_status;
mod certificates;
mod clock;
mod disk;
mod explain;
mod history;
mod key_policy;
mod kms;
mod layout;
mod leaving;
mod policy_status;
mod progress;
mod prometheus;
mod publish;
mod random;
mod reach;
mod recovery;
mod requests;
mod roles;
mod router;
mod safety;
pub mod server_backups;
mod servers;
mod signed;
mod snapshots;
mod status;
#[cfg(test)]
mod tests;
mod upkeep;
mod vault;

use console::{Console, Running};
use publish::PublicAddress;
use runtime::Given;
use std::rc::Rc;

/// Runs the `console` service with the store's commands. Creates the access key from `node.toml`
/// before the node is ready, because the owner's programs already use it. If none is configured, it
/// creates a random key soon afterwards.
pub fn run(mut given: Given) -> Result<(), console::Error> {
    let (access_key, secret_key) = (given.setting("access_key")?, given.setting("secret_key")?);
    let domains = given.setting("site_domains")?;
    let web = given.setting("web")?.parse::<std::net::SocketAddr>().ok();
    let web_domain = given
        .setting("web_domain")?
        .split(',')
        .next()
        .map(str::to_owned);
    let address = PublicAddress {
        web: web.map(|address| address.port()).zip(web_domain),
        https: given.setting("https")?,
        domains: domains.split_whitespace().map(str::to_owned).collect(),
        opens_ports: given.is_set("open_ports")?,
        is_forwarded: given.is_set("public_addresses")?,
        is_public: given.is_set("public")?,
    };
    let has_https = !address.https.is_empty();
    let _ = publish::ADDRESS.set(address);
    history::open(given.descriptor("history").ok());
    console::run(given, answer, async |console: &Rc<Console>| {
        tokio::task::spawn_local(history::record(console.clone()));
        tokio::task::spawn_local(servers::inventory::publish(console.clone()));
        if has_https {
            tokio::task::spawn_local(certificate_status::Survey::repeat(console.clone()));
        }
        if access_key.is_empty() {
            let console = console.clone();
            tokio::task::spawn_local(async move { access_keys::make_first(&console).await });
            return;
        }
        let made = access_keys::make_configured(console, &access_key, &secret_key).await;
        if let Err(error) = made {
            let reason = error.reason();
            runtime::error!("cannot make the access key of node.toml: {reason}");
        }
    })
}

/// Runs a command if it is one of the store's.
fn answer<'a>(console: &'a Console, words: &'a [&'a str], input: Option<&'a str>) -> Running<'a> {
    Box::pin(async move {
        Some(match words {
            ["status"] => status::status(console).await,
            ["findings"] => status::findings(console).await,
            ["metrics"] => disk::metrics(console).await,
            ["metrics", "--prometheus"] => prometheus::metrics(console).await,
            ["metrics", "--history", words @ ..] => history::show(words),
            ["logs", "--request", id] => requests::one(console, id).await,
            ["logs", options @ ..] if options.contains(&"--requests") => {
                requests::last(console, options).await
            }
            ["explain", object] => explain::explain(console, object).await,
            ["signed", words @ ..] => signed::run(console, words, input).await,
            ["key", "role", key, role] => roles::set(console, key, role).await,
            ["layout"] | ["layout", "show"] => layout::show(console).await,
            ["layout", "preview"] => layout::preview(console).await,
            ["layout", "assign", words @ ..] => layout::assign(console, words).await,
            ["layout", "remove", name] => layout::remove(console, name).await,
            ["layout", "copies", count] => layout::copies(console, count).await,
            ["layout", "revert"] => layout::revert(console).await,
            ["layout", "apply", words @ ..] => layout::apply(console, words).await,
            // The platform removes the node, if the store does not depend on it.
            ["node", "leave", name] => Err(leaving::check(console, name).await.err()?),
            ["cluster", "recover", words @ ..] => recovery::recover(console, words).await,
            ["shards"] => upkeep::shards(console).await,
            ["lifecycle"] => upkeep::lifecycle(console).await,
            ["clock", "accept"] => clock::accept(console, false).await,
            ["clock", "accept", "--downtime"] => clock::accept(console, true).await,
            ["sweep"] => upkeep::sweep(console).await,
            ["first-key"] => access_keys::first_key(console).await,
            ["key", "policy", words @ ..] => key_policy::key_policy(console, words, input).await,
            ["key", words @ ..] => access_keys::key(console, words).await,
            ["kms", words @ ..] => kms::kms(console, words).await,
            ["bucket", words @ ..] => buckets::bucket(console, words).await,
            ["function", "allow", bucket, options @ ..] => {
                buckets::functions::allow(console, bucket, options).await
            }
            ["function", "deny", bucket] => buckets::functions::deny(console, bucket).await,
            ["certificate", words @ ..] => certificates::certificate(console, words, input).await,
            ["reach"] => reach::reach(console, None).await,
            ["reach", host] => reach::reach(console, Some(host)).await,
            ["publish", words @ ..] => publish::publish(console, words).await,
            ["snapshot", words @ ..] => snapshots::snapshot(console, words).await,
            _ => return None,
        })
    })
}
