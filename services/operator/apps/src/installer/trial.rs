//! Replaces a server: the new version is tried, and then committed or rolled back.

use super::replicated::{self, Import};
use super::{APPLICATION_TIMEOUT, Installer, run_state, watch};
use crate::commands::services::report_running;
use crate::progress::block_signals;
use crate::{Error, Result};
use node_client::output::Output;
use node_client::running_node::{reload, wait_ready_here};
use serde_json::{Value, json};
use servers::{Catalog, Installation, Server, State};
use std::fs::File;
use std::time::Duration;

/// The result of staging a new version.
pub(super) struct Prepared {
    /// Keeps the previous version stopped.
    pub(super) _pause: Option<File>,
    /// The readiness timeout, unless the operator overrides it.
    pub(super) timeout: Duration,
    /// How long it must then run without a crash, unless the operator overrides it.
    pub(super) watch: Duration,
    /// Whether it is committed even if it crashes during that time. The operator wants the data
    /// back, and can still repair the program.
    pub(super) is_restore: bool,
    /// Whether it brings another program, so that the version that it replaces is kept.
    pub(super) is_update: bool,
    /// Whether another node has stored its files already.
    pub(super) is_uploaded: bool,
    /// Files for its replicated volume.
    pub(super) import: Option<Import>,
}

impl Prepared {
    /// The settings for a version that may take minutes to start.
    pub(super) fn slow() -> Self {
        Self {
            _pause: None,
            timeout: APPLICATION_TIMEOUT,
            watch: Duration::ZERO,
            is_restore: false,
            is_update: false,
            is_uploaded: false,
            import: None,
        }
    }

    /// The settings for a version with restored data.
    pub(super) fn restored() -> Self {
        Self {
            watch: watch::PERIOD,
            is_restore: true,
            ..Self::slow()
        }
    }
}

/// The report on a committed version, which the command completes.
pub(super) struct Outcome {
    pub(super) text: String,
    pub(super) fields: Value,
    pub(super) has_crashed: bool,
}

impl Outcome {
    /// The command fails with the same text if the version does not keep running.
    pub(super) fn into_output(self) -> Result<Output> {
        match self.has_crashed {
            true => Err(Error::CrashedAfterRestore(self.text)),
            false => Ok((self.text, self.fields)),
        }
    }
}

