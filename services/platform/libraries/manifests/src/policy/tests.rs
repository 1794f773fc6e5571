//! Manifests that contradict each other.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
use super::*;
use crate::testing;

/// A node with a placed service and its client. `calls` and `serves` are extra TOML keys for the
/// client's call and the service's `serves` entry.
fn policy_with_placed_service(calls: &str, serves: &str) -> Result<Policy, String> {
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
    testing::policy(&own).map_err(|error| error.to_string())
}

#[test]
fn calls_to_placed_services_must_be_across_nodes() {
    let policy = policy_with_placed_service("across = true", "across = true").unwrap();
    assert!(policy.allows("caller", "greeter", "greeting"));
    assert!(policy.allows_across("caller", "greeter", "greeting"));
    let Reach::Path(path) = policy.can("caller", "elsewhere:greeter") else {
        panic!("the service must be reachable on any node");
    };
    assert_eq!(path.len(), 1, "{path:?}");
    let names_nodes = |step: &String| step.contains("on whichever nodes it runs");
    assert!(path.iter().all(names_nodes), "{path:?}");
    std::assert_matches!(policy.can("greeter", "elsewhere:greeter"), Reach::Never(_));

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
        let error = policy_with_placed_service(calls, serves).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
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
        let error = testing::policy(&[("front.toml", text)])
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    };
    check(front, "which metadata does not serve to it");
    check(
        &front.replace("\"metadata\"", "\"nobody\""),
        "\"nobody\", which has no manifest",
    );
    check(
        &front.replace("rank = 20", "rank = 5"),
        "rank 5 is already used by metadata",
    );
    check(
        &front.replace("\"front\"", "\"console\""),
        "is already the name of",
    );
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
        testing::policy(&[("twin.toml", &text)]).map_err(|error| error.to_string())
    };
    assert!(parse("across = true", "across = true").is_ok());
    let error = parse("across = true", "across = false").unwrap_err();
    assert!(error.contains("on its own node only"), "{error}");
    let error = parse("across = false", "across = true").unwrap_err();
    assert!(error.contains("only on other nodes"), "{error}");
}
