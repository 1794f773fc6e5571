//! Chooses the container and the port behind each listener, each site and the main port.

use crate::{Listen, Server, Site};
use container_spec::{Container, NetworkMode, Port, PublishedPort};
use serde::{Deserialize, Serialize};
use server_init::{Listener, Routes, Target};
use std::collections::{BTreeMap, BTreeSet};

/// A start message carries at most 33 descriptors.
pub(crate) const LISTENERS_MAX: usize = 24;
/// The most ports of all servers of a node. Init and the bus hold a descriptor for each.
const NODE_PORTS_MAX: usize = 4_096;
const SITES_MAX: usize = 32;

/// Why clients cannot be passed to a server.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the text of each variant describes it")]
pub enum RouteError {
    #[error("{0} has no main port; install it with --port N")]
    NoMainPort(String),
    #[error("choose its main port with --port N; its containers expose {0:?}")]
    ChooseMainPort(Vec<u16>),
    #[error("{0} may listen on at most {LISTENERS_MAX} addresses or port ranges")]
    TooManyListeners(String),
    #[error("the applications of a node may listen on at most {NODE_PORTS_MAX} ports in all")]
    TooManyPorts,
    #[error("an application may have at most {SITES_MAX} values of --site")]
    TooManySites,
    #[error("{0} is given twice")]
    Duplicate(String),
    #[error("the application has no container {0} with a network")]
    UnknownService(String),
    #[error("name the port of the container: --site {0}:PORT")]
    NoSitePort(String),
    #[error("the containers {} all have port {port}; name one of them: {option}", services.join(", "))]
    Ambiguous {
        services: Vec<String>,
        port: Port,
        option: String,
    },
}

/// The ports of one container, as recorded at the installation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ServicePorts {
    name: String,
    /// The container whose network it uses: usually itself.
    network: String,
    published: Vec<PublishedPort>,
    /// Each range as its first port and its length.
    declared: Vec<(Port, u16)>,
    /// Whether another container depends on it.
    is_dependency: bool,
}

impl ServicePorts {
    /// `None` for a container without a network.
    pub(crate) fn of(
        name: &str,
        container: &Container,
        project: &compose::Project,
    ) -> Option<Self> {
        let network = match &container.network_mode {
            NetworkMode::Own => name,
            NetworkMode::Service(other) => other,
            NetworkMode::None => return None,
        };
        let mut declared: Vec<(Port, u16)> = Vec::new();
        for is_udp in [false, true] {
            for port in container.ports.iter().filter(|port| port.is_udp == is_udp) {
                match declared.last_mut() {
                    Some((first, count))
                        if first.is_udp == is_udp && port.number - first.number == *count =>
                    {
                        *count = count.saturating_add(1)
                    }
                    _ => declared.push((*port, 1)),
                }
            }
        }
        let (published, mut others) = (project.published.get(name), project.containers.values());
        Some(Self {
            name: name.into(),
            network: network.into(),
            published: published.into_iter().flatten().copied().collect(),
            declared,
            is_dependency: others.any(|other| other.depends_on.contains_key(name)),
        })
    }

    /// How strongly it claims the `inner` ports for clients of the port `outer`. 0 means not at all.
    fn claim(&self, inner: (Port, u16), outer: Option<&Listen>) -> u8 {
        let published = || {
            self.published
                .iter()
                .filter(|one| overlap((one.inner, one.count), inner))
        };
        let outer = outer.map(|listen| listen.range.first.address);
        let addresses = || {
            published()
                .flat_map(|one| one.ports())
                .map(|one| one.address)
        };
        let is_declared = self.declared.iter().any(|range| overlap(*range, inner));
        let claims = [
            addresses().any(|at| Some(at) == outer),
            addresses().any(|at| Some(at.port()) == outer.map(|outer| outer.port())),
            published().next().is_some(),
            is_declared && !self.is_dependency,
            is_declared,
        ];
        claims.into_iter().skip_while(|holds| !holds).count() as u8
    }

    /// The only TCP port that it publishes or declares, or else `main` if it may have that port.
    fn web_port(&self, main: Option<u16>) -> Option<u16> {
        if let [only] = Vec::from_iter(self.published.iter().filter(|one| !one.inner.is_udp))[..] {
            return Some(only.inner.number);
        }
        match Vec::from_iter(self.declared.iter().filter(|(port, _)| !port.is_udp))[..] {
            [] => main,
            [(only, 1)] => Some(only.number),
            _ => main.filter(|main| self.claim((tcp(*main), 1), None) > 0),
        }
    }
}

impl Server {
    /// Checks that each client has one destination, and that the node has room for its ports beside
    /// those of the other servers among `installed`.
    ///
    /// # Errors
    /// See [`RouteError`].
    pub fn check_routes(&self, installed: &[Server]) -> Result<(), RouteError> {
        let others = installed.iter().filter(|other| other.name != self.name);
        let all = others.chain([self]).flat_map(|one| &one.listen);
        if all.map(|one| usize::from(one.range.count)).sum::<usize>() > NODE_PORTS_MAX {
            return Err(RouteError::TooManyPorts);
        }
        if self.sites.len() > SITES_MAX {
            return Err(RouteError::TooManySites);
        }
        for (at, Listen { range, .. }) in self.listen.iter().enumerate() {
            if self
                .listen
                .iter()
                .take(at)
                .any(|other| other.range.overlaps(*range))
            {
                return Err(RouteError::Duplicate(format!("a port of --listen {range}")));
            }
        }
        self.routes().map(drop)
    }