impl Installer<'_> {
    /// Runs a new version while its clients wait, and commits it when it is ready. `make` writes
    /// its root file system and its data.
    pub(super) fn replace(
        &self,
        options: &Installation,
        make: impl FnOnce(&mut Server) -> Result<Prepared>,
    ) -> Result<Outcome> {
        let old = self.working_version(&options.server.name);
        match self.run_trial(options, make) {
            Err(why @ Error::Undone(_)) if old.is_some() => {
                let wait = || self.await_previous(old.as_ref(), why);
                Err(self.change.unlocked(wait)?)
            }
            result => result,
        }
    }

    /// Like [`Installer::replace`], but keeps the lock, and does not wait after a rollback.
    pub(super) fn run_trial(
        &self,
        options: &Installation,
        make: impl FnOnce(&mut Server) -> Result<Prepared>,
    ) -> Result<Outcome> {
        let mut server = options.server.clone();
        // From here on, Ctrl-C would leave the previous version stopped.
        block_signals();
        self.change.discard(&server)?; // left by an interrupted command
        let (mut filled, mut crash) = (None, None);
        let result = self.create_key(&mut server).and_then(|()| {
            let prepared = make(&mut server)?;
            self.begin_login_change(&server)?;
            if server.runtime.is_none() {
                let timeout = options.wait.unwrap_or(prepared.timeout);
                filled = self.start_trial(&mut server, &prepared, timeout)?;
                let period = options.watch.unwrap_or(prepared.watch);
                match watch::until_stable(self.data, &server, period, timeout) {
                    Err(why) if prepared.is_restore => crash = Some(why),
                    watched => watched?,
                }
                server.kept_version = self.version_to_keep(&server, prepared.is_update)?;
            }
            self.check_site(&server)?;
            // A replicated version may be in effect even if publishing it fails, so it is not undone.
            server
                .volume
                .map_or_else(|| self.commit(&server), |_| Ok(()))
        });
        if let Err(why) = result {
            if let Err(second) = self.undo(&server) {
                return Err(Error::UndoFailed(why.into(), second.into()));
            }
            self.delete_files(&server, |_, is_own| is_own);
            return Err(Error::Undone(why.into()));
        }
        if server.volume.is_some()
            && let Err(why) = self.commit_replicated(&server)
        {
            let _ = self.change.propose(None).and_then(|()| reload(self.data));
            let _ = self.end_login_change(&server.name);
            return Err(Error::Uncertain(why.into()));
        }
        let login = self.end_login_change(&server.name);
        self.apply(&server)?;
        self.previous(&server.name)
            .map_or(Ok(()), |previous| self.delete_key(previous))?;
        self.discard_old_versions(&server)?;
        filled.map_or(Ok(()), replicated::confirm_import)?;
        login?;
        let (name, has_crashed) = (&server.name, crash.is_some());
        let (text, fields) = match crash {
            Some(why) => {
                let text = format!(
                    "{why}\nThe data of {name} is restored, but its program does not keep running; see `trousseau logs {name}`.\n"
                );
                (text, Value::Null)
            }
            None => self.report(&server),
        };
        Ok(Outcome {
            text,
            fields,
            has_crashed,
        })
    }

    /// Runs a new version until it is ready. Returns the volume that it has imported files into.
    fn start_trial(
        &self,
        server: &mut Server,
        prepared: &Prepared,
        timeout: Duration,
    ) -> Result<Option<File>> {
        if server.volume.is_some() && !prepared.is_uploaded {
            self.upload_files(server)?;
        }
        let pause = prepared
            .import
            .as_ref()
            .map(|_| self.change.pause(server))
            .transpose()?;
        let mut proposed = server.in_state(State::OnTrial);
        proposed.run_state.is_first_start = self
            .find(&server.name)
            .map_or(true, |old| old.run_state.is_stopped);
        self.change.propose(Some(&proposed))?;
        let services = reload(self.data)?;
        self.move_here(&server.name)?;
        let filled = prepared
            .import
            .as_ref()
            .map(|import| self.fill_volume(server, import))
            .transpose()?;
        drop(pause);
        let wait = || wait_ready_here(self.data, &services, &server.name, timeout);
        watch::with_crash_notice(self.data, &server.name, wait).map_err(Error::NotReady)?;
        Ok(filled)
    }

    /// Rolls back to the committed version. The new one needs its files until it has stopped, but
    /// they may fill the disk, so the committed one starts only after their removal.
    fn undo(&self, server: &Server) -> Result<()> {
        let local = self
            .find(&server.name)
            .ok()
            .filter(|_| server.volume.is_none());
        let pause = local.map(|old| self.change.pause(&old)).transpose();
        if Catalog(self.data).all()? != self.servers {
            self.change.propose(None)?;
            if pause.is_err() || reload(self.data).is_err() {
                // The disk may be full. A replicated volume must be unmounted first in any case.
                if server.volume.is_none() {
                    let _ = self.change.discard(server);
                }
                reload(self.data)?;
            }
        }
        let discarded = self.change.discard(server);
        let login = self.end_login_change(&server.name);
        drop(pause);
        self.delete_key(server)?;
        login?;
        Ok(discarded?)
    }

    /// Describes a version that has been installed.
    pub(super) fn report(&self, server: &Server) -> Output {
        if server.runtime.is_some() {
            let text = format!(
                "Installed the runtime. `trousseau function deploy` now accepts {} scripts.\n",
                server.name
            );
            return (text, json!({"name": server.name, "addresses": []}));
        }
        let (mut text, fields) =
            report_running(&server.name, server.listen.iter().map(|one| one.range));
        if server.run_state.is_stopped {
            text = format!(
                "{} is installed, but this version has not run yet.\n",
                server.name
            );
        }
        text += &run_state::describe_stopped(server);
        for url in super::site::urls(self.data, server) {
            text += &format!("Its site is {url}\n");
        }
        if let Some(issuer) = server
            .login
            .issuer
            .as_ref()
            .filter(|_| !server.login.is_required)
        {
            text += &format!(
                "Its OpenID Connect issuer is {issuer}; the variables OIDC_* in its environment have the client's settings.\n"
            );
        }
        if server.volume.is_some() {
            text += &self.wait_for_standbys(server);
        }
        if server.idle_s > 0 {
            let time = protocol::text::count(server.idle_s as usize, "second");
            text += &format!(
                "It stops after {time} without a client, and restarts when one connects.\n"
            );
        }
        (text, fields)
    }
}
