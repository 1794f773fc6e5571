//! Tests of the commands that manage cluster nodes.

use super::*;
use protocol::cluster::NodeKey;
use protocol::inspect::Upgrade;
use protocol::membership::{Member, MemberState};
use protocol::schedule::{RollingReport, ScheduleReport};

#[test]
fn members_has_address_capacity_and_services() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        let members = json(&console, &["members"]).await;
        let first = &members[0];
        assert_eq!(first["name"], "n1");
        assert_eq!(first["state"], "alive");
        assert_eq!(first["capacity_bytes"], 5_u64 << 30);
        assert_eq!(first["address"], "127.0.0.1:3901");
        let shown = text(&console, &["members"]).await;
        for word in ["5 GiB", "0.1.0", "metadata console"] {
            assert!(shown.contains(word), "{shown}");
        }
    });
}

#[test]
fn invitation_has_the_token_and_the_command_to_join() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        let made = json(&console, &["invite"]).await;
        let token = crate::testing::token();
        assert_eq!(made["token"], token);
        let shown = text(&console, &["invite", "--for", "90m"]).await;
        assert!(shown.starts_with(&format!("{token}\n")));
        assert!(shown.contains(&format!("up --join {token} --zone")));
        assert!(shown.contains("only within this network"), "{shown}");
        assert!(shown.contains("expires in 90 minutes"), "{shown}");
        let expected = [86_400_000, 5_400_000].map(|for_ms| Operation::Invite { for_ms });
        assert_eq!(mock.changes.take(), expected);
        let (status, why) = run_as(Role::Inspect, &console, &["invite"], false).await;
        assert_eq!(status, 1, "{why}");
        assert_eq!(mock.changes.take(), []);
    });
}

#[test]
fn drained_nodes_and_placed_services_are_shown() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        for (command, draining) in [("drain", true), ("undrain", false)] {
            json(&console, &["node", command, "cellar"]).await;
            let key = NodeKey([3; 32]);
            let expected = Operation::Drain { key, draining };
            assert_eq!(mock.changes.take(), [expected]);
        }
        *mock.schedule.borrow_mut() = ScheduleReport {
            services: vec![("bus".into(), vec!["n2".into(), "n3".into()])],
            draining: vec!["n1".into()],
            ..ScheduleReport::default()
        };
        assert_eq!(json(&console, &["members"]).await[0]["draining"], true);
        let services = json(&console, &["services"]).await;
        let bus = services.as_array().unwrap().iter();
        let bus = bus.clone().find(|one| one["name"] == "bus").unwrap();
        assert_eq!(bus["runs_on"], serde_json::json!(["n2", "n3"]));
    });
}

#[test]
fn upgrade_needs_another_program_and_reaches_all_nodes() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        let refused = run_command(&console, &["upgrade"], false).await;
        assert_eq!(refused.0, 1);
        assert!(
            refused.1.contains("install the new release first"),
            "{}",
            refused.1
        );
        assert!(mock.changes.borrow().is_empty());
        *mock.upgrade.borrow_mut() = Some(Upgrade::Waits);
        assert!(
            text(&console, &["status"])
                .await
                .contains("`trousseau cluster upgrade` starts it")
        );
        text(&console, &["upgrade"]).await;
        assert_eq!((mock.restarts.get(), mock.changes.take()), (1, vec![]));
        mock.others.borrow_mut().push(Member {
            key: NodeKey([2; 32]),
            name: "n2".into(),
            zone: "z2".into(),
            address: "127.0.0.2:3901".into(),
            mesh: String::new(),
            capacity_bytes: 1,
            state: MemberState::Alive,
            incarnation: 0,
            version: String::new(),
            services: String::new(),
        });
        text(&console, &["upgrade"]).await;
        assert_eq!(mock.changes.take(), [Operation::RestartRolling]);
        *mock.upgrade.borrow_mut() = Some(Upgrade::Failed("it ended".into()));
        let status = text(&console, &["status"]).await;
        assert!(status.contains("failed to start: it ended"), "{status}");
    });
}

#[test]
fn rolling_restart_shows_its_state_and_why_it_stopped() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        *mock.schedule.borrow_mut() = ScheduleReport {
            rolling: Some(RollingReport {
                done: vec!["n1".into()],
                now: Some("n2".into()),
                next: vec!["n3".into()],
                waits: "n2 does not answer".into(),
            }),
            ..ScheduleReport::default()
        };
        let shown = text(&console, &["restart", "--rolling"]).await;
        let expected = "1 of 3 nodes are back, now n2 (n2 does not answer)";
        assert!(shown.contains(expected), "{shown}");
        assert_eq!(mock.changes.take(), [Operation::RestartRolling]);
        assert_eq!(mock.restarts.get(), 0, "no service is named --rolling");
        assert!(text(&console, &["status"]).await.contains(expected));
        *mock.schedule.borrow_mut() = ScheduleReport {
            stopped: Some("the rolling restart has stopped: why".into()),
            ..ScheduleReport::default()
        };
        assert!(
            text(&console, &["status"])
                .await
                .contains("has stopped: why")
        );
    });
}
