//! The configuration of one node: `node.toml`, and the command line flags that override it.
//!
//! The configuration has four layers of the same type: the defaults of the [`Platform`], the
//! cluster's settings, the file, and the flags of `trousseau up`. Each layer overrides the one before
//! ([`NodeConfig::overridden_by`]). This crate does no I/O.
//!
//! `docs/reference/node-toml.md` has all keys, with an example.

mod authorities;
mod backup;
mod cluster;
mod cluster_layer;
mod console;
mod dns;
mod document;
mod encoding;
mod https;
mod keys;
mod locked;
mod oidc;
mod public_url;
mod rate;
mod secret;
mod spin_down;
mod upgrade;
mod values;
mod webhooks;

pub use authorities::Authorities;
pub use backup::Backup;
pub use cluster::{Capacity, Cluster, Copies, Invitation, PeerAddress};
pub use cluster_layer::is_cluster_key;
pub use console::{Console, ConsoleAddress};
pub use dns::{Dns, DnsProvider};
pub use document::{Change, Document, HIDDEN};
pub use https::{AcmeDirectory, Https};
pub use keys::{Effect, KeyRules, WebAccess};
pub use locked::locked_part;
pub use oidc::Oidc;
pub use public_url::{PublicUrl, SiteUrl};
pub use rate::Rate;
pub use secret::Secret;
pub use spin_down::SpinDown;
pub use upgrade::{Upgrade, UpgradeKey};
pub use values::{
    Address, Name, NameServer, ObjectOwnership, Proxies, PublicKey, SSH_KEY_KINDS, TimeServer,
};
pub use webhooks::{Scheme, URL_BYTES_MAX, Url, WEBHOOKS_MAX, Webhooks};

use protocol::resolver::HOST_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

/// The maximum file size in bytes.
pub const FILE_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of entries in a list, except the domains of web sites.
pub const LIST_MAX: usize = 16;
/// The maximum number of web site domains.
pub const WEB_DOMAINS_MAX: usize = 64;
/// The maximum length of an access or secret key in bytes.
pub const S3_KEY_BYTES_MAX: usize = 128;
/// The maximum length of a region name in bytes.
const REGION_BYTES_MAX: usize = 63;
/// Some editors write this at the start of a UTF-8 file.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Where a node runs. The defaults depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Platform {
    /// An appliance, booted from an image made by `trousseau image`: the node listens on all
    /// addresses.
    Appliance,
    /// An operating system with other programs, started by `trousseau up`: the node serves the
    /// loopback interface only.
    Host,
}

/// The settings of a node. `None` and an empty list mean: not set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeConfig {
    /// The node's name, used at its first start; `None`: generated.
    pub name: Option<Name>,
    /// The node's zone; `None` keeps the stored zone, which is initially `home`.
    pub zone: Option<Name>,
    /// Confirms that the node may continue without data that a damaged disk has lost. Each value is
    /// valid for one start.
    pub accept_loss: Option<Name>,
    /// The proxies whose `X-Forwarded-For` and `X-Forwarded-Proto` headers are trusted.
    pub trusted_proxies: Vec<Proxies>,
    /// The names of the webhooks that receive alerts.
    pub alerts: Vec<String>,
    /// The DNS servers that resolve the hosts in [`NodeConfig::webhooks`].
    pub nameservers: Vec<NameServer>,
    /// Additional CA certificates, in PEM, that are trusted when verifying servers outside the
    /// cluster.
    pub authorities: Option<Authorities>,
    /// Network interfaces and addresses; for [`Platform::Appliance`] only.
    pub network: Network,
    /// Time servers; for [`Platform::Appliance`] only.
    pub clock: Clock,
    /// The disks; for [`Platform::Appliance`] only.
    pub disk: Disk,
    /// The verification of new systems; for [`Platform::Appliance`] only.
    pub upgrade: Upgrade,
    /// The S3 service.
    pub s3: S3,
    /// Static web site hosting from buckets.
    pub web: Web,
    /// Client-facing TLS.
    pub https: Https,
    /// The DNS provider of the domains; `None`: the operator maintains their records.
    pub dns: Option<Dns>,
    /// The web console.
    pub console: Console,
    /// The receivers of bucket events.
    pub webhooks: Webhooks,
    /// Cluster membership settings.
    pub cluster: Cluster,
    /// The ssh service.
    pub ssh: Ssh,
    /// Scheduled backups; `None`: the node makes none.
    pub backup: Option<Backup>,
    /// The OpenID Connect provider; `None`: users log in with passwords and passkeys only.
    pub oidc: Option<Oidc>,
}

