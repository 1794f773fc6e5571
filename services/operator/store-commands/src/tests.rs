//! Tests the store and platform commands together, against mocks of all other services.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

mod certificates;
mod cluster;
mod domains;
mod round_trips;

use crate::APPLICATION;
use console::Console;
use console::testing::{self, MockNode, json, run, run_as, run_command, text};
use proptest::prelude::*;
use protocol::bucket_settings::SettingKind;
use protocol::inspect::{WORD_BYTES_MAX, WORDS_MAX};
use protocol::metadata::{BucketId, Change, MetadataError, Operation, Quota, User};
use protocol::roles::Role;
use serde_json::Value;
use std::rc::Rc;

/// A `console` service with the store's commands.
fn console(mock: &Rc<MockNode>) -> Rc<Console> {
    testing::console(mock, APPLICATION)
}

/// The user `user-NUMBER`, who owns the buckets with these IDs.
pub(crate) fn user<const N: usize>(number: u64, buckets: [u64; N]) -> User {
    User {
        name: format!("user-{number}"),
        quota_bytes: None,
        role: None,
        suspended: false,
        created_ms: 1,
        last_login_ms: None,
        invited_until_ms: None,
        groups: Vec::new(),
        buckets: buckets.map(|id| (String::new(), BucketId(id))).into(),
    }
}

/// Commands that change nothing.
const READ_COMMANDS: &[&[&str]] = &[
    &["status"],
    &["members"],
    &["services"],
    &["caps"],
    &["fds"],
    &["fds", "bus"],
    &["disk", "list"],
    &["layout"],
    &["layout", "show"],
    &["shards"],
    &["key", "list"],
    &["bucket", "list"],
    &["logs"],
    &["logs", "--service", "bus", "--lines", "3"],
    &["logs", "bus", "--lines", "3"],
    &["metrics"],
    &["caps", "--can", "debug-ssh", "metadata"],
    &["caps", "--can", "block-store", "network"],
];

#[test]
fn every_read_command_has_text_and_json() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        for args in READ_COMMANDS {
            let shown = text(&console, args).await;
            assert!(shown.ends_with('\n') && !shown.contains('\t'), "{shown}");
            json(&console, args).await;
        }
        assert_eq!(mock.changes.borrow().len(), 0);
    });
}

#[test]
fn sweep_shows_how_many_blocks_are_kept_and_for_how_long() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        let shown = text(&console, &["sweep"]).await;
        assert!(shown.starts_with("7 blocks checked, 1 removed. Keeping 2 unreferenced blocks"));
        assert!(
            shown.contains("for another 59 s")
                && shown.contains("Run `trousseau cluster sweep` again")
        );
        let facts = json(&console, &["sweep"]).await;
        assert_eq!((&facts["seen"], &facts["removed"]), (&7.into(), &1.into()));
        assert_eq!(facts["waiting"], 2);
        assert!(facts["waiting_until_ms"].as_u64() > Some(runtime::unix_ms()));
    });
}

#[test]
fn new_secret_has_the_aws_format_and_is_shown_once() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        let key = json(&console, &["key", "create", "laptop", "--create-buckets"]).await;
        let (id, secret) = (key["access_key"].as_str(), key["secret_key"].as_str());
        let (id, secret) = (id.unwrap(), secret.unwrap());
        assert_eq!((id.len(), secret.len()), (20, 40));
        assert_eq!(key["create_buckets"], true);
        let second = text(&console, &["key", "create", "phone"]).await;
        let keys = mock.keys.borrow().clone();
        assert!(second.contains(&keys[1].secret_key));
        assert_ne!(keys[0].secret_key, keys[1].secret_key);
        assert!(keys[0].create_buckets && !keys[1].create_buckets && !keys[1].root);
        for json in [false, true] {
            let (_, list) = run_command(&console, &["key", "list"], json).await;
            assert!(list.contains(id) && list.contains("laptop"));
            assert!(keys.iter().all(|key| !list.contains(&key.secret_key)));
        }
    });
}

