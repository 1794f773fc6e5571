//! `trousseau up`: parses its options into node settings.

use super::SharedOptions;
use crate::listeners::CONSOLE_PORT;
use crate::output::Error;
use crate::{nodes, text_file, up};
use command_syntax::number;
use config::HostFile;
use node_config::{
    AcmeDirectory, Authorities, Capacity, Console, Copies, Invitation, Name, NameServer,
    NodeConfig, ObjectOwnership, PeerAddress, Platform, Proxies,
};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;

const ADDRESS: &str = "ADDRESS:PORT";

#[derive(clap::Args)]
pub(super) struct Options {
    /// The node's settings. The default is config.toml in the data directory, if it exists. See
    /// docs/reference/node-toml.md.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Where the node accepts commands over ssh. See docs/operations/ssh.md.
    #[arg(long, value_name = ADDRESS, value_parser = listener(2222))]
    ssh: Option<SocketAddr>,
    /// Where the node serves its web console and /metrics, or `none`. The default is 127.0.0.1:3909 if
    /// S3 has port 3900. See docs/operations/console.md#address.
    #[arg(long, value_name = ADDRESS, value_parser = console)]
    console: Option<Console>,
    /// Also run the service of this manifest. See docs/reference/manifest.md.
    #[arg(long = "service", value_name = "MANIFEST")]
    services: Vec<PathBuf>,
    /// Continue without the data lost on a damaged disk. Applies to this start only. See
    /// docs/internals/damaged-disks.md.
    #[arg(long)]
    accept_loss: bool,

    /// Where the node serves S3. The default is 127.0.0.1:3900.
    #[arg(long, help_heading = "S3 and web sites", value_name = ADDRESS, value_parser = listener(3900))]
    s3: Option<SocketAddr>,
    /// A domain for virtual-host-style requests (BUCKET.NAME), besides localhost and s3.localhost.
    #[arg(long, help_heading = "S3 and web sites", value_name = "NAME")]
    s3_domain: Vec<String>,
    /// Give new buckets access control lists: ObjectWriter or BucketOwnerPreferred. The default,
    /// BucketOwnerEnforced, has none. See docs/reference/s3.md#access-control-lists.
    #[arg(long, help_heading = "S3 and web sites", value_name = "OWNERSHIP", value_parser = setting::<ObjectOwnership>)]
    object_ownership: Option<ObjectOwnership>,
    /// Where the node serves buckets as web sites. See docs/reference/s3.md#web-sites.
    #[arg(long, help_heading = "S3 and web sites", value_name = ADDRESS, value_parser = listener(3902))]
    web: Option<SocketAddr>,
    /// Serve buckets as web sites on the subdomains of this name, besides those of localhost.
    #[arg(long, help_heading = "S3 and web sites", value_name = "NAME")]
    web_domain: Vec<String>,
    /// Trust the X-Forwarded-* headers of this proxy, or network of proxies (10.0.0.0/8). See
    /// docs/operations/proxy.md.
    #[arg(long, help_heading = "S3 and web sites", value_name = "ADDRESS", value_parser = setting::<Proxies>)]
    trusted_proxy: Vec<Proxies>,

    /// Where the node serves S3 and web sites with TLS. See docs/operations/https.md.
    #[arg(long, help_heading = "HTTPS", value_name = ADDRESS, value_parser = listener(443))]
    https: Option<SocketAddr>,
    /// Where the node redirects browsers to https, and answers ACME challenges.
    #[arg(long, help_heading = "HTTPS", value_name = ADDRESS, value_parser = listener(80))]
    http: Option<SocketAddr>,
    /// Also serve web sites over HTTP/3, on the UDP port of --https.
    #[arg(long, help_heading = "HTTPS")]
    http3: bool,
    /// Your domain: S3 at s3.NAME, web sites at BUCKET.NAME, with certificates from Let's Encrypt,
    /// whose terms you thereby accept.
    #[arg(long, help_heading = "HTTPS", value_name = "NAME")]
    domain: Vec<String>,
    /// Set up port forwarding on the router, from ports 443 and 80 to --https and --http, and for the
    /// mesh port and the ports of applications (PCP, NAT-PMP or UPnP). See
    /// docs/operations/https.md#the-router.
    #[arg(long, help_heading = "HTTPS")]
    open_ports: bool,
    /// A public IP address whose ports 443 and 80 reach this node; at most two. The default is the
    /// router's and the host's addresses.
    #[arg(long, help_heading = "HTTPS", value_name = "IP")]
    public_address: Vec<IpAddr>,
    /// A certificate or key of your own (PEM), reloaded when it changes.
    #[arg(long, help_heading = "HTTPS", value_name = "FILE")]
    certificate: Vec<PathBuf>,
    /// The ACME directory of another certificate authority (CA), or `none` to order no certificates.
    #[arg(long, help_heading = "HTTPS", value_name = "URL", value_parser = setting::<AcmeDirectory>)]
    acme: Option<AcmeDirectory>,

