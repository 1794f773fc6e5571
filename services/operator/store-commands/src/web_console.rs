//! What is special about the commands of the web console: the addresses at which the browser reaches
//! the node, the [limits] that `node.toml` sets, and [logins without a quorum](quorum).

pub(crate) mod limits;
pub(crate) mod quorum;

use crate::{publish, signed};
use console::report::Answer;
use console::{Console, ReadOnlyConsole};
use protocol::config::Permission;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::cell::RefCell;

/// The web console's part of the node configuration.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct WebConsoleSettings {
    /// The name of this node.
    pub node: String,
    /// `s3.region`.
    pub region: String,
    /// Whether this node is an appliance.
    pub is_appliance: bool,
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
    let signature = arguments.first().map_or("", String::as_str);
    let has_quorum = quorum::check(console, input.unwrap_or_default(), signature).await;
    let answer = Box::pin(signed::run(console, arguments, input));
    let answer = for_browser(origins, has_quorum, answer);
    match has_quorum {
        true => answer.await,
        false => ReadOnlyConsole::with_last_copy(answer).await,
    }
}

/// Runs a command that a browser has sent.
pub(crate) async fn for_browser(
    origins: Option<(String, String)>,
    has_quorum: bool,
    command: impl Future<Output = Answer>,
) -> Answer {
    let browser = Browser {
        origins,
        has_quorum,
    };
    BROWSER.scope(browser, command).await
}

/// False if the key of the current command is verified against a registry that may be outdated.
pub(crate) fn has_quorum() -> bool {
    BROWSER
        .try_with(|browser| browser.has_quorum)
        .unwrap_or(true)
}

/// The origins that the sender of the current command uses for the console and for S3.
pub(crate) fn origins() -> Option<(String, String)> {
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
pub(crate) fn fields() -> [(&'static str, Value); 7] {
    let settings = SETTINGS.with_borrow(Clone::clone);
    let allowed = Permission::ALL
        .into_iter()
        .filter(|one| one.is_in(&settings.allow));
    let s3_url = public_s3_url().or(origins().map(|(_, s3)| s3));
    [
        ("quorum", has_quorum().into()),
        ("allow", allowed.map(Permission::as_str).collect()),
        ("appliance", settings.is_appliance.into()),
        ("node", settings.node.as_str().into()),
        ("version", env!("CARGO_PKG_VERSION").into()),
        ("region", settings.region.as_str().into()),
        ("s3_url", s3_url.into()),
    ]
}