#[test]
fn status_shows_the_size_of_all_objects() {
    run(async {
        let console = console(&MockNode::new());
        for bucket in ["photos", "music"] {
            text(&console, &["bucket", "create", bucket]).await;
        }
        let shown = text(&console, &["status"]).await;
        assert!(shown.contains("\nStored: 4 objects, 2 KiB"), "{shown}");
    });
}

#[test]
fn layout_output_labels_the_current_and_new_layouts() {
    run(async {
        let console = console(&MockNode::new());
        let shown = text(&console, &["layout", "assign", "cellar"]).await;
        assert!(shown.starts_with("Current layout: 1 copy"), "{shown}");
        let shown = text(&console, &["layout", "apply"]).await;
        assert!(
            shown.starts_with("Applied the staged changes.\nNew layout: "),
            "{shown}"
        );
    });
}

#[test]
fn assigned_node_is_trusted() {
    run(async {
        let mock = MockNode::new();
        text(&console(&mock), &["layout", "assign", "cellar"]).await;
        let trusted = mock.trusted.borrow();
        assert_eq!(
            trusted.last(),
            Some(&(vec![protocol::cluster::NodeKey([3; 32])], false))
        );
    });
}

#[test]
fn describe_node_has_the_fields_of_status_and_needs_no_metadata() {
    run(async {
        let mock = MockNode::new();
        let status = json(&console(&mock), &["status"]).await;
        mock.missing.replace(Some("metadata"));
        let found = json(&console(&mock), &["describe-node"]).await;
        for name in ["node", "s3", "region"] {
            assert_eq!(found[name], status[name].as_str().unwrap());
        }
        assert!(found["backup_target"].is_null());
        crate::scheduled_backups::configure(Some(crate::BackupSchedule {
            target: "/backups".into(),
            is_shared: false,
            timing: crate::BackupTiming::Interval(60_000),
        }));
        let found = json(&console(&mock), &["describe-node"]).await;
        crate::scheduled_backups::configure(None);
        assert_eq!(found["backup_target"], "/backups");
    });
}

#[test]
fn first_key_is_the_same_each_time() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        let first = json(&console, &["first-key"]).await;
        assert_eq!(first["region"], "us-east-1");
        assert_eq!(json(&console, &["first-key"]).await, first);
        let keys = mock.keys.borrow();
        assert!(keys[0].root);
        assert_eq!(first["secret_key"], keys[0].secret_key.as_str());
    });
}

#[test]
fn allow_adds_rights_and_deny_removes_them() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        let key = json(&console, &["key", "create", "laptop"]).await;
        let key = key["access_key"].as_str().unwrap();
        let steps: [(&[&str], &str); 4] = [
            (&["allow", key, "--bucket", "b", "--read"], "r--"),
            (
                &["allow", key, "--owner", "--write", "--bucket", "b"],
                "rwo",
            ),
            (&["deny", key, "--bucket", "b", "--owner"], "rw-"),
            (&["deny", key, "--bucket", "b", "--read", "--write"], "---"),
        ];
        for (args, expected) in steps {
            let shown = text(&console, &[&["key"], args].concat()).await;
            let rights = match expected {
                "r--" => "read",
                "rwo" => "read, write, owner",
                "rw-" => "read, write",
                _ => "none",
            };
            assert_eq!(
                shown,
                format!("Rights of key laptop on bucket b: {rights}.\n")
            );
            let rights = mock.rights_of(key, "b");
            let held = [(rights.read, 'r'), (rights.write, 'w'), (rights.owner, 'o')];
            let held: String = held
                .map(|(has, letter)| if has { letter } else { '-' })
                .iter()
                .collect();
            assert_eq!(held, expected, "{args:?}");
        }
        let allow = async |key| {
            let args = ["key", "allow", key, "--bucket", "b", "--read"];
            run_command(&console, &args, false).await
        };
        assert_eq!(allow("TRNONE").await.0, 1);
        assert_eq!(
            allow("laptop").await.1,
            "Rights of key laptop on bucket b: read.\n"
        );
        json(&console, &["key", "create", "laptop"]).await;
        let (status, why) = allow("laptop").await;
        assert!(status == 1 && why.contains("several access keys"), "{why}");
    });
}