    /// Register a webhook. NAME=@FILE reads the URL from a file, which keeps its password out of the
    /// process list. See docs/reference/webhooks.md.
    #[arg(long, help_heading = "Webhooks", value_name = "NAME=URL")]
    webhook: Vec<String>,
    /// Send alerts to this webhook. See docs/operations/monitoring.md#alerts.
    #[arg(long, help_heading = "Webhooks", value_name = "NAME")]
    alert: Vec<String>,
    /// Resolve the host names of webhooks and of the CA with this name server. The default is the
    /// servers in /etc/resolv.conf.
    #[arg(long, help_heading = "Webhooks", value_name = "ADDRESS", value_parser = setting::<NameServer>)]
    nameserver: Vec<NameServer>,
    /// Additional CA certificates (PEM) to trust for webhooks and the ACME server.
    #[arg(long, help_heading = "Webhooks", value_name = "FILE")]
    #[arg(value_parser = |file: &str| Authorities::try_from(text_file::read(file.as_ref())?))]
    authorities: Option<Authorities>,

    /// The node's name; used only at the first start. The default is generated.
    #[arg(long, help_heading = "Cluster", value_parser = setting::<Name>)]
    name: Option<Name>,
    /// Its failure zone: the nodes of one zone can fail together. The default is the last value, or
    /// `home`.
    #[arg(long, help_heading = "Cluster", value_parser = setting::<Name>)]
    zone: Option<Name>,
    /// The limit on disk space for blocks; 0 makes a gateway, which stores nothing. The default is the
    /// last value, or the whole disk. See docs/operations/node.md#capacity.
    #[arg(long, help_heading = "Cluster", value_name = "SIZE", value_parser = setting::<Capacity>)]
    capacity: Option<Capacity>,
    /// Where other nodes reach this one (TCP, and UDP without --gossip). `[::]:3901` listens on all
    /// addresses, and is the default with --join. A member keeps its last address; any other node
    /// without one runs standalone.
    #[arg(long, help_heading = "Cluster", value_name = ADDRESS, value_parser = setting::<PeerAddress>)]
    mesh: Option<PeerAddress>,
    /// Where the node receives gossip from other nodes (UDP). The default is --mesh.
    #[arg(long, help_heading = "Cluster", value_name = ADDRESS, value_parser = setting::<PeerAddress>)]
    gossip: Option<PeerAddress>,
    /// Join the cluster whose `node invite` printed TOKEN; used only at the first start. @FILE
    /// reads it from a file.
    #[arg(long, help_heading = "Cluster", value_name = "TOKEN")]
    #[arg(value_parser = |text: &str| Invitation::try_from(secret(text)?))]
    join: Option<Invitation>,
    /// The number of copies of each block and metadata shard in a new cluster, starting with its
    /// first layout: 1 (the default), 2, 3 or 5.
    #[arg(long, help_heading = "Cluster", value_name = "N", value_parser = setting::<Copies>)]
    copies: Option<Copies>,
    /// Run a cluster of 1 to 9 nodes on this host. Node i has the data directory DIR/ni, the ports of
    /// --s3 and --web plus i - 1, and a mesh port 100 above its S3 port. It cannot be combined with
    /// single-node options: --ssh, --https, --name, --zone, --mesh, --gossip and --join.
    #[arg(long, help_heading = "Cluster", value_name = "N", value_parser = number(1..=nodes::NODES_MAX))]
    nodes: Option<u16>,
    /// Distribute these nodes over N zones. The default is one zone each.
    #[arg(long, help_heading = "Cluster", value_name = "N", value_parser = number(1..=nodes::NODES_MAX))]
    zones: Option<u16>,
}

