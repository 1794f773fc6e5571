//! The built-in manifests together, and manifests that contradict them.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
use super::*;

fn built_in() -> Policy {
    Policy::parse(BUILT_IN.iter().copied()).unwrap()
}

#[test]
fn built_in_manifests_are_consistent() {
    let policy = built_in();
    assert_eq!(policy.services().len(), 16);
    assert!(policy.allows("s3-frontend", "metadata", "objects"));
    assert!(!policy.allows("metadata", "s3-frontend", "objects"));
    assert!(!policy.allows("s3-frontend", "metadata", "blocks"));
    assert!(!policy.allows("nobody", "metadata", "objects"));
}

#[test]
fn reach_is_proved_or_disproved() {
    let policy = built_in();
    let Reach::Path(path) = policy.can("s3-frontend", "directory:metadata") else {
        panic!("the frontend reaches metadata's disk through metadata");
    };
    assert_eq!(path.len(), 2, "{path:?}");
    let Reach::Never(all) = policy.can("block-store", "network") else {
        panic!("the block-store must never reach the network");
    };
    assert!(!all.contains("metadata"));
    for service in ["s3-frontend", "metadata"] {
        let Reach::Never(all) = policy.can(service, "spawn") else {
            panic!("{service} must never start a process");
        };
        assert!(!all.contains("orchestrator"));
        assert!(all.contains("orchestrator:schedule"), "what it does reach");
    }
    assert!(matches!(policy.can("console", "spawn"), Reach::Path(_)));
    assert_eq!(
        policy.can("s3-frontend", "nowhere"),
        Reach::Unknown("nowhere".into())
    );
}

#[test]
fn each_client_has_its_own_conversations_of_the_store() {
    let policy = built_in();
    let asks = |client: &str, service: &str| -> Vec<&str> {
        let manifest = policy.get(client).unwrap();
        let calls = manifest.calls.iter().filter(|call| call.service == service);
        calls.map(|call| call.conversation.as_str()).collect()
    };
    for (client, of_metadata, of_blocks) in [
        ("web", &["public-objects"][..], &["public-blocks"][..]),
        ("s3-frontend", &["objects"], &["object-blocks"]),
        ("notifier", &["events"], &[]),
        (
            "console",
            &["keys", "buckets", "cluster", "vault", "public-objects"],
            &["room"],
        ),
        ("certificates", &["vault", "public-objects"], &[]),
        ("https", &[], &[]),
        ("metadata", &["peers"], &["upkeep"]),
        ("backup", &["backup"], &["object-blocks"]),
    ] {
        assert_eq!(asks(client, "metadata"), of_metadata, "{client}");
        assert_eq!(asks(client, "block-store"), of_blocks, "{client}");
    }
    for (client, target, possible) in [
        ("web", "metadata:public-objects", true),
        ("web", "metadata:objects", false),
        ("web", "metadata:keys", false),
        ("web", "metadata:cluster", false),
        ("s3-frontend", "metadata:keys", false),
        ("notifier", "metadata:objects", false),
        ("console", "metadata:keys", true),
        ("console", "metadata:objects", false),
        ("console", "metadata:backup", false),
        ("debug-ssh", "metadata:backup", false),
        ("debug-ssh", "metadata:keys", true),
        ("web", "block-store:object-blocks", false),
        ("pages", "console:signed", true),
        ("pages", "console:operator", false),
        ("pages", "metadata", false),
        ("https", "metadata:vault", false),
        ("https", "metadata:objects", false),
        ("https", "outside:authority", false),
        ("https", "firewall", false),
        ("https", "netfilter:bans", false),
        ("reach", "names:proofs", false),
        ("reach", "metadata", false),
        ("certificates", "names:addresses", false),
        ("certificates", "listener:https", false),
        ("certificates", "metadata:objects", false),
    ] {
        let found = matches!(policy.can(client, target), Reach::Path(_));
        assert_eq!(found, possible, "{client} {target}");
    }
}

