//! `group`: sets of users, with which buckets can be shared.

use super::{CONCURRENCY, find, new_name, with_user_name};
use command_syntax::{Audience, admin, admin_unaudited};
use console::report::{Answer, CommandError, Report, done};
use console::{Caller, Console};
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::message;
use protocol::metadata::{MetadataError, request};
use protocol::text::count;
use serde_json::json;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Create a group.
    #[command(add = admin("user group create board"))]
    Create {
        /// Lower-case letters, digits, `.`, `_`, `-` and `@`.
        #[arg(value_name = "NAME", value_parser = new_name)]
        group: String,
    },
    /// List the groups. `user list --group` lists the members of one.
    ///
    /// A user sees only their own groups.
    #[command(add = admin_unaudited("user group list").or(Audience::Users))]
    List,
    /// Add users to a group.
    #[command(add = admin("user group add board ana ben"))]
    Add(Members),
    /// Remove users from a group.
    #[command(add = admin("user group remove board ben"))]
    Remove(Members),
    /// Delete a group, and its rights on buckets. Its users stay.
    #[command(add = admin("user group delete board"))]
    Delete {
        /// The group.
        group: String,
    },
}

#[derive(clap::Args)]
pub(crate) struct Members {
    /// The group.
    group: String,
    /// The users.
    #[arg(value_name = "USER", required = true)]
    users: Vec<String>,
}

impl Command {
    pub(crate) async fn run(self, console: &Console, caller: &Caller) -> Answer {
        match self {
            Self::Create { group } => create(console, &group).await,
            Self::List => list(console, caller).await,
            Self::Add(members) => set_members(console, &members, true).await,
            Self::Remove(members) => set_members(console, &members, false).await,
            Self::Delete { group } => delete(console, &group).await,
        }
    }
}

/// Adds the name of the group to an error from metadata.
pub(crate) fn with_group_name(name: &str, error: CommandError) -> CommandError {
    CommandError::Coded(match error {
        CommandError::Metadata(MetadataError::NoSuchGroup) => {
            message!(
                "no-such-group",
                "no group {name}; see `trousseau user group list`",
                name
            )
        }
        CommandError::Metadata(MetadataError::GroupExists) => {
            message!("group-exists", "a group {name} already exists", name)
        }
        error => return error,
    })
}

async fn create(console: &Console, name: &str) -> Answer {
    let created = console.change(request::CreateGroup { group: name.into() });
    created
        .await
        .map_err(|error| with_group_name(name, error))?;
    done(
        format!("Created group {name}. To add users: `trousseau user group add {name} USER`"),
        json!({"created": name}),
    )
}

async fn list(console: &Console, caller: &Caller) -> Answer {
    let mut groups = console.read(request::ListGroups).await?;
    if let Some(user) = caller.confined_user()? {
        let own = find(console, user).await?.groups;
        groups.retain(|group| own.contains(&group.name));
    }
    let rows = groups.iter().map(|group| {
        json!({"name": group.name, "members": group.members, "created_ms": group.created_ms})
    });
    Ok(Report::Table(&["name", "members"], rows.collect()))
}

async fn set_members(console: &Console, members: &Members, is_member: bool) -> Answer {
    let Members { group, users } = members;
    // A mistyped name must not leave the change half done.
    let found = stream::iter(users).map(async |user| find(console, user).await.map(drop));
    found.buffered(CONCURRENCY).try_collect::<()>().await?;
    let changes = stream::iter(users).map(async |user| {
        let change = request::SetMember {
            group: group.clone(),
            user: user.clone(),
            is_member,
        };
        let with_names = |error| with_group_name(group, with_user_name(user, error));
        console.change(change).await.map(drop).map_err(with_names)
    });
    changes.buffered(CONCURRENCY).try_collect::<()>().await?;
    let (relation, field) = match is_member {
        true => ("includes", "added"),
        false => ("does not include", "removed"),
    };
    done(
        format!("Group {group} now {relation} {}.", users.join(", ")),
        json!({"group": group, field: users}),
    )
}

async fn delete(console: &Console, name: &str) -> Answer {
    super::applications::check_unused(console, name).await?;
    let groups = console.read(request::ListGroups).await?;
    let group = groups.iter().find(|group| group.name == name);
    let members = group.map_or(0, |group| group.members);
    let deleted = console.change(request::DeleteGroup { group: name.into() });
    deleted
        .await
        .map_err(|error| with_group_name(name, error))?;
    let sentence = format!(
        "Deleted group {name} and its rights on buckets. It had {}.",
        count(members, "member")
    );
    done(sentence, json!({"deleted": name, "members": members}))
}
