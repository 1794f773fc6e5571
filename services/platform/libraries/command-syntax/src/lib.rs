//! Code shared by all operator commands: roles, parsing, usage errors and help.
//!
//! A command is a variant of a clap enum next to its implementation. Its doc comment is its help,
//! and its `add` attribute gives its role and an example:
//!
//! ```text
//! /// Delete an access key.
//! #[command(add = admin("key delete laptop"))]
//! Delete { … }
//! ```
//!
//! `admin("…").or(Audience::NamedUser)` opens a command to more than operators.
//!
//! The command line, ssh, the web console, shell completion, the manual page and the reference page
//! all use this one definition. `spellings.txt` says under which words they list it.
#![forbid(unsafe_code)]

mod guesses;
mod help;
mod listing;
mod parse;
mod spellings;
#[cfg(test)]
mod tests;
mod upload;

pub use help::{examples, is_runnable, runnable_commands, synopsis};
pub use listing::{Spellings, listing};
pub use parse::{Parsed, Rejection, parse};
pub use spellings::{Place, Spelling, sections, word_before_secrets};
pub use upload::install_takes_upload;

use clap::builder::CommandExt;
use clap::{Command, Subcommand};
use protocol::roles::Role;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// Who may run a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Runs inside the CLI process, so it is unavailable over ssh and in the web console.
    Local,
    /// Available to both roles.
    Inspect,
    /// Requires the `admin` role. The command is read-only, so the audit log leaves it out.
    AdminUnaudited,
    /// Requires the `admin` role. The audit log records the command.
    Admin,
}

impl Access {
    /// The access that `command` declares. Default deny: without a declaration, [`Self::Admin`].
    pub fn of(command: &Command) -> Self {
        let declared = command.get::<Declaration>();
        declared.map_or(Self::Admin, |declared| declared.access)
    }

    /// The lowest role with this access.
    pub fn role(self) -> Role {
        match self {
            Self::Inspect => Role::Inspect,
            Self::Local | Self::AdminUnaudited | Self::Admin => Role::Admin,
        }
    }
}

/// Who besides operators may run a command in the web console. A key with a policy belongs to no
/// audience. The bucket is the argument `bucket`, or the first half of the argument `path`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Nobody.
    Operators,
    /// Every logged-in user. The command must confine itself to what belongs to its caller.
    Users,
    /// The logged-in user whom the argument `user` names.
    NamedUser,
    /// Logged-in users with the right `owner` on the bucket.
    BucketManagers,
    /// As [`Self::BucketManagers`], and also keys without a user that have this right. The command
    /// must do nothing that editing the bucket's policy could not do.
    BucketOwners,
    /// Every key or session with a right on the bucket.
    BucketKeys,
}

impl Audience {
    /// The audience that `command` declares.
    pub fn of(command: &Command) -> Self {
        let declared = command.get::<Declaration>();
        declared.map_or(Self::Operators, |declared| declared.audience)
    }
}

/// The access level of a command, and its examples: one per line, without the name of the program.
#[derive(Debug, Clone, Copy)]
pub struct Declaration {
    access: Access,
    audience: Audience,
    examples: &'static str,
}

impl CommandExt for Declaration {}

impl Declaration {
    fn new(access: Access, examples: &'static str) -> Self {
        Self {
            access,
            audience: Audience::Operators,
            examples,
        }
    }

    /// Lets `audience` run the command, too.
    pub fn or(self, audience: Audience) -> Self {
        Self { audience, ..self }
    }
}

/// Declares a command with [`Access::Local`].
pub fn local(examples: &'static str) -> Declaration {
    Declaration::new(Access::Local, examples)
}

/// Declares a command with [`Access::Inspect`].
pub fn inspect(examples: &'static str) -> Declaration {
    Declaration::new(Access::Inspect, examples)
}

/// Declares a command with [`Access::AdminUnaudited`].
pub fn admin_unaudited(examples: &'static str) -> Declaration {
    Declaration::new(Access::AdminUnaudited, examples)
}

/// Declares a command with [`Access::Admin`].
pub fn admin(examples: &'static str) -> Declaration {
    Declaration::new(Access::Admin, examples)
}

/// Lists `S`'s commands first, followed by `base`'s. On a name clash, `S` wins.
pub fn extend<S: Subcommand>(base: &Command) -> Command {
    let commands = S::augment_subcommands(Command::new(""));
    let is_kept = |command: &&Command| !S::has_subcommand(command.get_name());
    commands.subcommands(base.get_subcommands().filter(is_kept))
}

/// A value parser for a number within `bounds`.
pub fn number<T>(bounds: RangeInclusive<T>) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: FromStr + PartialOrd + Display + Clone,
{
    move |text| {
        let (min, max) = (bounds.start(), bounds.end());
        let number = text.parse().ok().filter(|number| bounds.contains(number));
        number.ok_or_else(|| format!("{text:?}: expected a number from {min} to {max}"))
    }
}

/// A value parser for a size within `bounds`, rounded down to MiB. A number without a unit is MiB.
pub fn mebibytes(bounds: RangeInclusive<u32>) -> impl Fn(&str) -> Result<u32, String> + Clone {
    move |text| {
        let with_unit = || u32::try_from(protocol::units::size(text).ok()? >> 20).ok();
        let count = text
            .parse::<u64>()
            .map_or_else(|_| with_unit(), |count| count.try_into().ok());
        count.filter(|count| bounds.contains(count)).ok_or_else(|| {
            let [min, max] =
                [*bounds.start(), *bounds.end()].map(protocol::units::format_mebibytes);
            format!("{text:?}: expected a size from {min} to {max}, such as 256MiB")
        })
    }
}

/// A value parser for a duration such as `24h`, in milliseconds.
pub fn duration_ms(text: &str) -> Result<u64, String> {
    let duration = protocol::units::duration_ms(text);
    duration.ok_or_else(|| format!("{text:?}: expected a duration such as 5m, 24h or 30d"))
}

/// The value name of an option that sets a variable. Each variable may have only one value.
pub const VARIABLE: &str = "NAME=VALUE";

/// A value parser for [`VARIABLE`].
pub fn variable(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.into(), value.into()))
}
