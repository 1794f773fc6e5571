//! Each case is a small cluster and its assessment.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

mod advice;
mod backlog;
mod replicas;

use super::*;
use protocol::block::Usage;
use protocol::cluster::{ClusterId, GossipKey, NodeEntry, Roster};
use protocol::health::ShardReport;
use protocol::health::{BlockPlacement, Holder, LastReport, Layout, NodeReport};
use protocol::inventory::Received;
use protocol::placement::PARTITIONS;

/// Assesses a cluster without a backlog.
fn assess(health: &Health) -> Assessment {
    let mut safety = Safety::from(health.clone());
    safety.damage.blocks = health.unreadable;
    super::assess(&safety)
}

/// A cluster with one node per entry of `zones`, named `n1`, `n2` and so on. Each node has a
/// complete copy of every partition, and votes in all 4 shards. `n1` leads them all.
pub(crate) fn cluster(zones: &[&str]) -> Health {
    let numbers = 1..=u8::try_from(zones.len()).unwrap();
    let key = |number: u8| NodeKey([number; 32]);
    let entry = |(number, zone): (u8, &&str)| NodeEntry {
        key: key(number),
        gossip_key: GossipKey([number; 32]),
        name: format!("n{number}"),
        zone: (*zone).into(),
        capacity_bytes: 1 << 40,
        mesh: "192.0.2.1:3900".into(),
        gossip: "192.0.2.1:3900".into(),
        standing: NodeStatus::Member,
    };
    let holder = |(number, zone): (u8, &&str)| Holder {
        key: key(number),
        zone: (*zone).into(),
        stays: true,
    };
    let voters: Vec<u64> = numbers.clone().map(u64::from).collect();
    let places: Vec<u8> = (0..u8::try_from(zones.len()).unwrap()).collect();
    Health {
        trouble: None,
        roster: Some(Roster {
            cluster: ClusterId([1; 16]),
            version: 1,
            nodes: numbers.clone().zip(zones).map(entry).collect(),
        }),
        layout: Some(Layout {
            placed: BlockPlacement {
                copies: u8::try_from(zones.len()).unwrap(),
                holders: numbers.clone().zip(zones).map(holder).collect(),
                partitions: vec![places.clone(); PARTITIONS],
                moving_since_ms: None,
                staged: false,
            },
            complete: vec![places; PARTITIONS],
            undecided: vec![Vec::new(); PARTITIONS],
            impossible: None,
        }),
        nodes: numbers.map(node).collect(),
        shards: (0..4)
            .map(|shard| ShardReport {
                shard,
                leader: Some(1),
                voters: voters.clone(),
                current: voters.clone(),
                wanted: u8::try_from(zones.len()).unwrap(),
            })
            .collect(),
        unreadable: 0,
    }
}

fn node(number: u8) -> NodeReport {
    NodeReport {
        key: NodeKey([number; 32]),
        number: number.into(),
        said: Some(LastReport {
            ago_ms: 0,
            usage: Ok(Usage {
                capacity_bytes: 1 << 40,
                free_bytes: 1 << 39,
                files: 5,
                packs: 0,
                damaged: 0,
                behind: 0,
                settled: 1,
            }),
            received: Received::default(),
            scrubbed_ms: 0,
            sealing: None,
            older_disk: false,
        }),
        silent: None,
        lacking_blocks: Some(0),
        lacking_bytes: None,
    }
}

/// Makes node `number` unreachable.
fn take_offline(health: &mut Health, number: u8) {
    let index = usize::from(number) - 1;
    health.nodes[index].silent = Some("no answer within 1500 ms".into());
    health.nodes[index].lacking_blocks = None;
    health.nodes[index].said.as_mut().unwrap().ago_ms = 90_000;
    let layout = health.layout.as_mut().unwrap();
    for complete in &mut layout.complete {
        complete.retain(|place| *place != number - 1);
    }
    for shard in &mut health.shards {
        shard.current.retain(|one| *one != u64::from(number));
        let has_majority = shard.current.len() > shard.voters.len() / 2;
        shard.leader = shard.current.first().copied().filter(|_| has_majority);
    }
}

