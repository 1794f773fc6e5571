//! The link to this node's orchestrator, which runs the placed services.

use super::LOCAL_TIMEOUT;
use protocol::schedule::{
    LocalServices, Schedule, ScheduleAnswer, ScheduleCall, ServiceAssignment,
};
use runtime::Link;
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long the state of an orchestrator without a running placed service is reused. Only an
/// operator changes it meanwhile, by adding or removing a service.
const STATE_LIFETIME: Duration = Duration::from_secs(5);

/// Wakes the orchestrator only rarely while it runs and restarts nothing for the cluster.
pub(super) struct Orchestrator {
    link: Link<Schedule>,
    /// The state since the last assignment that was passed on, and when it was read.
    state: RefCell<Option<(LocalServices, Instant)>>,
    /// That assignment. This process exits with the orchestrator, so it cannot be forgotten.
    assignment: RefCell<Option<ServiceAssignment>>,
}

impl Orchestrator {
    pub(super) fn new(link: Link<Schedule>) -> Self {
        Self {
            link,
            state: RefCell::default(),
            assignment: RefCell::default(),
        }
    }

    /// The placed services of this node.
    pub(super) async fn state(&self) -> Result<LocalServices, String> {
        if let Some((here, read_at)) = &*self.state.borrow()
            && here.running.is_empty()
            && read_at.elapsed() < STATE_LIFETIME
        {
            return Ok(here.clone());
        }
        let here = self.call(&ScheduleCall::GetState).await?;
        self.state.replace(Some((here.clone(), Instant::now())));
        Ok(here)
    }

    pub(super) async fn has_offers(&self) -> bool {
        self.state().await.is_ok_and(|here| !here.offers.is_empty())
    }

    /// Passes on an assignment whose lease expires at `until_ms`.
    pub(super) async fn assign(
        &self,
        assignment: ServiceAssignment,
        until_ms: u64,
    ) -> Result<(), String> {
        let has_no_work = assignment.services.is_empty() && assignment.restart.is_none();
        if has_no_work && self.assignment.borrow().as_ref() == Some(&assignment) {
            return Ok(());
        }
        self.state.take();
        self.assignment.take();
        let run = ScheduleCall::Run {
            services: assignment.services.clone(),
            elsewhere: assignment.elsewhere.clone(),
            until_ms,
        };
        self.call(&run).await?;
        if let Some(number) = assignment.restart {
            self.call(&ScheduleCall::Restart { number }).await?;
        }
        self.assignment.replace(Some(assignment));
        Ok(())
    }

    async fn call(&self, call: &ScheduleCall) -> Result<LocalServices, String> {
        match timeout(LOCAL_TIMEOUT, self.link.repeat(call)).await {
            Ok(Ok((ScheduleAnswer::Here(here), _))) => Ok(here),
            Ok(Err(error)) => Err(format!("orchestrator: {error}")),
            Err(_) => Err("the orchestrator is not responding".into()),
        }
    }
}
