//! The scheduling commands for this node, which come from metadata: which placed services run here,
//! and when all services restart.

use crate::managed_service::ManagedService;
use crate::rolling_restart::RollingRestart;
use protocol::schedule::{LocalServices, ScheduleAnswer, ScheduleCall};

/// The state set by the latest scheduling commands.
#[derive(Default)]
pub(crate) struct ClusterSchedule {
    /// The nodes of each placed service that does not run here.
    elsewhere: Vec<(String, Vec<String>)>,
    /// `elsewhere` has changed since [`ClusterSchedule::take_change`].
    is_changed: bool,
    restart: Option<RollingRestart>,
    /// The number of the last restart that is complete.
    restarted: u64,
    /// The number of a restart to ignore, because its upgrade failed and was rolled back.
    refused: u64,
    /// The number of a restart that has begun since [`ClusterSchedule::take_new_restart`].
    new_restart: Option<u64>,
}

impl ClusterSchedule {
    /// See [`crate::Settings::restarted`] and [`crate::Settings::refused`].
    pub(crate) fn new(restarted: u64, refused: u64) -> Self {
        Self {
            // The whole node has just started, so no service has to restart again.
            restart: (restarted > 0).then(|| RollingRestart::new(&[], restarted)),
            refused,
            ..Self::default()
        }
    }

    /// See [`ScheduleCall`].
    pub(crate) fn answer(
        &mut self,
        services: &mut [ManagedService],
        call: ScheduleCall,
        now_ms: u64,
    ) -> ScheduleAnswer {
        match call {
            ScheduleCall::GetState => {}
            ScheduleCall::Run {
                services: here,
                elsewhere,
                until_ms,
            } => {
                self.is_changed |= self.elsewhere != elsewhere;
                self.elsewhere = elsewhere;
                for service in services.iter_mut() {
                    let runs = here.contains(&service.manifest().name);
                    service.update_lease(runs.then_some(until_ms), now_ms);
                }
            }
            ScheduleCall::Restart { number } => self.begin_restart(services, number),
        }
        ScheduleAnswer::Here(self.local_services(services))
    }

    /// This node's placed services.
    fn local_services(&self, services: &[ManagedService]) -> LocalServices {
        let placed = || {
            services
                .iter()
                .filter_map(|service| Some((service, &service.lease.as_ref()?.offer)))
        };
        let runs =
            |service: &ManagedService| service.process.is_running() || service.runs_locally();
        LocalServices {
            offers: placed().map(|(_, offer)| offer.clone()).collect(),
            running: placed()
                .filter(|(service, _)| runs(service))
                .map(|(_, offer)| offer.service.clone())
                .collect(),
            restarted: self.restarted,
        }
    }

    /// The nodes of the placed services that do not run here, if they have changed since the last
    /// call.
    pub(crate) fn take_change(&mut self) -> Option<&[(String, Vec<String>)]> {
        std::mem::take(&mut self.is_changed).then_some(&self.elsewhere)
    }

    /// The nodes on which `service` runs, if it does not run here.
    pub(crate) fn nodes_of(&self, service: &str) -> &[String] {
        let mut elsewhere = self.elsewhere.iter();
        let found = elsewhere.find(|(name, _)| name == service);
        found.map_or(&[], |(_, nodes)| nodes)
    }

    fn begin_restart(&mut self, services: &[ManagedService], number: u64) {
        let current = self.restart.as_ref().map_or(0, RollingRestart::number);
        if number > self.restarted.max(current).max(self.refused) {
            self.new_restart = Some(number);
            runtime::info!("restarting all services, one at a time");
            self.restart = Some(RollingRestart::new(services, number));
        }
    }

    /// The number of the restart that has begun since the last call.
    pub(crate) fn take_new_restart(&mut self) -> Option<u64> {
        self.new_restart.take()
    }

    /// Continues the restart of all services.
    pub(crate) fn continue_restart(&mut self, services: &mut [ManagedService]) {
        let Some(restart) = &mut self.restart else {
            return;
        };
        if restart.advance(services) {
            runtime::info!("restarted all services");
            self.restarted = restart.number();
            self.restart = None;
        }
    }
}

#[cfg(test)]
mod tests;
