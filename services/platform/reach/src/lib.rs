//! reach: tests whether this node is reachable from the internet, with the help of members in other
//! zones, and points the DNS names of its domains at the reachable sites (homes).
//!
//! Given: `door`, `bus`. Serves: `protocol::reach`. It has no access to keys, objects or the DNS
//! provider's credentials. It stores nothing on disk, because old test results are meaningless.
//!
//! Modules: [`watch`] runs the periodic checks, [`members`] exchanges requests with other nodes,
//! [`own_services`] checks this node, [`visitor`] requests a page, and [`homes`] evaluates the
//! results.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod homes;
mod members;
mod own_services;
mod visitor;
mod watch;

use members::Members;
use protocol::reach::{Home, Reach, Visits};
use runtime::{Conversations, Error, Given};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use visitor::Prober;
use watch::Watch;

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The operator's domains.
    pub domains: Vec<String>,
    /// One name below each domain, which is tested.
    pub hosts: Vec<String>,
    /// The address of the https listener.
    pub listener: SocketAddr,
    /// Whether port 80 must be open, too.
    pub has_http: bool,
    /// The configured public addresses. If empty, the router's and this host's addresses are used.
    pub addresses: Vec<IpAddr>,
    /// Whether `portmap` runs.
    pub opens_ports: bool,
    /// Whether `names` runs.
    pub updates_records: bool,
    /// Whether this node has created its cluster. Otherwise it is alone until it has joined.
    pub is_founder: bool,
}

/// Takes the descriptors, and runs reachability tests until the supervisor stops the process.
///
/// # Errors
/// A grant or setting of its manifest is missing, or its supervisor or the bus has exited.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let own = Home {
        domains: settings.domains.clone(),
        updates_records: settings.updates_records,
        ..Home::default()
    };
    let tls = outside::Tls::new(&given.setting("authorities")?);
    let tls = tls.map_err(|error| Error::Setting("authorities".into(), error.to_string()))?;
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let visitor = Prober::new(bus.clone(), tls);
        let members = Rc::new(Members::new(&bus, own, settings.is_founder, visitor));
        let watch = Rc::new(Watch::new(&bus, settings, members.clone()));
        supervisor.ready("")?;
        tokio::task::spawn_local(watch.clone().run());
        let conversations = Conversations::of::<Reach, _>(watch).and::<Visits, _>(members);
        runtime::serve_all(door, supervisor, conversations).await
    })
}
