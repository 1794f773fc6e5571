//! Clusters with pending copies, full nodes and damaged objects.

use super::*;
use crate::safety::assess;
use protocol::backlog::ZoneLag;
use protocol::block::{BlockId, BlockLocation, BlockRef};
use protocol::damage::DamagedObject;
use protocol::metadata::VersionId;

/// n1 and n2 in lille have 11 blocks that n3 in brest lacks.
fn lagging() -> Safety {
    let mut safety = Safety::from(cluster(&["lille", "lille", "brest"]));
    let amount = Amount {
        blocks: 11,
        bytes: 42 << 20,
        age_ms: 19_300,
        predates_start: false,
    };
    safety.health.nodes[2].lacking_blocks = Some(11);
    safety.backlog.nodes = vec![NodeLag {
        key: NodeKey([3; 32]),
        owed: amount,
        stalled_ms: 2_000,
        is_capped: false,
    }];
    safety.backlog.zones = vec![ZoneLag {
        zone: "lille".into(),
        amount,
        entries: 0,
    }];
    safety
}

fn fill(safety: &mut Safety, node: usize) {
    let report = safety.health.nodes[node].said.as_mut().unwrap();
    report.usage.as_mut().unwrap().free_bytes = 3 << 20;
}

fn alerts(assessment: &Assessment) -> Vec<&str> {
    let subjects = assessment.findings.iter().map(|one| one.subject.as_str());
    subjects.filter(|subject| !subject.is_empty()).collect()
}

#[test]
fn normal_lag_is_not_safe_and_raises_no_alert() {
    let assessment = assess(&lagging());
    assert_eq!(
        assessment.summary,
        "42 MiB written in the last 20 s are in zone lille only. The other copies are being made."
    );
    assert_eq!(
        (assessment.state(), assessment.is_safe()),
        ("catching up", false)
    );
    assert_eq!(assessment.data.zones, ["lille".to_owned()].into());
    assert_eq!(alerts(&assessment), [""; 0]);
    let expected = "n3 is missing 11 blocks, about 42 MiB; the other nodes are copying them.";
    assert_eq!(assessment.findings[0].message, expected);
}

#[test]
fn missing_blocks_are_reported_with_the_time_left() {
    let mut lagging = lagging();
    let node = &mut lagging.health.nodes[2];
    node.lacking_bytes = Some(42 << 20);
    let received = &mut node.said.as_mut().unwrap().received;
    (received.recent_bytes, received.recent_ms) = (21 << 20, 60_000);
    let message = &assess(&lagging).findings[0].message;
    assert!(
        message.ends_with("copying them, about 2 min left."),
        "{message}"
    );
}

#[test]
fn persistent_lag_is_a_risk() {
    let check = |change: fn(&mut Safety), expected: &[&str]| {
        let mut safety = lagging();
        change(&mut safety);
        let assessment = assess(&safety);
        assert_eq!(assessment.state(), "at risk");
        assert_eq!(assessment.summary, "Losing zone lille would lose data.");
        assert_eq!(alerts(&assessment), expected);
    };
    check(|safety| fill(safety, 2), &["loss of lille", "room n3"]);
    check(
        |safety| safety.backlog.nodes[0].stalled_ms = 100_000,
        &["loss of lille", "stalled n3"],
    );
    check(
        |safety| safety.backlog.zones[0].amount.age_ms = 4_000_000,
        &["loss of lille"],
    );
}

#[test]
fn metadata_lag_is_reported_or_unknown() {
    let mut safety = lagging();
    (
        safety.backlog.zones[0].amount,
        safety.backlog.zones[0].entries,
    ) = (Amount::default(), 5);
    let expected = "The newest 5 changes of metadata are in zone lille only.";
    assert!(assess(&safety).summary.starts_with(expected));
    safety.backlog.zones.clear();
    safety.backlog.is_metadata_unknown = true;
    let assessment = assess(&safety);
    assert_eq!(
        (assessment.state(), alerts(&assessment)),
        ("not known yet", vec![])
    );
}

#[test]
fn earlier_release_is_blamed_only_if_a_leader_runs_it() {
    let mut safety = Safety::from(cluster(&["lille", "lille", "brest"]));
    safety.backlog.is_metadata_unknown = true;
    // n1 leads.
    for (number, version, is_blamed) in [
        (1, "0.2.0", true),
        (1, "0.3.0", false),
        (1, "", false),
        (2, "0.2.0", false),
    ] {
        let entry = safety.health.entry(&NodeKey([number; 32])).unwrap().clone();
        let member = Member {
            key: entry.key,
            name: entry.name,
            zone: entry.zone,
            address: entry.gossip,
            mesh: entry.mesh,
            capacity_bytes: entry.capacity_bytes,
            state: protocol::membership::MemberState::Alive,
            incarnation: 0,
            version: version.into(),
            services: String::new(),
        };
        let findings = assess_with(&safety, &"data".into(), None, &[member], &[]).findings;
        let is_about_metadata = |one: &&Finding| one.message.starts_with("The newest changes");
        let message = &findings.iter().find(is_about_metadata).unwrap().message;
        assert_eq!(
            message.contains("earlier release"),
            is_blamed,
            "n{number} {version}"
        );
    }
}

