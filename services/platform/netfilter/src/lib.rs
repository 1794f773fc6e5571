//! netfilter: blocks addresses that abuse an appliance.
//!
//! Given: `tables` (a netfilter socket), `door`, `bus`. Serves: `protocol::bans`. Calls:
//! membership. [`list`] decides what to ban, and [`table`] installs the bans in the kernel, which
//! expires them automatically. It parses no logs. Bans are not persisted, so a restart always
//! restores the operator's access.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod list;
mod table;

use ipnet::IpNet;
use list::BanList;
use protocol::addresses::subscriber;
use protocol::bans::{Ban, Bans, BansCall};
use protocol::bus::Accept;
use protocol::membership::{MemberState, Membership, MembershipAnswer, MembershipCall, scope};
use runtime::{Given, Link, Serve};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::{Duration, Instant};
use table::Table;

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// How often bans on members are lifted. A member can move to a blocked address; its gossip still
/// arrives, because only TCP is blocked.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(10);

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// These networks are never banned.
    pub trusted_proxies: Vec<IpNet>,
}

/// Takes the descriptors, replaces the table, and answers until the supervisor stops the process.
///
/// # Errors
/// A grant of its manifest is missing, or its supervisor or the bus has exited.
pub fn run(mut given: Given, settings: Settings) -> Result<(), runtime::Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let table = Table::replace(given.descriptor("tables")?);
    let list = RefCell::new(BanList::new(settings.trusted_proxies));
    let supervisor = given.finish()?;
    let table = match table {
        Ok(table) => table,
        Err(why) => return supervisor.failed(why),
    };
    runtime::run(bus, async |bus| {
        let membership = Link::in_scope(bus, "membership", scope::MEMBERS);
        let service = Rc::new(Netfilter {
            table,
            list,
            membership,
        });
        tokio::task::spawn_local(service.clone().unban_members());
        supervisor.ready("")?;
        runtime::serve::<Bans, _>(door, supervisor, service).await
    })
}

struct Netfilter {
    table: Table,
    list: RefCell<BanList>,
    membership: Link<Membership>,
}

impl Serve<Bans> for Netfilter {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        _: &(),
        call: BansCall,
        _: Vec<OwnedFd>,
    ) -> (Result<Vec<Ban>, String>, Vec<OwnedFd>) {
        let answer = match call {
            BansCall::Add(ban) => self.add(ban).await.map(|ban| vec![ban]),
            BansCall::Remove(address) => self.remove(address).map(|()| Vec::new()),
            BansCall::List => Ok(self.list.borrow().all(Instant::now())),
            BansCall::LoggedIn(address) => {
                self.list.borrow_mut().protect(address);
                Ok(Vec::new())
            }
        };
        (answer, Vec::new())
    }
}

impl Netfilter {
    async fn add(&self, ban: Ban) -> Result<Ban, String> {
        let members = self.members().await?;
        let block = |ban: &Ban| self.table.set(ban.address, ban.seconds);
        let now = Instant::now();
        let ban = self.list.borrow_mut().add(ban, &members, now, block)?;
        let (address, seconds) = (ban.address, ban.seconds);
        runtime::info!("{address} is blocked for {seconds} s: {:?}", ban.reason);
        Ok(ban)
    }

    fn remove(&self, address: IpAddr) -> Result<(), String> {
        match self.list.borrow_mut().remove(address) {
            true => self.table.set(subscriber(address), 0),
            false => Err(format!(
                "{address} is not blocked; see `trousseau node ban list`"
            )),
        }
    }

    async fn members(&self) -> Result<Vec<IpAddr>, String> {
        let answer = self.membership.repeat(&MembershipCall::Members).await;
        let Ok((MembershipAnswer::Members(members), _)) = answer else {
            return Err("cannot get the addresses of the cluster members; try again".into());
        };
        let members = members.iter().filter(|one| one.state != MemberState::Left);
        let addresses = members.flat_map(|one| [&one.address, &one.mesh]);
        let addresses = addresses.filter_map(|text| text.parse::<SocketAddr>().ok());
        // The roster has only the LAN address of a member behind a router.
        let connected = match self.membership.repeat(&MembershipCall::Paths).await {
            Ok((MembershipAnswer::Paths(paths), _)) => paths.connected,
            _ => Default::default(),
        };
        let addresses = addresses.map(|at| at.ip()).chain(connected);
        Ok(addresses.map(subscriber).collect())
    }

    async fn unban_members(self: Rc<Self>) {
        loop {
            tokio::time::sleep(MEMBERS_INTERVAL).await;
            for member in self.members().await.unwrap_or_default() {
                if self.remove(member).is_ok() {
                    runtime::info!("{member} is no longer blocked: it belongs to a cluster member");
                }
            }
        }
    }
}
