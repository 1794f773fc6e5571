//! The services that are not built in: installed servers and the operator's own. They change while
//! the node runs, and only by an operator's command.

use crate::{Error, Init, host};
use manifests::{Endpoint, Manifest, Policy, UNAVAILABLE_PREFIX};
use node_config::NodeConfig;
use rustix::net::{Shutdown, shutdown};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;

/// A snapshot of the installed guests.
pub struct Guests {
    /// All manifests, including the built-in ones.
    pub policy: Policy,
    /// The manifests of the guests: file name and text.
    pub manifests: Vec<(String, String)>,
    /// The guests' sealed executables, by service name. A service restarts when its memory file is
    /// replaced.
    pub programs: Vec<(String, Rc<OwnedFd>)>,
    /// The web listener address that a command chose because none was configured.
    pub web: Option<SocketAddr>,
    /// One message for each guest that was left out.
    pub warnings: Vec<String>,
}

/// Opens a listener, unless the node itself uses that address. The error is a message for the
/// operator.
pub type Listen = fn(Endpoint, &NodeConfig) -> Result<OwnedFd, String>;

/// The listeners at the guests' own addresses. They stay open while a guest or the bus restarts, so
/// that clients wait.
#[derive(Default)]
pub(crate) struct GuestListeners(BTreeMap<Endpoint, Result<OwnedFd, String>>);

impl GuestListeners {
    /// Closes the listeners that `policy` no longer declares, and opens the missing ones.
    pub(crate) fn reconcile(
        &mut self,
        policy: &Policy,
        listen: impl Fn(Endpoint) -> Result<OwnedFd, String>,
    ) {
        let manifests = policy.all().into_iter();
        let wanted: Vec<Endpoint> = manifests.flat_map(Manifest::own_addresses).collect();
        let is_unwanted =
            |at: &Endpoint, one: &mut Result<_, _>| !wanted.contains(at) || one.is_err();
        for (at, listener) in self.0.extract_if(.., is_unwanted) {
            // The bus and the guest still have duplicates, and a new listener may need the port.
            if let (Ok(listener), false) = (listener, at.is_udp) {
                let _ = shutdown(listener, Shutdown::Both);
            }
        }
        for endpoint in wanted {
            self.0.entry(endpoint).or_insert_with(|| listen(endpoint));
        }
    }

    /// Retries opening the listeners of replicated servers. If several nodes share a host, only one
    /// at a time can bind such an address. Returns the new listeners, and whether any is still
    /// missing.
    pub(crate) fn retry(
        &mut self,
        policy: &Policy,
        listen: impl Fn(Endpoint) -> Result<OwnedFd, String>,
    ) -> (Vec<String>, bool) {
        let replicated = policy.all().into_iter().filter(|one| one.volume.is_some());
        let (mut opened, mut is_incomplete) = (Vec::new(), false);
        for at in replicated.flat_map(Manifest::own_addresses) {
            if let Some(slot @ Err(_)) = self.0.get_mut(&at) {
                *slot = listen(at);
                is_incomplete |= slot.is_err();
                opened.extend(slot.is_ok().then(|| format!("listener:{at}")));
            }
        }
        (opened, is_incomplete)
    }

    /// The open listeners, under the names that the bus uses.
    pub(crate) fn open(&self) -> impl Iterator<Item = (String, BorrowedFd<'_>)> {
        let all = self.0.iter();
        all.filter_map(|(at, one)| Some((format!("listener:{at}"), one.as_ref().ok()?.as_fd())))
    }

    /// Why each remaining listener failed to open, as settings for the bus.
    pub(crate) fn unavailable(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().filter_map(|(at, one)| {
            let why = one.as_ref().err()?;
            Some((format!("{UNAVAILABLE_PREFIX}{at}"), why.clone()))
        })
    }
}

impl Init {
    /// Reloads the guest definitions, and sends the new policy to the daemons. After an error, the
    /// old guests keep running.
    pub(crate) fn reload_guests(&mut self) -> Result<(), Error> {
        let config = &mut self.config;
        let guests = (config.read_guests)();
        guests.warnings.iter().for_each(|one| self.log.warn(one));
        config.data.prepare_services(&guests.policy, config.root)?;
        host::raise_open_files(&guests.policy);
        if let (None, Some(address)) = (config.node.web.listen, guests.web) {
            let is_udp = false;
            match (config.listen)(Endpoint { address, is_udp }, &config.node) {
                Ok(listener) => {
                    config.listeners.push(("web", listener));
                    config.node.web.listen = Some(address);
                }
                Err(why) => self.log.warn(format!("service web was not started: {why}")),
            }
        }
        config.guests = guests;
        self.daemons.reload(config, &self.identity)?;
        self.enable_io_weights();
        Ok(())
    }
}