/// Checks the level, a substring of the summary, and a substring of each finding, in order.
fn check(health: &Health, level: Level, summary: &str, findings: &[&str]) {
    let assessment = assess(health);
    assert_eq!(assessment.level, level, "{assessment:#?}");
    assert!(assessment.summary.contains(summary), "{assessment:#?}");
    let found: Vec<&str> = assessment
        .findings
        .iter()
        .map(|one| one.message.as_str())
        .collect();
    assert_eq!(found.len(), findings.len(), "{found:#?}");
    for (found, expected) in found.iter().zip(findings) {
        assert!(found.contains(expected), "{found:?} lacks {expected:?}");
    }
}

#[test]
fn three_nodes_in_three_zones_are_safe() {
    let health = cluster(&["lille", "nantes", "brest"]);
    check(&health, Level::Note, "Any one zone may be lost", &[]);
    assert!(assess(&health).settled);
}

#[test]
fn one_of_three_nodes_offline_is_degraded() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    take_offline(&mut health, 2);
    check(
        &health,
        Level::Degraded,
        "No single failure would lose data. Losing zone brest or lille would stop the store",
        &[
            "Metadata of 4 of 4 shards is on 2 of 3 voters; missing: n2",
            "n2 in zone nantes does not answer, last seen 90 s ago",
        ],
    );
    let remedy = &assess(&health).findings[1].remedy;
    assert!(remedy.contains("trousseau layout remove n2"), "{remedy}");
    assert!(!assess(&health).settled);
}

#[test]
fn two_of_three_nodes_offline_is_unavailable() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    take_offline(&mut health, 2);
    take_offline(&mut health, 3);
    check(
        &health,
        Level::Unavailable,
        "Some data cannot be reached",
        &[
            "Shards 0, 1, 2, 3 have no leader",
            "256 of 256 partitions have only one reachable copy, on n1",
            "Losing zone lille would lose data: 256 of 256 partitions are complete nowhere else",
            "n2 in zone nantes does not answer",
            "n3 in zone brest does not answer",
        ],
    );
    let remedy = &assess(&health).findings[0].remedy;
    assert!(remedy.starts_with("Bring back n2, n3"), "{remedy}");
}

#[test]
fn node_with_missing_blocks_does_not_count_as_a_copy() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    take_offline(&mut health, 2);
    // n3 was offline earlier, and is missing the blocks that were written meanwhile.
    let layout = health.layout.as_mut().unwrap();
    for complete in &mut layout.complete[..3] {
        *complete = vec![0];
    }
    health.nodes[2].lacking_blocks = Some(7);
    health.nodes[2].lacking_bytes = Some(7 << 20);
    check(
        &health,
        Level::AtRisk,
        "Losing zone lille would lose data",
        &[
            "3 of 256 partitions have only one reachable copy, on n1",
            "Losing zone lille would lose data: 3 of 256",
            "Metadata of 4 of 4 shards is on 2 of 3",
            "n2 in zone nantes does not answer",
            "n3 is missing 7 blocks, about 7 MiB",
        ],
    );
}

#[test]
fn offline_zone_may_be_needed_while_no_copy_is_complete() {
    let mut health = cluster(&["lille", "lille", "brest"]);
    take_offline(&mut health, 3);
    assert!(!assess(&health).data.unknown);
    let layout = health.layout.as_mut().unwrap();
    (layout.complete[7], layout.undecided[7]) = (Vec::new(), vec![0, 1]);
    let data = assess(&health).data;
    assert!(data.unknown && data.zones.contains("lille"), "{data:?}");
}

#[test]
fn partition_complete_on_no_node_is_at_risk() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    health.layout.as_mut().unwrap().complete[9].clear();
    check(
        &health,
        Level::AtRisk,
        "Losing zone brest or lille or nantes would lose data",
        &[
            "1 of 256 partitions are complete on no reachable node: n1, n2, n3 each have some",
            "Losing zone brest",
            "Losing zone lille",
            "Losing zone nantes",
        ],
    );
}

#[test]
fn node_that_has_just_come_back_is_no_risk() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    let layout = health.layout.as_mut().unwrap();
    for (complete, undecided) in layout.complete.iter_mut().zip(&mut layout.undecided) {
        (*complete, *undecided) = (vec![0, 1], vec![2]);
    }
    let comparing = "The copies on n3 are still being compared with those on other nodes; meanwhile the other nodes have all blocks";
    check(
        &health,
        Level::Note,
        "Any one zone may be lost",
        &[comparing],
    );
    assert!(!assess(&health).settled, "it may lack blocks");
    let layout = health.layout.as_mut().unwrap();
    (layout.complete[7], layout.undecided[7]) = (vec![0], vec![1, 2]);
    check(
        &health,
        Level::Unknown,
        "is not known",
        &["1 of 256 partitions may be complete in one zone only"],
    );
    // If all of these copies are in one zone, nothing is unknown.
    let layout = health.layout.as_mut().unwrap();
    layout.undecided[7] = Vec::new();
    assert_eq!(assess(&health).level, Level::AtRisk);
}

