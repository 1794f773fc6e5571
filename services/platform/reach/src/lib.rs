//! reach: finds out whether this node is reachable from the internet, with the help of members in
//! other zones, and points the DNS names of its domains at the reachable homes.
//!
//! Given: `door`, `bus`. Serves: `protocol::reach`. Absent: keys, objects, the DNS provider's
//! credentials; anything on disk, because an old test proves nothing.
//!
//! How to read it: [`watch`] repeats the work, [`members`] asks other nodes and answers them,
//! [`visitor`] requests a page, and [`homes`] draws the conclusions.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod homes;
mod members;
mod visitor;
mod watch;

use members::Members;
use protocol::reach::{Home, Reach, Visits};
use runtime::{Conversations, Error, Given};
use std::rc::Rc;
use visitor::Visitor;
use watch::{Settings, Watch};

/// Takes the descriptors, and tests until the supervisor stops the process.
///
/// # Errors
/// A grant or setting of its manifest is missing, or its supervisor or the bus has exited.
pub fn run(mut given: Given) -> Result<(), Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let own = Home {
        domains: given.words("domains")?,
        updates_records: given.is_set("dns_provider")?,
        ..Home::default()
    };
    let settings = Settings {
        hosts: given.words("hosts")?,
        listener: given.parsed("https")?,
        has_http: given.is_set("http")?,
        addresses: given.words("addresses")?,
        opens_ports: given.is_set("open_ports")?,
    };
    let tls = outside::Tls::new(&given.setting("authorities")?);
    let tls = tls.map_err(|error| Error::Setting("authorities".into(), error.to_string()))?;
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let members = Rc::new(Members::new(&bus, own, Visitor::new(&bus, tls)));
        let watch = Rc::new(Watch::new(&bus, settings, members.clone()));
        supervisor.ready("")?;
        tokio::task::spawn_local(watch.clone().run());
        let conversations = Conversations::of::<Reach, _>(watch).and::<Visits, _>(members);
        runtime::serve_all(door, supervisor, conversations).await
    })
}
