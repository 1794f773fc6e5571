//! The platform's commands, with mocks of all other services.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

mod cluster;
mod sessions;

use crate::console::{Application, Console};
use crate::testing::{self, MockNode, json, run, run_as, run_command, text};
use protocol::inspect::{InspectCall, LIST_MAX, Machine, OperatorCommand, Power, TEXT_BYTES_MAX};
use protocol::metadata::Operation;
use protocol::roles::Role;
use serde_json::Value;
use std::rc::Rc;

/// A `console` service without an application.
pub(crate) fn console(mock: &Rc<MockNode>) -> Rc<Console> {
    let application = Application {
        extend: Clone::clone,
        run: |_, _, _, _| Box::pin(async { None }),
    };
    testing::console(mock, application)
}

#[test]
fn status_has_the_fields_that_scripts_use() {
    run(async {
        let mock = MockNode::new();
        let status = json(&console(&mock), &["status"]).await;
        assert_eq!(status["node"], "n1");
        assert_eq!(status["zone"], "z1");
        assert_eq!(status["s3"], "http://127.0.0.1:3900");
        assert_eq!(status["ready"], true);
        assert_eq!(status["limits_missing"][0], "no io.weight here");
        let services = status["services"].as_array().unwrap();
        let bus = services.iter().find(|row| row["name"] == "bus").unwrap();
        assert_eq!(bus["pid"], 4_002, "as the host sees it");
        let stopped = services.iter().find(|row| row["name"] == "metadata");
        assert_eq!(stopped, None);

        mock.add_service("metadata", 0, "waiting");
        let console = console(&mock);
        let status = json(&console, &["status"]).await;
        assert_eq!(status["ready"], false);
        assert_eq!(status["not_ready"], serde_json::json!(["metadata"]));
        let services = json(&console, &["services"]).await;
        let row = &services.as_array().unwrap().last().unwrap().clone();
        assert_eq!(row["pid"], Value::Null);
        assert_eq!(row["state"], "waiting");
    });
}

#[test]
fn status_of_an_appliance_has_its_addresses_and_memory() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        let status = json(&console, &["status"]).await;
        assert_eq!(status.get("machine"), None, "the node is not an appliance");
        *mock.machine.borrow_mut() = Some(Machine {
            encryption: protocol::encryption::DiskEncryption::Off,
            addresses: vec!["192.168.1.20".into(), "fd00::1".into()],
            memory_bytes: 500 << 20,
            memory_available_bytes: 420 << 20,
            has_secure_boot: true,
            upgrade_keys: Vec::new(),
            pending_system: None,
        });
        let status = json(&console, &["status"]).await;
        assert_eq!(status["kernel"], "6.12.1");
        assert_eq!(status["secure_boot"], true);
        assert_eq!(status["machine"]["memory_used_kb"], 80 << 10);
        assert_eq!(
            status["addresses"],
            serde_json::json!(["192.168.1.20", "fd00::1"])
        );
        let shown = text(&console, &["status"]).await;
        assert!(shown.contains("addresses:\n  192.168.1.20\n"), "{shown}");
    });
}

#[test]
fn caps_explains_filters_and_capabilities_in_words() {
    run(async {
        let console = console(&MockNode::new());
        let shown = text(&console, &["caps"]).await;
        let rows: Vec<&str> = shown.lines().collect();
        assert!(
            rows[1].ends_with("unrestricted  40 (privileged)"),
            "{shown}"
        );
        assert!(rows[2].contains("ALARM: 7 /dev/mem"), "{shown}");
        assert!(
            rows[2].contains(" allowed ") && rows[2].ends_with("CAP_NET_ADMIN"),
            "{shown}"
        );
        let facts = json(&console, &["caps"]).await;
        assert_eq!(facts[0]["capabilities"], "1fffeffffff");
    });
}

#[test]
fn inspect_role_changes_nothing_and_gets_the_reason() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        for args in [
            &["restart", "bus"][..],
            &["poweroff"],
            &["reboot"],
            &["unlock"],
            &["recovery-key", "replace"],
            &["recovery-key", "confirm"],
            &["invite"],
            &["node", "revoke", "attic"],
            &["ban", "add", "192.0.2.1"],
            &["install", "piece", "0"],
            &["server", "result"],
            &["config", "show"],
            &["config", "set", "zone=a"],
        ] {
            let (status, error) = run_as(Role::Inspect, &console, args, false).await;
            assert_eq!(status, 1);
            assert!(error.contains("requires the admin role"), "{error}");
        }
        assert_eq!((mock.call_count.get(), mock.powers.borrow().len()), (0, 0));
        let (status, _) = run_as(Role::Inspect, &console, &["status"], false).await;
        assert_eq!(status, 0);
    });
}

#[test]
fn init_restarts_daemons_and_powers_off_once() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        text(&console, &["restart", "bus"]).await;
        text(&console, &["reboot"]).await;
        text(&console, &["poweroff"]).await;
        assert_eq!(mock.restarts.get(), 1);
        assert_eq!(*mock.powers.borrow(), [Power::Reboot, Power::Off]);
    });
}

#[test]
fn trace_has_calls_descriptors_and_denied_system_calls() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        let args = ["trace", "bus", "--seconds", "1"];
        let shown = text(&console, &args).await;
        for part in [
            "asked",
            "connect",
            "Open",
            "denied system call socket: 1",
            "ended: filter",
        ] {
            assert!(shown.contains(part), "{shown}");
        }
        let document = json(&console, &args).await;
        assert_eq!(document["calls"][0]["descriptors_received"], 2);
        assert_eq!(document["denied"][0]["system_call"], "socket");
        for (args, status) in [
            (&["trace", "bus", "--seconds", "0"][..], 2),
            (&["trace", "bus", "--seconds", "61"], 2),
            (&["trace", "bus", "--seconds"], 2),
            (&["trace"], 2),
            (&["trace", "init"], 1),
            (&["trace", "nobody"], 1),
        ] {
            assert_eq!(
                run_command(&console, args, false).await.0,
                status,
                "{args:?}"
            );
        }
    });
}

#[test]
fn read_only_console_refuses_a_restart() {
    run(async {
        let console = console(&MockNode::new());
        assert!(console.query_init(InspectCall::Node).await.is_ok());
        let error = console
            .query_init(InspectCall::RestartNode)
            .await
            .unwrap_err();
        assert_eq!(error.to_string(), "this service may not make this call");
    });
}
