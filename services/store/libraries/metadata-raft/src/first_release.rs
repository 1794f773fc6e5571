//! Translates forwarded calls to and from first-release nodes, which send the client name instead
//! of the scope.

use protocol::metadata::{Operation, scope};
use protocol::peers::PeersCall;

/// Maps each first-release client to the scopes that cover its granted operations.
const CLIENTS: &[(&str, &[&str])] = &[
    ("web", &[scope::PUBLIC_OBJECTS]),
    ("notifier", &[scope::EVENTS]),
    ("s3-frontend", &[scope::OBJECTS]),
    (
        "console",
        &[scope::KEYS, scope::BUCKETS, scope::CLUSTER, scope::NODE],
    ),
    ("service", &[scope::NODE]),
];

/// Returns the scope in which another node requests `operation`. `claimed` is the scope or, from a
/// node of the first release, the name of the client. `None` if the operation is not granted.
pub fn scope_of(claimed: &str, operation: &Operation) -> Option<&'static str> {
    let mut client = CLIENTS.iter().filter(|(client, _)| *client == claimed);
    let scopes = operation.scopes();
    match client.next() {
        Some((_, granted)) => granted.iter().find(|scope| scopes.contains(scope)).copied(),
        None => scopes.iter().find(|scope| **scope == claimed).copied(),
    }
}

/// Translates a call for a node of the first release; `None` if the call stays the same.
pub(crate) fn translate_call(call: &PeersCall) -> Option<PeersCall> {
    let client = |scope: &str| {
        let mut clients = CLIENTS.iter();
        let client = clients.find(|(_, scopes)| scopes.contains(&scope));
        client.map(|(client, _)| (*client).to_owned())
    };
    Some(match call {
        PeersCall::Ask {
            client: scope,
            call,
        } => PeersCall::Ask {
            client: client(scope)?,
            call: call.clone(),
        },
        PeersCall::Bring {
            client: scope,
            call,
            witness,
        } => PeersCall::Bring {
            client: client(scope)?,
            call: call.clone(),
            witness: witness.clone(),
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_is_granted_by_scope_or_by_first_release_client() {
        let check = |claimed: &str, operation: &Operation, expected: Option<&str>| {
            assert_eq!(
                scope_of(claimed, operation),
                expected,
                "{claimed} {operation:?}"
            );
        };
        let events = Operation::NextEvents {
            webhook: "hook".into(),
        };
        for (claimed, expected) in [
            ("events", Some("events")),
            ("notifier", Some("events")),
            ("objects", None),
            ("s3-frontend", None),
            ("console", None),
            ("metadata", None),
            ("", None),
        ] {
            check(claimed, &events, expected);
        }
        for (claimed, expected) in [
            ("cluster", Some("cluster")),
            ("node", Some("node")),
            ("console", Some("cluster")),
            ("web", None),
            ("s3-frontend", None),
        ] {
            check(claimed, &Operation::Roster, expected);
        }
    }

    #[test]
    fn call_to_the_first_release_names_the_permitted_client() {
        for (scope, expected) in [
            ("objects", Some("s3-frontend")),
            ("public-objects", Some("web")),
            ("events", Some("notifier")),
            ("keys", Some("console")),
            ("buckets", Some("console")),
            ("cluster", Some("console")),
            ("node", Some("console")),
            ("anything", None),
        ] {
            let call = PeersCall::Ask {
                client: scope.into(),
                call: Operation::Roster.into(),
            };
            let client_name = match translate_call(&call) {
                Some(PeersCall::Ask { client, .. }) => Some(client),
                _ => None,
            };
            assert_eq!(client_name.as_deref(), expected, "{scope}");
        }
        assert!(translate_call(&PeersCall::Settle { shard: 0 }).is_none());
    }
}