#[test]
fn concurrent_rights_changes_are_both_applied() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        let key = json(&console, &["key", "create", "laptop"]).await;
        let key = key["access_key"].as_str().unwrap();
        let read = ["key", "allow", key, "--bucket", "b", "--read"];
        let write = ["key", "allow", key, "--bucket", "b", "--write"];
        tokio::join!(text(&console, &read), text(&console, &write));
        let rights = mock.rights_of(key, "b");
        assert!(rights.read && rights.write, "{rights:?}");
    });
}

#[test]
fn lists_include_all_pages() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        for number in 0..23 {
            let name = format!("name{number:02}");
            text(&console, &["key", "create", &name]).await;
            text(&console, &["bucket", "create", &name]).await;
        }
        for list in [["key", "list"], ["bucket", "list"]] {
            let rows = json(&console, &list).await;
            let mut names: Vec<&str> = rows
                .as_array()
                .unwrap()
                .iter()
                .map(|row| row["name"].as_str().unwrap())
                .collect();
            names.sort_unstable();
            names.dedup();
            assert_eq!(names.len(), 23);
        }
    });
}

#[test]
fn bucket_gets_an_alias_a_quota_and_a_web_site() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        text(&console, &["bucket", "create", "photos"]).await;
        text(
            &console,
            &["bucket", "alias", "add", "photos", "www.photos.org"],
        )
        .await;
        text(
            &console,
            &["bucket", "quota", "photos", "--max-size", "2KiB"],
        )
        .await;
        text(&console, &["bucket", "website", "photos", "--public"]).await;
        let changes = mock.changes.take();
        let quota = Quota {
            objects_max: None,
            bytes_max: Some(2048),
        };
        let website = |change: &Operation| {
            matches!(
                change,
                Operation::Change(Change::SetBucketSetting {
                    kind: SettingKind::Website,
                    ..
                })
            )
        };
        let public = |change: &Operation| {
            matches!(
                change,
                Operation::Change(Change::SetBucketSetting {
                    kind: SettingKind::Policy,
                    ..
                })
            )
        };
        assert!(
            matches!(&changes[1], Operation::Change(Change::AddAlias { alias, .. }) if alias == "www.photos.org"),
            "{changes:?}"
        );
        assert_eq!(
            changes[2],
            Operation::Change(Change::SetQuota {
                bucket: BucketId(1),
                quota
            })
        );
        // The policy comes last, so that a refused site leaves the objects private.
        assert!(
            website(&changes[3]) && public(&changes[4]) && changes.len() == 5,
            "{changes:?}"
        );
        let (status, why) =
            run_command(&console, &["bucket", "quota", "nowhere", "--none"], false).await;
        assert!(status == 1 && why.contains("no bucket nowhere"), "{why}");
    });
}

#[test]
fn refused_command_exits_1_with_the_reason() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        *mock.refuse.borrow_mut() = Some(MetadataError::BucketNotEmpty);
        let (status, why) = run_command(&console, &["bucket", "delete", "b"], true).await;
        assert_eq!(
            (status, why.as_str()),
            (
                1,
                "trousseau: bucket b is not empty; delete its objects first\n"
            )
        );
        let (status, why) = run_command(&console, &["restart", "nobody"], false).await;
        assert_eq!(
            (status, why.as_str()),
            (1, "trousseau: no service nobody\n")
        );
        let (status, why) = run_command(&console, &["fds", "nobody"], false).await;
        assert_eq!(status, 1, "{why}");
    });
}

