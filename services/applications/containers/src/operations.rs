//! Performs the operator's [requests](crate::requests) on the running containers.

use crate::child::{Child, run_in_thread};
use crate::launch::{Exec, Launch};
use crate::requests::{Answer, HangUp, Request, STOPPING, refusal};
use crate::{Installed, SCRATCH, STARTUP_DELAY, State, Supervisor};
use container_spec::Condition;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::net::unix::pipe;
use tokio::time::{Instant, sleep, timeout};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a request waits for a container that is about to start.
const START_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the request is invalid, or needs a newer release")]
    Invalid,
    #[error("{STOPPING}")]
    Stopping,
    #[error("the caller has hung up")]
    HungUp,
    #[error("no container is named {0:?}")]
    Unknown(String),
    #[error("{0} is not running")]
    NotRunning(String),
    #[error("{0} is unhealthy: {1}")]
    Unhealthy(String, String),
    #[error("{0} keeps exiting")]
    Crashing(String),
    #[error("the job {0} is already running")]
    JobRunning(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Answer for Supervisor {
    async fn answer(&self, request: Vec<u8>, stdio: Vec<OwnedFd>, hang_up: HangUp<'_>) -> Vec<u8> {
        match self.perform(&request, stdio, hang_up).await {
            Ok(result) => json!({"Ok": result}).to_string().into(),
            Err(error) => refusal(&error),
        }
    }
}

impl Supervisor {
    /// Has containers stop or start, without waiting for them.
    pub fn order(&self, stop: &BTreeSet<String>, start: &BTreeSet<String>) {
        self.stopped.send_modify(|all| {
            all.extend(stop.iter().map(|name| (name.clone(), 0)));
            all.retain(|name, _| !start.contains(name));
        });
    }

    async fn perform(
        &self,
        request: &[u8],
        stdio: Vec<OwnedFd>,
        hang_up: HangUp<'_>,
    ) -> Result<Value, Error> {
        let stdio = <[OwnedFd; 3]>::try_from(stdio).or(Err(Error::Invalid));
        let admission = self.admit_request();
        let is_program = self.application().program.is_some();
        match serde_json::from_slice(request).or(Err(Error::Invalid))? {
            Request::States => return Ok(json!(*self.states.borrow())),
            _ if admission.is_none() => return Err(Error::Stopping),
            Request::Flush => {
                let storage = std::fs::File::open(match is_program {
                    true => "/data".into(),
                    false => crate::volumes::storage(),
                })?;
                let flushed =
                    run_in_thread(|| rustix::fs::syncfs(storage).map_err(io::Error::from));
                flushed?.await.map_err(io::Error::other)??;
            }
            _ if is_program => return Err(Error::Invalid),
            Request::Exec(exec) => return Ok(self.exec(exec, stdio?, hang_up).await?.into()),
            Request::Run(mut exec, has_entry_point) => {
                let installed = self.find(&exec.container)?;
                let own = installed.container.command.iter().flatten().cloned();
                let count = match has_entry_point {
                    _ if exec.command.is_empty() => usize::MAX,
                    true => installed.entry_point_words,
                    false => 0,
                };
                exec.command = own.take(count).chain(exec.command).collect();
                return Ok(self
                    .run_with_dependencies(exec, stdio?, hang_up)
                    .await?
                    .into());
            }
            Request::Switch { mut stop, start } => {
                let has_completed = |name: &&String| self.state(name) == Some(State::Completed);
                stop.extend(start.iter().filter(has_completed).cloned());
                self.order(&stop, &BTreeSet::new());
                self.wait_stopped(&stop).await;
                self.order(&BTreeSet::new(), &start);
            }
            Request::WaitUp(names) => self.wait_up(&names, &|| true, hang_up).await?,
            Request::Pause => crate::pause::begin(admission).await?,
            Request::WaitUpdated {
                version,
                names,
                period,
            } => tokio::select! {
                result = self.wait_updated(version, &names, period) => result?,
                () = hang_up => return Err(Error::HungUp),
            },
            Request::Log(query) => {
                let (log, [_, output, _]) = (self.log.as_ref().ok_or(Error::Invalid)?, stdio?);
                tokio::select! {
                    copied = log.copy(&query, pipe::Sender::from_owned_fd(output)?) => copied?,
                    () = hang_up => {}
                }
            }
        }
        Ok(Value::Null)
    }

    fn find(&self, name: &str) -> Result<Installed, Error> {
        let found = self.application().containers.get(name).cloned();
        found.ok_or_else(|| Error::Unknown(name.into()))
    }

    /// Returns when those of these containers that must stop have done so.
    pub(crate) async fn wait_stopped(&self, names: &BTreeSet<String>) {
        let is_stopping = |name: &String| {
            self.is_stopped(name)
                && self
                    .state(name)
                    .is_some_and(|state| state != State::Stopped)
        };
        self.wait_until(&|| !names.iter().any(is_stopping)).await;
    }

    /// Returns when `condition` holds, and these containers have been up for a moment.
    async fn wait_up(
        &self,
        names: &BTreeSet<String>,
        condition: &dyn Fn() -> bool,
        mut hang_up: HangUp<'_>,
    ) -> Result<(), Error> {
        let begin = Instant::now();
        let mut up_since = begin;
        while !names.is_empty() && up_since.elapsed() < STARTUP_DELAY {
            if timeout(POLL_INTERVAL, hang_up.as_mut()).await.is_ok() {
                return Err(Error::HungUp);
            }
            for name in names {
                match self.state(name) {
                    None => return Err(Error::Unknown(name.clone())),
                    _ if self.is_stopped(name) && begin.elapsed() > START_TIMEOUT => {
                        return Err(Error::NotRunning(name.clone()));
                    }
                    _ if self.crashing.borrow().contains(name) => {
                        return Err(Error::Crashing(name.clone()));
                    }
                    Some(State::Unhealthy(why)) => return Err(Error::Unhealthy(name.clone(), why)),
                    Some(state) if state.meets(Condition::Healthy) && condition() => {}
                    Some(_) => up_since = Instant::now(),
                }
            }
        }
        Ok(())
    }

    async fn exec(
        &self,
        exec: Exec,
        stdio: [OwnedFd; 3],
        hang_up: HangUp<'_>,
    ) -> Result<u8, Error> {
        let (name, begin) = (&exec.container, Instant::now());
        while self.state(name) == Some(State::Waiting) && begin.elapsed() < START_TIMEOUT {
            sleep(POLL_INTERVAL).await;
        }
        let container = self.children.borrow().get(name).cloned();
        let container = container.filter(Child::is_running);
        let container = container.ok_or_else(|| Error::NotRunning(name.clone()))?;
        Ok(wait_or_kill(&container.exec(exec, stdio).await?, hang_up).await)
    }

    /// Runs a one-off container. Its stopped dependencies run meanwhile.
    async fn run_with_dependencies(
        &self,
        exec: Exec,
        stdio: [OwnedFd; 3],
        mut hang_up: HangUp<'_>,
    ) -> Result<u8, Error> {
        let container = &self.find(&exec.container)?.container;
        let mut needed = self.application().dependencies(&exec.container);
        needed.retain(|name| {
            self.stopped.borrow().contains_key(name) || self.state(name) == Some(State::Waiting)
        });
        let count_user = |change: isize| {
            self.stopped.send_modify(|all| {
                for (_, users) in all.iter_mut().filter(|(name, _)| needed.contains(*name)) {
                    *users = users.saturating_add_signed(change);
                }
            });
        };
        count_user(1);
        let result = match self
            .wait_up(&needed, &|| self.may_start(container), hang_up.as_mut())
            .await
        {
            Ok(()) => self.run_one_off(exec, stdio, hang_up).await,
            Err(error) => Err(error),
        };
        count_user(-1);
        self.wait_stopped(&needed).await;
        result
    }

    async fn run_one_off(
        &self,
        exec: Exec,
        stdio: [OwnedFd; 3],
        hang_up: HangUp<'_>,
    ) -> Result<u8, Error> {
        // A job takes the layer of its scheduled runs, so that it cannot overlap with them.
        let layer = match self.find(&exec.container)?.container.schedule {
            Some(_) => exec.container.clone(),
            None => format!(".run-{}", runtime::random_u64()),
        };
        if !self.layers.borrow_mut().insert(layer.clone()) {
            return Err(Error::JobRunning(layer));
        }
        let _versions = crate::update::hold_versions();
        let request = Launch::Run {
            exec,
            layer: layer.clone(),
        };
        let status = match Child::spawn(request, stdio).await {
            Ok(child) => Ok(wait_or_kill(&child, hang_up).await),
            Err(error) => Err(error.into()),
        };
        let path = format!("/data/{SCRATCH}/{layer}");
        // If this fails, the application's next start removes it.
        if let Ok(removed) = run_in_thread(move || file_trees::remove(path.as_ref())) {
            let _ = removed.await;
        }
        self.layers.borrow_mut().remove(&layer);
        status
    }
}

async fn wait_or_kill(child: &Child, hang_up: HangUp<'_>) -> u8 {
    tokio::select! {
        status = child.wait() => return status,
        () = hang_up => child.kill(),
    }
    child.wait().await
}
