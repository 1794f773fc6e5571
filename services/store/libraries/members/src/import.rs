//! The client's part of `user import`: translates LDIF, splits it into batches for the node, and
//! summarises the responses. No I/O.

mod ldif;
mod people;

pub use ldif::Ldif;

use protocol::inspect::INPUT_BYTES_MAX;
use protocol::text::count;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;

/// With this many, a batch finishes within the timeout of a command.
const BATCH_PEOPLE_MAX: usize = 128;
/// Follows the error of a batch.
pub const RESUME_HINT: &str = "The import is incomplete. Run it again to continue.";

/// A user to create. A batch is a JSON array of them.
#[derive(Serialize, Deserialize)]
pub struct Person {
    /// The user's name.
    pub name: String,
    /// As in [`crate::Profile`].
    pub display_name: Option<String>,
    /// As in [`crate::Profile`].
    pub email: Option<String>,
    /// The text of a [`crate::foreign_hash::ForeignHash`].
    pub password: Option<String>,
    /// Whether the user starts suspended.
    pub is_locked: bool,
    /// The names of their groups.
    pub groups: Vec<String>,
}

/// The result of one batch, or of all.
#[derive(Default, Serialize, Deserialize)]
pub struct Outcome {
    /// Whether nothing was changed.
    pub dry_run: bool,
    /// The new users.
    pub created: Vec<String>,
    /// Those of them who are suspended.
    pub suspended: Vec<String>,
    /// The users who exist already, and stay unchanged.
    pub existing: Vec<String>,
    /// The new groups.
    pub created_groups: BTreeSet<String>,
    /// The existing groups that get new members.
    pub extended_groups: BTreeSet<String>,
    /// What was left out, and why.
    pub skipped: Vec<String>,
}

/// An import in progress.
pub struct Import {
    people: std::vec::IntoIter<Person>,
    outcome: Outcome,
}

impl Import {
    /// Translates a file that has been read to its end.
    pub fn new(ldif: Ldif, now_ms: u64) -> Result<Self, String> {
        let (people, skipped) = people::translate(&ldif.finish()?, now_ms);
        if people.is_empty() {
            return Err("found no inetOrgPerson or posixAccount with a valid uid".into());
        }
        Ok(Self {
            people: people.into_iter(),
            outcome: Outcome {
                skipped,
                ..Outcome::default()
            },
        })
    }

    /// The input of the next command. One person always fits, because each field is bounded.
    pub fn next_batch(&mut self) -> Option<String> {
        let (mut batch, mut bytes) = (Vec::new(), 1);
        for person in self.people.as_slice().iter().take(BATCH_PEOPLE_MAX) {
            let text = json!(person).to_string();
            bytes += text.len() + 1;
            if bytes > INPUT_BYTES_MAX {
                break;
            }
            batch.push(text);
        }
        self.people.nth(batch.len().checked_sub(1)?);
        Some(format!("[{}]", batch.join(",")))
    }

    /// Adds the node's response to a batch: an [`Outcome`] in JSON.
    pub fn record(&mut self, response: &str) -> Result<(), String> {
        let part = serde_json::from_str(response);
        let part: Outcome =
            part.map_err(|error| format!("invalid response from the node: {error}"))?;
        let all = &mut self.outcome;
        all.dry_run = part.dry_run;
        all.created.extend(part.created);
        all.suspended.extend(part.suspended);
        all.existing.extend(part.existing);
        all.created_groups.extend(part.created_groups);
        all.extended_groups
            .extend(&part.extended_groups - &all.created_groups);
        all.skipped.extend(part.skipped);
        Ok(())
    }

    /// The output of the command.
    pub fn report(self, is_json: bool) -> String {
        let all = self.outcome;
        if is_json {
            return format!("{}\n", json!(all));
        }
        let mut text = String::new();
        for (heading, lines) in [
            ("Skipped", &all.skipped),
            ("Users who exist already, and stay unchanged", &all.existing),
            (
                "Locked accounts, which become suspended users",
                &all.suspended,
            ),
            (
                "Existing groups, whose rights their new members get",
                &Vec::from_iter(all.extended_groups),
            ),
        ] {
            text.extend(
                (!lines.is_empty()).then(|| format!("{heading}:\n  {}\n", lines.join("\n  "))),
            );
        }
        let verb = if all.dry_run {
            "Dry run: would create"
        } else {
            "Created"
        };
        let (users, groups) = (
            count(all.created.len(), "user"),
            count(all.created_groups.len(), "group"),
        );
        format!("{text}{verb} {users} and {groups}.\n")
    }
}
