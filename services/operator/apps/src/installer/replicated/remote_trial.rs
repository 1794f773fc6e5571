//! Updates an application on the node that runs it, for a command on another node.
//!
//! The operator's node builds and uploads the new version, and puts a signed [`Order`] into the
//! vault. The running node's next sync tries that version, and publishes it or records the failure.

use super::POLL_INTERVAL;
use super::records::RECORD_BYTES_MAX;
use crate::installer::{Installer, Outcome, Prepared};
use crate::progress::{block_signals, notice};
use crate::{Error, Result, trust};
use node_client::running_node::enable_web;
use protocol::metadata::VAULT_SECRET_BYTES_MAX;
use serde::{Deserialize, Serialize};
use servers::{Catalog, Installation, Options, Server};
use std::time::{Duration, Instant};

/// Followed by the application's name. The value is a [`Progress`] in JSON, and the secret is the
/// signed [`Order`], until it is taken. After a failure, the secret is the reason, which quotes the
/// application's log, until the sender has read it.
const PREFIX: &str = "applications/trials/";
/// How long the other node may take to begin. Another command may be running there.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(120);
/// How long it may take to fetch the files.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1_800);
/// An order that its node finds later than this is void, because no operator is waiting for it.
const ORDER_LIFETIME_MS: u64 = 900_000;
const REASON_BYTES_MAX: usize = 6_000;

#[derive(Serialize, Deserialize)]
struct Order {
    server: Server,
    timeout: Duration,
    watch: Duration,
    until_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct Progress {
    node: String,
    deployment: u64,
    stage: Stage,
    #[serde(skip)]
    revision: u64,
}

impl Progress {
    fn is_open_on(&self, node: &str) -> bool {
        self.node == node && matches!(self.stage, Stage::Requested | Stage::Running)
    }
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    Requested,
    Running,
    Committed,
    /// The order was not taken, so its sender removes the key and the files. The other node must not:
    /// a replayed order names those of an installed version.
    Refused,
    Failed,
}

impl Installer<'_> {
    /// Like [`Installer::replace`], but leaves an application on the node that runs it.
    pub(in crate::installer) fn replace_in_place(
        &self,
        options: &Installation,
        make: impl FnOnce(&mut Server) -> Result<Prepared>,
    ) -> Result<Outcome> {
        let mut server = options.server.clone();
        let Some(node) = self
            .other_runner(&server)
            .map_err(|why| self.abandon(&server, why))?
        else {
            return self.replace(options, make);
        };
        block_signals();
        self.change.discard(&server)?;
        let built = self
            .create_key(&mut server)
            .and_then(|()| make(&mut server));
        let uploaded = built.and_then(|built| self.upload_files(&mut server).map(|()| built));
        self.change.discard(&server)?;
        let prepared = uploaded.map_err(|why| self.abandon(&server, why))?;
        let order = Order {
            server,
            timeout: options.wait.unwrap_or(prepared.timeout),
            watch: options.watch.unwrap_or(prepared.watch),
            until_ms: runtime::unix_ms() + ORDER_LIFETIME_MS,
        };
        let name = &order.server.name;
        notice(&format!("Starting the new version on {node}.\n"));
        let old = self.working_version(name);
        self.send_order(&node, &order)?;
        // Meanwhile, this node must apply changes and run the orders of other nodes.
        let (text, fields) = self.change.unlocked(|| -> Result<_> {
            match self.wait_for_commit(&node, &order) {
                Err(why @ Error::RemoteTrial(..)) => {
                    return Err(self.await_previous(old.as_ref(), why));
                }
                result => result?,
            }
            // The other node has added the kept version to the definition.
            let current = Installer::open_local(self.context)?;
            current.sync_one(name, &self.records().exchange_trust()?)?;
            drop(current);
            Ok(self.report(&order.server))
        })??;
        Ok(Outcome {
            text,
            fields,
            has_crashed: false,
        })
    }

