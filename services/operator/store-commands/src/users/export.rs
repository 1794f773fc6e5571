//! `user export`: the records about a user. The command line and the browser add the files.

use super::{find, keys, links, listing, sessions};
use crate::buckets::{self, sharing};
use console::report::{Answer, CommandError, Report, done, insert};
use console::{Caller, Console};
use protocol::metadata::reply::UserRights;
use protocol::metadata::{Rights, User, request};
use serde_json::json;
use std::path::PathBuf;

/// The arguments of `user export`.
#[derive(clap::Args)]
pub struct UserExportOptions {
    /// The user.
    pub user: String,
    /// The archive, which must not exist. The default is USER.zip.
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Only print the records about the user, in JSON.
    #[arg(long, conflicts_with = "output")]
    pub no_files: bool,
}

pub(super) async fn export(
    console: &Console,
    caller: &Caller,
    options: UserExportOptions,
) -> Answer {
    if !options.no_files {
        return Err(CommandError::Failed(
            "the node cannot send an archive this way. Run the command through `trousseau context`, or add --no-files".into(),
        ));
    }
    let name = options.user.as_str();
    let user = find(console, name).await?;
    let mut owned = Vec::new();
    for (bucket, _) in &user.buckets {
        let mut fields = buckets::info(console, bucket).await?.into_json();
        let shares = sharing::list(console, bucket).await?;
        insert(&mut fields, "shares", shares.into_json());
        owned.push(fields);
    }
    let shared = shared_with(console, &user).await?.into_iter();
    let shared = shared.map(|(bucket, rights)| json!({"bucket": bucket, "rights": rights}));
    let mut fields = json!({
        "exported_ms": runtime::unix_ms(), "buckets": owned, "shared_with_user": Vec::from_iter(shared),
    });
    let parts: [(&str, Report); 4] = [
        ("account", listing::info(console, name).await?),
        ("keys", keys::list(console, name).await?),
        ("sessions", sessions::list(console, caller, name).await?),
        ("links", links::list(console, &user).await?),
    ];
    for (part, report) in parts {
        insert(&mut fields, part, report.into_json());
    }
    done(format!("{fields:#}"), fields)
}

/// The user's rights on buckets that they do not own.
pub(super) async fn shared_with(
    console: &Console,
    user: &User,
) -> Result<Vec<(String, Rights)>, CommandError> {
    let mut all: Vec<(String, Rights)> = Vec::new();
    loop {
        let page = request::ListUserRights {
            user: user.name.clone(),
            after: all.last().map(|(bucket, _)| bucket.clone()),
        };
        let UserRights { rights, more } = console.read(page).await?;
        all.extend(rights);
        if !more {
            all.retain(|(bucket, _)| user.buckets.iter().all(|(own, _)| own != bucket));
            return Ok(all);
        }
    }
}
