//! One outage in words: what stops, why, and the remedy.

use crate::safety::{Finding, Kind, Level};
use protocol::message;
use protocol::message::Message;
use std::collections::BTreeSet;

/// The kinds of the findings, for metrics.
pub(crate) const KINDS: [&str; 5] = ["s3", "sites", "application", "console", "backups"];

/// What can be offline, in the order of a report.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Feature {
    S3,
    SomeObjects,
    Uploads,
    Sites,
    Domain(String),
    Application(String),
    Console,
    Backups,
}

/// Why a feature is offline. [`Outage::reason`] describes each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    NoMajority,
    NoLeader,
    NoCopy,
    FewStores,
    Full,
    NoStore,
    NotServing,
    CrashLoop,
    LocalData,
    NoWeb,
    NoHttps,
    NoDomain,
    NoAddress,
    FixedRecords,
    PortClosed,
    NoConsole,
    NoSchedule,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Outage {
    pub(super) feature: Feature,
    pub(super) cause: Cause,
    /// The nodes that the cause refers to.
    pub(super) nodes: BTreeSet<String>,
}

impl Feature {
    fn kind(&self) -> Kind {
        match self {
            Self::S3 | Self::SomeObjects | Self::Uploads => Kind::new("s3"),
            Self::Sites => Kind::new("sites"),
            Self::Domain(domain) => Kind::new("sites").with("domain", domain),
            Self::Application(name) => Kind::new("application").with("application", name),
            Self::Console => Kind::new("console"),
            Self::Backups => Kind::new("backups"),
        }
    }

    fn name(&self) -> Message {
        match self {
            Self::S3 => message!("feature-s3", "S3"),
            Self::SomeObjects => message!(
                "feature-objects",
                "some objects, and the sites and applications that use them"
            ),
            Self::Uploads => message!("feature-uploads", "uploads"),
            Self::Sites => message!("feature-sites", "all web sites"),
            Self::Domain(domain) => {
                message!("feature-domain", "the web sites and S3 at {domain}", domain)
            }
            Self::Application(name) => {
                message!("feature-application", "the application {name}", name)
            }
            Self::Console => message!("feature-console", "the web console for users"),
            Self::Backups => message!("feature-backups", "scheduled backups"),
        }
    }
}

