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
                is_gateway: false,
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

    /// Like [`Cluster::new`], but `app` does not use `db`.
    fn without_partners() -> Self {
        let mut cluster = Self::new();
        for (_, all) in &mut cluster.nodes {
            all.offers[0].uses.clear();
        }
        cluster
    }

    fn inputs(&self) -> Plan<'_> {
        Plan {
            current_schedule: &self.schedule,
            nodes: self.nodes.iter().map(|(node, all)| (node, all)).collect(),
            rolling: self.rolling.as_ref(),
        }
    }

    /// The destination of `app`, and whether it awaits a download.
    fn destination(&self, pending: &[String], failed_nodes: &[NodeKey]) -> (Option<u8>, bool) {
        let (key, waits) = self.inputs().destination("app", pending, failed_nodes);
        (key.map(|key| key.0[0]), waits)
    }

    /// Plans one round. Returns the nodes of `app` and `db`.
    fn plan(&mut self) -> [Option<u8>; 2] {
        self.schedule = self.inputs().next(&self.requests);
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

#[test]
fn new_application_moves_only_to_a_better_node() {
    assert_eq!(Cluster::new().destination(&[], &[]), (None, false));
    let mut cluster = Cluster::without_partners();
    assert_eq!(cluster.destination(&["db".into()], &[]), (None, false));
    assert_eq!(cluster.destination(&[], &[]), (Some(1), false));
    cluster.nodes[2].0.zone = "other".into();
    assert_eq!(cluster.destination(&[], &[]), (Some(2), false));
    cluster.nodes[2].0.is_gateway = true;
    assert_eq!(cluster.destination(&[], &[]), (Some(1), false));
    cluster.nodes[1].1.offers[0].is_fit = false;
    assert_eq!(cluster.destination(&[], &[]), (None, false));
}

#[test]
fn only_the_download_of_a_better_node_is_awaited() {
    let mut cluster = Cluster::without_partners();
    cluster.nodes[1].1 = LocalApplications::default();
    assert_eq!(cluster.destination(&[], &[]), (Some(2), false));
    cluster.nodes[1].0.zone = "other".into();
    assert_eq!(cluster.destination(&[], &[]), (Some(2), true));
    let failed_nodes = [NodeKey([1; 32])];
    assert_eq!(cluster.destination(&[], &failed_nodes), (Some(2), false));
    cluster.nodes[2].1.offers[0].serial = 0;
    assert_eq!(cluster.destination(&[], &failed_nodes), (None, true));
    cluster.nodes[2].0.draining = true;
    assert_eq!(cluster.destination(&[], &failed_nodes), (None, false));
}

#[test]
fn clients_of_one_database_share_a_node() {
    let mut cluster = Cluster::new();
    for (_, all) in &mut cluster.nodes {
        let blog = ApplicationOffer {
            name: "blog".into(),
            ..all.offers[0].clone()
        };
        all.offers.push(blog);
    }
    cluster
        .schedule
        .insert("blog".into(), [NodeKey([2; 32])].into());
    assert_eq!(cluster.destination(&["db".into()], &[]), (Some(2), false));
}
