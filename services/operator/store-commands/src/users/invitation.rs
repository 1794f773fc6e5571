//! `user invite`: creates a user, and the link with which they set up or recover their login.

use super::{QuotaBytes, ROLES, change, describe_quota, new_name, profile, quota};
use console::Console;
use console::report::{Answer, CommandError, done, format_duration};
use protocol::mail::{self, Mail, SendMail};
use protocol::metadata::{Hidden, INVITATION_MS_MAX, INVITATION_MS_MIN, MetadataError, request};
use protocol::roles::Role;
use protocol::{Conversation, message};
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
    /// Whether the node has `console.url` and a mail relay.
    pub sends_mail: bool,
}

thread_local! {
    static ADDRESS: RefCell<ConsoleAddress> = RefCell::default();
}

/// Called at startup, and when the configuration changes.
pub(crate) fn set_address(address: ConsoleAddress) {
    ADDRESS.set(address);
}

/// See [`ConsoleAddress::describe`].
pub(super) fn describe_address(node: &str) -> (Option<String>, Option<&'static str>) {
    ADDRESS.with_borrow(|address| address.describe(node))
}

/// `console.url`.
pub(crate) fn console_url() -> Option<String> {
    ADDRESS.with_borrow(|address| address.url.clone())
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
    #[command(flatten)]
    profile: profile::Options,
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
    if let Some(address) = options.profile.address() {
        check_recipient(console, name, address).await?;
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

/// An operator who overlooks that a name is taken must not send that account to a newcomer.
async fn check_recipient(console: &Console, name: &str, address: &str) -> Result<(), CommandError> {
    let user = super::find(console, name).await?;
    let is_unused = user.last_login_ms.is_none() && user.invited_until_ms.is_some();
    let current = members::Profile::read(console, &user).await?.email;
    match is_unused || current.as_deref() == Some(address) {
        true => Ok(()),
        false => Err(CommandError::Failed(format!(
            "user {name} exists already, and does not have this address. If it is theirs, first run `trousseau user set {name} --email ADDRESS`"
        ))),
    }
}

/// Returns when the relay has accepted the mail.
async fn send_link(
    console: &Console,
    options: &Options,
    to: &str,
    link: Option<&str>,
) -> Result<(), String> {
    let link = link.filter(|_| ADDRESS.with_borrow(|address| address.sends_mail));
    let link = link.ok_or(
        "this node needs a mail relay and `console.url`; see docs/operations/users.md#email",
    )?;
    let (name, lifetime) = (&options.user, format_duration(options.for_ms));
    let call = SendMail {
        to: Hidden(to.into()),
        subject: "Set up your account".into(),
        text: Hidden(format!(
            "An operator invites you to set up the login of your account {name}. This link works once, within {lifetime}:\n\n{link}\n\nWhoever opens it gets the account, so do not forward it.\n"
        )),
    };
    let sent = console.call::<Mail>(mail::SERVICE, Mail::NAME, &call).await;
    sent.map_err(|error| error.to_string())?
}

pub(super) async fn invite(console: &Console, options: Options) -> Answer {
    let name = options.user.as_str();
    let node = console::node::node(console).await?;
    let token = hex::encode(runtime::random::<32>());
    options.profile.check(console, name).await?;
    let is_new = create_or_update(console, &options).await?;
    let invite = request::InviteUser {
        user: name.into(),
        hash: Sha256::digest(&token).into(),
        lifetime_ms: options.for_ms,
    };
    let user = change(console, name, invite).await?;
    let profile = options.profile.store(console, &user).await?;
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
    let sent = match options.profile.address() {
        Some(to) => Some(send_link(console, &options, to, link.as_deref()).await),
        None => None,
    };
    let delivery = match (&sent, &profile.email) {
        (Some(Ok(())), Some(to)) => format!("Sent this link to {to}"),
        _ => "Send them this link".into(),
    };
    let opening = match is_new {
        true => format!("Created user {name} ({settings}). {delivery}"),
        false if user.last_login_ms.is_none() => format!(
            "User {name} ({settings}) has not logged in yet. Any earlier link is cancelled. {delivery}"
        ),
        false if sent == Some(Ok(())) => format!(
            "User {name} exists already ({settings}). {delivery}. Whoever opens it takes over the account, and ends its sessions"
        ),
        false => format!(
            "User {name} exists already ({settings}). Whoever opens this recovery link takes over the account, and ends its sessions"
        ),
    };
    let shown = link.clone().unwrap_or(format!("CONSOLE-URL{path}"));
    let lifetime = format_duration(options.for_ms);
    let mut text = format!("{opening}. It works once, within {lifetime}:\n\n  {shown}\n");
    if let Some(Err(why)) = &sent {
        text += &format!("\nSending the email failed: {why}.");
    }
    if let Some(obstacle) = obstacle {
        text += &format!(
            "\n{obstacle} Set `console.url`, or `console.listen` and `https.listen`: see docs/operations/console.md#address. The part of the link from `/#` works at the console of any node."
        );
    }
    let fields = json!({
        "user": name, "created": is_new, "link": link, "path": path, "token": token,
        "expires_ms": user.invited_until_ms, "quota_bytes": user.quota_bytes, "role": role,
        "warning": obstacle, "id": user.id(), "display_name": profile.display_name,
        "email": profile.email, "mailed": sent == Some(Ok(())), "mail_error": sent.and_then(Result::err),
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
                ..ConsoleAddress::default()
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
