//! Installs the cluster's replicated applications on this node, so that it can take them over.

use super::records::{Record, Records, SignedRecord};
use super::{CALL_TIMEOUT, check_node};
use crate::installer::Installer;
use crate::stored_services::StoredServices;
use crate::{Context, Error, Result, trust};
use backup_repository::SERVICE_RECORD_PREFIX;
use node_client::running_node::{enable_web, reload};
use protocol::applications::VolumeSpec;
use protocol::cluster::NodeKey;
use protocol::volumes::Header;
use servers::{Catalog, Server, State};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Reading a definition takes a round trip to the leader. With more applications than this, a sync
/// reads only those that have changed, unless the trusted members have changed, too.
const FULL_SYNC_MAX: usize = 16;

/// Limits what unsigned definitions can add to the settings of `web`.
const PENDING_SITES_MAX: usize = 256;

/// Applies the cluster's definitions, after one of them has changed.
pub(crate) fn run(context: Context<'_>, may_run_services: bool) -> Result<()> {
    let (catalog, timeout) = (Catalog(context.data), CALL_TIMEOUT);
    let records = Records { context, timeout };
    let is_unused = !catalog.has_proposal()
        && catalog.marked_logins().is_empty()
        && catalog.all()?.iter().all(|one| one.volume.is_none())
        && records.headers()?.is_empty()
        && records.headers_in(SERVICE_RECORD_PREFIX)?.is_empty();
    if is_unused {
        // The node that vouches for the others may be revoked before the first installation.
        let change = catalog.change()?;
        // Checked only now, because the lock's last holder may have been interrupted.
        let has_switched = |one: &Server| one.state != State::Serves || change.has_switched(one);
        if !StoredServices::of(context.data).has_trial() && catalog.all()?.iter().all(has_switched)
        {
            return records.exchange_trust().map(drop);
        }
    }
    let mut installer = Installer::open_local(context)?;
    let synced = match (
        installer.sync(timeout),
        installer.sync_services(may_run_services),
    ) {
        (Err(Error::Sync(mut problems)), Err(Error::Sync(more))) => {
            problems.extend(more);
            Err(Error::Sync(problems))
        }
        (applications, services) => applications.and(services),
    };
    synced
        .and(installer.run_requested_trials())
        .and(installer.repair_crashing())
}