impl Options {
    pub(super) fn run(self, shared: &SharedOptions) -> Result<ExitCode, Error> {
        let (options, size) = self.resolve(shared).map_err(|error| match error {
            Error::Usage(why) => Error::Usage(format!("{why}\nsee `trousseau help up`")),
            other => other,
        })?;
        for warning in options.node.unused_on_a_host() {
            eprintln!("trousseau: warning: {warning}");
        }
        if let (Some(_), Some(file)) = (&options.config, HostFile::existing_default(&options.data))
        {
            eprintln!("trousseau: warning: --config replaces {}", file.display());
        }
        Ok(match size {
            None => up::up(options)?,
            Some(size) => nodes::up(&options, size)?,
        })
    }

    /// Resolves the node options and the local cluster size. The `--config` file overrides the
    /// defaults, and flags override the file.
    fn resolve(self, shared: &SharedOptions) -> Result<(up::Options, Option<nodes::Size>), Error> {
        let (config, services) = (self.config.clone(), self.services.clone());
        let (nodes, zones) = (self.nodes, self.zones);
        let flags = self.into_settings().map_err(Error::Usage)?;
        let file = config
            .clone()
            .or_else(|| HostFile::existing_default(&shared.data));
        let text = file.as_deref().map(text_file::read).transpose()?;
        let text = text.unwrap_or_default();
        let node = NodeConfig::parse_with(&text, flags.clone()).or_else(|_| {
            // The file can rely on the cluster's settings, such as `https.listen`.
            let cluster = config::cluster::applied_layer(&shared.data);
            NodeConfig::parse_between(cluster, &text, flags.clone())
        });
        let node = node.map_err(|error| match &file {
            None => Error::Usage(error.message),
            Some(file) => error.in_file(file).into(),
        })?;
        let size = cluster_size(nodes, zones, &node).map_err(Error::Usage)?;
        let options = up::Options {
            config,
            layers: up::Layers {
                text,
                flags,
                options: option_names(),
            },
            data: shared.data.clone(),
            json: shared.json,
            services,
            can_restart: true,
            node: NodeConfig::defaults(Platform::Host).overridden_by(node),
        };
        Ok((options, size))
    }

    fn into_settings(self) -> Result<NodeConfig, String> {
        let mut node = NodeConfig::default();
        if self.accept_loss {
            // A new value for each start: a restart within this run does not accept another loss.
            let value = format!("{}{}", node_data::ACCEPT_LOSS_PREFIX, runtime::unix_ms());
            node.accept_loss = Some(value.try_into()?);
        }
        if !self.s3_domain.is_empty() {
            let local = NodeConfig::defaults(Platform::Host).s3.hosts;
            node.s3.hosts = Some([local.unwrap_or_default(), self.s3_domain].concat());
        }
        for webhook in self.webhook {
            let webhook = match webhook.split_once('=') {
                Some((name, url)) => secret(url).map(|url| format!("{name}={url}")),
                None => Ok(webhook),
            };
            let added = webhook.and_then(|webhook| node.webhooks.add(&webhook));
            added.map_err(|why| format!("--webhook: {why}"))?;
        }
        node.ssh.listen = self.ssh;
        node.console = self.console.unwrap_or_default();
        node.s3.listen = self.s3;
        node.s3.object_ownership = self.object_ownership;
        node.web.listen = self.web;
        node.web.domains = self.web_domain;
        node.trusted_proxies = self.trusted_proxy;
        node.https.listen = self.https;
        node.https.http = self.http;
        node.https.http3 = self.http3.then_some(true);
        node.https.domains = Vec::from_iter(self.domain.iter().map(|one| one.to_ascii_lowercase()));
        node.https.open_ports = self.open_ports.then_some(true);
        node.https.public_addresses = self.public_address;
        node.https.certificates = self.certificate;
        node.https.acme = self.acme;
        node.alerts = self.alert;
        node.nameservers = self.nameserver;
        node.authorities = self.authorities;
        node.name = self.name;
        node.zone = self.zone;
        node.cluster.capacity = self.capacity;
        node.cluster.mesh = self.mesh;
        node.cluster.gossip = self.gossip;
        node.cluster.join = self.join;
        node.cluster.copies = self.copies;
        Ok(node)
    }
}

