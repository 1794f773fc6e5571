//! Starts the containers of an application in dependency order, restarts them, and
//! stops them in the reverse order.

use crate::child::Child;
use crate::launch::Launch;
use crate::program::Program;
use crate::{
    Application, SCRATCH, STARTUP_DELAY, STOP_TIMEOUT_MS, SYSLOG, context, health, requests,
    volumes,
};
use container_spec::{Condition, Container, Restart};
use futures_util::future::{join_all, try_join_all};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

/// The first restart delay. It doubles with each consecutive exit.
const RESTART_DELAY_MIN: Duration = Duration::from_millis(200);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(30);
/// A container that has run this long resets the delay.
const HEALTHY_UPTIME: Duration = Duration::from_secs(10);
/// A new version fails after this many consecutive exits of one container. Many programs exit until
/// their database is ready.
const TRIAL_EXITS_MAX: u32 = 7;
/// The time for the last lines of an exited container to reach the log.
const LOG_DELAY: Duration = Duration::from_millis(100);

/// The state of one container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// Waiting for its dependencies, or for a restart.
    Waiting,
    /// Its health check has not passed yet.
    Starting,
    /// Running, without a health check.
    Running,
    /// Its last health check has passed.
    Healthy,
    /// Its health check has failed. Holds the reason.
    Unhealthy(String),
    /// A job that has exited with status 0.
    Completed,
}

/// The running containers.
pub struct Supervisor {
    pub(crate) application: Application,
    pub(crate) states: watch::Sender<BTreeMap<String, State>>,
    /// The most recent PID 1 of each container.
    pub(crate) children: RefCell<BTreeMap<String, Child>>,
    /// The number of running `trousseau exec` commands.
    pub(crate) commands: Cell<usize>,
    /// The version has not been accepted yet, so failures abort it instead of being retried.
    is_on_trial: Cell<bool>,
}

impl Supervisor {
    /// Creates the volumes, and opens the sockets for the log and for the command line.
    ///
    /// # Errors
    /// The data cannot be written.
    pub async fn new(application: Application, is_on_trial: bool) -> io::Result<Rc<Self>> {
        // In a thread, because heartbeats must continue while a large volume is filled.
        let prepared = crate::child::run_in_thread(|| {
            if let Some(program) = &application.program {
                return program.create_directories().map(|()| application);
            }
            rustix::process::umask(0o022.into());
            file_trees::remove(format!("/data/{SCRATCH}").as_ref())?;
            volumes::prepare(&application).map(|()| application)
        });
        let application = prepared?.await.map_err(io::Error::other)??;
        let waiting = application
            .containers
            .keys()
            .map(|name| (name.clone(), State::Waiting));
        let supervisor = Rc::new(Self {
            states: watch::Sender::new(waiting.collect()),
            application,
            children: RefCell::default(),
            commands: Cell::new(0),
            is_on_trial: Cell::new(is_on_trial),
        });
        // A program sees all of `/data`, so it could replace the socket for the command line.
        if supervisor.application.program.is_none() {
            spawn_local(read_syslog().map_err(context(SYSLOG))?);
            spawn_local(requests::serve(supervisor.clone()).map_err(context(requests::SOCKET))?);
        }
        Ok(supervisor)
    }

    /// Runs all containers. Returns why the application cannot continue. `on_crash` gets the name of
    /// each container that has crashed and will be restarted.
    pub async fn run(&self, on_crash: &dyn Fn(&str)) -> String {
        let all = self.application.containers.iter();
        let ended =
            try_join_all(all.map(|(name, one)| self.keep_running(name, &one.container, on_crash)));
        let why = ended.await.err();
        sleep(LOG_DELAY).await;
        why.unwrap_or("the program exited; a server must stay in the foreground".into())
    }

    /// Returns when all containers have started. A version on trial must also be healthy.
    /// `has_port` means that the caller will also wait for a port to open.
    ///
    /// # Errors
    /// A container of a version on trial is unhealthy.
    pub async fn wait_started(&self, has_port: bool) -> Result<(), String> {
        let mut states = self.states.subscribe();
        let must_be_ready = self.is_on_trial.get() || self.application.program.is_some();
        loop {
            let mut is_settled = true;
            for (name, state) in states.borrow_and_update().iter() {
                match (state, must_be_ready) {
                    (State::Unhealthy(why), true) => {
                        return Err(format!("{name} is unhealthy: {why}"));
                    }
                    (State::Waiting | State::Starting, true) => is_settled = false,
                    // A crash-looping container must not block clients of the others.
                    (State::Waiting, false) => {
                        is_settled &= self.children.borrow().contains_key(name)
                    }
                    _ => {}
                }
            }
            let port_shows_readiness = has_port && self.application.containers.len() == 1;
            let needs_delay = self.is_on_trial.get() && !port_shows_readiness;
            if !is_settled {
                let _ = states.changed().await;
            } else if !needs_delay || timeout(STARTUP_DELAY, states.changed()).await.is_err() {
                return Ok(());
            }
        }
    }

    /// Whether a `trousseau exec` command is running.
    pub fn has_running_exec(&self) -> bool {
        self.commands.get() > 0
    }

