//! The conversation with `netfilter`: services report addresses that are abusing them, and the
//! operator lists and changes the bans.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The scope for reporting abuse.
pub const ABUSE: &str = "abuse";
/// The scope for reporting abuse and operator logins.
pub const LOGINS: &str = "logins";
/// The operator's scope.
pub const BANS: &str = "bans";

/// Marker of this conversation.
pub enum Bans {}

impl Conversation for Bans {
    type Call = BansCall;
    /// The affected bans. The error is a message for the operator.
    type Answer = Result<Vec<Ban>, String>;
    const NAME: &'static str = "netfilter";
    const NUMBER: u8 = 32;
    const VERSION: u8 = 1;
    const SCOPES: &'static [&'static str] = &[ABUSE, LOGINS, BANS];
    fn is_in_scope(scope: &str, call: &BansCall) -> bool {
        match call {
            BansCall::Add(ban) if ban.reason != Reason::Operator => true,
            BansCall::LoggedIn(_) => scope != ABUSE,
            _ => scope == BANS,
        }
    }
}

/// A call to `netfilter`. Each is harmless to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BansCall {
    /// Blocks an address, unless it is protected.
    Add(Ban),
    /// An operator has logged in from this address, which protects it from bans.
    LoggedIn(IpAddr),
    /// Lifts a ban.
    Remove(IpAddr),
    /// All bans.
    List,
}

/// One blocked address; for IPv6, its /64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ban {
    /// The address, as returned by accept(2).
    pub address: IpAddr,
    /// Why it is blocked.
    pub reason: Reason,
    /// The remaining duration.
    pub seconds: u32,
}

/// Why an address is blocked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// Logins with wrong keys.
    FailedLogins,
    /// Connections that send nothing.
    Flood,
    /// Connections with another protocol, or for hosts that do not exist here.
    Probes,
    /// `trousseau ban add`.
    Operator,
}