#[test]
fn change_without_a_response_is_not_repeated() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        mock.hang_up_on_changes.set(true);
        let (status, why) = run_command(&console, &["key", "create", "laptop"], false).await;
        assert_eq!(status, 1);
        assert!(why.contains("may have been applied"), "{why}");
        assert_eq!(mock.changes.borrow().len(), 1);
        let (status, _) = run_command(&console, &["restart", "metadata"], false).await;
        assert_eq!((status, mock.restarts.get()), (1, 1));
    });
}

#[test]
fn error_names_the_service_that_is_not_running() {
    run(async {
        let mock = MockNode::new();
        mock.alone.set(true);
        for service in [
            "metadata",
            "block-store",
            "membership",
            "orchestrator",
            "init",
        ] {
            *mock.missing.borrow_mut() = Some(service);
            let args: &[&str] = match service {
                "metadata" => &["bucket", "list"],
                "membership" => &["members"],
                "block-store" => &["layout"],
                _ => &["services"],
            };
            let (status, why) = run_command(&console(&mock), args, false).await;
            assert_eq!(status, 1);
            assert!(
                why.contains(service) && why.contains("not running"),
                "{why}"
            );
        }
        // `status` works without the block-store.
        *mock.missing.borrow_mut() = Some("block-store");
        let status = json(&console(&mock), &["status"]).await;
        assert_eq!(status["node"], "n1");
    });
}

#[test]
fn inspect_role_may_run_exactly_these_commands() {
    let definitions = APPLICATION.definitions();
    let mut commands = command_syntax::runnable_commands("", &definitions);
    commands.retain(|(_, command)| command_syntax::Access::of(command).role() == Role::Inspect);
    let mut names: Vec<String> = commands.into_iter().map(|(name, _)| name).collect();
    names.sort();
    assert_eq!(
        names.join(", "),
        "alerts show, ban list, bucket check-policy, bucket info, bucket list, caps, \
         certificate authority, certificate list, certificate show, disk list, fds, layout, \
         layout preview, layout show, logs, members, metrics, node show, overview, reach, \
         services, shards, snapshot list, status, trace"
    );
    run(async {
        let mock = MockNode::new();
        for args in [
            &["key", "list"][..],
            &["bucket", "create", "b"],
            &["sweep"],
            &["first-key"],
        ] {
            let (status, error) = run_as(Role::Inspect, &console(&mock), args, false).await;
            assert!(
                status == 1 && error.contains("requires the admin role"),
                "{error}"
            );
        }
        assert_eq!(mock.call_count.get(), 0);
    });
}

#[test]
fn usage_error_exits_2_and_calls_no_service() {
    let too_long = "x".repeat(WORD_BYTES_MAX + 1);
    let too_many = vec!["status"; WORDS_MAX + 1];
    let cases: &[&[&str]] = &[
        &[],
        &["unknown"],
        &["status", "now"],
        &["key"],
        &["key", "create"],
        &["key", "create", ""],
        &["key", "create", "--create-buckets"],
        &["key", "create", "a", "b"],
        &["key", "create", "line\nbreak"],
        &["key", "allow", "K", "--bucket", "b"],
        &["key", "allow", "K", "--read"],
        &["key", "allow", "K", "--bucket"],
        &["key", "allow", "K", "--bucket", "b", "--admin"],
        &["bucket", "create"],
        &["bucket", "alias", "add", "b"],
        &["bucket", "alias", "b", "c"],
        &["bucket", "quota", "b", "--max-size"],
        &["bucket", "quota", "b", "--max-size", "much"],
        &["bucket", "quota", "b", "--max-objects", "-1"],
        &["bucket", "website", "b", "--index"],
        &["bucket", "website", "b", "--none", "--public"],
        &["invite", "now"],
        &["invite", "--for"],
        &["invite", "--for", "31d"],
        &["node"],
        &["node", "revoke"],
        &["node", "revoke", "a", "b"],
        &["node", "forgive", "a"],
        &["logs", "--lines", "0"],
        &["logs", "--lines", "-1"],
        &["logs", "--lines", "1001"],
        &["logs", "--lines"],
        &["logs", "bus", "5"],
        &[&too_long],
        &too_many,
    ];
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        for args in cases {
            let (status, why) = run_command(&console, args, false).await;
            assert_eq!(status, 2, "{args:?}: {why}");
            assert!(why.starts_with("trousseau: ") && why.ends_with('\n'));
        }
        let (_, why) = run_command(&console, &["unknown"], false).await;
        assert!(why.contains("`help` lists the commands"), "{why}");
        let help = text(&console, &["help"]).await;
        assert!(help.contains("status") && help.contains("bucket"));
        assert_eq!(mock.call_count.get(), 0);
    });
}