#[test]
fn shard_with_all_voters_in_one_zone_is_at_risk() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    (health.shards[1].voters, health.shards[1].current) = (vec![1], vec![1]);
    let assessment = assess(&health.into());
    assert_eq!(assessment.summary, "Losing zone lille would lose data.");
}

#[test]
fn full_node_does_not_count_for_uploads() {
    let mut safety = Safety::from(cluster(&["lille", "nantes", "brest"]));
    fill(&mut safety, 2);
    let assessment = assess(&safety);
    assert_eq!(assessment.state(), "degraded");
    assert_eq!(
        assessment.summary,
        "No single failure would lose data. Losing zone lille or nantes would make uploads fail until it is back."
    );
    assert_eq!(assessment.service.zones.len(), 2);
    fill(&mut safety, 1);
    assert!(assess(&safety).summary.contains("Uploads fail now"));
    assert_eq!(assess(&safety).service.zones.len(), 3);
}

#[test]
fn damaged_objects_are_named_as_plain_text() {
    let object = |key: &str, version| DamagedObject {
        bucket: "photos".into(),
        key: key.into(),
        version,
        block: BlockRef {
            id: BlockId([1; 32]),
            length: 1,
            place: BlockLocation::File,
        },
    };
    let mut safety = Safety::from(cluster(&["lille", "nantes", "brest"]));
    safety.damage = Damage {
        blocks: 2,
        versions: Some(5),
        named: vec![
            object("a\n\u{1b}", None),
            object("b", Some(VersionId::Null)),
        ],
    };
    let assessment = assess(&safety);
    assert_eq!(assessment.level, Level::Unavailable);
    let expected = r#"read: "photos/a\n\u{1b}", "photos/b" (version null), and at least 3 more."#;
    assert!(
        assessment.findings[0].message.ends_with(expected),
        "{assessment:#?}"
    );
}

#[test]
fn stray_may_be_the_last_copy_if_all_replicas_have_damage() {
    let is_unknown = |replicas: &[u8], damaged: &[usize]| {
        let mut health = cluster(&["lille", "nantes", "brest"]);
        let layout = health.layout.as_mut().unwrap();
        layout.placed.partitions.fill(replicas.into());
        layout.complete.fill(replicas.into());
        for node in damaged {
            let report = health.nodes[*node].said.as_mut().unwrap();
            report.usage.as_mut().unwrap().damaged = 1;
        }
        assess(&Safety::from(health)).data.unknown
    };
    assert!(is_unknown(&[0], &[0]) && is_unknown(&[0, 1], &[0, 1]));
    assert!(!is_unknown(&[0], &[1]) && !is_unknown(&[0, 1], &[0]));
    assert!(!is_unknown(&[0, 1, 2], &[0, 1, 2]));
}

#[test]
fn finding_explains_why_damage_leaves_the_losses_unknown() {
    let mut health = cluster(&["lille", "nantes", "brest"]);
    take_offline(&mut health, 3);
    let report = health.nodes[0].said.as_mut().unwrap();
    report.usage.as_mut().unwrap().damaged = 1;
    let assessment = assess(&Safety::from(health));
    assert!(assessment.summary.contains("not known yet: see below"));
    let last = &assessment.findings.last().unwrap().message;
    assert!(
        last.starts_with("Until the damaged blocks on n1 are"),
        "{last}"
    );
}

#[test]
fn offline_node_may_have_the_last_copy_of_a_damaged_block() {
    let is_unknown = |damaged, unreadable, is_offline| {
        let mut health = cluster(&["lille", "nantes", "brest"]);
        if is_offline {
            take_offline(&mut health, 3);
        }
        let report = health.nodes[0].said.as_mut().unwrap();
        report.usage.as_mut().unwrap().damaged = damaged;
        let mut safety = Safety::from(health);
        safety.damage.blocks = unreadable;
        assess(&safety).data.unknown
    };
    assert!(is_unknown(1, 0, true) && is_unknown(0, 1, true));
    assert!(!is_unknown(1, 1, false) && !is_unknown(0, 0, true));
}