/// Network settings. Without a static address, the node uses DHCP. IPv6 is always autoconfigured.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Network {
    /// Fixed addresses.
    pub addresses: Vec<Address>,
    /// Default routes, at most one of each family.
    pub gateways: Vec<IpAddr>,
    /// Only this interface is used; `None`: all wired ones (the first one for fixed addresses).
    pub interface: Option<Name>,
}

/// Time synchronization settings.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Clock {
    /// SNTP servers (RFC 5905); an empty list: the clock is not set.
    pub servers: Option<Vec<TimeServer>>,
}

/// The disks of an appliance.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Disk {
    /// Whether the data partition is encrypted when it is created.
    pub encrypt: Option<bool>,
    /// Whether the TPM unlocks it while the node is the only member of its cluster.
    pub tpm: Option<bool>,
    /// When extra hard disks spin down.
    pub spin_down: Option<SpinDown>,
}

/// The S3 service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct S3 {
    /// The listen address.
    #[serde(default, with = "crate::encoding::with_zone")]
    pub listen: Option<SocketAddr>,
    /// The URL under which a proxy publishes S3.
    pub url: Option<PublicUrl>,
    /// The S3 region.
    pub region: Option<String>,
    /// Further regions that clients may sign for; `*` stands for all.
    pub other_regions: Option<Vec<String>>,
    /// Host names for virtual-host style requests (`BUCKET.HOST`).
    pub hosts: Option<Vec<String>>,
    /// Who owns the objects of new buckets.
    pub object_ownership: Option<ObjectOwnership>,
    /// The root key, together with `secret_key`; `None`: generated at the first start.
    pub access_key: Option<String>,
    /// The root key's secret.
    pub secret_key: Option<String>,
}

/// Static web site hosting from buckets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Web {
    /// The address of the listener; `None`: no web sites.
    #[serde(default, with = "crate::encoding::with_zone")]
    pub listen: Option<SocketAddr>,
    /// The URLs under which a proxy publishes the web sites.
    pub url: Option<SiteUrl>,
    /// Host names for web sites (`BUCKET.HOST`).
    pub domains: Vec<String>,
}

/// The ssh service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Ssh {
    /// The listen address; `None`: no ssh.
    #[serde(default, with = "crate::encoding::with_zone")]
    pub listen: Option<SocketAddr>,
    /// The public keys of administrators.
    pub admin: Vec<PublicKey>,
    /// The public keys of read-only operators.
    pub inspect: Vec<PublicKey>,
}

/// An error in a configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.in_file(Path::new("node.toml")))]
pub struct ConfigError {
    /// The 1-based line number; 0 if the error has no line.
    pub line: usize,
    /// The error message.
    pub message: String,
}

impl ConfigError {
    /// Formats the error as `FILE:LINE: MESSAGE`.
    pub fn in_file(&self, file: &Path) -> String {
        match self.line {
            0 => format!("{}: {}", file.display(), self.message),
            line => format!("{}:{line}: {}", file.display(), self.message),
        }
    }
}

/// A violated rule: the section and key of the setting, and a message.
type Violation = (&'static str, &'static str, String);

