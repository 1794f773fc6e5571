//! `user session`: the logins of a user.

use super::{change, sessions_and_keys};
use command_syntax::{Audience, admin, admin_unaudited};
use console::report::{Answer, CommandError, Report, done};
use console::{Caller, Console};
use protocol::metadata::scope::members::IDENTITY_KEYS;
use protocol::metadata::{Sessions, UserKey, request};
use protocol::text::count;
use serde_json::json;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// List the sessions of a user.
    #[command(add = admin_unaudited("user session list ana").or(Audience::NamedUser))]
    List {
        /// The user.
        user: String,
    },
    /// End sessions of a user, and the presigned URLs that were created in them.
    #[command(add = admin("user session end ana --all").or(Audience::NamedUser))]
    #[command(group = clap::ArgGroup::new("which").required(true))]
    End {
        /// The user.
        user: String,
        /// The session, as in `user session list`.
        #[arg(group = "which")]
        session: Option<String>,
        /// End all sessions.
        #[arg(long, group = "which")]
        all: bool,
        /// End all sessions except the one that runs this command.
        #[arg(long, group = "which")]
        others: bool,
    },
    /// Invalidate all tokens and site cookies of applications, by replacing their keys.
    ///
    /// Sessions of the web console, and an application's own sessions, stay valid.
    #[command(add = admin("user session rotate-keys"))]
    RotateKeys,
}

impl Command {
    pub(super) async fn run(self, console: &Console, caller: &Caller) -> Answer {
        match self {
            Self::List { user } => list(console, caller, &user).await,
            Self::RotateKeys => rotate_keys(console).await,
            Self::End {
                user,
                session,
                others,
                ..
            } => {
                let sessions = match (session, caller.user()) {
                    (Some(session), _) => Sessions::One(session),
                    (None, Some(caller)) if others => {
                        Sessions::AllExcept(caller.access_key.clone())
                    }
                    (None, _) => Sessions::All,
                };
                end(console, &user, sessions).await
            }
        }
    }
}

pub(super) async fn rotate_keys(console: &Console) -> Answer {
    super::profile::require_release(console).await?;
    members::vault::delete(console, IDENTITY_KEYS).await?;
    done(
        "Invalidated all tokens and site cookies of applications. The next login creates new keys. An application's own sessions stay valid.",
        json!({"rotated": true}),
    )
}

pub(super) async fn list(console: &Console, caller: &Caller, user: &str) -> Answer {
    let (sessions, _) = sessions_and_keys(console, user).await?;
    let current = caller.user().map(|caller| &caller.access_key);
    let rows = sessions.iter().filter_map(|key| {
        let info = key.session.as_ref()?;
        Some(json!({
            "session": key.access_key, "method": info.method, "address": info.address,
            "browser": info.browser, "created_ms": key.created_ms, "expires_ms": key.expires_ms,
            "current": current == Some(&key.access_key),
        }))
    });
    let columns = &[
        "session",
        "method",
        "address",
        "created_ms",
        "expires_ms",
        "browser",
    ];
    Ok(Report::Table(columns, rows.collect()))
}

async fn end(console: &Console, name: &str, sessions: Sessions) -> Answer {
    let (mut ended, _) = sessions_and_keys(console, name).await?;
    ended.retain(|UserKey { access_key, .. }| match &sessions {
        Sessions::All => true,
        Sessions::One(id) => access_key == id,
        Sessions::AllExcept(id) => access_key != id,
    });
    if let (Sessions::One(id), []) = (&sessions, ended.as_slice()) {
        return Err(CommandError::Failed(format!(
            "user {name} has no session {id}; see `trousseau user session list {name}`"
        )));
    }
    let user = name.into();
    change(console, name, request::EndSessions { user, sessions }).await?;
    done(
        format!("Ended {} of user {name}.", count(ended.len(), "session")),
        json!({"user": name, "ended": ended.len()}),
    )
}
