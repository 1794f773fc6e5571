//! Where applications run after each kind of change.

use super::*;

/// Nodes 0, 1 and 2 with 1 GiB each, and the applications `app` and `db`. `app` uses `db`.
struct Cluster {
    nodes: Vec<(Node, LocalApplications)>,
    schedule: Services,
    requests: BTreeMap<String, NodeKey>,
    rolling: Option<RollingRestart>,
}

impl Cluster {
    /// Both applications run on node 0.
    fn new() -> Self {
        let offer = |name: &str, uses: &[&str]| ApplicationOffer {
            name: name.into(),
            serial: 1,
            memory_mb: 512,
            uses: uses.iter().map(|name| name.to_string()).collect(),
            activity: Activity::Standby,
            is_fit: true,
        };
        let node = |number| {
            let node = Node {
                key: NodeKey([number; 32]),
                zone: String::new(),
                alive: true,
                draining: false,
                offers: Vec::new(),
                may_run: BTreeSet::new(),
            };
            (
                node,
                LocalApplications {
                    memory_mb: 1_024,
                    offers: vec![offer("app", &["db"]), offer("db", &[])],
                },
            )
        };
        let mut nodes = Vec::from_iter((0..3).map(node));
        nodes[0].0.may_run = ["app".into(), "db".into()].into();
        let schedule = ["app", "db"]
            .map(|name| (name.into(), [NodeKey([0; 32])].into()))
            .into();
        Self {
            nodes,
            schedule,
            requests: BTreeMap::new(),
            rolling: None,
        }
    }

    /// Plans one round. Returns the nodes of `app` and `db`.
    fn plan(&mut self) -> [Option<u8>; 2] {
        let nodes = self.nodes.iter().map(|(node, all)| (node, all)).collect();
        self.schedule = Plan {
            current_schedule: &self.schedule,
            nodes,
            rolling: self.rolling.as_ref(),
        }
        .next(&self.requests);
        ["app", "db"].map(|name| self.schedule[name].first().map(|key| key.0[0]))
    }
}

#[test]
fn unresponsive_node_keeps_applications_until_lease_expiry() {
    let mut cluster = Cluster::new();
    cluster.nodes[0].0.alive = false;
    assert_eq!(cluster.plan(), [Some(0); 2]);
    cluster.nodes.remove(0);
    assert_eq!(cluster.plan(), [Some(1); 2], "partners stay together");
}

#[test]
fn failover_prefers_the_newest_definition_and_free_memory() {
    let mut cluster = Cluster::new();
    cluster.nodes.remove(0);
    cluster.nodes[1].1.offers[0].serial = 2;
    cluster.nodes[1].1.memory_mb = 600;
    assert_eq!(cluster.plan(), [Some(2), Some(1)]);
}

#[test]
fn moved_application_starts_only_after_it_has_stopped() {
    let mut cluster = Cluster::new();
    cluster.requests.insert("db".into(), NodeKey([2; 32]));
    assert_eq!(cluster.plan(), [Some(0), None]);
    assert_eq!(cluster.plan(), [Some(0), None]);
    cluster.nodes[0].0.may_run.remove("db");
    assert_eq!(cluster.plan(), [Some(0), Some(2)]);
}

#[test]
fn drained_node_keeps_applications_that_no_other_node_can_run() {
    let mut cluster = Cluster::new();
    cluster.nodes[0].0.draining = true;
    for (_, all) in &mut cluster.nodes[1..] {
        all.offers[1].is_fit = false;
    }
    assert_eq!(cluster.plan(), [None, Some(0)]);
}

#[test]
fn unfit_node_waits_for_a_node_with_its_definition() {
    let mut cluster = Cluster::new();
    let offer = &mut cluster.nodes[0].1.offers[0];
    (offer.serial, offer.is_fit) = (2, false);
    assert_eq!(cluster.plan(), [Some(0); 2]);
    cluster.nodes[2].1.offers[0].serial = 2;
    assert_eq!(cluster.plan(), [None, Some(0)]);
}

#[test]
fn rolling_restart_moves_applications_to_a_restarted_node() {
    let mut cluster = Cluster::new();
    cluster.rolling = Some(RollingRestart {
        done: [NodeKey([2; 32])].into(),
        now: Some(NodeKey([0; 32])),
        is_ordered: false,
    });
    assert_eq!(cluster.plan(), [None; 2]);
    cluster.nodes[0].0.may_run.clear();
    assert_eq!(cluster.plan(), [Some(2); 2]);
}