/// The options of this process that stand for settings, without their values, which can be secret.
fn option_names() -> Vec<String> {
    const NOT_SETTINGS: [&str; 4] = ["--config", "--data", "--json", "--service"];
    let options = std::env::args().filter(|word| word.starts_with("--"));
    let names = options.filter_map(|word| word.split('=').next().map(str::to_owned));
    let names = names.filter(|name| !NOT_SETTINGS.contains(&name.as_str()));
    BTreeSet::from_iter(names).into_iter().collect()
}

/// Parses a value as `node.toml` does.
fn setting<T: TryFrom<String, Error = String>>(text: &str) -> Result<T, String> {
    text.to_owned().try_into()
}

fn listener(default_port: u16) -> impl Fn(&str) -> Result<SocketAddr, String> + Clone {
    move |text| address(text, default_port)
}

fn console(text: &str) -> Result<Console, String> {
    let address = (text != "none").then(|| address(text, CONSOLE_PORT));
    Ok(Console::at(address.transpose()?))
}

/// Checks `--nodes` and `--zones` against the other settings.
fn cluster_size(
    nodes: Option<u16>,
    zones: Option<u16>,
    node: &NodeConfig,
) -> Result<Option<nodes::Size>, String> {
    let Some(nodes) = nodes else {
        return match zones {
            None => Ok(None),
            Some(_) => Err("--zones needs --nodes".into()),
        };
    };
    let zones = zones.unwrap_or(nodes);
    if zones > nodes {
        return Err(format!("--zones: cannot exceed --nodes ({nodes})"));
    }
    let copies = node.cluster.copies.map(|Copies(copies)| copies);
    if let Some(copies) = copies.filter(|copies| u16::from(*copies) > nodes) {
        return Err(format!("--copies: {copies} exceeds --nodes ({nodes})"));
    }
    let single_node_options = [
        ("--ssh", node.ssh.listen.is_some()),
        ("--https", node.https.listen.is_some()),
        ("--name", node.name.is_some()),
        ("--zone", node.zone.is_some()),
        ("--mesh", node.cluster.mesh.is_some()),
        ("--gossip", node.cluster.gossip.is_some()),
        ("--join", node.cluster.join.is_some()),
    ];
    if let Some((option, _)) = single_node_options.iter().find(|(_, is_set)| *is_set) {
        return Err(format!(
            "{option} applies to a single node and cannot be combined with --nodes"
        ));
    }
    let s3 = node
        .s3
        .listen
        .or(NodeConfig::defaults(Platform::Host).s3.listen);
    let s3 = s3.map_or(0, |address| address.port());
    let taken = [s3, s3.saturating_add(nodes::MESH_PORT_OFFSET)];
    let taken_by = |web: u16| taken.iter().find(|first| first.abs_diff(web) < nodes);
    let web = node.web.listen.map(|address| address.port());
    match web.and_then(|web| Some((web, taken_by(web)?))) {
        Some((web, first)) => Err(format!(
            "--web: the ports from {web} overlap the nodes' ports from {first}; choose another port, such as 8080"
        )),
        None => Ok(Some(nodes::Size { nodes, zones })),
    }
}

/// The value of an option that can contain a secret: `value` itself, or the content of FILE for
/// `@FILE`. The file form exists because every user of the host can read the arguments of a
/// process.
pub(super) fn secret(value: &str) -> Result<String, String> {
    match value.strip_prefix('@') {
        None => Ok(value.to_owned()),
        Some(file) => text_file::read(file.as_ref()).map(|text| text.trim().to_owned()),
    }
}

/// The address of a listener; `:PORT` means all addresses of this host. `example` is the port shown
/// in error messages.
fn address(text: &str, example: u16) -> Result<SocketAddr, String> {
    let numeric = match text.rsplit_once(':') {
        Some(("", port)) => format!("[::]:{port}"),
        Some(("localhost", port)) => format!("127.0.0.1:{port}"),
        _ => text.to_owned(),
    };
    let address: SocketAddr = numeric.parse().map_err(|_| {
        format!(
            "{text:?}: expected ADDRESS:PORT, for example 127.0.0.1:{example} or [::]:{example}"
        )
    })?;
    match address.port() {
        0 => Err("expected a port from 1 to 65535".into()),
        _ => Ok(address),
    }
}

#[cfg(test)]
mod tests;
