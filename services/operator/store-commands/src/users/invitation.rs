//! `user invite`: creates a user, and the link with which they set up or recover their login.

use super::{QuotaBytes, ROLES, change, describe_quota, new_name, quota};
use console::Console;
use console::report::{Answer, CommandError, done, format_duration};
use protocol::message;
use protocol::metadata::{INVITATION_MS_MAX, INVITATION_MS_MIN, MetadataError, request};
use protocol::roles::Role;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::cell::RefCell;
use std::net::SocketAddr;

/// Where this node serves the web console, from its settings.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ConsoleAddress {
    /// The listener; `None`: the node has no console.
    pub listen: Option<SocketAddr>,
    /// Whether the listener uses TLS.
    pub has_tls: bool,
    /// A public host name of this node that has a certificate.
    pub host: Option<String>,
    /// `console.url`.
    pub url: Option<String>,
}

thread_local! {
    static ADDRESS: RefCell<ConsoleAddress> = RefCell::default();
}

/// Called at startup, and when the configuration changes.
pub(crate) fn set_address(address: ConsoleAddress) {
    ADDRESS.set(address);
}

impl ConsoleAddress {
    /// The console's URL, and the reason why other computers cannot use it.
    fn describe(&self, node: &str) -> (Option<String>, Option<&'static str>) {
        let listen = match (&self.url, self.listen) {
            (Some(url), _) => return (Some(url.clone()), None),
            (None, None) => return (None, Some("This node has no web console.")),
            (None, Some(listen)) => listen,
        };
        let authority = match &self.host {
            Some(host) if self.has_tls => format!("{host}:{}", listen.port()),
            _ if listen.ip().is_unspecified() => format!("{node}:{}", listen.port()),
            _ => listen.to_string(),
        };
        let (scheme, obstacle) = match self.has_tls {
            true => ("https", None),
            false if listen.ip().is_loopback() => {
                ("http", Some("The link works only on this computer."))
            }
            false => (
                "http",
                Some("Browsers on other computers cannot log in without HTTPS."),
            ),
        };
        (Some(format!("{scheme}://{authority}")), obstacle)
    }
}

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Lower-case letters, digits, `.`, `_`, `-` and `@`.
    #[arg(value_name = "NAME", value_parser = new_name)]
    user: String,
    /// The limit for all buckets of the user together, such as 50MB. A new user has none.
    #[arg(long, value_name = "SIZE|none", value_parser = quota)]
    quota: Option<QuotaBytes>,
    /// The role in the web console. A new user has none.
    #[arg(long, value_name = "admin|inspect|none", value_parser = ROLES)]
    role: Option<String>,
    /// How long the link is valid: 1m to 30d.
    #[arg(long = "for", value_name = "DURATION", default_value = "7d", value_parser = lifetime_ms)]
    for_ms: u64,
}

fn lifetime_ms(text: &str) -> Result<u64, String> {
    let lifetime_ms = command_syntax::duration_ms(text)?;
    match (INVITATION_MS_MIN..=INVITATION_MS_MAX).contains(&lifetime_ms) {
        true => Ok(lifetime_ms),
        false => Err(format!("{text:?}: expected a duration from 1m to 30d")),
    }
}

/// Creates the user, or applies the options to an existing one. Returns whether the user is new.
async fn create_or_update(console: &Console, options: &Options) -> Result<bool, CommandError> {
    let name = options.user.as_str();
    let role = options.role.as_deref().map(Role::named);
    let quota_bytes = options.quota.map(|quota| quota.0);
    let create = request::CreateUser {
        user: name.into(),
        quota_bytes: quota_bytes.flatten(),
        role: role.flatten(),
    };
    match console.change(create).await {
        Err(CommandError::Metadata(MetadataError::UserExists)) => {}
        created => return created.map(|_| true),
    }
    let refusal = match console.read(request::GetUser { user: name.into() }).await {
        Err(CommandError::Metadata(MetadataError::NoSuchUser)) => Some(message!(
            "key-has-user-name",
            "an access key has the name {name}, and policies could not tell them apart; choose another name",
            name
        )),
        found => found?.suspended.then(|| {
            message!(
                "user-suspended",
                "user {name} is suspended; run `trousseau user resume {name}` first",
                name
            )
        }),
    };
    if let Some(refusal) = refusal {
        return Err(CommandError::Coded(refusal));
    }
    if let Some(quota_bytes) = quota_bytes {
        let user = name.into();
        change(console, name, request::SetUserQuota { user, quota_bytes }).await?;
    }
    if let Some(role) = role {
        let user = name.into();
        change(console, name, request::SetUserRole { user, role }).await?;
    }
    Ok(false)
}

