//! `user app`: the applications to which a user can log in.

use command_syntax::{Audience, admin_unaudited};
use console::Console;
use console::report::{Answer, CommandError, Report};
use members::{Application, vault};
use protocol::message;
use protocol::metadata::scope::members::APPLICATION_PREFIX;
use serde_json::json;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// List the applications that are granted to the groups of a user.
    ///
    /// See docs/operations/single-sign-on.md.
    #[command(add = admin_unaudited("user app list ana").or(Audience::NamedUser))]
    List {
        /// The user.
        user: String,
    },
}

impl Command {
    pub(super) async fn run(self, console: &Console) -> Answer {
        let Self::List { user } = self;
        let groups = super::find(console, &user).await?.groups;
        let all = of_groups(console, &Vec::from_iter(groups))
            .await?
            .into_iter();
        let rows = all.map(|(name, one)| json!({"name": name, "url": one.url}));
        Ok(Report::Table(&["name", "url"], rows.collect()))
    }
}

/// Applications refer to a group by its name, so a later group of that name would get its rights.
pub(super) async fn check_unused(console: &Console, group: &str) -> Result<(), CommandError> {
    let Some((name, one)) = of_groups(console, &[group.into()]).await?.pop() else {
        return Ok(());
    };
    let has_login = one.login_groups.iter().any(|other| other == group);
    let option = if has_login { "--login" } else { "--ldap" };
    Err(CommandError::Coded(message!(
        "group-has-application",
        "the application {name} admits the group {group}; first run `trousseau app withdraw {name} {option} {group}`",
        name,
        group,
        option
    )))
}

async fn of_groups(
    console: &Console,
    groups: &[String],
) -> Result<Vec<(String, Application)>, CommandError> {
    let mut all = vault::list::<Application>(console, APPLICATION_PREFIX).await?;
    all.retain(|(_, one)| {
        let mut granted = one.login_groups.iter().chain(&one.ldap_groups);
        granted.any(|group| groups.contains(group))
    });
    Ok(all)
}
