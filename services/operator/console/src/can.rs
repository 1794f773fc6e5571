//! `caps --can A B`: whether A can reach B, from the manifests alone. The manifests come from a
//! node, or are read by the CLI.

use crate::report::{Answer, CommandError, done, insert};
use manifests::{Policy, Reach};
use serde_json::json;

/// Anyone who can write to the node's data directory, directly or by `server install`.
const CHANGED_BY: &str = "the node's owner, or of an admin if the node has ssh";

/// The options of `caps`.
#[derive(clap::Args)]
pub struct CapsOptions {
    /// Answer whether A can ever reach B, and by which path, from the manifests alone. A is a
    /// service, a container (`blog/db`), or `stranger` (an unknown node). B is a service, a
    /// container, a scope (`metadata:keys`),
    /// `elsewhere:SERVICE` (on another node), or a resource: `directory:NAME`, `folder:PATH`,
    /// `listener:NAME`, `file:NAME`, `record:NAME`, `datagram:NAME`, `outside:internet`,
    /// `outside:webhook`, `group:NAME` (its members, through `--login` or `--ldap`),
    /// `outside:any-udp` (UDP to any address), `interfaces`, `network` (any socket), `spawn` (any
    /// process).
    #[arg(long, num_args = 2, value_names = ["A", "B"], action = clap::ArgAction::Set)]
    can: Vec<String>,
}

impl CapsOptions {
    /// The two names after `--can`.
    pub fn question(&self) -> Option<(&str, &str)> {
        Some((self.can.first()?, self.can.get(1)?))
    }
}

/// Returns the exit status and the text. The status is 0 whether the answer is yes or no, and 1 for
/// names that no manifest mentions.
pub fn can(policy: &Policy, from: &str, to: &str, json: bool) -> (u8, String) {
    CommandError::render(reach(policy, from, to), json)
}

pub(crate) fn reach(policy: &Policy, from: &str, to: &str) -> Answer {
    let reach = policy.can(&policy.full_name(from), &policy.full_name(to));
    let mut fields = match &reach {
        Reach::Path(steps) => json!({"from": from, "to": to, "can": true, "path": steps}),
        Reach::Never(all) => json!({"from": from, "to": to, "can": false, "reachable": all}),
        Reach::Unknown(_) => {
            let error = reach.to_string().trim_end().to_owned();
            return Err(CommandError::Failed(error));
        }
    };
    insert(&mut fields, "changed_by", CHANGED_BY);
    let note = format!("This changes only by a command of {CHANGED_BY}.");
    done(format!("can {from} reach {to}? {reach}{note}"), fields)
}
