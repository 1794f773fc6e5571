//! Tests of the commands that inspect or change a multi-node cluster.

use super::*;
use crate::progress::progress;
use crate::safety::tests::cluster;
use protocol::cluster::{NodeKey, NodeStatus};
use protocol::membership::{Member, MemberState};

/// Adds two nodes, one of which membership reports as down.
fn add_two_nodes(mock: &MockNode) {
    let member = |number: u8, state| Member {
        key: NodeKey([number; 32]),
        name: format!("n{number}"),
        zone: "z".into(),
        address: "192.0.2.1:3900".into(),
        mesh: "192.0.2.1:3900".into(),
        capacity_bytes: 1 << 40,
        state,
        incarnation: 0,
        version: "0.1.0".into(),
        services: String::new(),
    };
    let others = [member(2, MemberState::Alive), member(3, MemberState::Gone)];
    mock.others.replace(others.into());
}

#[test]
fn member_takes_precedence_over_a_former_node_with_its_name() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        // attic keeps blocks, so it may not leave before other nodes have them.
        let (status, why) = run_command(&console, &["node", "leave", "attic"], false).await;
        assert_eq!(status, 1, "{why}");
        assert!(why.contains("trousseau layout remove attic"), "{why}");
        assert_eq!(mock.changes.take(), []);
        let forced = json(&console, &["node", "leave", "attic", "--force"]).await;
        assert_eq!(forced["standing"], "left");
        assert_eq!(mock.changes.take().len(), 1);
        for (args, key, standing) in [
            (["node", "revoke", "attic"], 2, NodeStatus::Revoked),
            (["node", "leave", "cellar"], 3, NodeStatus::Left),
            (["node", "revoke", "gone"], 4, NodeStatus::Revoked),
        ] {
            let shown = json(&console, &args).await;
            assert_eq!(shown["name"], args[2]);
            let key = NodeKey([key; 32]);
            let expected = Operation::SetStanding { key, standing };
            assert_eq!(mock.changes.take(), [expected]);
        }
        let (status, why) = run_command(&console, &["node", "revoke", "nobody"], false).await;
        assert_eq!(status, 1);
        assert!(why.contains("members: attic, cellar"), "{why}");
        assert_eq!(mock.changes.take(), []);
    });
}

#[test]
fn long_domain_is_refused_while_a_member_runs_an_old_release() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        add_two_nodes(&mock);
        let domain = format!("{}.example.net", "a".repeat(63));
        let add = ["domain", "add", &domain, "--site", "blog"];
        let (status, why) = run_command(&console, &add, false).await;
        assert!(status == 1 && why.contains("to release 0.4 first"), "{why}");
    });
}

#[test]
fn status_of_a_cluster_begins_with_risk_and_advice() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        add_two_nodes(&mock);
        let mut health = cluster(&["lille", "nantes", "brest"]);
        health.nodes[2].silent = Some("no answer".into());
        health.nodes[2].lacking_blocks = None;
        for complete in &mut health.layout.as_mut().unwrap().complete {
            *complete = vec![0];
        }
        mock.health.replace(Some(health));
        let shown = text(&console, &["status"]).await;
        let first = shown.lines().next().unwrap();
        let expected = "The cluster is at risk. Losing zone lille would lose data.";
        assert_eq!(first, expected, "{shown}");
        let at = |args: &str| {
            shown
                .find(args)
                .unwrap_or_else(|| panic!("{args}: {shown}"))
        };
        assert!(at("ZONE") < at("n3 in zone brest does not answer"));
        assert!(at("-> Start it again") < at("This node:"));
        assert!(shown.contains("-> Do not stop or restart that node"));
        let facts = json(&console, &["status"]).await;
        assert_eq!(facts["node"], "n1", "the same fields as on a single node");
        let cluster = &facts["cluster"];
        assert_eq!(
            (&cluster["safe"], &cluster["done"]),
            (&false.into(), &false.into())
        );
        let states: Vec<&str> = cluster["nodes"]
            .as_array()
            .unwrap()
            .iter()
            .map(|node| node["state"].as_str().unwrap())
            .collect();
        assert_eq!(states, ["gone", "alive", "alive"], "brest, lille, nantes");
        assert_eq!(cluster["shards"][0]["leader"], "n1");
    });
}

#[test]
fn status_reports_a_live_node_only_if_it_is_late_twice() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        add_two_nodes(&mock);
        let healthy = cluster(&["lille", "nantes", "brest"]);
        let [mut late_store, mut late_node, mut gone] = [(); 3].map(|()| healthy.clone());
        late_store.nodes[1].said.as_mut().unwrap().usage = Err("no answer".into());
        late_node.nodes[1].silent = Some("no answer".into());
        gone.nodes[2].silent = Some("no answer".into());
        for (late, finding, is_read_again) in [
            (late_store, "n2 answers, but its block-store does not", true),
            (late_node, "n2 in zone nantes does not answer", true),
            (gone, "n3 in zone brest does not answer", false),
        ] {
            mock.health.replace(Some(late.clone()));
            assert!(text(&console, &["status"]).await.contains(finding));
            mock.health.replace(Some(healthy.clone()));
            mock.next_health.set(Some(late));
            let shown = text(&console, &["status"]).await;
            assert_eq!(shown.contains(finding), !is_read_again, "{shown}");
        }
    });
}

#[test]
fn status_without_metadata_shows_this_node() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        add_two_nodes(&mock);
        mock.missing.replace(Some("metadata"));
        let shown = text(&console, &["status"]).await;
        assert!(
            shown.starts_with("The state of the cluster is not known: metadata"),
            "{shown}"
        );
        assert!(shown.contains("This node:"), "{shown}");
    });
}

#[test]
fn progress_covers_nodes_that_keep_blocks() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    health.nodes[1].lacking_blocks = Some(9);
    let roster = health.roster.clone().unwrap();
    let found = progress(&health, &roster);
    let blocks: Vec<(&str, Option<u64>)> = found
        .iter()
        .map(|one| (one.node.as_str(), one.blocks))
        .collect();
    assert_eq!(blocks, [("n1", Some(0)), ("n2", Some(9)), ("n3", Some(0))]);
    health.layout.as_mut().unwrap().placed.holders[1].stays = false;
    assert_eq!(progress(&health, &roster).len(), 2);
}
