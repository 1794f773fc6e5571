//! Restarts all services on this node, one at a time.

use crate::managed_service::ManagedService;

/// Metadata requests the restart and reads its result, so it is restarted last.
const METADATA: &str = "metadata";

/// A restart of all services that is in progress.
pub(crate) struct RollingRestart {
    number: u64,
    /// The remaining services; the next one is at the end.
    remaining: Vec<String>,
    /// The service being restarted, and its restart count beforehand.
    current: Option<(String, u32)>,
}

impl RollingRestart {
    pub(crate) fn new(services: &[ManagedService], number: u64) -> Self {
        let mut order: Vec<&ManagedService> = services.iter().collect();
        // Services are popped from the end. Metadata sorts first, so it restarts last.
        order.sort_by_key(|service| (service.manifest().name != METADATA, service.stop_rank()));
        let names = order.iter().map(|service| service.manifest().name.clone());
        Self {
            number,
            remaining: names.collect(),
            current: None,
        }
    }

    /// The number that the cluster has given to this restart.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Restarts the next service if the current one is ready again. `true` once all are complete.
    pub(crate) fn advance(&mut self, services: &mut [ManagedService]) -> bool {
        loop {
            if self.current.as_ref().is_some_and(|(name, restarts)| {
                let mut services = services.iter();
                let service = services.find(|service| service.manifest().name == *name);
                service.is_some_and(|service| is_restarting(service, *restarts))
            }) {
                return false;
            }
            self.current = None;
            let Some(next) = self.remaining.pop() else {
                return services.iter().all(ManagedService::is_settled);
            };
            let mut running = services
                .iter_mut()
                .filter(|service| service.process.is_running());
            if let Some(service) = running.find(|service| service.manifest().name == next) {
                self.current = Some((next, service.process.restarts()));
                service.process.restart(service.process.stop_timeout());
            }
        }
    }
}

/// Whether the service should run here but has not become ready since its restart.
fn is_restarting(service: &ManagedService, restarts_before: u32) -> bool {
    let process = &service.process;
    let restarted = process.is_ready() && process.restarts() > restarts_before;
    service.runs_locally() && !restarted
}
