//! What is special about the commands of the web console: the addresses at which the browser reaches
//! the node, the [limits] that `node.toml` sets, and [logins without a quorum](quorum).

pub(crate) mod limits;
pub(crate) mod quorum;

use crate::{publish, signed};
use console::Console;
use console::report::{Answer, Report};
use protocol::config::Permission;
use protocol::signed::SignedAnswer;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cell::RefCell;

/// The web console's part of the node configuration.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct WebConsoleSettings {
    /// `s3.url`.
    pub s3_url: Option<String>,
    /// `console.allow`.
    pub allow: Vec<Permission>,
}

/// The sender of the current command.
#[derive(Clone)]
struct Browser {
    /// The origins that it uses for the console and for S3.
    origins: Option<(String, String)>,
    has_quorum: bool,
}

thread_local! {
    static SETTINGS: RefCell<WebConsoleSettings> = RefCell::default();
}

tokio::task_local! {
    static BROWSER: Browser;
}

/// Applies the node's configuration.
pub(crate) fn configure(settings: WebConsoleSettings) {
    SETTINGS.set(settings);
}

/// `signed [SIGNATURE ADDRESS [CONSOLE S3]]`.
pub(crate) async fn serve(console: &Console, arguments: &[String], input: Option<&str>) -> Answer {
    let (arguments, origins) = match arguments {
        [rest @ .., own, s3] if rest.len() == 2 => (rest, Some((own.clone(), s3.clone()))),
        _ => (arguments, None),
    };
    let has_quorum = match quorum::check(console, input.unwrap_or_default()).await {
        Ok(has_quorum) => has_quorum,
        Err(why) => return Ok(Report::Facts(json!(SignedAnswer::<()>::Failed(why.into())))),
    };
    let browser = Browser {
        origins,
        has_quorum,
    };
    let answer = Box::pin(BROWSER.scope(browser, signed::run(console, arguments, input)));
    match has_quorum {
        true => answer.await,
        false => Console::with_last_copy(answer).await,
    }
}

/// False if the key of the current command is verified against a registry that may be outdated.
pub(crate) fn has_quorum() -> bool {
    BROWSER
        .try_with(|browser| browser.has_quorum)
        .unwrap_or(true)
}

fn origins() -> Option<(String, String)> {
    BROWSER.try_with(|browser| browser.origins.clone()).ok()?
}

/// The URL at which the sender of the current command reaches the console, if other computers can
/// use it.
pub(crate) fn remote_console_url() -> Option<String> {
    let (own, _) = origins()?;
    Some(own).filter(|url| url.starts_with("https:") && !is_local(url))
}

/// The configured public address of S3.
pub(crate) fn public_s3_url() -> Option<String> {
    SETTINGS
        .with_borrow(|settings| settings.s3_url.clone())
        .or_else(publish::s3_url)
}

/// The address of a bucket's web site that works from where the command comes from. Without a
/// domain, another computer has no host name for the site, so it gets the index page from S3.
pub(crate) fn site_url(bucket: &str) -> Option<String> {
    let url = publish::site_url(bucket)?;
    Some(match origins() {
        Some((own, s3)) if is_local(&url) && !is_local(&own) => format!("{s3}/{bucket}/index.html"),
        _ => url,
    })
}

/// Whether a URL works only on the computer that it refers to.
fn is_local(url: &str) -> bool {
    let authority = url.split('/').nth(2).unwrap_or_default();
    let host = authority.split(':').next().unwrap_or_default();
    authority.starts_with("[::1]")
        || host
            .parse::<std::net::Ipv4Addr>()
            .is_ok_and(|ip| ip.is_loopback())
        || host.rsplit('.').next() == Some("localhost")
}

/// The fields of `whoami` that do not depend on the key.
pub(crate) fn fields(node: &protocol::inspect::Node) -> [(&'static str, Value); 4] {
    let allowed = SETTINGS.with_borrow(|settings| settings.allow.clone());
    let allowed = Permission::ALL
        .into_iter()
        .filter(|one| one.is_in(&allowed));
    let s3_url = public_s3_url().or(origins().map(|(_, s3)| s3));
    [
        ("quorum", has_quorum().into()),
        ("allow", allowed.map(Permission::as_str).collect()),
        ("appliance", node.machine.is_some().into()),
        ("s3_url", s3_url.into()),
    ]
}
