//! The conversations of `reach`: whether a node's host names are reachable from the internet.
//! The node's own services use [`Reach`]; the `reach` services of other nodes use [`Visits`].

use crate::port_forwarding::ExternalPort;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The scope of [`ReachCall::Routes`].
pub const ROUTES: &str = "routes";
/// The scope of [`ReachCall::CheckHost`].
pub const LEADS: &str = "leads";
/// The scope of [`ReachCall::Last`] and [`ReachCall::SiblingPorts`]. It includes [`ROUTES`].
pub const RESULTS: &str = "results";
/// The scope of [`ReachCall::Test`].
pub const TESTS: &str = "tests";

/// Marker of the conversation on one node.
pub enum Reach {}

impl Conversation for Reach {
    type Call = ReachCall;
    type Answer = ReachAnswer;
    const NAME: &'static str = "reach";
    const NUMBER: u8 = 35;
    const VERSION: u8 = 1;
    const SCOPES: &'static [&'static str] = &[ROUTES, LEADS, RESULTS, TESTS];
    fn is_in_scope(scope: &str, call: &ReachCall) -> bool {
        match call {
            ReachCall::Routes => scope == ROUTES || scope == RESULTS,
            ReachCall::CheckHost(_) => scope == LEADS,
            ReachCall::Last | ReachCall::SiblingPorts => scope == RESULTS,
            ReachCall::Test(_) => scope == TESTS,
        }
    }
}

/// A call from a service. Each is harmless to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReachCall {
    /// → [`ReachAnswer::Routes`].
    Routes,
    /// Checks whether a name can resolve to this cluster, or an address reaches this node →
    /// [`ReachAnswer::HostChecked`].
    CheckHost(String),
    /// The latest test results for the node's own hosts → [`ReachAnswer::Tests`].
    Last,
    /// Queries the router, updates the DNS records, and tests a host now (`None`: the node's own
    /// hosts) → [`ReachAnswer::Tests`].
    Test(Option<String>),
    /// → [`ReachAnswer::SiblingPorts`].
    SiblingPorts,
}

/// An answer to a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReachAnswer {
    /// See [`Routes`].
    Routes(Routes),
    /// The error is a message.
    HostChecked(Result<(), String>),
    /// One result per host.
    Tests(Vec<Test>),
    /// The ports that this node's router forwards to other running nodes.
    SiblingPorts(BTreeSet<ExternalPort>),
}

/// The addresses and domains that `https` uses to route clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routes {
    /// The public addresses of this node.
    pub own: Vec<IpAddr>,
    /// The domains of the cluster, each with a node that serves it (`None`: this node).
    pub domains: Vec<(String, Option<String>)>,
}

/// The result of one test.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Test {
    /// A name or an address.
    pub host: String,
    /// When it began, as time since boot.
    pub at_ms: u64,
    /// The addresses that the host resolves to.
    pub addresses: Vec<IpAddr>,
    /// The node that fetched the page from outside. `None` if the host is unreachable for some
    /// visitors.
    pub reached_by: Option<String>,
    /// The problems that were found.
    pub obstacles: Vec<Obstacle>,
}

/// Why visitors cannot load the site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// The name has no address: the resolver's error message.
    NoAddress(String),
    /// The name resolves to an address that belongs to no running node.
    WrongRecord(IpAddr),
    /// The name resolves to a previous public address of this network.
    StaleRecord(IpAddr),
    /// The name has no IPv4 address.
    Ipv6Only,
    /// Port 443 accepts no connection.
    PortClosed(IpAddr),
    /// Port 443 works, and port 80 does not.
    HttpClosed(IpAddr),
    /// Port 443 accepts connections, but the request failed: the reason.
    NoPage(IpAddr, String),
    /// The records cannot be changed: the error message from `names`.
    UpdateFailed(String),
    /// The same, and `names` sends no further updates until it restarts.
    UpdatesStopped(String),
}

/// Marker of the conversation between nodes.
pub enum Visits {}

impl Conversation for Visits {
    type Call = VisitsCall;
    type Answer = VisitsAnswer;
    const NAME: &'static str = "visits";
    const NUMBER: u8 = 36;
    const VERSION: u8 = 1;
}

/// A call from another node. Each is harmless to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VisitsCall {
    /// → [`VisitsAnswer::Home`].
    Home,
    /// The addresses of a name, as the callee's name servers resolve it →
    /// [`VisitsAnswer::Addresses`].
    Resolve(String),
    /// Requests the home page of a host at a public address → [`VisitsAnswer::Visited`].
    Visit(String, IpAddr),
    /// → [`VisitsAnswer::HomeAndPorts`]. Since release 0.4.
    HomeAndPorts,
}

/// An answer to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VisitsAnswer {
    /// The callee's addresses and domains.
    Home(Home),
    /// The error is a message.
    Addresses(Result<Vec<IpAddr>, String>),
    /// `None`: the callee has no route to the address.
    Visited(Option<Visit>),
    /// As `Home`, with the callee's port forwarding.
    HomeAndPorts(Home, RouterPorts),
}

/// The results of a node's requests for IPv4 port forwarding.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouterPorts {
    /// The ports of https and of replicated applications that are forwarded to the node.
    pub forwarded: BTreeSet<ExternalPort>,
    /// The ports of replicated applications that are not.
    pub missing: BTreeSet<ExternalPort>,
}

/// A node as the internet sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    /// Its public addresses.
    pub addresses: Vec<IpAddr>,
    /// The addresses whose port 443 is known not to be forwarded to the node.
    pub closed: Vec<IpAddr>,
    /// Its domains.
    pub domains: Vec<String>,
    /// Whether it can change their records.
    pub updates_records: bool,
}

/// The result of an external probe, from best to worst.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Visit {
    /// A valid certificate, and a response that is not a server error.
    Page,
    /// As `Page`, but port 80 accepts no connection.
    PageWithoutHttp,
    /// The connection succeeded, but no page was returned: the error message.
    Failed(String),
    /// The connection failed.
    Closed,
}
