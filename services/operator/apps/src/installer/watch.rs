//! The last part of a trial: the new version is ready, and must now keep running.

use crate::progress::notice;
use crate::{Error, Result};
use containers::State;
use node_client::running_node::{ServiceList, field, log_tail};
use serde_json::Value;
use servers::{Catalog, Server};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// The default of `--watch` for an update or a restore.
pub(super) const PERIOD: Duration = Duration::from_secs(15);
/// An update with a container that keeps exiting has failed by this time.
const NOTICE_DELAY: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns when the server and all its containers have run for `period` without a crash.
///
/// Many programs exit until their database is ready, so containers may crash during the first
/// `period`. They then have `timeout` to start again.
pub(super) fn until_stable(
    data: &Path,
    server: &Server,
    period: Duration,
    timeout: Duration,
) -> Result<()> {
    if period.is_zero() || server.run_state.is_stopped {
        return Ok(());
    }
    let (name, seconds) = (&server.name, period.as_secs());
    notice(&format!(
        "Checking that {name} runs for {seconds} s without a crash.\n"
    ));
    let failure = |why: Error| Error::Crashed(name.clone(), why.into(), log_tail(data, name));
    let observe = || Observation::take(data, server).map_err(failure);
    let (mut last, begin) = (observe()?, Instant::now());
    let mut stable_since = begin;
    while stable_since.elapsed() < period {
        std::thread::sleep(POLL_INTERVAL);
        let now = observe()?;
        if now.pid != last.pid {
            return Err(failure(Error::ExitedAfterReady));
        }
        let has_crashed = now.crashes != last.crashes;
        if has_crashed || !now.is_up {
            stable_since = Instant::now();
            if begin.elapsed()
                > if has_crashed {
                    period
                } else {
                    period + timeout
                }
            {
                return Err(Error::Unstable(name.clone(), log_tail(data, name)));
            }
        }
        last = now;
    }
    Ok(())
}

/// Runs `wait`, and meanwhile shows the log once if a container keeps exiting. During a first
/// start, its restart policy applies for minutes.
pub(super) fn with_crash_notice<T>(data: &Path, name: &str, wait: impl FnOnce() -> T) -> T {
    let (is_waiting, ended) = mpsc::channel::<()>();
    let crashes = || {
        ServiceList::fetch(data)
            .ok()?
            .get(name)?
            .get("crashes")?
            .as_u64()
    };
    std::thread::scope(|threads| {
        threads.spawn(move || {
            while ended.recv_timeout(NOTICE_DELAY) == Err(mpsc::RecvTimeoutError::Timeout) {
                if crashes() > Some(1) {
                    let lines = log_tail(data, name);
                    return notice(&format!("{lines}\nA container of {name} keeps exiting. It is restarted until --wait has passed.\n"));
                }
            }
        });
        let _is_waiting = is_waiting;
        wait()
    })
}

struct Observation {
    pid: Option<u64>,
    crashes: Option<u64>,
    /// No container is waiting for its restart, or for its first successful health check.
    is_up: bool,
}

impl Observation {
    /// Fails if the server no longer runs here, or has an unhealthy container.
    fn take(data: &Path, server: &Server) -> Result<Self> {
        let services = ServiceList::fetch(data)?;
        let row = services.get(&server.name).unwrap_or(&Value::Null);
        if field(row, "state") != "ready" {
            return Err(Error::ExitedAfterReady);
        }
        let states = server
            .container_names()
            .map(|_| containers::requests::states(&Catalog(data).data(server)));
        let states = states.transpose().map_err(Error::ContainersUnreachable)?;
        let mut is_up = true;
        for (name, state) in states.unwrap_or_default() {
            match state {
                State::Unhealthy(why) => return Err(Error::Unhealthy(name, why)),
                State::Waiting | State::Starting => is_up = false,
                State::Running
                | State::Healthy
                | State::Completed
                | State::Stopped
                | State::Scheduled
                | State::Failed => {}
            }
        }
        let [pid, crashes] = ["pid", "crashes"].map(|name| row.get(name)?.as_u64());
        Ok(Self {
            pid,
            crashes,
            is_up,
        })
    }
}
