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
    /// Closes the listeners that are no longer `wanted`, and opens the missing ones. Returns the new
    /// listeners.
    pub(crate) fn reconcile(&mut self, wanted: &[GuestListener], listen: Listen) -> Vec<Endpoint> {
        let is_unwanted = |at: &Endpoint, one: &mut Result<_, _>| {
            !wanted.iter().any(|wanted| wanted.range.contains(*at)) || one.is_err()
        };
        for (at, listener) in self.0.extract_if(.., is_unwanted) {
            // The bus and the guest still have duplicates, and a new listener may need the port.
            if let (Ok(listener), false) = (listener, at.is_udp) {
                let _ = shutdown(listener, Shutdown::Both);
            }
        }
        let mut opened = Vec::new();
        for one in wanted {
            self.open_missing(one, listen, &mut opened);
        }
        opened
    }

    /// Stops at the first port that fails, so that a range has one error. Returns whether all are open.
    fn open_missing(
        &mut self,
        wanted: &GuestListener,
        listen: Listen,
        opened: &mut Vec<Endpoint>,
    ) -> bool {
        wanted.range.endpoints().all(|at| {
            if let Some(Ok(_)) = self.0.get(&at) {
                return true;
            }
            let listener = wanted.obstacle.clone().map_or_else(|| listen(at), Err);
            let is_open = listener.is_ok();
            opened.extend(is_open.then_some(at));
            self.0.insert(at, listener);
            is_open
        })
    }

    /// Retries opening the listeners of replicated servers.
    /// Returns the new listeners, and whether any is still
    /// missing.
    pub(crate) fn retry(
        &mut self,
        wanted: &[GuestListener],
        listen: Listen,
    ) -> (Vec<Endpoint>, bool) {
        let retried = wanted
            .iter()
            .filter(|one| one.is_retried && one.obstacle.is_none());
        let (mut opened, mut is_incomplete) = (Vec::new(), false);
        for one in retried {
            is_incomplete |= !self.open_missing(one, listen, &mut opened);
        }
        (opened, is_incomplete)
    }

    /// The open listeners that `is_chosen` accepts, under the names that the bus uses.
    pub(crate) fn open(
        &self,
        is_chosen: impl Fn(&Endpoint) -> bool,
    ) -> impl Iterator<Item = (String, BorrowedFd<'_>)> {
        let all = self.0.iter().filter(move |(at, _)| is_chosen(at));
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