#[test]
fn each_kind_of_outside_addresses_has_one_client() {
    let policy = built_in();
    let kinds = [
        ("webhook", "notifier"),
        ("nameserver", "resolver"),
        ("authority", "certificates"),
        ("router", "portmap"),
        ("dns-provider", "names"),
        ("public-web", "reach"),
    ];
    for (manifest, (kind, client)) in policy
        .all()
        .into_iter()
        .flat_map(|manifest| kinds.map(|kind| (manifest, kind)))
    {
        let (name, outside) = (manifest.name.as_str(), format!("outside:{kind}"));
        match policy.can(name, &outside) {
            Reach::Path(path) => assert_eq!((name, path.len()), (client, 1), "{path:?}"),
            Reach::Never(all) => assert!(name != client && !all.contains(&outside)),
            Reach::Unknown(what) => panic!("no manifest mentions {what}"),
        }
        assert_eq!(manifest.dials(kind).is_some(), name == client);
        assert_eq!(manifest.dials("listener"), None);
    }
    let Reach::Never(all) = policy.can("notifier", "network") else {
        panic!("the notifier must never make a socket of its own");
    };
    assert!(!all.contains("s3-frontend") && !all.contains("interfaces"));
}

#[test]
fn calls_across_nodes_need_both_manifests() {
    let policy = built_in();
    assert!(policy.allows_across("metadata", "metadata", "peers"));
    assert!(!policy.allows("metadata", "metadata", "peers"), "not here");
    for (client, service, conversation) in [
        ("s3-frontend", "metadata", "objects"),
        ("s3-frontend", "metadata", "peers"),
        ("metadata", "metadata", "admission"),
        ("metadata", "metadata", "objects"),
        ("metadata", "membership", "roster"),
        ("nobody", "metadata", "peers"),
    ] {
        let allowed = policy.allows_across(client, service, conversation);
        assert!(!allowed, "{client} {service} {conversation}");
    }
    let Reach::Path(path) = policy.can("metadata", "elsewhere:metadata") else {
        panic!("metadata talks to itself on other nodes");
    };
    assert_eq!(path.len(), 1, "{path:?}");
    let Reach::Never(all) = policy.can("block-store", "elsewhere:metadata") else {
        panic!("the block-store reaches no other node's metadata");
    };
    let elsewhere = all.iter().filter(|reached| reached.starts_with(ELSEWHERE));
    assert_eq!(
        elsewhere.collect::<Vec<_>>(),
        ["elsewhere:block-store", "elsewhere:block-store:copies"]
    );
}

/// The built-in manifests with a placed service and its client. `calls` and `serves` are additional
/// keys of the two sides.
fn placed(calls: &str, serves: &str) -> Result<Policy, String> {
    let text = |name: &str, rank: u8, more: &str| {
        format!(
            "name = {name:?}\nabout = \"x\"\nrank = {rank}\nprofile = \"console\"\n{more}\n\
             [limits]\nmemory_mb = 1\nprocesses = 1\nopen_files = 16\n"
        )
    };
    let grant =
        |kind: &str| format!("grant = [{{ name = {kind:?}, kind = {kind:?}, why = \"x\" }}]");
    let server = format!(
        "program = \"x\"\nplacement = {{ count = 1, zones = \"any\" }}\n{}\n\
         serves = [{{ conversation = \"greeting\", to = [\"caller\"], why = \"x\", {serves} }}]",
        grant("door")
    );
    let client = format!(
        "{}\ncalls = [{{ service = \"greeter\", conversation = \"greeting\", why = \"x\", {calls} }}]",
        grant("bus")
    );
    let (server, client) = (text("greeter", 90, &server), text("caller", 91, &client));
    let own = [("greeter.toml", &*server), ("caller.toml", &*client)];
    Policy::parse(BUILT_IN.iter().copied().chain(own)).map_err(|error| error.to_string())
}