impl NodeConfig {
    /// The settings of a node without any configuration.
    pub fn defaults(platform: Platform) -> Self {
        let s3 = |ip: IpAddr, hosts: &[&str]| S3 {
            listen: Some(SocketAddr::new(ip, 3900)),
            region: Some("us-east-1".into()),
            // The regions of Garage and of Cloudflare R2.
            other_regions: Some(vec!["garage".into(), "auto".into()]),
            hosts: Some(hosts.iter().map(|host| (*host).to_owned()).collect()),
            ..S3::default()
        };
        match platform {
            Platform::Appliance => Self {
                clock: Clock {
                    servers: Some(public_time_servers()),
                },
                s3: s3(Ipv6Addr::UNSPECIFIED.into(), &[]),
                nameservers: public_name_servers(),
                ssh: Ssh {
                    listen: Some(SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), 22)),
                    ..Ssh::default()
                },
                ..Self::default()
            },
            Platform::Host => Self {
                s3: s3(Ipv4Addr::LOCALHOST.into(), &["localhost", "s3.localhost"]),
                ..Self::default()
            },
        }
    }

    /// Applies every setting that is set in `overrides`. Lists are replaced whole; webhooks are
    /// merged by name.
    pub fn overridden_by(self, overrides: Self) -> Self {
        Self {
            name: overrides.name.or(self.name),
            zone: overrides.zone.or(self.zone),
            accept_loss: overrides.accept_loss.or(self.accept_loss),
            trusted_proxies: list(overrides.trusted_proxies, self.trusted_proxies),
            alerts: list(overrides.alerts, self.alerts),
            nameservers: list(overrides.nameservers, self.nameservers),
            authorities: overrides.authorities.or(self.authorities),
            network: Network {
                addresses: list(overrides.network.addresses, self.network.addresses),
                gateways: list(overrides.network.gateways, self.network.gateways),
                interface: overrides.network.interface.or(self.network.interface),
            },
            clock: Clock {
                servers: overrides.clock.servers.or(self.clock.servers),
            },
            disk: Disk {
                encrypt: overrides.disk.encrypt.or(self.disk.encrypt),
                tpm: overrides.disk.tpm.or(self.disk.tpm),
                spin_down: overrides.disk.spin_down.or(self.disk.spin_down),
            },
            upgrade: Upgrade {
                keys: list(overrides.upgrade.keys, self.upgrade.keys),
            },
            s3: S3 {
                listen: overrides.s3.listen.or(self.s3.listen),
                url: overrides.s3.url.or(self.s3.url),
                region: overrides.s3.region.or(self.s3.region),
                other_regions: overrides.s3.other_regions.or(self.s3.other_regions),
                hosts: overrides.s3.hosts.or(self.s3.hosts),
                object_ownership: overrides.s3.object_ownership.or(self.s3.object_ownership),
                access_key: overrides.s3.access_key.or(self.s3.access_key),
                secret_key: overrides.s3.secret_key.or(self.s3.secret_key),
            },
            web: Web {
                listen: overrides.web.listen.or(self.web.listen),
                url: overrides.web.url.or(self.web.url),
                domains: list(overrides.web.domains, self.web.domains),
            },
            https: self.https.overridden_by(overrides.https),
            dns: overrides.dns.or(self.dns),
            backup: overrides.backup.or(self.backup),
            oidc: overrides.oidc.or(self.oidc),
            console: Console {
                listen: overrides.console.listen.or(self.console.listen),
                url: overrides.console.url.or(self.console.url),
                allow: list(overrides.console.allow, self.console.allow),
            },
            webhooks: self.webhooks.overridden_by(overrides.webhooks),
            cluster: self.cluster.overridden_by(overrides.cluster),
            ssh: Ssh {
                listen: overrides.ssh.listen.or(self.ssh.listen),
                admin: list(overrides.ssh.admin, self.ssh.admin),
                inspect: list(overrides.ssh.inspect, self.ssh.inspect),
            },
        }
    }

    /// Reads the text of a file.
    ///
    /// # Errors
    /// The first error.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        Self::parse_with(text, Self::default())
    }

    /// Reads the text of a file and applies `overrides`. The rules that concern several settings
    /// are checked afterwards, so that a flag can complete or correct a file.
    ///
    /// # Errors
    /// The first error.
    pub fn parse_with(text: &str, overrides: Self) -> Result<Self, ConfigError> {
        Self::parse_between(Self::default(), text, overrides)
    }

    /// Like [`NodeConfig::parse_with`], for a file that overrides `base`.
    ///
    /// # Errors
    /// The first error.
    pub fn parse_between(base: Self, text: &str, overrides: Self) -> Result<Self, ConfigError> {
        let config = base.overridden_by(Self::parse_layer(text)?);
        config.overridden_by(overrides).validate(strip_bom(text))
    }

    /// Reads one layer, without the rules that concern several settings.
    fn parse_layer(text: &str) -> Result<Self, ConfigError> {
        if text.len() > FILE_BYTES_MAX {
            let message = format!("longer than {FILE_BYTES_MAX} bytes");
            return Err(ConfigError { line: 0, message });
        }
        let text = strip_bom(text);
        toml::from_str(text).map_err(|error| ConfigError {
            line: error.span().map_or(0, |span| line_at(text, span.start)),
            message: error.message().replace('\n', " "),
        })
    }

    /// An error has its line in `text`.
    fn validate(self, text: &str) -> Result<Self, ConfigError> {
        match self.validation_error() {
            None => Ok(self),
            Some((section, key, message)) => Err(ConfigError {
                line: line_of(text, section, key),
                message,
            }),
        }
    }

    /// Reads the valid parts of a file that [`NodeConfig::parse`] refuses, so that the operator can
    /// still reach an appliance whose file is invalid.
    ///
    /// If the text is valid TOML, every valid section is kept, as is every valid key in `[ssh]`. If
    /// the text is not valid TOML, values cannot be matched to their settings: any public keys get
    /// the less privileged role, `inspect`, and all other settings are ignored.
    pub fn salvage(text: &str) -> Self {
        let text = strip_bom(text);
        let mut config = Self::default();
        let Ok(table) = toml::from_str::<toml::Table>(text) else {
            let keys = text
                .split(['"', '\''])
                .filter_map(|part| PublicKey::new(part).ok());
            config.ssh.inspect = keys.take(LIST_MAX).collect();
            return config;
        };
        for (section, value) in table.clone() {
            let refers_to = match section.as_str() {
                "ssh" => {
                    config.ssh = Ssh::salvage(&value);
                    continue;
                }
                "alerts" => table.get_key_value("webhooks"),
                "dns" => table.get_key_value("https"),
                _ => None,
            };
            let mut alone = toml::Table::from_iter([(section, value)]);
            alone.extend(refers_to.map(|(name, value)| (name.clone(), value.clone())));
            let valid = toml::to_string(&alone)
                .ok()
                .and_then(|text| Self::parse(&text).ok());
            if let Some(valid) = valid {
                config = config.overridden_by(valid);
            }
        }
        if config.exposed_backup().is_some() {
            config.backup = None;
        }
        config
    }

    /// Checks the rules that concern several settings, or the length of a list. Returns the first
    /// violation.
    fn validation_error(&self) -> Option<Violation> {
        let length = |list: &Option<Vec<String>>| list.as_ref().map_or(0, Vec::len);
        let servers = self.clock.servers.as_ref().map_or(0, Vec::len);
        let lists = [
            ("", "trusted_proxies", self.trusted_proxies.len()),
            ("", "alerts", self.alerts.len()),
            ("", "nameservers", self.nameservers.len()),
            ("network", "addresses", self.network.addresses.len()),
            ("network", "gateways", self.network.gateways.len()),
            ("clock", "servers", servers),
            ("upgrade", "keys", self.upgrade.keys.len()),
            ("s3", "hosts", length(&self.s3.hosts)),
            ("ssh", "admin", self.ssh.admin.len()),
            ("ssh", "inspect", self.ssh.inspect.len()),
        ];
        for (section, key, length) in lists {
            if length > LIST_MAX {
                let message = format!("{key}: at most {LIST_MAX}, not {length}");
                return Some((section, key, message));
            }
        }
        if self.webhooks.len() > WEBHOOKS_MAX {
            let message = format!(
                "webhooks: at most {WEBHOOKS_MAX}, not {}",
                self.webhooks.len()
            );
            return Some(("webhooks", "", message));
        }
        let is_unknown = |name: &&String| !self.webhooks.has(name);
        if let Some(name) = self.alerts.iter().find(is_unknown) {
            let message = format!("alerts: no webhook is named {name:?}");
            return Some(("", "alerts", message));
        }
        let mut mail_names = self.webhooks.mail_names();
        if let Some(name) = mail_names.find(|name| !self.alerts.iter().any(|one| one == name)) {
            let message = format!(
                "{name}: a mail address receives only alerts: add --alert {name}, or {name:?} to `alerts`"
            );
            return Some(("webhooks", "", message));
        }
        if self.disk.tpm == Some(true) && self.disk.encrypt != Some(true) {
            let message = "`tpm` in [disk] needs `encrypt = true`".into();
            return Some(("disk", "tpm", message));
        }
        (self.network.validation_error())
            .or_else(|| self.s3.validation_error())
            .or_else(|| self.web.validation_error(self.https.listen.is_some()))
            .or_else(|| self.https.validation_error())
            .or_else(|| self.dns.as_ref()?.validation_error(&self.https))
            .or_else(|| self.backup.as_ref()?.validation_error())
            .or_else(|| self.exposed_backup())
            .or_else(|| self.oidc.as_ref()?.validation_error())
            .or_else(|| self.shared_address())
            .or_else(|| self.shared_console_origin())
            .or_else(|| self.cluster.validation_error())
    }

    /// Whether the node has to query DNS servers: for a webhook, for public https, for backups, or
    /// for logins.
    pub fn uses_host_names(&self) -> bool {
        let store = self.backup.as_ref().and_then(Backup::destination);
        let provider = self.oidc.iter().flat_map(|oidc| oidc.destinations());
        let mut servers = provider.chain(store);
        self.webhooks.have_host_names()
            || self.https.is_public()
            || servers.any(|server| matches!(server, manifests::Destination::Host { .. }))
    }

    /// A warning for each section that has no effect on a host. A file that was written for an
    /// appliance works there, too.
    pub fn unused_on_a_host(&self) -> Vec<&'static str> {
        let unused = [
            (
                self.network != Network::default(),
                "[network] has no effect here: the operating system configures the network",
            ),
            (
                self.disk.spin_down.is_some(),
                "`spin_down` in [disk] has no effect here: use the operating system's tools, such as `hdparm -S`",
            ),
            (
                self.clock != Clock::default(),
                "[clock] has no effect here: the operating system sets the clock",
            ),
            (
                self.disk.encrypt == Some(true),
                "`encrypt` in [disk] has no effect here: use the disk encryption of the operating system",
            ),
            (
                self.upgrade != Upgrade::default(),
                "[upgrade] has no effect here: the operating system installs the program",
            ),
            (
                self.ssh.listen.is_none() && self.ssh.has_keys(),
                "the keys in [ssh] have no effect without an address: add `listen`, or use --ssh ADDRESS:PORT",
            ),
        ];
        let unused = unused.into_iter().filter(|(is_set, _)| *is_set);
        unused.map(|(_, warning)| warning).collect()
    }

    /// The TCP addresses for clients, each with its section and its key.
    pub fn listeners(&self) -> [(&'static str, &'static str, Option<SocketAddr>); 6] {
        [
            ("s3", "listen", self.s3.listen),
            ("web", "listen", self.web.listen),
            ("https", "listen", self.https.listen),
            ("https", "http", self.https.http),
            ("ssh", "listen", self.ssh.listen),
            ("console", "listen", self.console.address()),
        ]
    }

    /// Reports two services that are configured with the same address.
    fn shared_address(&self) -> Option<Violation> {
        let all = self.listeners();
        for (at, (section, key, address)) in all.iter().enumerate() {
            let mut earlier = all.iter().take(at);
            let same = earlier.find(|(_, _, other)| address.is_some() && other == address);
            if let (Some((other, other_key, _)), Some(address)) = (same, address) {
                let message = format!("{address} is already used by `{other_key}` in [{other}]");
                return Some((section, key, message));
            }
        }
        None
    }
}

