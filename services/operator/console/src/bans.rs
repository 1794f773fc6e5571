//! `ban`: the addresses that an appliance blocks.

use crate::Console;
use crate::report::{Answer, CommandError, Report, done, format_duration};
use clap::Subcommand;
use command_syntax::{admin, inspect, number};
use protocol::bans::{BANS, Ban, Bans, BansCall, Reason};
use serde_json::{Value, json};
use std::net::IpAddr;

const MINUTES_MAX: u32 = 30 * 24 * 60;

#[derive(Subcommand)]
pub(crate) enum Command {
    /// List the IP addresses that an appliance blocks.
    ///
    /// See docs/operations/network.md#bans.
    #[command(add = inspect("node ban list"))]
    List,
    /// Block an IP address.
    #[command(add = admin("node ban add 192.0.2.7 --minutes 600"))]
    Add {
        /// An IPv4 address, or an IPv6 address, which blocks its /64 network.
        #[arg(value_parser = address)]
        address: IpAddr,
        /// For how long; at most 30 days.
        #[arg(long, value_name = "N", default_value = "60", value_parser = number(1..=MINUTES_MAX))]
        minutes: u32,
    },
    /// Unblock an IP address.
    #[command(add = admin("node ban remove 192.0.2.7"))]
    Remove {
        /// The address, as `node ban list` shows it.
        #[arg(value_parser = address)]
        address: IpAddr,
    },
}

impl Command {
    pub(crate) async fn run(self, console: &Console) -> Answer {
        let call = match self {
            Self::List => BansCall::List,
            Self::Remove { address } => BansCall::Remove(address),
            Self::Add { address, minutes } => BansCall::Add(Ban {
                address,
                reason: Reason::Operator,
                seconds: minutes * 60,
            }),
        };
        send(console, call).await
    }
}

async fn send(console: &Console, call: BansCall) -> Answer {
    if !console.abuse.is_on() {
        let why = "bans are only available on an appliance; use the firewall of this host";
        return Err(CommandError::Failed(why.into()));
    }
    let bans = console.call::<Bans>("netfilter", BANS, &call).await?;
    let bans = bans.map_err(CommandError::Failed)?;
    if let BansCall::Remove(address) = call {
        return done(format!("Unblocked {address}."), json!({"removed": address}));
    }
    let rows = bans.iter().map(fields).collect();
    Ok(Report::Table(&["address", "reason", "ends_in"], rows))
}

fn address(text: &str) -> Result<IpAddr, String> {
    let address = text.trim_end_matches("/64").parse();
    address.map_err(|_| format!("{text:?} is not an IP address"))
}

fn fields(ban: &Ban) -> Value {
    let prefix = if ban.address.is_ipv6() { "/64" } else { "" };
    json!({
        "address": format!("{}{prefix}", ban.address), "reason": ban.reason,
        "seconds": ban.seconds, "ends_in": format_duration(u64::from(ban.seconds) * 1_000),
    })
}