impl Outage {
    pub(super) fn new<'a>(
        feature: Feature,
        cause: Cause,
        nodes: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let nodes = nodes.into_iter().map(String::from).collect();
        Self {
            feature,
            cause,
            nodes,
        }
    }

    /// The finding for a current outage, or for one that the loss of a zone would cause.
    pub(super) fn finding(&self, lost_zone: Option<&str>) -> Finding {
        let (kind, what, why) = (self.feature.kind(), self.feature.name(), self.reason());
        if let Some(zone) = lost_zone {
            return Finding {
                kind: kind.with("zone", zone),
                level: Level::Note,
                subject: String::new(),
                message: message!(
                    "offline-if-lost",
                    "Losing zone {zone} would stop {what}. {why}",
                    zone,
                    what,
                    why
                ),
                remedy: self.advice().unwrap_or_default(),
            };
        }
        let nodes = Message::all_of(&self.nodes);
        let needs_nodes = !nodes.is_empty() && self.cause != Cause::CrashLoop;
        let repair =
            needs_nodes.then(|| message!("offline-bring-back", "Bring back {nodes}.", nodes));
        Finding {
            kind,
            level: Level::Unavailable,
            subject: self.alert_subject().unwrap_or_default(),
            message: message!("offline-now", "Offline: {what}. {why}", what, why),
            remedy: Message::join(repair.into_iter().chain(self.advice()), " "),
        }
    }

    /// `None` if another finding already raises an alert for the same outage.
    fn alert_subject(&self) -> Option<String> {
        let name = match (&self.feature, self.cause) {
            (Feature::S3 | Feature::SomeObjects | Feature::Uploads, _)
            | (_, Cause::NoStore | Cause::NotServing | Cause::CrashLoop) => return None,
            (Feature::Sites, _) => "sites".into(),
            (Feature::Domain(domain), _) => format!("domain/{domain}"),
            (Feature::Application(name), _) => {
                format!("application/{name}/{}", self.nodes.first()?)
            }
            (Feature::Console, _) => "console".into(),
            (Feature::Backups, _) => "backups".into(),
        };
        Some(format!("offline/{name}"))
    }

    fn reason(&self) -> Message {
        let nodes = Message::all_of(&self.nodes);
        match self.cause {
            Cause::NoMajority => message!(
                "cause-no-majority",
                "This node reaches no majority of the cluster."
            ),
            Cause::NoLeader => message!("cause-no-leader", "Their shard has no leader."),
            Cause::NoCopy => message!("cause-no-copy", "No copy of their blocks is reachable."),
            Cause::FewStores => message!("cause-few-stores", "Too few nodes accept blocks."),
            Cause::Full => message!("cause-full", "This node has no space for them."),
            Cause::NoStore => message!("cause-no-store", "The store is unavailable."),
            Cause::NotServing => message!("cause-not-serving", "It is not serving on any node."),
            Cause::CrashLoop => message!(
                "cause-crash-loop",
                "It, or one of its containers, keeps crashing on {nodes}.",
                nodes
            ),
            Cause::LocalData => message!("cause-local-data", "Its data is only on {nodes}.", nodes),
            Cause::NoWeb => message!("cause-no-web", "They are served only by {nodes}.", nodes),
            Cause::NoHttps => message!("cause-no-https", "HTTPS is set up only on {nodes}.", nodes),
            Cause::NoDomain => message!(
                "cause-no-domain",
                "The domain is set up only on {nodes}.",
                nodes
            ),
            Cause::NoAddress => message!(
                "cause-no-address",
                "Visitors reach the cluster only at the public address of {nodes}.",
                nodes
            ),
            Cause::FixedRecords => message!(
                "cause-fixed-records",
                "The DNS records point only to {nodes}, and no other node updates them.",
                nodes
            ),
            Cause::PortClosed => message!(
                "cause-port-closed",
                "Port 443 is closed at every address of the domain."
            ),
            Cause::NoConsole => {
                message!("cause-no-console", "It is served only by {nodes}.", nodes)
            }
            Cause::NoSchedule => message!(
                "cause-no-schedule",
                "They are set up only on {nodes}.",
                nodes
            ),
        }
    }

    /// What helps, apart from the return of the nodes.
    fn advice(&self) -> Option<Message> {
        let domain = match &self.feature {
            Feature::Domain(domain) => domain,
            _ => "DOMAIN",
        };
        Some(match (self.cause, &self.feature) {
            (Cause::NoWeb | Cause::NoHttps | Cause::NoDomain, _) => message!(
                "serve-sites-everywhere",
                "To serve them from every node: `trousseau config set --cluster https.listen='[::]:443' https.domains+={domain}`.",
                domain
            ),
            (Cause::NoAddress, _) => message!(
                "add-public-address",
                "Forward port 443 to a node in another home, and run there: `trousseau config set https.public_addresses=ADDRESS`. Or let every node ask its router: `trousseau config set --cluster https.open_ports=true`."
            ),
            (Cause::FixedRecords, _) => message!(
                "add-records",
                "Add the addresses of the other homes to the records, or let the nodes update them: `trousseau config set --cluster dns.provider=NAME dns.token=TOKEN`."
            ),
            (Cause::PortClosed, _) => message!(
                "open-https-port",
                "Open the port, and test it with `trousseau site reach`."
            ),
            (Cause::NoConsole, _) => message!(
                "serve-console-everywhere",
                "To serve it from every node that has the domain: `trousseau config set --cluster console.url=https://console.DOMAIN`."
            ),
            (Cause::NoSchedule, _) => message!(
                "back-up-everywhere",
                "To let any node make them: `trousseau config set --cluster backup.target=s3://BUCKET`, with the other keys of [backup]."
            ),
            (Cause::LocalData, Feature::Application(name)) => message!(
                "replicate-application",
                "To let other nodes take it over in future, then run there: `trousseau app volume replicate {name}`.",
                name
            ),
            _ => return None,
        })
    }
}

pub(super) fn unknown_address(domain: &str) -> Finding {
    Finding {
        kind: Kind::new("public-address-unknown").with("domain", domain),
        level: Level::Note,
        subject: String::new(),
        message: message!(
            "public-address-unknown",
            "It is not known to which homes {domain} points, so the loss of any one may take it offline.",
            domain
        ),
        remedy: message!(
            "public-address-unknown-advice",
            "Check its DNS records, and run on each node to which port 443 is forwarded: `trousseau config set https.public_addresses=ADDRESS`."
        ),
    }
}
