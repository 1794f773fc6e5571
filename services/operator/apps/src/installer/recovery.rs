//! After a failed trial, the command waits until the previous version serves again.

use super::replicated::Placement;
use super::{APPLICATION_TIMEOUT, Installer};
use crate::progress::notice;
use crate::running_application::{find, wait};
use crate::{Error, Result};
use containers::requests::Request;
use node_client::running_node::{ServiceList, field};
use protocol::inspect::IDLE;
use protocol::schedule::REPORT_INTERVAL_MS;
use servers::Server;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Installer<'_> {
    /// The installed version, if it works now and so can be expected to return after a trial.
    pub(super) fn working_version(&self, name: &str) -> Option<Server> {
        let old = self.find(name).ok()?;
        (self.is_serving(&old) && !self.is_failing(&old).ok()?).then_some(old)
    }

    /// Waits for `old`, and returns the trial's error with any failure of that wait. This can take
    /// minutes, so the caller releases the lock.
    pub(super) fn await_previous(&self, old: Option<&Server>, why: Error) -> Error {
        if let Some(old) = old
            && let Err(second) = self.wait_recovered(old)
        {
            let second = Error::PreviousNotReady(second.into(), old.name.clone());
            return Error::UndoFailed(why.into(), second.into());
        }
        why
    }

    /// Returns when `old` serves with healthy containers, or when another command has changed it.
    fn wait_recovered(&self, old: &Server) -> Result<()> {
        notice("Waiting until the previous version runs again.\n");
        let begin = Instant::now();
        if old.volume.is_some() {
            // After a short trial, the leader may still have a report from before it.
            std::thread::sleep(Duration::from_millis(2 * REPORT_INTERVAL_MS));
        }
        while !self.has_restarted(old)? {
            if find(self.data, &old.name)? != *old {
                return Ok(());
            }
            if begin.elapsed() > APPLICATION_TIMEOUT {
                return Err(Error::NotRestarted);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let Some(names) = old.container_names() else {
            return Ok(());
        };
        // Release 0.3 lacks the request.
        if self
            .records()
            .member_before_0_4(old.volume.is_some())?
            .is_some()
        {
            return Ok(());
        }
        let running = names.iter().filter(|name| !old.run_state.stops(name));
        let request = Request::WaitUp(running.cloned().collect());
        let time_left = APPLICATION_TIMEOUT.saturating_sub(begin.elapsed());
        wait(self.data, &old.name, &request, time_left.max(POLL_INTERVAL))
    }

    fn has_restarted(&self, old: &Server) -> Result<bool> {
        if let Some(volume) = old.volume {
            // The leader may still have a report of the trial, whose serial is higher.
            return Ok(Placement::fetch(self.data).is_ok_and(|all| {
                all.of(&old.name)
                    .is_some_and(|one| one.is_serving && one.serial == volume.serial)
            }));
        }
        if self.is_failing(old)? {
            return Err(Error::NotRestarted);
        }
        Ok(ServiceList::fetch(self.data)?
            .get(&old.name)
            .is_some_and(|row| matches!(field(row, "state"), "ready" | IDLE)))
    }
}
