//! `user`: the accounts of people, with their quotas and roles.

mod applications;
mod deletion;
mod erasure;
pub(crate) mod export;
pub(crate) mod groups;
mod import;
pub(crate) mod invitation;
pub(crate) mod keys;
mod links;
pub(crate) mod listing;
pub(crate) mod profile;
mod sessions;

use crate::buckets;
use command_syntax::{Audience, admin, admin_unaudited};
use console::report::{Answer, CommandError, done, format_limit, part};
use console::{Caller, Console};
use protocol::bucket_settings::SettingKind;
use protocol::message;
use protocol::metadata::{MetadataError, Request, USER_NAME_BYTES_MAX, User, UserKey, request};
use protocol::roles::Role;
use protocol::text::count;
use serde_json::json;

/// How many users or groups are changed concurrently, so that they share Raft commits.
const CONCURRENCY: usize = 32;
const ROLES: [&str; 3] = ["admin", "inspect", "none"];
/// A smaller quota without a unit is probably a mistake, except for 0.
const BARE_QUOTA_BYTES_MIN: u64 = 10_000;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Create a user, and print the link with which they set up their login.
    ///
    /// For an existing user, it prints a recovery link, which replaces earlier links and ends the
    /// user's sessions when it is used. With --email, the node also sends the link there. See
    /// docs/operations/users.md.
    #[command(add = admin("user invite ana --quota 50MB"))]
    Invite(invitation::Options),
    /// Create the users and groups of an LDAP directory, with their passwords.
    ///
    /// Existing users stay unchanged. See docs/operations/user-import.md.
    #[command(add = admin("user import directory.ldif --dry-run"))]
    Import(import::Options),
    /// Set the display name or the email address of a user.
    #[command(add = admin("user set ana --display-name Ana --email ana@example.org"))]
    Set {
        /// The user.
        user: String,
        #[command(flatten)]
        options: profile::Options,
    },
    /// List the users by name, with their quotas and usage.
    #[command(add = admin_unaudited("user list --search an --limit 50"))]
    List(listing::Options),
    /// Show a user's quota, usage, buckets and groups.
    #[command(add = admin_unaudited("user show ana").or(Audience::NamedUser))]
    Info {
        /// The user.
        user: String,
    },
    /// Set the limit for all buckets of a user together.
    #[command(add = admin("user quota ana 2GB"))]
    Quota {
        /// The user.
        user: String,
        /// The limit, such as 2GB.
        #[arg(value_name = "SIZE|none", value_parser = quota)]
        quota: QuotaBytes,
    },
    /// Give a user's sessions a role in the web console.
    ///
    /// See docs/operations/console.md#who-may-do-what.
    #[command(add = admin("user role ana inspect"))]
    Role {
        /// The user.
        user: String,
        /// `admin` may do everything; `inspect` may read everything except secrets.
        #[arg(value_name = "admin|inspect|none", value_parser = ROLES)]
        role: String,
    },
    /// End all access of a user: sessions, keys and share links.
    ///
    /// The user's buckets stay, and so does the access that others have to them.
    #[command(add = admin("user suspend ana"))]
    Suspend {
        /// The user.
        user: String,
    },
    /// Let a suspended user log in again. Their keys work again, too.
    #[command(add = admin("user resume ana"))]
    Resume {
        /// The user.
        user: String,
    },
    /// Delete a user who owns no bucket, with their login, keys and sessions.
    #[command(add = admin("user delete ana"))]
    Delete {
        /// The user.
        user: String,
    },
    /// Write a user's account, shares, links and all files of their buckets into a zip archive.
    ///
    /// It contains no secret. See docs/operations/users.md#export-and-erasure.
    #[command(add = admin("user export ana --output ana.zip").or(Audience::NamedUser))]
    Export(export::UserExportOptions),
    /// Delete a user with all their buckets, sites, domains and functions.
    ///
    /// If it is interrupted, the user stays suspended: run it again. See
    /// docs/operations/users.md#export-and-erasure.
    #[command(add = admin("user erase ana --dry-run\nuser erase ana --yes"))]
    Erase(erasure::Options),
    /// Manage the links with which visitors read a user's files.
    #[command(subcommand)]
    Link(links::Command),
    /// List and end the sessions of a user.
    #[command(subcommand)]
    Session(sessions::Command),
    /// Manage the access keys of a user.
    #[command(subcommand)]
    Key(keys::Command),
    /// List the applications of a user.
    #[command(subcommand)]
    App(applications::Command),
}

/// A quota in bytes; `None` for no limit.
#[derive(Clone, Copy)]
pub(crate) struct QuotaBytes(Option<u64>);

fn quota(text: &str) -> Result<QuotaBytes, String> {
    let is_tiny = |bytes: u64| (1..BARE_QUOTA_BYTES_MIN).contains(&bytes);
    match text {
        "none" => Ok(QuotaBytes(None)),
        bare if bare.parse::<u64>().is_ok_and(is_tiny) => Err(format!(
            "{bare} would be a number of bytes; add a unit, such as {bare}MB or {bare}GB"
        )),
        size => protocol::units::size(size).map(|bytes| QuotaBytes(Some(bytes))),
    }
}

/// A value parser for the name of a new user or group.
fn new_name(name: &str) -> Result<String, String> {
    match protocol::metadata::is_user_name(name) {
        true => Ok(name.into()),
        false => Err(format!(
            "{name:?} is not a valid name: use 1 to {USER_NAME_BYTES_MAX} lower-case letters, digits, '.', '_', '-' and '@', and begin with a letter or a digit"
        )),
    }
}