    pub(crate) fn routes(&self) -> Result<Routes, RouteError> {
        if self.listen.len() > LISTENERS_MAX {
            return Err(RouteError::TooManyListeners(self.name.clone()));
        }
        let is_chosen = self.containers.as_ref().is_some_and(|all| all.chosen.port);
        let main = match self.main_target() {
            Err(RouteError::NoMainPort(_)) => None,
            // Two services may publish the same inner port, as long as nothing needs a main port.
            Err(RouteError::Ambiguous { .. }) if !is_chosen => None,
            main => Some(main?),
        };
        let mut routes = Routes {
            main,
            ..Routes::default()
        };
        for listen in &self.listen {
            routes.listeners.push(Listener {
                range: listen.range,
                target: self.listener_target(listen)?,
                has_tls: listen.has_tls,
            });
        }
        for site in &self.sites {
            if routes
                .sites
                .iter()
                .any(|(other, _)| *other == site.location())
            {
                return Err(RouteError::Duplicate(format!("--site {}", site.location())));
            }
            routes
                .sites
                .push((site.location(), self.site_target(site)?));
        }
        Ok(routes)
    }

    pub(crate) fn main_target(&self) -> Result<Target, RouteError> {
        let port = self
            .port
            .ok_or_else(|| RouteError::NoMainPort(self.name.clone()))?;
        self.target(
            self.port_service.as_ref(),
            tcp(port),
            None,
            format!("--port CONTAINER:{port}"),
        )
    }

    fn listener_target(&self, listen: &Listen) -> Result<Target, RouteError> {
        let Some(inner) = listen.inner(None) else {
            return self.main_target();
        };
        let mut example = Listen::from(PublishedPort {
            address: listen.range.first.address,
            inner,
            count: listen.range.count,
        });
        (example.service, example.has_tls) = (Some("CONTAINER".into()), listen.has_tls);
        self.target(
            listen.service.as_ref(),
            inner,
            Some(listen),
            format!("--listen {example}"),
        )
    }

    pub(crate) fn site_target(&self, site: &Site) -> Result<Target, RouteError> {
        let port = match (site.port, &site.service) {
            (Some(port), _) => port,
            (None, Some(name)) => self
                .service_ports(name)?
                .web_port(self.port)
                .ok_or_else(|| RouteError::NoSitePort(site.to_string()))?,
            (None, None) => return self.main_target(),
        };
        let option = format!("--site {}=CONTAINER:{port}", site.location());
        self.target(site.service.as_ref(), tcp(port), None, option)
    }

    /// Whether a site forwards to the same port as this listener.
    pub(crate) fn has_site_at(&self, listen: &Listen) -> bool {
        let target = self.listener_target(listen);
        let is_same = |site| target.is_ok() && self.site_target(site) == target;
        !listen.range.first.is_udp && !listen.is_range() && self.sites.iter().any(is_same)
    }

    /// `option` shows the operator how to name a service.
    fn target(
        &self,
        named: Option<&String>,
        port: Port,
        listen: Option<&Listen>,
        option: String,
    ) -> Result<Target, RouteError> {
        let inner = (port, listen.map_or(1, |one| one.range.count));
        let all = || self.containers.iter().flat_map(|all| &all.service_ports);
        let best = all().map(|one| one.claim(inner, listen)).fold(1, u8::max);
        let claimants = all().filter(|one| one.claim(inner, listen) == best);
        let networks: BTreeSet<String> = match named {
            Some(name) => [self.service_ports(name)?.network.clone()].into(),
            None => claimants.map(|one| one.network.clone()).collect(),
        };
        let container = match networks.len() {
            _ if !self.has_separate_networks() => None,
            0 | 1 => networks.first().cloned(),
            _ => {
                return Err(RouteError::Ambiguous {
                    services: Vec::from_iter(networks),
                    port,
                    option,
                });
            }
        };
        Ok(Target {
            container,
            port: port.number,
        })
    }

    fn service_ports(&self, name: &str) -> Result<&ServicePorts, RouteError> {
        let mut all = self.containers.iter().flat_map(|all| &all.service_ports);
        all.find(|one| one.name == name)
            .ok_or_else(|| RouteError::UnknownService(name.into()))
    }

    /// The names of its sites, each with its paths.
    pub fn site_paths(&self) -> BTreeMap<String, Vec<String>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for Site { name, path, .. } in self.sites.clone() {
            all.entry(name).or_default().push(path);
        }
        all
    }

    /// Whether `--open-ports` forwards this listener. A port that a site forwards to is left out,
    /// because its clients would bypass the site's password.
    pub(crate) fn is_forwarded(&self, listen: &Listen) -> bool {
        self.forwards_ports
            && self.has_separate_networks()
            && listen.range.first.address.ip().is_unspecified()
            && !self.has_site_at(listen)
    }
}

/// Whether `text` can name a service in an option, where a number is a port.
pub(crate) fn is_service_name(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    text.bytes().all(is_plain) && text.bytes().any(|byte| byte.is_ascii_alphabetic())
}

/// Parses `[CONTAINER:]PORT`.
pub(crate) fn service_and_port(text: &str) -> Result<(Option<String>, u16), &'static str> {
    let (service, port) = text.split_once(':').unzip();
    match port.unwrap_or(text).parse() {
        Ok(port @ 1..) if service.is_none_or(is_service_name) => {
            Ok((service.map(Into::into), port))
        }
        _ => Err("expected a number from 1 to 65535, or CONTAINER:PORT"),
    }
}

fn tcp(number: u16) -> Port {
    Port {
        number,
        is_udp: false,
    }
}

/// Each range is its first port and its length.
fn overlap(one: (Port, u16), other: (Port, u16)) -> bool {
    let ((low, count), (high, _)) = (one.min(other), one.max(other));
    low.is_udp == high.is_udp && high.number - low.number < count
}
