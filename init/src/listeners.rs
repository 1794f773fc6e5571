//! The listeners of the guests.

use manifests::{Endpoint, UNAVAILABLE_PREFIX};
use rustix::net::{Shutdown, shutdown};
use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use system_service::GuestListener;

/// Opens a listener. The error is a message for the operator.
pub type Listen = fn(Endpoint) -> Result<OwnedFd, String>;

/// The listeners at the guests' own addresses. They stay open while a guest or the bus restarts, so
/// that clients wait.
#[derive(Default)]
pub(crate) struct GuestListeners(BTreeMap<Endpoint, Result<OwnedFd, String>>);

impl GuestListeners {
    /// Closes the listeners that are no longer `wanted`, and opens the missing ones.
    pub(crate) fn reconcile(&mut self, wanted: &[GuestListener], listen: Listen) {
        let is_unwanted = |at: &Endpoint, one: &mut Result<_, _>| {
            !wanted.iter().any(|wanted| wanted.endpoint == *at) || one.is_err()
        };
        for (at, listener) in self.0.extract_if(.., is_unwanted) {
            // The bus and the guest still have duplicates, and a new listener may need the port.
            if let (Ok(listener), false) = (listener, at.is_udp) {
                let _ = shutdown(listener, Shutdown::Both);
            }
        }
        for one in wanted {
            self.0.entry(one.endpoint).or_insert_with(|| {
                one.obstacle
                    .clone()
                    .map_or_else(|| listen(one.endpoint), Err)
            });
        }
    }

    /// Retries opening the listeners of replicated servers.
    /// Returns the new listeners, and whether any is still
    /// missing.
    pub(crate) fn retry(
        &mut self,
        wanted: &[GuestListener],
        listen: Listen,
    ) -> (Vec<String>, bool) {
        let retried = wanted
            .iter()
            .filter(|one| one.is_retried && one.obstacle.is_none());
        let (mut opened, mut is_incomplete) = (Vec::new(), false);
        for at in retried.map(|one| one.endpoint) {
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
