//! The table of the sites that are installed servers. All threads share it, and the supervisor
//! replaces it while they run.

use crate::ServerSite;
use crate::server_password::Lookup;
use object_http::limits::ConnectionLimits;
use protocol::site_login::SiteLogin;
use runtime::log::LimitWarning;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Semaphore;

/// The share of all proxied connections that one site may use. The rest keeps other sites
/// reachable.
const SITE_SHARE_PERCENT: usize = 90;

pub(crate) static SITES: Sites = Sites::new();

pub(crate) struct Sites {
    /// Incremented on each change, so that a thread can validate its copy without locking.
    revision: AtomicU64,
    all: Mutex<Vec<Arc<Site>>>,
    pending: Mutex<Vec<String>>,
}

/// One site. Assigning its name to another server, or a new password or login, replaces the entry.
pub(crate) struct Site {
    pub(crate) name: String,
    /// The service name of the installed server.
    pub(crate) service: String,
    /// See [`ServerSite::paths`].
    paths: Vec<String>,
    /// See [`ServerSite::login`].
    pub(crate) login: Option<SiteLogin>,
    /// See [`ServerSite::stops_when_idle`].
    pub(crate) stops_when_idle: AtomicBool,
    /// See [`ServerSite::is_stopped`].
    pub(crate) is_stopped: AtomicBool,
    /// See [`ServerSite::is_local`].
    pub(crate) is_local: AtomicBool,
    /// The last lookup of its password. The lock is held during a lookup.
    pub(crate) password: tokio::sync::Mutex<Option<Lookup>>,
    connections: AtomicUsize,
    connections_max: usize,
    warning: LimitWarning,
    /// Has no permits, and is closed when the site is removed.
    removal: Semaphore,
}

/// A connection slot of a site; released when dropped.
pub(crate) struct Admission(pub(crate) Arc<Site>);

impl Sites {
    const fn new() -> Self {
        Self {
            revision: AtomicU64::new(0),
            all: Mutex::new(Vec::new()),
            pending: Mutex::new(Vec::new()),
        }
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Vec<Arc<Site>>> {
        // A panic ends the process.
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// See [`crate::Settings::pending_sites`].
    pub(crate) fn pending(&self) -> MutexGuard<'_, Vec<String>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn replace_pending(&self, names: Vec<String>) {
        *self.pending() = names;
        self.revision.fetch_add(1, Ordering::Release);
    }

    /// Replaces the table. Unchanged sites keep their connections; all other connections are
    /// closed.
    pub(crate) fn replace(&self, servers: Vec<ServerSite>, limits: ConnectionLimits) {
        let mut all = self.lock();
        let mut old_sites = std::mem::take(&mut *all);
        for server in servers {
            let is_same = |site: &Arc<Site>| {
                site.name == server.name
                    && site.service == server.service
                    && site.paths == server.paths
                    && site.login == server.login
            };
            let site = match old_sites.iter().position(is_same) {
                Some(index) => old_sites.swap_remove(index),
                None => Arc::new(Site::new(
                    server.name,
                    server.service,
                    server.paths,
                    server.login,
                    limits.proxied_max() * SITE_SHARE_PERCENT / 100,
                )),
            };
            site.stops_when_idle
                .store(server.stops_when_idle, Ordering::Relaxed);
            site.is_stopped.store(server.is_stopped, Ordering::Relaxed);
            site.is_local.store(server.is_local, Ordering::Relaxed);
            all.push(site);
        }
        self.revision.fetch_add(1, Ordering::Release);
        old_sites.iter().for_each(|site| site.removal.close());
    }

    /// Closes all connections of a site, by replacing its entry.
    pub(crate) fn disconnect(&self, old: &Arc<Site>) {
        if let Some(site) = self.lock().iter_mut().find(|site| Arc::ptr_eq(site, old)) {
            *site = Arc::new(Site {
                stops_when_idle: old.stops_when_idle.load(Ordering::Relaxed).into(),
                is_stopped: old.is_stopped.load(Ordering::Relaxed).into(),
                is_local: old.is_local.load(Ordering::Relaxed).into(),
                ..Site::new(
                    old.name.clone(),
                    old.service.clone(),
                    old.paths.clone(),
                    old.login.clone(),
                    old.connections_max,
                )
            });
            self.revision.fetch_add(1, Ordering::Release);
            old.removal.close();
        }
    }
}

impl Site {
    fn new(
        name: String,
        service: String,
        paths: Vec<String>,
        login: Option<SiteLogin>,
        connections_max: usize,
    ) -> Self {
        Self {
            name,
            service,
            paths,
            login,
            stops_when_idle: AtomicBool::default(),
            is_stopped: AtomicBool::default(),
            is_local: AtomicBool::default(),
            password: tokio::sync::Mutex::default(),
            connections: AtomicUsize::new(0),
            connections_max,
            warning: LimitWarning::new(),
            removal: Semaphore::new(0),
        }
    }

