//! The containers of an application as a whole: their states, their readiness, and their stop in
//! the reverse order of their dependencies. [`crate::lifecycle`] runs each one.

use crate::child::Child;
use crate::log::{self, Log};
use crate::{Application, RunState, SCRATCH, STARTUP_DELAY, SYSLOG, context, requests, volumes};
use container_spec::{Condition, Container, Port};
use futures_util::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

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
    /// Stopped by the operator.
    Stopped,
    /// A job that waits for its next run.
    Scheduled,
    /// The same, after a run that has failed.
    Failed,
}

/// The running containers.
pub struct Supervisor {
    pub(crate) application: RefCell<Rc<Application>>,
    pub(crate) update: RefCell<crate::update::Progress>,
    pub(crate) states: watch::Sender<BTreeMap<String, State>>,
    /// The most recent PID 1 of each container.
    pub(crate) children: RefCell<BTreeMap<String, Child>>,
    /// The stopped containers, each with the number of `app run` commands for which it runs anyway.
    pub(crate) stopped: watch::Sender<BTreeMap<String, usize>>,
    /// The containers that keep exiting.
    pub(crate) crashing: RefCell<BTreeSet<String>>,
    /// The writable layers that jobs and one-off containers use now.
    pub(crate) layers: RefCell<BTreeSet<String>>,
    /// A program has none, because it sees all of its data.
    pub(crate) log: Option<Rc<Log>>,
    /// Each request holds a clone. `None` while the application stops.
    requests: RefCell<Option<Rc<()>>>,
    /// See [`RunState::is_first_start`].
    pub(crate) is_first_start: bool,
    /// The version has not been accepted yet, so failures abort it instead of being retried.
    pub(crate) is_on_trial: Cell<bool>,
}

impl Supervisor {
    /// Creates the volumes, and opens the sockets for the log and for the command line.
    ///
    /// # Errors
    /// The data cannot be written.
    pub async fn new(
        application: Application,
        run_state: &RunState,
        is_on_trial: bool,
    ) -> io::Result<Rc<Self>> {
        // In a thread, because heartbeats must continue while a large volume is filled.
        let prepared = crate::child::run_in_thread(|| {
            if let Some(program) = &application.program {
                return program
                    .create_directories()
                    .map(|()| (application, Vec::new()));
            }
            rustix::process::umask(0o022.into());
            file_trees::remove(format!("/data/{SCRATCH}").as_ref())?;
            volumes::prepare(&application, false).map(|warnings| (application, warnings))
        });
        let (application, warnings) = prepared?.await.map_err(io::Error::other)??;
        let waiting = application
            .containers
            .keys()
            .map(|name| (name.clone(), State::Waiting));
        let stopped = application
            .containers
            .keys()
            .filter(|name| run_state.stops(name));
        let supervisor = Rc::new(Self {
            states: watch::Sender::new(waiting.collect()),
            stopped: watch::Sender::new(stopped.map(|name| (name.clone(), 0)).collect()),
            log: application.program.is_none().then(Log::start),
            update: crate::update::Progress::finished(application.version).into(),
            application: Rc::new(application).into(),
            children: RefCell::default(),
            crashing: RefCell::default(),
            layers: RefCell::default(),
            requests: Some(Rc::default()).into(),
            is_first_start: run_state.is_first_start,
            is_on_trial: Cell::new(is_on_trial),
        });
        for (name, text) in warnings {
            log::warn(&name, &text);
        }
        // A program sees all of `/data`, so it could replace the socket for the command line.
        if supervisor.application().program.is_none() {
            spawn_local(read_syslog().map_err(context(SYSLOG))?);
            spawn_local(requests::serve(supervisor.clone()).map_err(context(requests::SOCKET))?);
        }
        Ok(supervisor)
    }

    /// Runs all containers. Returns why the application cannot continue. `on_crash` gets the name of
    /// each container that has crashed and will be restarted.
    pub async fn run(&self, on_crash: &dyn Fn(&str)) -> String {
        let application = self.application();
        let all = application
            .containers
            .keys()
            .map(|name| self.supervise(name, on_crash));
        let mut states = self.states.subscribe();
        let why = tokio::select! {
            failed = try_join_all(all) => failed.err().map(|why| why.to_string()),
            _ = states.wait_for(|all| all.values().all(|one| *one == State::Completed)) => None,
        };
        sleep(LOG_DELAY).await;
        why.unwrap_or("the program exited; an application must stay in the foreground".into())
    }

