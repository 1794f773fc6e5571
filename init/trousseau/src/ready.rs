//! Reports on the standard output that a node is ready, with its first access key.
//!
//! In a cluster, the key needs a majority of the nodes, which can be unavailable indefinitely. The
//! node runs meanwhile, and the launcher retries its request.

use crate::control::{Answer, Request};
use crate::output::print;
use crate::up::Options;
use rustix::net::RecvFlags;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The time between two requests for the key.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The request for the first access key.
#[derive(Default)]
pub(crate) struct Announcement {
    /// The text includes the secret key. This happens only at the first start, because the output
    /// of a service usually goes to a log.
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
    pub(crate) fn proceed(&mut self, options: &Options) {
        if self.next.is_some_and(|next| next <= Instant::now()) {
            self.next = None;
            match Request::send(&options.data, &["first-key".into()], true, None) {
                Ok(request) => self.request = Some(request),
                Err(why) => self.retry_later(&why),
            }
        }
        let Some(request) = &mut self.request else {
            return;
        };
        let why = match request.receive(RecvFlags::DONTWAIT) {
            Ok(Answer::Pending | Answer::Partial) => return,
            Ok(Answer::Complete(0, text)) => match serde_json::from_str(&text) {
                Ok(key) => {
                    self.request = None;
                    return report(options, &key, self.shows_secret);
                }
                Err(error) => format!("the console's answer: {error}"),
            },
            Ok(Answer::Complete(_, text)) => text,
            Err(why) => why,
        };
        self.retry_later(why.trim_end());
    }

    fn retry_later(&mut self, why: &str) {
        self.request = None;
        self.next = Some(Instant::now() + RETRY_AFTER);
        self.failures = self.failures.saturating_add(1);
        // The first failure is normal, because a process can restart just before the request. Later
        // ones repeat the second.
        if self.failures == 2 {
            eprintln!("trousseau: the node runs, but its access key is not available yet: {why}");
        }
    }
}

/// Prints one line of JSON, or a text with commands to try.
fn report(options: &Options, key: &serde_json::Value, shows_secret: bool) {
    let field = |name: &str| {
        let value = key.get(name).and_then(|value| value.as_str());
        value.unwrap_or_default().to_owned()
    };
    let url = |address: SocketAddr| format!("http://{address}");
    let (access, secret) = (field("access_key"), field("secret_key"));
    let node = &options.node;
    let s3 = node.s3.listen.map(url).unwrap_or_default();
    let region = node.s3.region.as_deref().unwrap_or_default();
    let console = node
        .console_with_tls()
        .map(|address| format!("https://{address}"));
    let console = console.or(node.console_without_tls().map(url));
    if options.json {
        let mut line = serde_json::json!({
            "ready": true, "s3": s3, "access_key": access, "secret_key": secret, "region": region,
        });
        if let Some(line) = line.as_object_mut() {
            let ssh = node.ssh.listen.map(|address| ("ssh", address.to_string()));
            let web = node.web.listen.map(|address| ("web", url(address)));
            let https = node.https.listen;
            let https = https.map(|address| ("https", format!("https://{address}")));
            let also = ssh
                .into_iter()
                .chain(web)
                .chain(https)
                .chain(console.map(|url| ("console", url)));
            line.extend(also.map(|(name, value)| (name.to_owned(), value.into())));
        }
        print(&format!("{line}\n"));
        return;
    }
    let data = options.data.display();
    print(&format!("Trousseau serves S3 on {s3}, data in {data}.\n\n"));
    print(&match shows_secret {
        true => format!(
            "  access key  {access}\n  secret key  {secret}\n  region      {region}\n\n\
             Try it:\n  export AWS_ACCESS_KEY_ID={access} AWS_SECRET_ACCESS_KEY={secret} AWS_DEFAULT_REGION={region}\n  \
             aws --endpoint-url {s3} s3 mb s3://hello\n  \
             aws --endpoint-url {s3} s3 cp README.md s3://hello/\n  \
             aws --endpoint-url {s3} s3 ls s3://hello\n\n",
        ),
        false => format!(
            "  access key  {access}\n  secret key  `trousseau --data {data} first-key` shows it\n  region      {region}\n\n",
        ),
    });
    print(&format!(
        "`trousseau --data {data} status` shows its state; Ctrl-C stops it.\n"
    ));
    if let Some(url) = console {
        print(&format!(
            "Console: open {url} in a browser, and log in with the key.\n"
        ));
    }
    if let Some(address) = node.web.listen {
        print(&format!(
            "Web sites: http://BUCKET.localhost:{}, after `trousseau bucket website BUCKET --public`.\n",
            address.port(),
        ));
    }
    if let Some(address) = node.https.listen {
        print(&format!(
            "https: S3 and web sites on {address}; `trousseau publish BUCKET` makes a public site, \
             `trousseau certificate authority` shows the root for local names.\n"
        ));
    }
    if let Some(address) = node.ssh.listen {
        let (port, ip) = (address.port(), address.ip());
        let keys = match node.ssh.admin.is_empty() && node.ssh.inspect.is_empty() {
            true => format!(
                "{data}/ssh/authorized_keys\n  (one line for each key: `admin ssh-ed25519 AAAA…` or `inspect ssh-ed25519 AAAA…`; \
                 `trousseau restart debug-ssh` applies changes)"
            ),
            false => "the configuration file".into(),
        };
        print(&format!(
            "ssh: `ssh -p {port} root@{ip} status`, with a key of {keys}.\n"
        ));
    }
}