#[test]
fn shard_that_would_not_survive_a_loss_is_not_safe() {
    // A node is no longer a voter, and is catching up on the shard again.
    let mut health = cluster(&["a", "b", "c"]);
    let shard = &mut health.shards[0];
    (shard.voters, shard.current) = (vec![1, 2], vec![1, 2]);
    check(
        &health,
        Level::Degraded,
        "No single failure would lose data. Losing zone a or b would stop the store until it is back.",
        &["shards do not have their 3 voters yet"],
    );
}

#[test]
fn voter_that_is_behind_is_needed_once_another_is_offline() {
    // The leader, n1, has not noticed yet that n2 is gone.
    let mut health = cluster(&["a", "b", "c"]);
    take_offline(&mut health, 2);
    for shard in &mut health.shards {
        shard.current = vec![1];
    }
    assert_eq!(Vec::from_iter(assess(&health).service.zones), ["a", "c"]);
}

#[test]
fn copies_in_one_zone_are_lost_together() {
    let health = cluster(&["lille", "lille", "lille"]);
    check(
        &health,
        Level::AtRisk,
        "Losing zone lille would lose data",
        &["all copies of 256 of 256 partitions are there"],
    );
    let remedy = &assess(&health).findings[0].remedy;
    assert!(remedy.contains("in another zone"), "{remedy}");
}

#[test]
fn partitions_with_an_incomplete_copy_elsewhere_do_not_count_as_assigned_to_one_zone() {
    let mut health = cluster(&["lille", "lille", "nantes"]);
    let layout = health.layout.as_mut().unwrap();
    layout.placed.partitions[..100].fill(vec![0, 1]);
    layout.complete.fill(vec![0, 1]);
    let finding = &assess(&health).findings[0];
    let expected = "256 of 256 partitions are complete nowhere else";
    assert!(finding.message.contains(expected), "{finding:?}");
    assert!(finding.remedy.contains("layout"), "{finding:?}");
}

#[test]
fn two_copies_protect_the_data_but_not_availability() {
    let mut health = cluster(&["lille", "nantes"]);
    check(
        &health,
        Level::Note,
        "No single failure would lose data. Losing zone lille or nantes would stop the store",
        &[],
    );
    take_offline(&mut health, 1);
    check(
        &health,
        Level::Unavailable,
        "that was acknowledged is on the disks of offline nodes",
        &[
            "no leader",
            "256 of 256 partitions have only one reachable copy, on n2",
            "Losing zone nantes",
            "n1 in zone lille does not answer",
        ],
    );
}

#[test]
fn single_copy_is_at_risk() {
    let mut health = cluster(&["lille", "nantes"]);
    let layout = health.layout.as_mut().unwrap();
    layout.placed.copies = 1;
    for partition in 0..PARTITIONS {
        let node = u8::from(partition % 2 == 1);
        layout.placed.partitions[partition] = vec![node];
        layout.complete[partition] = vec![node];
    }
    for shard in &mut health.shards {
        (shard.voters, shard.current, shard.wanted) = (vec![1], vec![1], 1);
    }
    check(
        &health,
        Level::AtRisk,
        "Losing zone lille or nantes would lose data",
        &["The layout keeps one copy of each block"],
    );
    assert!(assess(&health).settled, "nothing is being repaired");
    take_offline(&mut health, 2);
    check(
        &health,
        Level::Unavailable,
        "Some data",
        &[
            "128 of 256 partitions have no reachable copy",
            "The layout keeps one copy",
            "n2 in zone nantes",
        ],
    );
}

