//! Follows a partial update: replaces the containers that have changed, while the others run.

use crate::child::run_in_thread;
use crate::operations::{Error, POLL_INTERVAL};
use crate::{Application, STARTUP_DELAY, State, Supervisor, log, volumes};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// The directory in a sandbox's root filesystem with the files of each partial update.
pub const VERSIONS: &str = ".orders/versions";
/// The control file that names the current one of the [`VERSIONS`].
pub const VERSION_FILE: &str = ".orders/version";

/// The state of the last partial update.
#[derive(Default)]
pub(crate) struct Progress {
    /// The containers whose previous version must stop.
    pub(crate) stopping: BTreeSet<String>,
    /// The replaced containers, until they have been seen to stay up.
    pub(crate) unproven: BTreeSet<String>,
    /// The last version whose main port was open.
    listening: Option<u32>,
}

impl Progress {
    pub(crate) fn finished(listening: Option<u32>) -> Self {
        Self {
            listening,
            ..Self::default()
        }
    }
}

/// The version that the sandbox with this root filesystem must run; `None` for its first one.
///
/// # Errors
/// [`VERSION_FILE`] cannot be read.
pub fn current_version(root: &Path) -> io::Result<Option<u32>> {
    match std::fs::read(root.join(VERSION_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => Ok(serde_json::from_slice(&read?)?),
    }
}

/// The directory with the definitions, images and project files of a [`current_version`].
pub fn version_directory(root: &Path, version: Option<u32>) -> PathBuf {
    version.map_or(root.into(), |number| {
        root.join(format!("{VERSIONS}/{number}"))
    })
}

/// Keeps the installer from deleting the files of any version, until the result is dropped.
pub(crate) fn hold_versions() -> Option<File> {
    let directory = File::open(Path::new("/").join(VERSIONS).parent()?).ok()?;
    directory.lock_shared().ok().map(|()| directory)
}

impl Supervisor {
    /// Applies each change of [`VERSION_FILE`], which `changes` signals. `listening` returns when
    /// the main port is open. Returns why the application cannot continue.
    pub async fn follow_updates(&self, changes: &Notify, listening: impl AsyncFn()) -> io::Error {
        loop {
            let version = self.application().version;
            let is_listening = self.update.borrow().listening == version;
            tokio::select! {
                () = changes.notified() => {}
                () = listening(), if !is_listening => self.update.borrow_mut().listening = version,
            }
            if current_version("/".as_ref()).is_ok_and(|wanted| wanted != version)
                && let Err(error) = self.replace_changed().await
            {
                return error;
            }
        }
    }

    async fn replace_changed(&self) -> io::Result<()> {
        let _admission = self.admit_request();
        let _versions = hold_versions();
        let prepared = run_in_thread(|| {
            let new = Application::read()?;
            volumes::prepare(&new, true).map(|_| new)
        });
        let (old, new) = (
            self.application(),
            prepared?.await.map_err(io::Error::other)??,
        );
        let mut changed = BTreeSet::new();
        for (name, one) in &old.containers {
            if crate::launch::find(&new, name)?.revision != one.revision {
                log::record(name, &format!("updating {name}"));
                changed.insert(name.clone());
            }
        }
        self.update.borrow_mut().unproven.extend(changed.clone());
        self.set_stopping(changed.clone());
        self.wait_stopped(&changed).await;
        self.application.replace(Rc::new(new));
        self.set_stopping(BTreeSet::new());
        Ok(())
    }

    fn set_stopping(&self, names: BTreeSet<String>) {
        self.update.borrow_mut().stopping = names;
        self.stopped.send_modify(|_| {});
    }

    /// Returns when these containers of `version` have been up for `period`. As in a trial, they
    /// may crash during the first such period.
    pub(crate) async fn wait_updated(
        &self,
        version: u32,
        names: &BTreeSet<String>,
        period: Duration,
    ) -> Result<(), Error> {
        while self.application().version < Some(version) {
            sleep(POLL_INTERVAL).await;
        }
        let (mut first_up, mut up_since) = (None::<Instant>, None::<Instant>);
        while up_since.is_none_or(|since| since.elapsed() < period.max(STARTUP_DELAY)) {
            sleep(POLL_INTERVAL).await;
            let has_been_up = up_since.is_some_and(|since| since.elapsed() > STARTUP_DELAY);
            let must_stay_up =
                has_been_up && first_up.is_some_and(|first| first.elapsed() > period);
            let mut is_up = names.is_empty() || self.update.borrow().listening >= Some(version);
            for name in names {
                match self.state(name) {
                    _ if self.crashing.borrow().contains(name) => {
                        return Err(Error::Crashing(name.clone()));
                    }
                    Some(State::Unhealthy(why)) => return Err(Error::Unhealthy(name.clone(), why)),
                    Some(State::Waiting) if must_stay_up => {
                        return Err(Error::Crashing(name.clone()));
                    }
                    Some(State::Waiting | State::Starting) => is_up = false,
                    _ => {}
                }
            }
            up_since = is_up.then(|| up_since.unwrap_or_else(Instant::now));
            first_up = first_up.or(up_since);
        }
        self.update
            .borrow_mut()
            .unproven
            .retain(|name| !names.contains(name));
        Ok(())
    }
}