impl Network {
    fn validation_error(&self) -> Option<Violation> {
        let gateways = &self.gateways;
        for gateway in gateways {
            let family = |ip: &&IpAddr| ip.is_ipv4() == gateway.is_ipv4();
            let message = if gateways.iter().filter(family).count() > 1 {
                "gateways: at most one of each family".into()
            } else if !self
                .addresses
                .iter()
                .any(|address| address.contains(*gateway))
            {
                format!("gateway {gateway} is outside the networks of `addresses`")
            } else {
                continue;
            };
            return Some(("network", "gateways", message));
        }
        None
    }
}

impl S3 {
    fn validation_error(&self) -> Option<Violation> {
        let violation = |key, message| Some(("s3", key, message));
        if self.listen.is_some_and(|address| address.port() == 0) {
            return violation("listen", "listen: expected a port from 1 to 65535".into());
        }
        let is_region = |region: &&String| {
            let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
            (1..=REGION_BYTES_MAX).contains(&region.len()) && region.bytes().all(plain)
        };
        if let Some(region) = self.region.as_ref().filter(|region| !is_region(region)) {
            return violation(
                "region",
                format!("region {region:?}: expected letters, digits and '-'"),
            );
        }
        let mut others = self.other_regions.iter().flatten();
        if let Some(region) = others.find(|region| *region != "*" && !is_region(region)) {
            let message = format!("region {region:?}: expected letters, digits and '-', or *");
            return violation("other_regions", message);
        }
        let mut hosts = self.hosts.iter().flatten();
        if let Some(host) = hosts.find(|host| !is_host(host)) {
            return violation("hosts", format!("{host:?} is not a host name"));
        }
        match (&self.access_key, &self.secret_key) {
            (None, None) => None,
            (Some(access), Some(secret)) => {
                let visible = |key: &str, least: usize| {
                    (least..=S3_KEY_BYTES_MAX).contains(&key.len())
                        && key.bytes().all(|byte| byte.is_ascii_graphic())
                };
                let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
                if !access.bytes().all(plain) || !visible(access, 3) {
                    let message = format!(
                        "access_key: expected 3 to {S3_KEY_BYTES_MAX} letters, digits, '-' and '_'"
                    );
                    return violation("access_key", message);
                }
                if !visible(secret, 8) {
                    let message = format!(
                        "secret_key: expected 8 to {S3_KEY_BYTES_MAX} visible ASCII characters"
                    );
                    return violation("secret_key", message);
                }
                None
            }
            (Some(_), None) => violation("access_key", "access_key needs secret_key".into()),
            (None, Some(_)) => violation("secret_key", "secret_key needs access_key".into()),
        }
    }
}