#[test]
fn unknown_facts_are_reported_as_unknown() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    health.nodes[1].lacking_blocks = None;
    for complete in &mut health.layout.as_mut().unwrap().complete {
        *complete = vec![0, 2];
    }
    let counting = "The copies on n2 are not known yet";
    check(
        &health,
        Level::Note,
        "Any one zone may be lost",
        &[counting],
    );
    assert!(!assess(&health).settled);
    take_offline(&mut health, 3);
    let assessment = assess(&health);
    assert!(
        assessment.summary.contains("is not known"),
        "{assessment:#?}"
    );
    let counting_finding = assessment
        .findings
        .iter()
        .find(|one| one.message.contains(counting));
    assert_eq!(counting_finding.unwrap().level, Level::Unknown);
    let mut health = cluster(&["lille", "nantes", "brest"]);
    (health.layout, health.shards[0].wanted) = (None, 1);
    check(
        &health,
        Level::Degraded,
        "is not known",
        &["This node does not know the layout"],
    );
}

#[test]
fn blocks_on_no_reachable_node_are_reported() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    health.unreadable = 3;
    let expected = "3 blocks have no intact copy on a reachable node";
    check(&health, Level::Unavailable, "see below", &[expected]);
    take_offline(&mut health, 2);
    let assessment = assess(&health);
    let remedy = assessment.findings[0].remedy.as_str();
    assert_eq!(remedy, "Bring back n2.");
}

#[test]
fn revoked_node_has_to_leave_the_layout() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    take_offline(&mut health, 2);
    health.roster.as_mut().unwrap().nodes[1].standing = NodeStatus::Revoked;
    for shard in &mut health.shards {
        (shard.voters, shard.wanted) = (vec![1, 3], 2);
    }
    let assessment = assess(&health);
    assert_eq!(assessment.level, Level::Degraded);
    let finding = &assessment.findings[0];
    assert!(
        finding
            .message
            .contains("n2 was revoked, but the layout still assigns it 256 partitions"),
        "{finding:?}"
    );
    assert!(finding.remedy.contains("`trousseau layout remove n2`"));
}

#[test]
fn voter_that_the_roster_lacks_is_not_called_offline_or_missing() {
    // Without a second voter, the shards also seem to have no leader.
    for offline in [&[3][..], &[2, 3]] {
        let mut health = cluster(&["lille", "nantes", "brest"]);
        for number in offline {
            take_offline(&mut health, *number);
        }
        health.roster.as_mut().unwrap().nodes.pop();
        health.nodes.pop();
        let new_member = "a new member that this node does not know";
        check(&health, Level::Degraded, new_member, &[new_member]);
        let assessment = assess(&health);
        assert!(assessment.data.unknown && assessment.service.unknown && !assessment.settled);
    }
}

#[test]
fn reader_is_not_blamed_for_blocks_of_other_nodes() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    let report = health.nodes[0].said.as_mut().unwrap();
    report.usage.as_mut().unwrap().damaged = 1;
    let blames_disk = |health: &Health| {
        let mut findings = assess(health).findings.into_iter();
        let finding = findings.find(|one| one.subject == "damage n1").unwrap();
        finding.remedy.contains("If the number grows")
    };
    assert!(blames_disk(&health));
    health.unreadable = 1;
    assert!(!blames_disk(&health));
    health.unreadable = 0;
    health.layout.as_mut().unwrap().placed.partitions[7] = vec![1, 2];
    assert!(!blames_disk(&health));
}

#[test]
fn problems_of_single_nodes_are_reported() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    let report = health.nodes[0].said.as_mut().unwrap();
    let usage = report.usage.as_mut().unwrap();
    (usage.damaged, usage.free_bytes, usage.behind) = (2, 0, 4);
    health.nodes[1].said.as_mut().unwrap().usage = Err("block-store: the disk".into());
    health.nodes[2].said.as_mut().unwrap().older_disk = true;
    let assessment = assess(&health);
    for expected in [
        "n1 has 2 damaged blocks",
        "The disk of n1 has 0 B free of 1 TiB",
        "n2 answers, but its block-store does not (block-store: the disk)",
        "The disk of n3 has an older state than the cluster has seen",
    ] {
        let mut findings = assessment.findings.iter();
        assert!(
            findings.any(|finding| finding.message.contains(expected)),
            "{assessment:#?}"
        );
    }
}

