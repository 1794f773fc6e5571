//! How long a rolling restart waits for applications to move.

use super::*;
use crate::tests::node_entry;
use Activity::{Changing, Serving, Standby};
use protocol::applications::ApplicationOffer;
use protocol::cluster::ClusterId;
use tokio::time::advance;

/// A new leader's view of two nodes. The first runs `db`, and is about to restart.
struct Restart {
    table: NodeTable,
    stored: StoredSchedule,
    roster: Roster,
}

impl Restart {
    fn new() -> Self {
        let roster = Roster {
            cluster: ClusterId([1; 16]),
            version: 1,
            nodes: vec![node_entry(1), node_entry(2)],
        };
        let key = roster.nodes[0].key;
        let stored = StoredSchedule {
            services: [("db".into(), [key].into())].into(),
            rolling: Some(RollingRestart {
                now: Some(key),
                ..RollingRestart::default()
            }),
            ..StoredSchedule::default()
        };
        let mut table = NodeTable::default();
        table.observe(1, false);
        Self {
            table,
            stored,
            roster,
        }
    }

    /// Whether the restart waits after the first nodes have each reported one of these offers.
    fn waits(&mut self, offers: &[ApplicationOffer]) -> bool {
        for (node, offer) in self.roster.nodes.iter().zip(offers) {
            let report = Report {
                life: 1,
                number: 1,
                here: LocalServices::default(),
                leads: Vec::new(),
                behind: 0,
            };
            let all = LocalApplications {
                memory_mb: 1_024,
                offers: vec![offer.clone()],
            };
            assert!(self.table.record_report(node.key, report, all, &[]));
        }
        let key = self.roster.nodes[0].key;
        self.table.awaits_moves(&key, &self.stored, &self.roster)
    }
}

fn db(activity: Activity) -> ApplicationOffer {
    ApplicationOffer {
        name: "db".into(),
        serial: 2,
        memory_mb: 64,
        uses: Vec::new(),
        activity,
        is_fit: true,
    }
}

#[tokio::test(start_paused = true)]
async fn restart_waits_until_a_moved_application_serves() {
    let mut restart = Restart::new();
    assert!(restart.waits(&[db(Serving)]), "a report is missing");
    assert!(restart.waits(&[db(Serving), db(Standby)]));
    assert!(restart.waits(&[db(Standby), db(Changing)]));
    assert!(!restart.waits(&[db(Standby), db(Serving)]));
}

#[tokio::test(start_paused = true)]
async fn moved_application_has_a_minute_after_its_stop() {
    let mut restart = Restart::new();
    assert!(restart.waits(&[db(Serving), db(Standby)]));
    advance(Duration::from_secs(50)).await;
    assert!(restart.waits(&[db(Changing), db(Standby)]));
    advance(Duration::from_secs(59)).await;
    assert!(restart.waits(&[db(Standby), db(Changing)]));
    advance(Duration::from_secs(2)).await;
    assert!(!restart.waits(&[db(Standby), db(Changing)]));
}

#[tokio::test(start_paused = true)]
async fn start_is_awaited_only_if_the_application_served() {
    let mut restart = Restart::new();
    assert!(restart.waits(&[db(Changing), db(Standby)]));
    assert!(!restart.waits(&[db(Standby), db(Changing)]));
}

#[tokio::test(start_paused = true)]
async fn restart_does_not_wait_for_an_unfit_or_stale_standby() {
    for (is_fit, serial) in [(false, 2), (true, 1)] {
        let mut restart = Restart::new();
        let standby = ApplicationOffer {
            is_fit,
            serial,
            ..db(Standby)
        };
        let offers = [db(Serving), standby];
        assert!(!restart.waits(&offers));
        restart.stored.services.insert("db".into(), BTreeSet::new());
        assert!(restart.waits(&offers), "a handover has begun");
    }
}

#[test]
fn leader_leaves_its_own_moves_to_its_successor() {
    let Restart { stored, roster, .. } = Restart::new();
    let [restarting, other] = [0, 1].map(|at| raft_id_of(&roster.nodes[at].key));
    assert_eq!(restart_to_prepare(&stored, restarting), None);
    assert_eq!(restart_to_prepare(&stored, other), stored.rolling.as_ref());
}