impl Installer<'_> {
    /// Applies as many definitions as possible. The error lists why the others failed. `timeout`
    /// limits the first wait for a majority.
    pub(crate) fn sync(&mut self, timeout: Duration) -> Result<()> {
        let context = self.context;
        let headers = Records { context, timeout }.headers()?;
        if let Err(why) = self.end_login_changes() {
            crate::progress::warn(&why.to_string());
        }
        if let Err(why) = self.announce_pending_sites(&headers) {
            crate::progress::warn(&why.to_string());
        }
        let mut names = BTreeSet::from_iter(headers.keys().cloned());
        names.extend(
            self.servers
                .iter()
                .filter(|one| one.volume.is_some())
                .map(|one| one.name.clone()),
        );
        if names.is_empty() {
            return Ok(());
        }
        let trusted = self.records().exchange_trust()?;
        let is_large = names.len() > FULL_SYNC_MAX;
        let is_incremental = is_large && trust::last_signers(self.data) == trusted;
        if is_incremental {
            names.retain(|name| {
                !headers
                    .get(name)
                    .is_some_and(|one| self.has_applied(name, one))
            });
        }
        self.announce_trust(&self.servers);
        // An application can be installed only after its dependencies.
        let problems = loop {
            let (count, mut problems) = (names.len(), Vec::new());
            for name in std::mem::take(&mut names) {
                if let Err(why) = self.sync_one(&name, &trusted) {
                    problems.push((name.clone(), why));
                    names.insert(name);
                }
                self.servers = Catalog(self.data).all()?;
            }
            if names.len() == count {
                break problems;
            }
        };
        let is_unverified = |(name, _): &(String, Error)| {
            headers
                .get(name)
                .is_some_and(|one| self.has_applied(name, one))
        };
        if is_large && !is_incremental && !problems.iter().any(is_unverified) {
            trust::set_last_signers(self.data, &trusted).map_err(Error::StoreTrust)?;
        }
        match problems.is_empty() {
            true => Ok(()),
            false => Err(Error::Sync(problems)),
        }
    }

    /// Makes `web` answer 503 for the applications that this node has not installed: restored ones,
    /// and those that it is about to download. An installed site takes precedence over this list.
    /// Reads the definitions only if their headers have changed.
    fn announce_pending_sites(&self, headers: &BTreeMap<String, Header>) -> Result<()> {
        let (mut pending, mut source) = (Vec::new(), String::new());
        for (name, header) in headers {
            if header.is_installed && self.find(name).is_err() {
                pending.push(name);
                source += &format!("{name:?} {} {};", header.serial, header.deployment);
            }
        }
        if source == Catalog(self.data).pending_sites_source() {
            return Ok(());
        }
        let mut sites = Vec::new();
        for name in pending {
            match self.records().installed(name) {
                Ok(Some(server)) => sites.extend(server.sites.into_iter().map(|one| one.name)),
                // `sync_one` reports the damage.
                Ok(None) | Err(Error::DamagedRecord) => {}
                Err(why) => return Err(why),
            }
        }
        sites.retain(|name| s3_wire::names::validate_bucket_name(name).is_ok());
        sites.truncate(PENDING_SITES_MAX);
        let has_changed = sites != Catalog(self.data).pending_sites();
        self.change.set_pending_sites(&source, &sites)?;
        if has_changed {
            reload(self.data)?;
        }
        Ok(())
    }

    fn has_applied(&self, name: &str, header: &Header) -> bool {
        self.previous(name).is_some_and(|local| {
            let volume = local.volume.unwrap_or_default();
            (volume.serial, volume.deployment) == (header.serial, header.deployment)
                && (!header.is_installed || self.change.tree(local).exists())
        })
    }

    pub(super) fn sync_one(&self, name: &str, trusted: &BTreeSet<NodeKey>) -> Result<()> {
        let (stored, local) = (self.records().record(name)?, self.previous(name));
        let running = local.filter(|one| one.volume.is_some() && one.state == State::Serves);
        let VolumeSpec {
            serial, deployment, ..
        } = local.and_then(|one| one.volume).unwrap_or_default();
        let header = stored
            .as_ref()
            .map(|found| found.header)
            .unwrap_or_default();
        if let Some(server) =
            running.filter(|_| header.deployment == 0 && serial == header.serial + 1)
        {
            // `volume replicate` was interrupted after its local commit.
            return self.publish(server, true);
        }
        let Some(stored) = stored else {
            return Ok(());
        };
        let is_current = (header.serial, header.deployment) == (serial, deployment);
        if !stored.is_signed_by(trusted) {
            return match running {
                // Sign it again: its signer has left the cluster, and new nodes need a member's
                // signature.
                Some(server) if is_current => self.records().publish(
                    &Record {
                        server: server.clone(),
                        is_installed: true,
                    },
                    serial,
                ),
                None if !header.is_installed => Ok(()),
                _ => Err(self.untrusted_reason(name, &stored)?),
            };
        }
        let Record {
            server,
            is_installed,
        } = stored.open()?;
        if header.serial < serial {
            return Err(Error::OlderRecord);
        }
        let has_local_data = local.is_some_and(|one| Catalog(self.data).has_local_data(one));

        match is_installed {
            true if has_local_data => Err(Error::HasLocalData),
            true if is_current && self.change.tree(&server).exists() => Ok(()),
            true => self.install_copy(&server, running),
            false if has_local_data || is_current => Ok(()),
            false => {
                self.commit(&server.uninstalled())?;
                reload(self.data)?;
                Ok(running.map_or(Ok(()), |server| self.change.remove_files(server))?)
            }
        }
    }

    fn install_copy(&self, server: &Server, previous: Option<&Server>) -> Result<()> {
        server.check_architecture()?;
        check_node(self.data)?;
        let is_replicated =
            |name: &&String| self.find(name).is_ok_and(|used| used.volume.is_some());
        if let Some(used) = server.uses.iter().find(|name| !is_replicated(name)) {
            return Err(Error::UsesMissing(used.clone()));
        }
        self.check_policy(server)?;
        let tree = self.change.tree(server);
        if !tree.exists()
            || previous.is_none_or(|one| {
                one.files_hash != server.files_hash || one.version != server.version
            })
        {
            self.change.prepare_sandbox(server)?;
            self.download_files(server, "", &tree)?;
        }
        if !server.sites.is_empty() {
            enable_web(self.data, |text| eprint!("{text}"))?;
        }
        self.commit(server)?;
        self.apply(server)?;
        Ok(previous.map_or(Ok(()), |previous| self.change.discard(previous))?)
    }

    /// Tells replicated applications which nodes this one trusts. The list only grows, so a failure
    /// grants nothing, and the next sync repeats it.
    pub(crate) fn announce_trust(&self, servers: &[Server]) {
        let Ok(identity) = self.records().identity() else {
            return;
        };
        let keys = String::from_iter(identity.trusted.iter().map(|key| format!("{key}\n")));
        for server in servers.iter().filter(|one| one.volume.is_some()) {
            let _ = self.change.announce_trust(server, &keys);
        }
    }

    pub(super) fn untrusted_reason(&self, name: &str, stored: &SignedRecord) -> Result<Error> {
        let members = self.records().members()?;
        Ok(
            match stored.signer().and_then(|signer| members.get(&signer)) {
                Some(node) => Error::Untrusted(node.clone()),
                None => Error::Unsigned(name.into()),
            },
        )
    }
}
