//! Refuses a `config set console.url=…` that would take the host name of a site. A conflict that
//! comes from a file becomes a [finding](super::hidden).

use super::{CheckOptions, obstacle};
use crate::{buckets, publish, reserved_names};
use clap::{ArgMatches, FromArgMatches};
use console::report::CommandError;
use console::{Console, ReadOnlyConsole, config};
use protocol::reserved_names::{Holder, Reservation};

pub(crate) async fn check(console: &Console, matches: &ArgMatches) -> Result<(), CommandError> {
    let settings = settings_of(matches).unwrap_or_default();
    let Some(host) = requested_host(&settings) else {
        return Ok(());
    };
    // A node's own settings can be changed without a majority.
    ReadOnlyConsole::with_last_copy(check_host(console, &host, &settings)).await
}

async fn check_host(
    console: &Console,
    host: &str,
    settings: &[String],
) -> Result<(), CommandError> {
    let reserved = reserved_names::read(console).await?;
    if reserved
        .of(host)
        .iter()
        .any(|one| one.holder == Holder::Endpoint)
    {
        return Ok(());
    }
    let (label, domain) = host.split_once('.').unwrap_or_default();
    let lists = settings
        .iter()
        .filter(|one| one.starts_with("https.domains"));
    let mut new_domains = lists.flat_map(|one| one.split(['=', ',', '"', '\'']));
    // A host in any other domain is that of a proxy.
    if reserved.of(domain).is_empty()
        && !new_domains.any(|one| one.trim().eq_ignore_ascii_case(domain))
    {
        return Ok(());
    }
    let is_old = |one: &Reservation<'_>| one.holder == Holder::Unknown;
    if let Some(old) = reserved
        .of(domain)
        .into_iter()
        .find(is_old)
        .and_then(|one| one.node)
    {
        return Err(CommandError::Failed(format!(
            "console.url: {} would serve a site there; upgrade that node to release 0.4 first",
            old.name
        )));
    }
    for site in [label, host]
        .into_iter()
        .filter(|site| buckets::check_name(site).is_ok())
    {
        let options = CheckOptions {
            site: site.into(),
            application: String::new(),
            replicated: false,
        };
        if let Some(why) = obstacle(console, &options).await? {
            return Err(CommandError::Failed(format!("console.url: {why}")));
        }
    }
    Ok(())
}

/// The arguments of `config set`.
fn settings_of(matches: &ArgMatches) -> Option<Vec<String>> {
    let (_, matches) = matches.subcommand().filter(|(name, _)| *name == "config")?;
    match config::Command::from_arg_matches(matches).ok()? {
        config::Command::Set { settings, .. } => Some(settings),
        _ => None,
    }
}

/// The host in the new `console.url`, if the URL has the port of web sites.
fn requested_host(settings: &[String]) -> Option<String> {
    let url = settings
        .iter()
        .rev()
        .find_map(|one| one.strip_prefix("console.url="))?;
    let url = url.trim_matches(['"', '\'', '/']).to_ascii_lowercase();
    let authority = url.strip_prefix("https://")?;
    let (host, port) = authority.split_once(':').unwrap_or((authority, "443"));
    let port: u16 = port.parse().ok()?;
    (port == 443 || port == publish::address()?.https_port?).then(|| host.into())
}
