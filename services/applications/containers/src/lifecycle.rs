//! Runs one container: after its dependencies, by its restart policy or its schedule, and only while
//! the operator has not stopped it.

use crate::child::Child;
use crate::launch::Launch;
use crate::program::Program;
use crate::{STOP_TIMEOUT_MS, State, Supervisor, health, log};
use container_spec::{Container, Restart, Schedule};
use rustix::process::Signal;
use std::io;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The first restart delay. It doubles with each consecutive exit.
const RESTART_DELAY_MIN: Duration = Duration::from_millis(200);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(30);
/// A container that has run this long resets the delay.
const HEALTHY_UPTIME: Duration = Duration::from_secs(10);
/// An update or `app start` fails after this many consecutive exits of one container. Many programs
/// exit until their database is ready.
const EXITS_MAX: u32 = 7;
/// A schedule notices within this time that the clock was set.
const CLOCK_INTERVAL_MS: u64 = 60_000;

/// Why a container no longer runs.
#[derive(Debug, thiserror::Error)]
pub(crate) enum End {
    #[error("cannot start {0}: {1}")]
    NotStarted(String, io::Error),
    #[error("{0} exited with status {1}")]
    Exited(String, u8),
    #[error("{0} has failed its health check")]
    Unhealthy(String),
}

impl Supervisor {
    /// Returns only if the application cannot continue.
    pub(crate) async fn supervise(&self, name: &str, on_crash: &dyn Fn(&str)) -> Result<!, End> {
        loop {
            if self.is_stopped(name) {
                self.set(name, State::Stopped);
                self.wait_for_order(name, false).await;
            }
            self.set(name, State::Waiting);
            let application = self.application();
            let installed = crate::launch::find(&application, name);
            let container = &installed
                .map_err(|why| End::NotStarted(name.into(), why))?
                .container;
            if let Some(end) = self.keep_running(name, container, on_crash).await {
                if !self.update.borrow().unproven.contains(name) {
                    log::record(name, &end.to_string());
                    return Err(end);
                }
                // The other containers keep running while the command takes the update back.
                log::warn(name, &end.to_string());
                on_crash(name);
                self.crashing.borrow_mut().insert(name.into());
                self.unless_stopped(name, sleep(RESTART_DELAY_MAX)).await;
            }
            self.stop_container(name, container).await;
            self.crashing.borrow_mut().remove(name);
        }
    }

    /// Stops a container, after those of its dependents that are stopping, too.
    pub(crate) async fn stop_container(&self, name: &str, container: &Container) {
        let child = |name: &str| self.children.borrow().get(name).cloned();
        for (other, one) in &self.application().containers {
            if one.container.depends_on.contains_key(name)
                && self.is_stopped(other)
                && let Some(dependent) = child(other)
            {
                dependent.wait().await;
            }
        }
        let Some(child) = child(name).filter(Child::is_running) else {
            return;
        };
        let signal = container
            .stop_signal
            .as_deref()
            .and_then(|number| Signal::from_named_raw(number.parse().ok()?));
        let limit = Duration::from_millis(container.stop_timeout_ms.unwrap_or(STOP_TIMEOUT_MS));
        let _ = timeout(limit, child.stop(signal.unwrap_or(Signal::TERM))).await;
        child.kill();
        child.wait().await;
    }

    async fn wait_for_order(&self, name: &str, is_stop: bool) {
        let mut orders = self.stopped.subscribe();
        while self.is_stopped(name) != is_stop && orders.changed().await.is_ok() {}
    }

