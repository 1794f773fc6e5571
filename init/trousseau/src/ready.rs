//! Reports on the standard output that a node is ready, with its first access key.
//!
//! In a cluster, reading the key needs a majority of the nodes, and that majority may be
//! unavailable indefinitely. The node runs meanwhile, and the launcher retries its request.

use crate::control::{Request, Response, with_data};
use crate::listeners::local;
use crate::output::{print, warn};
use crate::running_node::field;
use crate::up::Options;
use node_config::NodeConfig;
use rustix::net::RecvFlags;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The time between two requests for the key.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The request for the first access key.
#[derive(Default)]
pub(crate) struct Announcement {
    /// Whether to print the secret key. True only at the first start, because a service's output is
    /// usually logged.
    shows_secret: bool,
    /// The time of the next request; `None`: no request is due.
    pub(crate) next: Option<Instant>,
    /// The sent request.
    pub(crate) request: Option<Request>,
    failures: u32,
}

impl Announcement {
    pub(crate) fn new(shows_secret: bool) -> Self {
        Self {
            shows_secret,
            ..Self::default()
        }
    }

    /// Sends the request when it is due, and prints the report when the response is complete.
    pub(crate) fn advance(&mut self, options: &Options) {
        if self.next.is_some_and(|next| next <= Instant::now()) {
            self.next = None;
            match Request::send(&options.data, &["first-key"], true, None) {
                Ok(request) => self.request = Some(request),
                Err(why) => self.retry_later(&why),
            }
        }
        let Some(request) = &mut self.request else {
            return;
        };
        let why = match request.receive(RecvFlags::DONTWAIT) {
            Ok(Response::Pending | Response::Partial) => return,
            Ok(Response::Complete(0, text)) => match serde_json::from_str(&text) {
                Ok(key) => {
                    self.request = None;
                    let _ = print(&match options.json {
                        true => json_report(&options.node, &key),
                        false => text_report(options, &key, self.shows_secret),
                    });
                    return;
                }
                Err(error) => format!("invalid response from the node: {error}"),
            },
            Ok(Response::Complete(_, text)) => text,
            Err(why) => why,
        };
        self.retry_later(why.trim_end());
    }

    fn retry_later(&mut self, why: &str) {
        self.request = None;
        self.next = Some(Instant::now() + RETRY_DELAY);
        self.failures = self.failures.saturating_add(1);
        // The first failure is normal, because a process can restart just before the request. Warn
        // only once, on the second.
        if self.failures == 2 {
            warn(&format!(
                "the node is running, but its access key is not available yet: {why}"
            ));
        }
    }
}

/// The scheme and the address of the web console.
fn console(node: &NodeConfig) -> Option<(&'static str, SocketAddr)> {
    let with_tls = node.console_with_tls().map(|at| ("https", at));
    with_tls.or(node.console_without_tls().map(|at| ("http", at)))
}

/// The machine-readable report, with the addresses as they are configured.
fn json_report(node: &NodeConfig, key: &Value) -> String {
    let url = |scheme, at: Option<SocketAddr>| at.map(|at| format!("{scheme}://{at}"));
    let mut line = json!({
        "ready": true, "s3": url("http", node.s3.listen), "region": node.s3.region,
        "access_key": field(key, "access_key"), "secret_key": field(key, "secret_key"),
        "ssh": node.ssh.listen, "web": url("http", node.web.listen),
        "https": url("https", node.https.listen),
        "console": console(node).map(|(scheme, at)| format!("{scheme}://{at}")),
    });
    if let Some(line) = line.as_object_mut() {
        line.retain(|_, value| !value.is_null());
    }
    format!("{line}\n")
}

/// The human-readable report, with addresses and commands that work on this host.
fn text_report(options: &Options, key: &Value, shows_secret: bool) -> String {
    let (node, data) = (&options.node, options.data.display());
    let region = node.s3.region.as_deref().unwrap_or_default();
    let (access, secret) = (field(key, "access_key"), field(key, "secret_key"));
    let url = |(scheme, at): (&str, SocketAddr)| match at.ip().is_unspecified() {
        true => format!("{scheme}://{} (listening on all addresses)", local(at)),
        false => format!("{scheme}://{at}"),
    };
    let mut text = format!("Trousseau is running, with data in {data}.\n\n");
    let mut row = |name: &str, value: &str| text += &format!("  {name:12} {value}\n");
    if let Some(at) = node.s3.listen {
        row("S3 endpoint", &url(("http", at)));
    }
    row("region", region);
    row("access key", access);
    match shows_secret {
        true => row("secret key", secret),
        false => row("secret key", "see `trousseau key first`"),
    }
    if let Some(console) = console(node) {
        row("web console", &(url(console) + " - log in with this key"));
    }
    if let Some(port) = node.web.listen.map(|at| at.port()) {
        row("web sites", &format!("http://BUCKET.localhost:{port}"));
        row(
            "",
            "enable one with `trousseau bucket website BUCKET --public`",
        );
    }
    if let Some(at) = node.https.listen {
        row("HTTPS", &url(("https", at)));
        if node.https.http3_address().is_some() {
            row("", &format!("HTTP/3 on UDP port {}", at.port()));
        }
        row("", "publish a site with `trousseau site publish BUCKET`");
        row(
            "",
            "get the local CA with `trousseau certificate authority`",
        );
    }
    if let Some(at) = node.ssh.listen.map(local) {
        row(
            "SSH",
            &format!("ssh -p {} root@{} status", at.port(), at.ip()),
        );
        if node.ssh.admin.is_empty() && node.ssh.inspect.is_empty() {
            row("", &format!("add keys to {data}/ssh/authorized_keys"));
            row("", "as lines like `admin ssh-ed25519 AAAA…`,");
            row("", "then run `trousseau restart debug-ssh`");
        }
    }
    if let Some(s3) = node.s3.listen.map(local).filter(|_| shows_secret) {
        text += &format!(
            "\nTry it in another terminal:\n  \
             export AWS_ACCESS_KEY_ID={access} AWS_SECRET_ACCESS_KEY={secret} AWS_DEFAULT_REGION={region}\n  \
             aws --endpoint-url http://{s3} s3 mb s3://hello\n  \
             echo Hello | aws --endpoint-url http://{s3} s3 cp - s3://hello/hello.txt\n  \
             aws --endpoint-url http://{s3} s3 ls s3://hello\n",
        );
    }
    text += "\nCheck the node with `trousseau status`. Press Ctrl-C to stop it.\n";
    with_data(&text, &options.data)
}