impl Command {
    pub(crate) async fn run(
        self,
        console: &Console,
        caller: &Caller,
        input: Option<&str>,
    ) -> Answer {
        match self {
            Self::Invite(options) => invitation::invite(console, options).await,
            Self::Import(options) => import::run(console, &options, input).await,
            Self::Set { user, options } => profile::set(console, &user, &options).await,
            Self::List(options) => listing::list(console, options).await,
            Self::Info { user } => listing::info(console, &user).await,
            Self::Quota { user, quota } => set_quota(console, &user, quota.0).await,
            Self::Role { user, role } => set_role(console, &user, &role).await,
            Self::Suspend { user } => suspend(console, &user).await,
            Self::Resume { user } => resume(console, &user).await,
            Self::Delete { user } => deletion::delete(console, &user).await,
            Self::Export(options) => export::export(console, caller, options).await,
            Self::Erase(options) => erasure::erase(console, options).await,
            Self::Link(command) => command.run(console).await,
            Self::Session(command) => command.run(console, caller).await,
            Self::App(command) => command.run(console).await,
            Self::Key(command) => command.run(console, caller).await,
        }
    }
}

/// Adds the name of the user to an error from metadata.
pub(crate) fn with_user_name(name: &str, error: CommandError) -> CommandError {
    match error {
        CommandError::Metadata(MetadataError::NoSuchUser) => CommandError::Coded(message!(
            "no-such-user",
            "no user {name}; see `trousseau user list`",
            name
        )),
        error => error,
    }
}

/// [`Console::change`] for the user with this name.
async fn change<R: Request>(
    console: &Console,
    name: &str,
    request: R,
) -> Result<R::Reply, CommandError> {
    let reply = console.change(request).await;
    reply.map_err(|error| with_user_name(name, error))
}

pub(crate) async fn find(console: &Console, name: &str) -> Result<User, CommandError> {
    let found = console.read(request::GetUser { user: name.into() }).await;
    found.map_err(|error| with_user_name(name, error))
}

/// The sessions and the keys of a user.
async fn sessions_and_keys(
    console: &Console,
    name: &str,
) -> Result<(Vec<UserKey>, Vec<UserKey>), CommandError> {
    let all = console.read(request::ListUserKeys { user: name.into() });
    let all = all.await.map_err(|error| with_user_name(name, error))?;
    Ok(all.into_iter().partition(|key| key.session.is_some()))
}

fn describe_quota(quota_bytes: Option<u64>) -> String {
    quota_bytes.map_or("no limit".into(), format_limit)
}

async fn set_quota(console: &Console, name: &str, quota_bytes: Option<u64>) -> Answer {
    let user = name.into();
    let user = change(console, name, request::SetUserQuota { user, quota_bytes }).await?;
    let used_bytes = listing::footprint(console, &user)
        .await
        .map(|used| used.bytes);
    let mut sentence = format!("Quota of user {name}: {}.", describe_quota(quota_bytes));
    if let Some((used, max)) = used_bytes.zip(quota_bytes).filter(|(used, max)| used > max) {
        let used = part(used, max);
        sentence += &format!(" The user stores {used}, and can add nothing until it is less.");
    }
    let fields = json!({"user": name, "quota_bytes": quota_bytes, "used_bytes": used_bytes});
    done(sentence, fields)
}

async fn set_role(console: &Console, name: &str, text: &str) -> Answer {
    let (user, role) = (name.into(), Role::named(text));
    change(console, name, request::SetUserRole { user, role }).await?;
    done(
        format!("Set the role of user {name} to {text}."),
        json!({"user": name, "role": role.map(Role::as_str)}),
    )
}

async fn suspend(console: &Console, name: &str) -> Answer {
    let was_suspended = find(console, name).await?.suspended;
    let (sessions, keys) = sessions_and_keys(console, name).await?;
    let (user, suspended) = (name.into(), true);
    let user = change(console, name, request::SuspendUser { user, suspended }).await?;
    let mut sentence = match was_suspended {
        true => format!("User {name} is already suspended."),
        false => format!(
            "Suspended user {name}: ended {} and disabled {}.",
            count(sessions.len(), "session"),
            count(keys.len(), "key")
        ),
    };
    let (mut published, mut sites) = (Vec::new(), Vec::new());
    for (bucket, _) in user.buckets {
        // The user is suspended already, so a failed lookup must not fail the command.
        let kinds = buckets::find(console, &bucket).await.map(|found| found.1);
        let is_site = kinds
            .as_ref()
            .is_ok_and(|kinds| kinds.has(SettingKind::Website) || kinds.has(SettingKind::Site));
        if is_site {
            sites.push(bucket.clone());
        }
        let grants = [
            SettingKind::Policy,
            SettingKind::AccessLists,
            SettingKind::Functions,
        ];
        if kinds.map_or(true, |kinds| grants.iter().any(|kind| kinds.has(*kind))) {
            published.push(bucket);
        }
    }
    if !sites.is_empty() {
        sentence += &format!(
            "\nThese sites stay online: {}. To take one offline: `trousseau bucket website BUCKET --none`",
            sites.join(", ")
        );
    }
    if !published.is_empty() {
        sentence += &format!(
            "\nThe policies, ACLs and functions of these buckets stay in effect: {}. See `trousseau bucket show`.",
            published.join(", ")
        );
    }
    let fields = json!({
        "user": name, "suspended": true, "sessions": sessions.len(), "keys": keys.len(),
        "buckets_with_grants": published, "sites": sites,
    });
    done(sentence, fields)
}

async fn resume(console: &Console, name: &str) -> Answer {
    let (user, suspended) = (name.into(), false);
    change(console, name, request::SuspendUser { user, suspended }).await?;
    done(
        format!("User {name} can log in and use their keys."),
        json!({"user": name, "suspended": false}),
    )
}
