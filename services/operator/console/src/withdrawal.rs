//! Withdraws the system of a rollout if the rolling restart stops before it has reached this node.
//! Otherwise the next power cut would start a system that has failed elsewhere.
//!
//! Each appliance watches for itself, because the sender may be the node that does not come back.

use crate::console::Console;
use crate::node;
use crate::report::CommandError;
use crate::rollout::State;
use protocol::inspect::InspectCall;
use protocol::metadata::request;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The interval between checks while such a system waits. A restart takes minutes to give up.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The digest of the last system that this node has sent or received.
pub(crate) type RolledOut = watch::Sender<[u8; 32]>;

/// Watches each such system until it no longer waits.
pub(crate) async fn follow(console: Rc<Console>) {
    let mut changes = console.rolled_out.subscribe();
    while changes.changed().await.is_ok() {
        let mut watcher = Watcher::default();
        // Errors are normal while nodes restart.
        while !watcher.check(&console).await.unwrap_or(false) {
            sleep(CHECK_INTERVAL).await;
        }
    }
}

#[derive(Default)]
struct Watcher {
    /// Until the schedule has been seen without a failure, its failure is that of an earlier
    /// restart.
    was_clear: bool,
}

impl Watcher {
    /// Returns whether the watch is over.
    async fn check(&mut self, console: &Console) -> Result<bool, CommandError> {
        let digest = *console.rolled_out.borrow();
        let machine = node::node(console).await?.machine;
        let pending = machine.and_then(|machine| machine.pending_system);
        if pending.is_none_or(|system| system.digest != digest) {
            return Ok(true);
        }
        let reports_earlier_system = matches!(*console.rollout.borrow(), State::Withdrawn);
        if reports_earlier_system {
            console.rollout.send_replace(State::Idle);
        }
        let stopped = console.read(request::Schedule).await?.stopped;
        self.was_clear |= stopped.is_none();
        if stopped.is_none() || !self.was_clear {
            return Ok(false);
        }
        let withdrawn = console.call_init(InspectCall::WithdrawSystem { digest });
        if let Err(error) = withdrawn.await {
            runtime::warn!("cannot withdraw the new system: {error}");
            return Err(error);
        }
        console.rollout.send_replace(State::Withdrawn);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MockNode, run, text};
    use crate::tests::console;
    use protocol::encryption::DiskEncryption;
    use protocol::inspect::Machine;
    use protocol::systems::SignedSystem;

    fn appliance_with_pending_system() -> Rc<MockNode> {
        let mock = MockNode::new();
        mock.machine.replace(Some(Machine {
            encryption: DiskEncryption::Off,
            addresses: Vec::new(),
            memory_bytes: 0,
            memory_available_bytes: 0,
            has_secure_boot: false,
            upgrade_keys: Vec::new(),
            pending_system: Some(SignedSystem {
                digest: [1; 32],
                bytes: 30,
                signer: [2; 32],
                version: "0.3.0".into(),
            }),
        }));
        mock
    }

    #[test]
    fn system_is_withdrawn_when_its_own_restart_stops() {
        run(async {
            let (mock, mut watcher) = (appliance_with_pending_system(), Watcher::default());
            let console = console(&mock);
            console.rolled_out.send_replace([1; 32]);
            for (stopped, is_over) in [(Some("earlier"), false), (None, false), (Some("n2"), true)]
            {
                assert!(mock.withdrawn.borrow().is_empty());
                mock.schedule.borrow_mut().stopped = stopped.map(String::from);
                assert_eq!(watcher.check(&console).await.ok(), Some(is_over));
            }
            assert_eq!(mock.withdrawn.take(), [[1; 32]]);
            assert!(text(&console, &["status"]).await.contains("was withdrawn"));
        });
    }

    #[test]
    fn next_system_ends_the_report_of_a_withdrawal() {
        run(async {
            let (mock, mut watcher) = (appliance_with_pending_system(), Watcher::default());
            let console = console(&mock);
            console.rollout.send_replace(State::Withdrawn);
            console.rolled_out.send_replace([1; 32]);
            assert_eq!(watcher.check(&console).await.ok(), Some(false));
            assert!(!text(&console, &["status"]).await.contains("was withdrawn"));
        });
    }

    #[test]
    fn system_that_the_operator_has_installed_since_stays() {
        run(async {
            let (mock, mut watcher) =
                (appliance_with_pending_system(), Watcher { was_clear: true });
            let console = console(&mock);
            console.rolled_out.send_replace([9; 32]);
            mock.schedule.borrow_mut().stopped = Some("n2".into());
            assert_eq!(watcher.check(&console).await.ok(), Some(true));
            assert!(mock.withdrawn.borrow().is_empty());
        });
    }
}