    /// Marks the version as accepted.
    pub fn end_trial(&self) {
        self.is_on_trial.set(false);
    }

    /// Stops each container after its dependents. The future returned by [`Supervisor::run`] must
    /// have been dropped.
    pub async fn stop(&self) {
        let children = self.children.borrow().clone();
        let containers = &self.application.containers;
        let stop = async |name: &String, container: &Container, child: &Child| {
            for (other, dependent) in &children {
                let dependencies = containers.get(other).map(|one| &one.container.depends_on);
                if dependencies.is_some_and(|all| all.contains_key(name)) {
                    dependent.wait().await;
                }
            }
            stop_container(container, child).await;
        };
        let all = containers.iter();
        join_all(
            all.filter_map(|(name, one)| Some(stop(name, &one.container, children.get(name)?))),
        )
        .await;
        sleep(LOG_DELAY).await;
    }

    fn set(&self, name: &str, state: State) {
        self.states.send_if_modified(|states| {
            let is_new = states.insert(name.into(), state.clone()).as_ref() != Some(&state);
            if let (true, State::Unhealthy(why)) = (is_new, &state) {
                runtime::warn!("{name} is unhealthy: {why}");
            }
            is_new
        });
    }

    /// Returns when the container has completed.
    async fn keep_running(
        &self,
        name: &str,
        container: &Container,
        on_crash: &dyn Fn(&str),
    ) -> Result<(), String> {
        let is_met = |states: &BTreeMap<String, State>| {
            let mut all = container.depends_on.iter();
            all.all(|(other, condition)| states.get(other).is_none_or(|one| one.meets(*condition)))
        };
        drop(self.states.subscribe().wait_for(is_met).await);
        let mut exits = 0;
        loop {
            let begin = Instant::now();
            let status = self.run_once(name, container).await;
            let status = status.map_err(|error| format!("cannot start {name}: {error}"))?;
            exits = if begin.elapsed() < HEALTHY_UPTIME {
                exits + 1
            } else {
                1
            };
            let why = format!("{name} exited with status {status}");
            match (container.restart, status) {
                (Restart::Never | Restart::OnFailure, 0) => break,
                // Also before a failure, because the other containers take a while to stop.
                _ => self.set(name, State::Waiting),
            }
            if container.restart == Restart::Never
                || (self.is_on_trial.get() && exits >= TRIAL_EXITS_MAX)
            {
                return Err(why);
            }
            runtime::warn!("{why}; restarting it");
            // Some workers exit regularly in order to be restarted.
            if status != 0 || begin.elapsed() < HEALTHY_UPTIME {
                on_crash(name);
            }
            sleep(RESTART_DELAY_MAX.min(RESTART_DELAY_MIN * (1 << exits.min(10)) / 2)).await;
        }
        self.set(name, State::Completed);
        Ok(())
    }

    /// Returns the exit status.
    async fn run_once(&self, name: &str, container: &Container) -> io::Result<u8> {
        let prefix = match self.application.containers.len() {
            1 => String::new(),
            _ => format!("{name} | "),
        };
        let program = self.application.program.as_ref();
        let readiness = program.map(Program::readiness).transpose()?;
        let request = match program {
            Some(program) => Launch::StartProgram(name.into(), program.listener),
            None => Launch::Start(name.into()),
        };
        let child = Child::start(request, prefix).await?;
        self.children
            .borrow_mut()
            .insert(name.into(), child.clone());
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
        tokio::select! {
            biased;
            never = watch => match never {},
            status = child.wait() => Ok(status),
        }
    }
}

impl State {
    fn meets(&self, condition: Condition) -> bool {
        match condition {
            Condition::Started => *self != Self::Waiting,
            Condition::Healthy => matches!(self, Self::Healthy | Self::Running | Self::Completed),
            Condition::Completed => *self == Self::Completed,
        }
    }
}

async fn stop_container(container: &Container, child: &Child) {
    if !child.is_running() {
        return;
    }
    let signal = container
        .stop_signal
        .as_deref()
        .and_then(|number| Signal::from_named_raw(number.parse().ok()?));
    let limit = Duration::from_millis(container.stop_timeout_ms.unwrap_or(STOP_TIMEOUT_MS));
    let _ = timeout(limit, child.stop(signal.unwrap_or(Signal::TERM))).await;
    child.kill();
    child.wait().await;
}

/// Copies syslog(3) messages to the log.
fn read_syslog() -> io::Result<impl Future<Output = ()>> {
    let socket = tokio::net::UnixDatagram::bind(SYSLOG)?;
    std::fs::set_permissions(SYSLOG, std::fs::Permissions::from_mode(0o666))?;
    Ok(async move {
        let mut message = vec![0; runtime::log::LINE_BYTES_MAX];
        while let Ok(count) = socket.recv(&mut message).await {
            let text = String::from_utf8_lossy(message.get(..count).unwrap_or_default());
            let without_priority = text.strip_prefix('<').and_then(|rest| rest.split_once('>'));
            let text = without_priority.map_or(&*text, |(_, rest)| rest);
            runtime::info!("{}", text.trim_end_matches(['\n', '\0']));
        }
    })
}