impl Web {
    fn validation_error(&self, has_https: bool) -> Option<Violation> {
        if self.listen.is_some_and(|address| address.port() == 0) {
            return Some((
                "web",
                "listen",
                "listen: expected a port from 1 to 65535".into(),
            ));
        }
        if self.listen.is_none() && !has_https && !self.domains.is_empty() {
            let message = "web domains need an address to listen on: --web ADDRESS:PORT, or `listen` in [web]";
            return Some(("web", "domains", message.into()));
        }
        if self.domains.len() > WEB_DOMAINS_MAX {
            let message = format!("domains: at most {WEB_DOMAINS_MAX}");
            return Some(("web", "domains", message));
        }
        let invalid = self.domains.iter().find(|name| !is_host(name))?;
        Some(("web", "domains", format!("{invalid:?} is not a host name")))
    }
}

impl Ssh {
    /// Whether any key is configured.
    pub fn has_keys(&self) -> bool {
        !self.admin.is_empty() || !self.inspect.is_empty()
    }

    fn salvage(value: &toml::Value) -> Self {
        let keys = |role: &str| {
            let list = value.get(role).and_then(toml::Value::as_array);
            let keys = list.into_iter().flatten().filter_map(toml::Value::as_str);
            let keys = keys.filter_map(|key| PublicKey::new(key).ok());
            keys.take(LIST_MAX).collect()
        };
        let listen = value.get("listen").and_then(toml::Value::as_str);
        Self {
            listen: listen.and_then(|listen| listen.parse().ok()),
            admin: keys("admin"),
            inspect: keys("inspect"),
        }
    }
}