    /// The other node that has the application, if it understands an order.
    fn other_runner(&self, server: &Server) -> Result<Option<String>> {
        let is_replicated = self
            .find(&server.name)
            .is_ok_and(|old| old.volume.is_some());
        if !is_replicated
            || self
                .records()
                .member_before_0_4(server.volume.is_some())?
                .is_some()
        {
            return Ok(None);
        }
        let own = self.records().own_name()?;
        Ok(self.runner(&server.name)?.filter(|node| *node != own))
    }

    /// Removes the key and the stored files of a version that no node will run.
    pub(in crate::installer) fn abandon(&self, server: &Server, why: Error) -> Error {
        self.delete_files(server, |_, is_own| is_own);
        match self.delete_key(server) {
            Ok(()) => Error::Undone(why.into()),
            Err(second) => Error::UndoFailed(why.into(), second.into()),
        }
    }

    fn send_order(&self, node: &str, order: &Order) -> Result<()> {
        let name = &order.server.name;
        let content = zstd::bulk::compress(&serde_json::to_vec(order)?, 0)?;
        let signed = self
            .records()
            .identity()?
            .sign(&format!("{PREFIX}{name}"), &content);
        if signed.len() > VAULT_SECRET_BYTES_MAX {
            return Err(self.abandon(&order.server, Error::RecordTooLarge(name.clone())));
        }
        let last = self
            .progress(name)
            .map_err(|why| self.abandon(&order.server, why))?;
        let installed = self.previous(name).map(deployment_of);
        if let Some((other, _)) = &last
            && other.is_open_on(node)
            && Some(other.deployment) != installed
        {
            return Err(self.abandon(&order.server, Error::TrialInProgress(name.clone())));
        }
        let progress = Progress {
            node: node.into(),
            deployment: deployment_of(&order.server),
            stage: Stage::Requested,
            revision: last.map_or(0, |(last, _)| last.revision),
        };
        match self.set_progress(name, &progress, signed) {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.abandon(&order.server, Error::Conflict(name.clone()))),
            Err(why) => Err(Error::Uncertain(why.into())),
        }
    }

    fn wait_for_commit(&self, node: &str, order: &Order) -> Result<()> {
        let (name, deployment) = (&order.server.name, deployment_of(&order.server));
        let uncertain = |why: Error| Error::Uncertain(why.into());
        let (begin, limit) = (
            Instant::now(),
            FETCH_TIMEOUT + 2 * (order.timeout + order.watch),
        );
        loop {
            std::thread::sleep(POLL_INTERVAL);
            // In this order, because new places can move the application right after the commit.
            let has_left = self
                .runner(name)
                .is_ok_and(|now| now.as_deref() != Some(node));
            let record = self.records().record(name).map_err(uncertain)?;
            if record.is_some_and(|one| one.header.deployment == deployment) {
                return Ok(());
            }
            let found = self.progress(name).map_err(uncertain)?;
            let own = found.filter(|(one, _)| one.deployment == deployment);
            let (mut progress, secret) = own.ok_or(uncertain(Error::Conflict(name.clone())))?;
            match progress.stage {
                Stage::Committed => return Ok(()),
                Stage::Failed | Stage::Refused => {
                    // If this fails, the next order replaces the reason.
                    let _ = self.set_progress(name, &progress, Vec::new());
                    let why =
                        Error::RemoteTrial(node.into(), String::from_utf8_lossy(&secret).into());
                    return Err(match progress.stage {
                        Stage::Refused => self.abandon(&order.server, why),
                        _ => why,
                    });
                }
                Stage::Requested if has_left || begin.elapsed() > BEGIN_TIMEOUT => {
                    let why = Error::TrialNotBegun(node.into());
                    progress.stage = Stage::Refused;
                    if self
                        .set_progress(name, &progress, Vec::new())
                        .map_err(uncertain)?
                    {
                        return Err(self.abandon(&order.server, why));
                    }
                }
                Stage::Running if has_left || begin.elapsed() > limit => {
                    return Err(uncertain(Error::TrialLost(node.into())));
                }
                Stage::Requested | Stage::Running => {}
            }
        }
    }

    /// Tries the versions that other nodes have built for the applications of this node.
    pub(super) fn run_requested_trials(&mut self) -> Result<()> {
        let own = self.records().own_name()?;
        for (name, value) in self.records().list(PREFIX)? {
            if serde_json::from_slice(&value).is_ok_and(|one: Progress| one.is_open_on(&own))
                && let Some((progress, signed)) = self.progress(&name)?
                && progress.is_open_on(&own)
            {
                self.take_order(&name, progress, &signed)?;
                self.servers = Catalog(self.data).all()?;
            }
        }
        Ok(())
    }

    fn take_order(&self, name: &str, mut progress: Progress, signed: &[u8]) -> Result<()> {
        let result = match std::mem::replace(&mut progress.stage, Stage::Running) {
            // This process holds the lock, so the one that ran the trial has exited.
            Stage::Running => Err((
                Stage::Failed,
                Error::Uncertain(Error::TrialInterrupted.into()),
            )),
            _ if !self.set_progress(name, &progress, Vec::new())? => return Ok(()),
            _ => match self.open_order(name, signed) {
                Ok(order) => self.run_order(order).map_err(|why| (Stage::Failed, why)),
                Err(why) => Err((Stage::Refused, why)),
            },
        };
        let found = self.progress(name)?;
        let Some((mut last, _)) = found.filter(|(one, _)| one.deployment == progress.deployment)
        else {
            return Ok(());
        };
        let (stage, mut reason) = match result {
            Ok(()) => (Stage::Committed, String::new()),
            Err((stage, why)) => (stage, why.to_string()),
        };
        last.stage = stage;
        reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
        self.set_progress(name, &last, reason.into()).map(drop)
    }

    /// Accepts only a trusted member's order for the version after the installed one.
    fn open_order(&self, name: &str, signed: &[u8]) -> Result<Order> {
        let (signer, content) =
            trust::verify(&format!("{PREFIX}{name}"), signed).ok_or(Error::DamagedRecord)?;
        if !self.records().exchange_trust()?.contains(&signer) {
            let node = self.records().members()?.remove(&signer);
            return Err(Error::Untrusted(node.unwrap_or(signer.to_string())));
        }
        let order: Order =
            serde_json::from_slice(&zstd::bulk::decompress(content, RECORD_BYTES_MAX)?)?;
        let identify = |one: &Server| {
            (
                one.name.clone(),
                one.user,
                one.version,
                one.volume.map(|volume| volume.serial),
            )
        };
        if identify(&order.server) != identify(&self.find(name)?.next().revised())
            || !order.server.is_replicable()
        {
            return Err(Error::Conflict(name.into()));
        }
        Ok(order)
    }

    fn run_order(&self, order: Order) -> Result<()> {
        if order.until_ms <= runtime::unix_ms() {
            return Err(self.abandon(&order.server, Error::TrialExpired));
        }
        let previous = self.find(&order.server.name)?;
        let mut installation = Options::default().install(&previous.name, &self.servers)?;
        installation.server = order.server;
        self.run_trial(&installation, |server| {
            self.check_rights(server)?;
            self.check_policy(server)?;
            self.download_files(server, "", &self.change.tree(server))?;
            if !server.sites.is_empty() {
                enable_web(self.data, notice)?;
            }
            Ok(Prepared {
                timeout: order.timeout,
                watch: order.watch,
                is_update: true,
                is_uploaded: true,
                ..Prepared::slow()
            })
        })?;
        self.retire(&previous, &installation.server).map(drop)
    }

    /// With the entry's secret.
    fn progress(&self, name: &str) -> Result<Option<(Progress, Vec<u8>)>> {
        let Some((revision, value, secret)) = self.records().get(format!("{PREFIX}{name}"))? else {
            return Ok(None);
        };
        let progress = serde_json::from_slice(&value)?;
        Ok(Some((
            Progress {
                revision,
                ..progress
            },
            secret,
        )))
    }

    /// Returns false if the entry has changed since `progress` was read.
    fn set_progress(&self, name: &str, progress: &Progress, secret: Vec<u8>) -> Result<bool> {
        let value = serde_json::to_vec(progress)?;
        self.records()
            .put(format!("{PREFIX}{name}"), progress.revision, value, secret)
    }
}

fn deployment_of(server: &Server) -> u64 {
    server.volume.unwrap_or_default().deployment
}