    /// Returns when all containers have started. A version on trial must also be healthy.
    /// `has_port` means that the caller will also wait for a port to open.
    ///
    /// # Errors
    /// A container of a version on trial is unhealthy.
    pub async fn wait_started(&self, has_port: bool) -> Result<(), String> {
        let mut states = self.states.subscribe();
        let must_be_ready = self.is_on_trial.get() || self.application().program.is_some();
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
            let port_shows_readiness = has_port && self.application().containers.len() == 1;
            let needs_delay = self.is_on_trial.get() && !port_shows_readiness;
            if !is_settled {
                let _ = states.changed().await;
            } else if !needs_delay || timeout(STARTUP_DELAY, states.changed()).await.is_err() {
                return Ok(());
            }
        }
    }

    /// Returns when the container that listens on this TCP port may be a stopped one. `network` names the
    /// container in whose network the port is, if that is known.
    pub async fn wait_port_stopped(&self, network: Option<&str>, number: u16) {
        let port = Port {
            number,
            is_udp: false,
        };
        let application = self.application();
        let mut owners = Vec::from_iter(&application.containers);
        owners.retain(|(name, one)| is_in_network(name, &one.container, network));
        let is_declared = owners
            .iter()
            .any(|(_, one)| one.container.ports.contains(&port));
        owners.retain(|(_, one)| !is_declared || one.container.ports.contains(&port));
        let may_be_stopped = |stopped: &BTreeMap<String, usize>| {
            let count = owners
                .iter()
                .filter(|(name, _)| stopped.contains_key(*name))
                .count();
            // In doubt, a trial must not accept a version that never listens.
            count > 0 && (count == owners.len() || !(is_declared || self.is_on_trial.get()))
        };
        let _ = self.stopped.subscribe().wait_for(may_be_stopped).await;
    }

    /// Whether a container in this network has yet to pass its first health check.
    pub fn is_starting(&self, network: Option<&str>) -> bool {
        self.application().containers.iter().any(|(name, one)| {
            is_in_network(name, &one.container, network)
                && self.state(name) == Some(State::Starting)
        })
    }

    /// Keeps the application from being idle until the result is dropped. `None` if it is stopping.
    pub fn admit_request(&self) -> Option<Rc<()>> {
        self.requests.borrow().clone()
    }

    /// Whether it serves a request, or has a scheduled job.
    pub fn is_busy(&self) -> bool {
        let application = self.application();
        let mut all = application.containers.iter();
        self.requests
            .borrow()
            .iter()
            .any(|all| Rc::strong_count(all) > 1)
            || all.any(|(name, one)| one.container.schedule.is_some() && !self.is_stopped(name))
    }

    /// Marks the version as accepted.
    pub fn end_trial(&self) {
        self.is_on_trial.set(false);
    }

    /// Stops each container after its dependents. The future returned by [`Supervisor::run`] must
    /// have been dropped.
    pub async fn stop(&self) {
        self.requests.take();
        let application = self.application();
        let all = application.containers.iter();
        self.stopped
            .send_replace(all.clone().map(|(name, _)| (name.clone(), 0)).collect());
        join_all(all.map(|(name, one)| self.stop_container(name, &one.container))).await;
        if !self.children.borrow().is_empty() {
            sleep(LOG_DELAY).await;
        }
        if let Some(log) = &self.log {
            log.flush().await;
        }
    }

    /// The current definitions. An update never adds or removes a container.
    pub(crate) fn application(&self) -> Rc<Application> {
        self.application.borrow().clone()
    }

    /// Whether a container must not run now.
    pub(crate) fn is_stopped(&self, name: &str) -> bool {
        self.is_stopped_by_operator(name) || self.update.borrow().stopping.contains(name)
    }

    fn is_stopped_by_operator(&self, name: &str) -> bool {
        self.stopped.borrow().get(name) == Some(&0)
    }

    pub(crate) fn state(&self, name: &str) -> Option<State> {
        self.states.borrow().get(name).cloned()
    }

    pub(crate) fn set(&self, name: &str, state: State) {
        self.states.send_if_modified(|states| {
            let is_new = states.insert(name.into(), state.clone()).as_ref() != Some(&state);
            if let (true, State::Unhealthy(why)) = (is_new, &state) {
                log::warn(name, &format!("{name} is unhealthy: {why}"));
            }
            is_new
        });
    }

    /// Checks `condition` after each change of a state, until it holds.
    pub(crate) async fn wait_until(&self, condition: &dyn Fn() -> bool) {
        let mut states = self.states.subscribe();
        while !condition() && states.changed().await.is_ok() {}
    }

    /// Whether a container's dependencies are met. As under Docker, stopping a container does not
    /// stop its dependents, so they also start without it.
    pub(crate) fn may_start(&self, container: &Container) -> bool {
        container.depends_on.iter().all(|(other, condition)| {
            self.is_stopped_by_operator(other)
                || self.state(other).is_none_or(|one| one.meets(*condition))
        })
    }
}

impl State {
    pub(crate) fn meets(&self, condition: Condition) -> bool {
        match self {
            Self::Waiting | Self::Stopped => false,
            Self::Starting | Self::Unhealthy(_) => condition == Condition::Started,
            Self::Running | Self::Healthy => condition != Condition::Completed,
            Self::Completed | Self::Scheduled | Self::Failed => true,
        }
    }
}

/// `network` names the container that owns the network; `None` matches any.
fn is_in_network(name: &str, container: &Container, network: Option<&str>) -> bool {
    let own = match &container.network_mode {
        container_spec::NetworkMode::Service(other) => other.as_str(),
        _ => name,
    };
    network.is_none_or(|network| network == own)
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
            let text = text.trim_end_matches(['\n', '\0']);
            runtime::info!("{text}");
            log::record("", text);
        }
    })
}