/// Cloudflare's and Google's public resolvers, each over IPv4 and IPv6. The
/// node queries them only for the hosts that its configuration names.
fn public_name_servers() -> Vec<NameServer> {
    let servers = [
        IpAddr::V4(Ipv4Addr::new(1, 1, 1, 1)),
        IpAddr::V4(Ipv4Addr::new(8, 8, 8, 8)),
        IpAddr::V6(Ipv6Addr::new(0x2606, 0x4700, 0x4700, 0, 0, 0, 0, 0x1111)),
        IpAddr::V6(Ipv6Addr::new(0x2001, 0x4860, 0x4860, 0, 0, 0, 0, 0x8888)),
    ];
    servers.map(NameServer::from).into()
}

/// Cloudflare's and Google's time servers, each over IPv4 and IPv6. Their addresses are well known
/// and stable, so setting the clock does not depend on DNS.
fn public_time_servers() -> Vec<TimeServer> {
    let servers = [
        IpAddr::V4(Ipv4Addr::new(162, 159, 200, 1)),
        IpAddr::V4(Ipv4Addr::new(216, 239, 35, 0)),
        IpAddr::V6(Ipv6Addr::new(0x2606, 0x4700, 0xf1, 0, 0, 0, 0, 1)),
        IpAddr::V6(Ipv6Addr::new(0x2001, 0x4860, 0x4806, 0, 0, 0, 0, 0)),
    ];
    servers.map(TimeServer::from).into()
}