#[test]
fn calls_to_placed_services_must_be_across_nodes() {
    let policy = placed("across = true", "across = true").unwrap();
    assert!(policy.allows("caller", "greeter", "greeting"));
    assert!(policy.allows_across("caller", "greeter", "greeting"));
    let Reach::Path(path) = policy.can("caller", "elsewhere:greeter") else {
        panic!("it runs on some node, and is reached there");
    };
    assert_eq!(path.len(), 1, "{path:?}");
    let names_nodes = |step: &String| step.contains("on whichever nodes it runs");
    assert!(path.iter().all(names_nodes), "{path:?}");
    assert!(matches!(
        policy.can("greeter", "elsewhere:greeter"),
        Reach::Never(_)
    ));

    for (calls, serves, expected) in [
        (
            "across = false",
            "across = false",
            "caller.toml: calls \"greeter\" for \"greeting\" on its own node only, but greeter has a `placement` and may run on another: write `across = true` into this call",
        ),
        (
            "across = true",
            "across = false",
            "which greeter serves to it on its own node only",
        ),
        ("across = false", "across = true", "on its own node only"),
    ] {
        let error = placed(calls, serves).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn nodes_outside_the_cluster_can_only_ask_for_admission() {
    let policy = built_in();
    let may: Vec<_> = policy
        .for_strangers()
        .map(|(service, serve)| (service, serve.conversation.as_str()))
        .collect();
    assert_eq!(may, [("metadata", "admission")]);
    assert!(matches!(policy.can(STRANGER, "metadata"), Reach::Path(path) if path.len() == 1));
    let Reach::Never(_) = policy.can(STRANGER, "spawn") else {
        panic!("a stranger never starts a process");
    };
}

#[test]
fn manifests_that_contradict_each_other_are_refused() {
    let front = r#"
name = "front"
about = "x"
rank = 20
profile = "console"
limits = { memory_mb = 1, processes = 1, open_files = 16 }
grant = [{ name = "bus", kind = "bus", why = "x" }]
calls = [{ service = "metadata", conversation = "objects", why = "x" }]
"#;
    check_peers();
    let check = |text: &str, expected: &str| {
        let all = BUILT_IN.iter().copied().chain([("front.toml", text)]);
        let error = Policy::parse(all).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    check(front, "which metadata does not serve to it");
    check(
        &front.replace("\"metadata\"", "\"nobody\""),
        "\"nobody\", which has no manifest",
    );
    check(
        &front.replace("rank = 20", "rank = 5"),
        "rank 5 is metadata's already",
    );
    check(&front.replace("\"front\"", "\"console\""), "is the name of");
}

#[test]
fn ranks_that_were_free_stay_free() {
    for rank in
        (0..=255_u8).filter(|rank| ![0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12, 13, 14].contains(rank))
    {
        let text = format!(
            "name = \"front\"\nabout = \"x\"\nrank = {rank}\nprofile = \"console\"\n\
             limits = {{ memory_mb = 1, processes = 1, open_files = 16 }}\n"
        );
        let all = BUILT_IN
            .iter()
            .copied()
            .chain([("front.toml", text.as_str())]);
        assert_eq!(Policy::parse(all).map(drop), Ok(()), "rank {rank}");
    }
}

/// Both sides of a call across nodes must declare it.
fn check_peers() {
    let text = |calls: &str, serves: &str| {
        format!(
            r#"
name = "twin"
about = "x"
rank = 21
profile = "console"
limits = {{ memory_mb = 1, processes = 1, open_files = 16 }}
grant = [
{{ name = "bus", kind = "bus", why = "x" }},
{{ name = "door", kind = "door", why = "x" }},
]
calls = [{{ service = "twin", conversation = "twins", why = "x", {calls} }}]
serves = [{{ conversation = "twins", to = ["twin"], why = "x", {serves} }}]
"#
        )
    };
    let parse = |calls: &str, serves: &str| {
        let text = text(calls, serves);
        let all = BUILT_IN
            .iter()
            .copied()
            .chain([("twin.toml", text.as_str())]);
        Policy::parse(all).map_err(|error| error.to_string())
    };
    assert!(parse("across = true", "across = true").is_ok());
    let error = parse("across = true", "across = false").unwrap_err();
    assert!(error.contains("on its own node only"), "{error}");
    let error = parse("across = false", "across = true").unwrap_err();
    assert!(error.contains("only on other nodes"), "{error}");
}