pub(super) async fn invite(console: &Console, options: Options) -> Answer {
    let name = options.user.as_str();
    let node = console::node::node(console).await?;
    let token = hex::encode(runtime::random::<32>());
    let is_new = create_or_update(console, &options).await?;
    let invite = request::InviteUser {
        user: name.into(),
        hash: Sha256::digest(&token).into(),
        lifetime_ms: options.for_ms,
    };
    let user = change(console, name, invite).await?;
    let (url, obstacle) = {
        let mut address = ADDRESS.with_borrow(Clone::clone);
        address.url = address.url.or_else(crate::web_console::remote_console_url);
        address.describe(&node.name)
    };
    let path = format!("/#view=invitation&user={name}&token={token}");
    let link = url.map(|url| url + &path);
    let (quota, role) = (
        describe_quota(user.quota_bytes),
        user.role.map(Role::as_str),
    );
    let settings = format!("quota: {quota}, role: {}", role.unwrap_or("none"));
    let opening = match is_new {
        true => format!("Created user {name} ({settings}). Send them this link"),
        false if user.last_login_ms.is_none() => format!(
            "User {name} ({settings}) has not logged in yet. Any earlier link is cancelled. Send them this link"
        ),
        false => format!(
            "User {name} exists already ({settings}). Whoever opens this recovery link takes over the account, and ends its sessions"
        ),
    };
    let shown = link.clone().unwrap_or(format!("CONSOLE-URL{path}"));
    let lifetime = format_duration(options.for_ms);
    let mut text = format!("{opening}. It works once, within {lifetime}:\n\n  {shown}\n");
    if let Some(obstacle) = obstacle {
        text += &format!(
            "\n{obstacle} Set `console.url`, or `console.listen` and `https.listen`: see docs/operations/console.md#address. The part of the link from `/#` works at the console of any node."
        );
    }
    let fields = json!({
        "user": name, "created": is_new, "link": link, "path": path, "token": token,
        "expires_ms": user.invited_until_ms, "quota_bytes": user.quota_bytes, "role": role,
        "warning": obstacle, "id": user.id(),
    });
    done(text.trim_end(), fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_has_the_address_that_browsers_use() {
        let check = |listen: &str, has_tls, host: Option<&str>, url: &str, works| {
            let address = ConsoleAddress {
                listen: listen.parse().ok(),
                has_tls,
                host: host.map(str::to_owned),
                url: None,
            };
            let (found, obstacle) = address.describe("attic");
            assert_eq!(found.unwrap_or_default(), url);
            assert_eq!(obstacle.is_none(), works, "{url}");
        };
        let host = Some("a.org");
        check("none", false, host, "", false);
        check("[::1]:3909", false, host, "http://[::1]:3909", false);
        check("0.0.0.0:3909", false, None, "http://attic:3909", false);
        check("0.0.0.0:3909", true, host, "https://a.org:3909", true);
        check("192.0.2.1:3909", true, None, "https://192.0.2.1:3909", true);
        let url = Some("https://console.a.org".to_owned());
        let proxied = ConsoleAddress {
            url: url.clone(),
            ..ConsoleAddress::default()
        };
        assert_eq!(proxied.describe("attic"), (url, None));
    }
}
