//! `networks` and `network_mode`.

use crate::{assert_contains, file, problems, project, with_shared_network};
use container_spec::NetworkMode;

#[test]
fn services_join_their_networks() {
    let project = project(
        "networks: {default: {internal: true}, front: , back: {internal: '${CLOSED:-true}'}}
services:
  a: {image: a, expose: [80]}
  b: {image: a, expose: [80], networks: [front, back]}
  c: {image: a, networks: {front: {aliases: [www]}}}",
    );
    let networks = |name: &str| {
        let all = project.containers[name].networks.iter();
        Vec::from_iter(all.map(|(name, one)| (name.as_str(), one.is_internal)))
    };
    assert_eq!(networks("a"), [("default", true)]);
    assert_eq!(networks("b"), [("back", true), ("front", false)]);
    let c = &project.containers["c"];
    assert!(c.networks["front"].aliases.contains("www") && c.aliases.is_empty());
    assert_eq!(project.warnings, [""; 0]);
}

#[test]
fn chain_of_network_modes_leads_to_the_owner() {
    let mut project = project(
        "services:
  a: {image: a, network_mode: 'service:b'}
  b: {image: a, network_mode: 'service:c'}
  c: {image: a, network_mode: none}",
    );
    let owner = NetworkMode::Service("c".into());
    let modes = project.containers.values().map(|one| &one.network_mode);
    assert_eq!(Vec::from_iter(modes), [&owner, &owner, &NetworkMode::None]);
    assert!(project.containers["a"].depends_on.contains_key("b"));
    project.containers.get_mut("c").unwrap().network_mode = owner;
    assert!(!project.is_well_formed());
}

#[test]
fn inconsistent_networks_are_refused() {
    for (keys, problem) in [
        ("networks: [back]", "`back` is not in the top-level"),
        ("network_mode: 'service:app'", "a cycle"),
        (
            "network_mode: 'service:b', depends_on: {b: {required: false}}",
            "`b` does not exist",
        ),
        ("network_mode: none, networks: [default]", "be combined"),
    ] {
        assert_contains(&problems(&file(keys)), problem);
    }
}

#[test]
fn fixed_addresses_give_a_warning() {
    let text = file("networks: {a: {ipv4_address: 10.0.0.2}}")
        + "networks: {a: {ipam: {config: [{subnet: 10.0.0.0/24}]}}}";
    let warnings = project(&text).warnings;
    assert_contains(&warnings[0], "`ipam` of `a` has no effect");
    assert_contains(&warnings[1], "a fixed address has no effect");
}

#[test]
fn isolated_service_publishes_no_port() {
    for (keys, is_isolated) in [
        ("", true),
        ("network_mode: none", true),
        ("networks: [default]", true),
        ("networks: [default, front]", false),
    ] {
        let text = file(&format!("ports: ['1:1'], {keys}"))
            + "networks: {default: {internal: true}, front: }";
        let project = project(&text);
        assert_eq!(project.published.is_empty(), is_isolated, "{keys}");
        assert_eq!(project.warnings.len(), usize::from(is_isolated));
        assert_eq!(with_shared_network(&text).published.len(), 1);
    }
}