    /// The site's name with the longest of its paths that contains the decoded path of a request.
    pub(crate) fn route(&self, requested: &str) -> Option<String> {
        let contains = |path: &&String| {
            path.is_empty() || requested.strip_prefix(*path).is_some_and(stays_below)
        };
        let paths = self.paths.iter().filter(contains);
        Some(format!(
            "{}{}",
            self.name,
            paths.max_by_key(|path| path.len())?
        ))
    }

    pub(crate) fn has_connections(&self) -> bool {
        self.connections.load(Ordering::Relaxed) > 0
    }

    /// Takes a connection slot. Logs a warning and returns `None` if the site is at its limit.
    pub(crate) fn admit(self: &Arc<Self>) -> Option<Admission> {
        let others = self.connections.fetch_add(1, Ordering::Relaxed);
        let admission = Admission(self.clone());
        let (name, max) = (&self.name, self.connections_max);
        if others >= max {
            self.warning.log(format_args!(
                "site {name} has reached its limit of {max} connections: new requests get 503"
            ));
            return None;
        }
        Some(admission)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.removal.is_closed()
    }

    pub(crate) async fn wait_for_removal(&self) {
        let _closed = self.removal.acquire().await;
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Whether a path still names the same directory, or something in it, with `rest` appended. Some
/// servers also split at a backslash, ignore the text after a semicolon, decode twice, or read
/// `%u002e` as a dot.
fn stays_below(rest: &str) -> bool {
    let escaped = rest.replace("%u00", "%");
    let decoded = percent_encoding::percent_decode_str(&escaped).decode_utf8_lossy();
    (rest.is_empty() || rest.starts_with('/'))
        && decoded.split(['/', '\\', ';']).all(|part| part != "..")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replace(sites: &Sites, servers: &[(&str, &str)]) -> Vec<Arc<Site>> {
        let servers = servers.iter().map(|&(name, service)| ServerSite {
            name: name.into(),
            service: service.into(),
            paths: vec![String::new()],
            login: None,
            stops_when_idle: false,
            is_stopped: false,
            is_local: true,
        });
        sites.replace(servers.collect(), ConnectionLimits::EXTENDED);
        sites.lock().clone()
    }

    #[test]
    fn update_removes_only_the_sites_that_change() {
        let sites = Sites::new();
        let before = replace(&sites, &[("kept", "a"), ("moved", "b"), ("gone", "c")]);
        let revision = sites.revision();
        let after = replace(&sites, &[("moved", "c"), ("kept", "a")]);
        assert_ne!(sites.revision(), revision);
        assert!(Arc::ptr_eq(&before[0], &after[1]));
        let removed: Vec<_> = before.iter().map(|site| site.is_removed()).collect();
        assert_eq!(removed, [false, true, true]);
        assert_eq!(Arc::strong_count(&before[2]), 1, "the table has dropped it");
    }

    #[test]
    fn full_site_leaves_room_for_others() {
        let all = replace(&Sites::new(), &[("full", "a"), ("other", "b")]);
        let mut admitted: Vec<_> = std::iter::from_fn(|| all[0].admit()).collect();
        assert_eq!(admitted.len(), 10_800);
        assert!(all[1].admit().is_some());
        admitted.pop();
        assert!(all[0].admit().is_some());
    }
}