#[test]
fn output_has_no_control_characters_from_services() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        let hostile = "evil \u{1b}[2J\r\u{7}\u{9b}31m end";
        mock.log.borrow_mut().push(hostile.into());
        mock.add_service(hostile, 0, hostile);
        for args in READ_COMMANDS {
            let shown = text(&console, args).await;
            let is_control_character = |c: char| c.is_control() && c != '\n';
            assert!(!shown.contains(is_control_character), "{args:?}: {shown:?}");
        }
        let (_, why) = run_command(&console, &[hostile], false).await;
        assert!(!why.contains('\u{1b}'), "{why:?}");
        // JSON keeps the original text.
        assert_eq!(json(&console, &["logs"]).await[1], hostile);
    });
}

/// Generates command names and arbitrary arguments.
fn argument() -> impl Strategy<Value = String> {
    const KNOWN: &[&str] = &[
        "status",
        "members",
        "services",
        "caps",
        "--can",
        "fds",
        "key",
        "kms",
        "rotate",
        "bucket",
        "create",
        "list",
        "delete",
        "allow",
        "deny",
        "layout",
        "show",
        "assign",
        "apply",
        "attic",
        "shards",
        "logs",
        "restart",
        "first-key",
        "bus",
        "--create-buckets",
        "--bucket",
        "--read",
        "--write",
        "--owner",
        "--service",
        "--lines",
        "3",
        "",
        "metrics",
        "sweep",
        "alias",
        "add",
        "quota",
        "website",
        "info",
        "--public",
        "--none",
        "--max-size",
        "home",
        "invite",
        "--for",
        "1h",
        "node",
        "revoke",
        "leave",
    ];
    prop_oneof![
        8 => proptest::sample::select(KNOWN).prop_map(str::to_owned),
        1 => any::<String>(),
        1 => "[a-z]{1,70}",
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn any_arguments_get_a_reply_and_only_some_change_state(args in proptest::collection::vec(argument(), 0..8), json: bool) {
        run(async move {
            let mock = MockNode::new();
            let console = console(&mock);
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            let (status, text) = run_command(&console, &args, json).await;
            assert!(status <= 2);
            assert!(!text.is_empty() || status == 0);
            if json && status == 0 {
                serde_json::from_str::<Value>(&text).unwrap();
            }
            let may_change = matches!(
                args[..],
                ["key", "create" | "delete" | "allow" | "deny", ..] | ["kms", "create" | "rotate", _] | ["bucket", "create" | "delete", _] | ["first-key"]
                    | ["bucket", "alias" | "quota" | "website", ..]
                    | ["invite", ..] | ["node", "revoke" | "leave", _] | ["layout", "assign" | "remove" | "copies" | "apply" | "revert", ..]
            );
            assert!(may_change || mock.changes.borrow().is_empty(), "{args:?}");
            assert!(matches!(args[..], ["restart", _]) || mock.restarts.get() == 0, "{args:?}");
            let before = (mock.changes.borrow().len(), mock.restarts.get());
            run_as(Role::Inspect, &console, &args, json).await;
            assert_eq!(before, (mock.changes.borrow().len(), mock.restarts.get()), "{args:?}");
        });
    }
}