fn list<T>(overrides: Vec<T>, own: Vec<T>) -> Vec<T> {
    if overrides.is_empty() { own } else { overrides }
}

/// Whether `name` can be in a Host header.
fn is_host(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
    !name.is_empty() && name.len() <= HOST_BYTES_MAX && name.bytes().all(plain)
}

fn strip_bom(text: &str) -> &str {
    text.trim_prefix(BYTE_ORDER_MARK)
}

fn line_at(text: &str, offset: usize) -> usize {
    let before = text.bytes().take(offset);
    1 + before.filter(|byte| *byte == b'\n').count()
}

/// The line of a setting, or of its section if `key` is empty; 0 if the text does not contain it in
/// the usual form, for example because a flag has set it.
fn line_of(text: &str, section: &str, key: &str) -> usize {
    let mut current = "";
    let found = text.lines().position(|line| {
        let line = line.trim();
        if let Some(header) = line.strip_prefix('[') {
            current = header.split(']').next().unwrap_or_default().trim();
            return key.is_empty() && current == section;
        }
        let rest = line.strip_prefix(key).filter(|_| !key.is_empty());
        current == section && rest.is_some_and(|rest| rest.trim_start().starts_with('='))
    });
    found.map_or(0, |at| at + 1)
}

#[cfg(test)]
mod tests;
