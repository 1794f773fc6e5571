//! Decides whether this service serves a host that the connection was not routed for.
//!
//! With HTTP/2, a browser reuses a connection for every host of its certificate. Such a host may
//! belong to S3, the web console or another node. Status 421 makes the browser open a separate
//! connection for that host.

use crate::deployed::find_preview;
use crate::proxy::Server;
use http::request::Parts;
use object_http::worker::Worker;
use protocol::bucket_settings::{SettingKind, SettingKinds};
use s3_wire::hosts::{HostService, KnownHosts};
use s3_wire::names::check_name_or_alias;
use std::sync::OnceLock;

/// The host names by which `https` routes.
pub(crate) static KNOWN_HOSTS: OnceLock<KnownHosts> = OnceLock::new();

/// Whether a request names the host of the web console. No site may answer it, however it has
/// arrived: its scripts could use the logins that browsers store for that origin.
pub(crate) fn is_for_console(head: &Parts) -> bool {
    let Some(known) = KNOWN_HOSTS.get().filter(|known| known.console.is_some()) else {
        return false;
    };
    let host = crate::website::host(head)
        .unwrap_or_default()
        .to_ascii_lowercase();
    let name = host.split(':').next().unwrap_or_default();
    known.is_console(name.trim_end_matches('.'))
}

/// Whether `host` is a site of this node. A stale `false` only costs a new connection.
pub(crate) async fn is_own_site(worker: &Worker, host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let Some(HostService::Site(site)) = KNOWN_HOSTS.get().map(|known| known.service_of(&host))
    else {
        return false;
    };
    if Server::find(&site).is_some() || find_preview(worker, &site).await.is_some() {
        return true;
    }
    if check_name_or_alias(&site).is_err() {
        return false;
    }
    let is_site =
        |kinds: SettingKinds| kinds.has(SettingKind::Website) || kinds.has(SettingKind::Functions);
    let cached = worker.credentials.cached(None, Some(&site));
    cached.is_some_and(|bucket| is_site(bucket.kinds))
        || (worker.authorize(None, Some(&site)).await).is_ok_and(|bucket| is_site(bucket.kinds))
}
