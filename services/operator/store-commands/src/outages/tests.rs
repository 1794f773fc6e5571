use super::*;
use Cause::*;

/// Each string describes a node in its own zone. The domain resolves to the addresses of `records`.
fn cluster(descriptions: &[&str], records: &[u8]) -> Vec<Node> {
    let address = |number| std::net::IpAddr::from([192, 0, 2, number]);
    let node = |(number, text): (u8, &&str)| {
        let has = |word| text.split(' ').any(|one| one == word);
        let domain = (
            "example.org".to_owned(),
            records.iter().copied().map(address).collect(),
        );
        Node {
            name: format!("n{number}"),
            zone: format!("z{number}"),
            is_online: !has("down"),
            makes_backups: has("backup"),
            may_have_https: has("old"),
            endpoints: endpoints::Endpoints {
                has_sites: has("web") || has("https") || has("domain"),
                has_https: has("https") || has("domain"),
                domains: has("domain").then_some(domain).into_iter().collect(),
                addresses: Vec::from_iter(has("public").then_some(address(number))),
                closed: BTreeSet::from_iter(has("closed").then_some(address(number))),
                is_incomplete: false,
                updates_records: has("dns"),
                has_remote_console: has("console") || has("443"),
                console_host: has("443").then(|| "console.example.org".into()),
            },
        }
    };
    (0..).zip(descriptions).map(node).collect()
}

/// Checks the simulated loss of the first node, and its real one.
#[track_caller]
fn check(descriptions: &[&str], records: &[u8], expected: &[Cause]) {
    let mut nodes = cluster(descriptions, records);
    let simulated = Coverage::new(&nodes, Some("z0")).outages();
    assert_eq!(
        Vec::from_iter(simulated.iter().map(|one| one.cause)),
        expected
    );
    nodes
        .iter_mut()
        .take(1)
        .for_each(|node| node.is_online = false);
    assert_eq!(Coverage::new(&nodes, None).outages(), simulated);
}

#[test]
fn domain_needs_a_node_an_open_address_and_a_record() {
    check(&["domain public", "https public"], &[0], &[NoDomain]);
    check(&["domain", "domain down", ""], &[], &[NoDomain]);
    check(&["domain", "old"], &[], &[]);
    check(&["domain public", "domain dns"], &[0], &[NoAddress]);
    check(&["domain public", "domain"], &[], &[NoAddress]);
    check(&["https public", "domain"], &[0], &[NoAddress]);
    check(
        &["domain public", "domain public closed dns"],
        &[0],
        &[NoAddress],
    );
    check(
        &["domain public dns", "domain public"],
        &[0],
        &[FixedRecords],
    );
    check(&["domain public", "domain public dns"], &[0], &[]);
    check(&["domain public", "domain public"], &[0, 1], &[]);
    check(&["", "domain public closed"], &[1], &[PortClosed]);
}

#[test]
fn unknown_address_is_noted_and_is_no_outage() {
    check(&["domain", "domain"], &[9], &[]);
    let nodes = cluster(&["domain", "domain"], &[9]);
    assert_eq!(
        Coverage::new(&nodes, None).unlocated_domains(),
        ["example.org"]
    );
}

#[test]
fn sites_console_and_backups_need_another_node() {
    check(&["", ""], &[], &[]);
    check(
        &["web console backup", ""],
        &[],
        &[NoWeb, NoConsole, NoSchedule],
    );
    check(&["web console backup", "web console backup"], &[], &[]);
    check(&["https", "web"], &[], &[NoHttps]);
    check(&["https console", "web old"], &[], &[]);
    check(&["https", "web old down"], &[], &[NoHttps]);
    check(&["domain 443", "web old"], &[], &[NoConsole]);
    check(&["domain 443", "domain console"], &[], &[NoConsole]);
    check(
        &["domain 443 public", "domain 443"],
        &[0],
        &[NoAddress, NoAddress],
    );
}