    /// Here and below, `None` means that the container must be stopped.
    async fn unless_stopped<T>(&self, name: &str, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.wait_for_order(name, true) => None,
            done = work => Some(done),
        }
    }

    async fn keep_running(
        &self,
        name: &str,
        container: &Container,
        on_crash: &dyn Fn(&str),
    ) -> Option<End> {
        self.unless_stopped(name, self.wait_until(&|| self.may_start(container)))
            .await?;
        if let Some(schedule) = container.schedule {
            match self.run_on_schedule(name, container, schedule).await? {}
        }
        let mut exits = 0;
        loop {
            let begin = Instant::now();
            let end = self.run_once(name, container).await?;
            let is_early = begin.elapsed() < HEALTHY_UPTIME;
            exits = if is_early { exits + 1 } else { 1 };
            let is_fatal = match (&end, container.restart) {
                (End::Exited(_, 0), Restart::Never | Restart::OnFailure) => break,
                (End::Exited(..), Restart::Never) | (End::NotStarted(..), _) => true,
                _ => exits >= EXITS_MAX && self.is_on_trial.get() && !self.is_first_start,
            };
            // Also before a failure, because the other containers take a while to stop.
            self.set(name, State::Waiting);
            if is_fatal {
                return Some(end);
            }
            log::warn(name, &format!("{end}; restarting it"));
            // Some workers exit regularly in order to be restarted.
            if is_early || !matches!(end, End::Exited(_, 0)) {
                on_crash(name);
            }
            if exits >= EXITS_MAX {
                self.crashing.borrow_mut().insert(name.into());
            }
            let delay = RESTART_DELAY_MAX.min(RESTART_DELAY_MIN * (1 << exits.min(10)) / 2);
            self.unless_stopped(name, sleep(delay)).await?;
            self.crashing.borrow_mut().remove(name);
        }
        self.set(name, State::Completed);
        self.wait_for_order(name, true).await;
        None
    }

    /// A time that passes during a run is skipped, so runs never overlap.
    async fn run_on_schedule(
        &self,
        name: &str,
        container: &Container,
        schedule: Schedule,
    ) -> Option<!> {
        self.set(name, State::Scheduled);
        loop {
            let now_ms = runtime::unix_ms();
            let tick_ms = schedule.next_tick_ms(now_ms);
            let delay = Duration::from_millis(CLOCK_INTERVAL_MS.min(tick_ms - now_ms));
            self.unless_stopped(name, sleep(delay)).await?;
            // A rollback would discard the job's record of what it has sent.
            let is_due = runtime::unix_ms() >= tick_ms
                && schedule.is_due(tick_ms)
                && !self.is_on_trial.get();
            if !is_due || !self.layers.borrow_mut().insert(name.into()) {
                continue;
            }
            let end = self.run_once(name, container).await;
            self.stop_container(name, container).await;
            self.layers.borrow_mut().remove(name);
            match end? {
                End::Exited(_, 0) => self.set(name, State::Scheduled),
                end => {
                    log::warn(name, &end.to_string());
                    self.set(name, State::Failed);
                }
            }
        }
    }

    async fn run_once(&self, name: &str, container: &Container) -> Option<End> {
        // A stop must not cancel this, because the process would then be lost.
        let (child, readiness) = match self.start_container(name).await {
            Ok(started) => started,
            Err(error) => return Some(End::NotStarted(name.into(), error)),
        };
        let check = &container.health_check;
        let report = |health: Result<(), String>| {
            self.set(
                name,
                health.map_or_else(State::Unhealthy, |()| State::Healthy),
            );
        };
        let watch = async {
            if let Some(readiness) = readiness {
                readiness.await;
            }
            match health::is_enabled(check) {
                true => self.set(name, State::Starting),
                false => self.set(name, State::Running),
            }
            health::watch(name, check, &child, report).await
        };
        let is_unhealthy = || matches!(self.state(name), Some(State::Unhealthy(_)));
        tokio::select! {
            biased;
            never = watch => match never {},
            status = self.unless_stopped(name, child.wait()) => return Some(End::Exited(name.into(), status?)),
            () = self.wait_until(&is_unhealthy), if container.restarts_when_unhealthy => {}
        }
        self.stop_container(name, container).await;
        Some(End::Unhealthy(name.into()))
    }

    /// Returns its first process, and the result of [`Program::readiness`].
    async fn start_container(
        &self,
        name: &str,
    ) -> io::Result<(Child, Option<impl Future<Output = ()>>)> {
        let prefix = match self.application().containers.len() {
            1 => String::new(),
            _ => format!("{name} | "),
        };
        let application = self.application();
        let program = application.program.as_ref();
        let readiness = program.map(Program::readiness).transpose()?;
        let request = match program {
            Some(program) => Launch::StartProgram(name.into(), program.listener),
            None => Launch::Start(name.into()),
        };
        let child = Child::start(request, name, prefix).await?;
        self.children
            .borrow_mut()
            .insert(name.into(), child.clone());
        Ok((child, readiness))
    }
}
