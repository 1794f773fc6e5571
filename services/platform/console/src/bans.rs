//! `ban`: the addresses that an appliance blocks.

use crate::report::{Answer, CommandError, Report, format_duration};
use crate::{Console, no_answer};
use protocol::bans::{BANS, Ban, Bans, BansCall, Reason};
use serde_json::{Value, json};

const USAGE: &str = "usage: ban list | ban add ADDRESS [--minutes 1..43200] | ban remove ADDRESS";
const MINUTES_MAX: u32 = 30 * 24 * 60;

/// All commands that begin with `ban`.
pub(crate) async fn ban(console: &Console, words: &[&str]) -> Answer {
    let call = parse(words).ok_or(CommandError::Usage(USAGE.into()))?;
    if !console.abuse.is_on() {
        let why = "only a machine of its own blocks addresses: use the firewall of this host";
        return Err(CommandError::Failed(why.into()));
    }
    let answered = console.link::<Bans>("netfilter", BANS).repeat(&call).await;
    let (bans, _) = answered.map_err(|error| no_answer("netfilter", &error))?;
    let rows = bans
        .map_err(CommandError::Failed)?
        .iter()
        .map(facts)
        .collect();
    Ok(match call {
        BansCall::Remove(address) => Report::Done(
            format!("{address} is no longer blocked"),
            json!({"removed": address}),
        ),
        _ => Report::Table(&["address", "reason", "ends_in"], rows),
    })
}

fn parse(words: &[&str]) -> Option<BansCall> {
    let address = |text: &str| text.trim_end_matches("/64").parse().ok();
    let (text, minutes) = match words {
        ["list"] => return Some(BansCall::List),
        ["remove", text] => return address(text).map(BansCall::Remove),
        ["add", text] => (text, 60),
        ["add", text, "--minutes", minutes] => (text, minutes.parse().ok()?),
        _ => return None,
    };
    let seconds = (1..=MINUTES_MAX).contains(&minutes).then(|| minutes * 60)?;
    Some(BansCall::Add(Ban {
        address: address(text)?,
        reason: Reason::Operator,
        seconds,
    }))
}

fn facts(ban: &Ban) -> Value {
    let prefix = if ban.address.is_ipv6() { "/64" } else { "" };
    json!({
        "address": format!("{}{prefix}", ban.address), "reason": ban.reason,
        "seconds": ban.seconds, "ends_in": format_duration(u64::from(ban.seconds) * 1_000),
    })
}