#[test]
fn idle_nodes_and_staged_changes_are_reported() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    let layout = health.layout.as_mut().unwrap();
    layout.placed.holders.pop();
    for nodes in layout
        .placed
        .partitions
        .iter_mut()
        .chain(&mut layout.complete)
    {
        nodes.pop();
    }
    layout.placed.copies = 2;
    let idle = |health: &Health| {
        let assessment = assess(health);
        let mut findings = assessment.findings.into_iter();
        findings.find(|one| one.message.contains("No blocks are assigned to n3"))
    };
    let remedy = idle(&health).unwrap().remedy;
    assert!(remedy.contains("trousseau layout assign n3"), "{remedy}");
    let mut health = cluster(&["lille", "nantes", "brest"]);
    let layout = health.layout.as_mut().unwrap();
    layout.placed.staged = true;
    let staged = "Changes of the layout are staged";
    check(&health, Level::Note, "Any one zone", &[staged]);
    health.layout.as_mut().unwrap().impossible = Some("3 copies need 3 nodes".into());
    let staged = "Staged changes of the layout cannot be applied: 3 copies need 3 nodes";
    check(&health, Level::Note, "Any one zone", &[staged]);
    let remedy = &assess(&health).findings[0].remedy;
    assert!(
        remedy.contains("layout revert") && !remedy.contains("apply"),
        "{remedy}"
    );
}

mod leaving {
    use super::*;
    use crate::leaving::blocking_reason;

    fn reason(health: &Health) -> Option<String> {
        blocking_reason(health, &NodeKey([3; 32]), "n3")
    }

    #[test]
    fn node_may_leave_when_nothing_depends_on_it() {
        let mut health = cluster(&["a", "b", "c"]);
        let why = reason(&health).unwrap();
        assert!(
            why.contains("stores copies of 256 of 256 partitions"),
            "{why}"
        );
        assert!(why.contains("trousseau layout remove n3"), "{why}");
        let layout = health.layout.as_mut().unwrap();
        (
            layout.placed.holders[2].stays,
            layout.placed.moving_since_ms,
        ) = (false, Some(1));
        let why = reason(&health).unwrap();
        assert!(why.contains("still copying its blocks"), "{why}");
        let layout = health.layout.as_mut().unwrap();
        layout.placed.partitions = vec![vec![0, 1]; PARTITIONS];
        assert_eq!(reason(&health), None, "two of three voters stay");
        take_offline(&mut health, 1);
        let why = reason(&health).unwrap();
        assert!(why.contains("voters of shard 0, 1, 2, 3"), "{why}");
        assert!(why.contains("--force"), "{why}");
    }

    #[test]
    fn node_may_not_leave_with_the_last_copies() {
        // The copies, the files on n3, the versions that n2 and n3 have settled, the offline
        // node, and whether n3 must stay. All partitions have moved to n2.
        for (copies, files, settled, offline, must_stay) in [
            (1, 5, [2, 2], None, false),
            (1, 5, [2, 1], None, true),
            (1, 5, [0, 0], None, true),
            (1, 5, [2, 2], Some(2), true),
            (1, 5, [2, 1], Some(3), false),
            (1, 0, [2, 1], None, false),
            (2, 5, [2, 1], None, false),
        ] {
            let mut health = cluster(&["a", "b", "c"]);
            health.shards.clear();
            let placed = &mut health.layout.as_mut().unwrap().placed;
            (placed.copies, placed.partitions) = (copies, vec![vec![1]; PARTITIONS]);
            for (node, settled) in health.nodes.iter_mut().zip([0, settled[0], settled[1]]) {
                let usage = node.said.as_mut().unwrap().usage.as_mut().unwrap();
                (usage.files, usage.settled) = (files, settled);
            }
            if let Some(number) = offline {
                take_offline(&mut health, number);
            }
            let case = (copies, files, settled, offline);
            assert_eq!(reason(&health).is_some(), must_stay, "{case:?}");
        }
    }

    #[test]
    fn node_may_not_leave_while_a_shard_has_no_leader() {
        let mut health = cluster(&["a", "b", "c"]);
        health.layout.as_mut().unwrap().placed.partitions = vec![vec![0]; PARTITIONS];
        // Its voters are changing, or its only replica is unreachable.
        for voters in [vec![1, 2, 3], Vec::new()] {
            let shard = &mut health.shards[1];
            (shard.leader, shard.current, shard.voters) = (None, voters.clone(), voters);
            let why = reason(&health).unwrap();
            assert!(why.contains("shard 1 has no leader"), "{why}");
        }
    }

    #[test]
    fn node_may_not_leave_while_the_layout_is_unknown() {
        let mut health = cluster(&["a", "b", "c"]);
        health.layout = None;
        assert!(reason(&health).unwrap().contains("not known here"));
    }
}
