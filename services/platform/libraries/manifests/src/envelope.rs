//! The guests' envelope: the most that a manifest which is not built in can grant.
//!
//! The bus and both spawners check it themselves, so it does not depend on the code that generates
//! the manifests. Calls need no rule here, because the callee's manifest must allow them, too.

use crate::{BuiltIn, CONTAINER_PROFILE, Grant, Kind, Manifest, Outside, SCRIPT_PROFILE};

/// The first user number of installed servers, above those of ranks and built-in services.
pub const FIRST_SERVER_USER: u16 = 1_000;
/// The rank of an installed server without dependencies.
pub const FIRST_SERVER_RANK: u8 = 200;

/// The part of a guest's manifest that exceeds the envelope, if any.
pub(crate) fn excess(guest: &Manifest, built_in: BuiltIn<'_>) -> Option<&'static str> {
    match (&guest.tree, &guest.program) {
        (Some(tree), _) => server_excess(guest, tree),
        (None, _) if guest.calls.iter().any(|call| !call.groups.is_empty()) => {
            Some("groups in a call")
        }
        // The node's owner writes this manifest, and `Manifest::parse` has applied its limits.
        (None, Some(_)) => None,
        // The policy refuses a second manifest of `importer`, unless it only adds dials.
        (None, None) => {
            let is_importer = guest.name == protocol::import::SERVICE
                && built_in.iter().any(|(name, _)| *name == guest.name)
                && guest.job.is_none()
                && guest.dials.iter().all(|dial| dial.kind == Outside::Host);
            (!is_importer).then_some("the node's own program")
        }
    }
}

fn server_excess(server: &Manifest, tree: &str) -> Option<&'static str> {
    let name = &server.name;
    let is_version_of = |path: &str, prefix: String| {
        let version = path.strip_prefix(&prefix);
        version.is_some_and(|text| text.parse::<u32>().is_ok())
    };
    let is_own_root = |root: &String| {
        is_version_of(root, format!("server:{name}:"))
            || is_version_of(root, format!("scratch:{name}:"))
    };
    let is_own_grant = |grant: &Grant| {
        matches!(grant.kind, Kind::Bus | Kind::Door) || grant.own_address().is_some()
    };
    let profiles: &[&str] = match server.on_demand {
        true => &[SCRIPT_PROFILE],
        false => &["server", CONTAINER_PROFILE],
    };
    let dials = [Outside::S3, Outside::Internet, Outside::Host];
    let rules = [
        (profiles.contains(&&*server.profile), "this profile"),
        (server.user >= Some(FIRST_SERVER_USER), "this user"),
        (
            server.rank >= FIRST_SERVER_RANK && !server.daemon,
            "this rank",
        ),
        (
            is_version_of(tree, format!("servers.d/{name}.")),
            "this tree",
        ),
        (server.root.iter().all(is_own_root), "this root"),
        (
            server.grants.iter().all(is_own_grant),
            "the node's descriptors",
        ),
        (
            server.dials.iter().all(|one| dials.contains(&one.kind)),
            "the node's destinations",
        ),
        (
            server.settings.values().all(|one| !one.starts_with('$')),
            "the node's settings",
        ),
        (
            server.serves.iter().all(|one| !one.strangers),
            "calls from unknown nodes",
        ),
    ];
    let broken = rules.into_iter().find(|(holds, _)| !holds);
    broken.map(|(_, what)| what)
}

#[cfg(test)]
mod tests {
    use crate::Policy;

    const SERVER: &str = r#"name = "wiki"
about = "x"
profile = "server"
rank = 200
user = 1000
root = "server:wiki:3"
tree = "servers.d/wiki.3"
limits = { memory_mb = 1, processes = 1, open_files = 16 }
settings = { trial = "false" }
serves = []
dials = [{ kind = "internet", why = "x" }]
grant = [
    { name = "bus", kind = "bus", why = "x" },
    { name = "door", kind = "door", why = "x" },
    { name = "port", kind = "listener", listen = "0.0.0.0:80", why = "x" },
]"#;

    fn check(text: &str) -> Result<(), String> {
        let policy = Policy::with_extra(&[], &[("wiki".into(), text.into())]);
        policy.map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn server_gets_nothing_of_the_node_or_of_another_server() {
        assert_eq!(check(SERVER), Ok(()));
        let strangers = r#"[{ conversation = "port", to = [], strangers = true, why = "x" }]"#;
        for (old, new, what) in [
            ("\"server\"", "\"app-spawner\"", "this profile"),
            ("user = 1000", "user = 5", "this user"),
            ("user = 1000", "", "this user"),
            ("rank = 200", "rank = 3", "this rank"),
            ("wiki.3", "wiki.3/../..", "this tree"),
            ("wiki.3", "mail.3", "this tree"),
            ("server:wiki:3", "metadata", "this root"),
            ("server:wiki:3", "server:mail:3", "this root"),
            ("0.0.0.0:80", "control", "the node's descriptors"),
            ("internet", "router", "the node's destinations"),
            ("false", "$manifests", "the node's settings"),
            ("[]", strangers, "calls from unknown nodes"),
        ] {
            let expected = format!("wiki: a guest cannot have {what}");
            assert_eq!(check(&SERVER.replace(old, new)), Err(expected), "{new}");
        }
    }

    #[test]
    fn guest_cannot_pose_as_a_built_in_service() {
        let (head, _) = SERVER.split_once("settings").unwrap();
        let error = check(&head.replace("tree = ", "host_root = ")).unwrap_err();
        assert!(error.ends_with("the node's own program"), "{error}");
        assert_eq!(
            check(
                &head
                    .replace("tree = ", "program = ")
                    .replace("\"server\"", "\"bus\"")
            ),
            Ok(())
        );
    }
}
