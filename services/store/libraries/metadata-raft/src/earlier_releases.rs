//! Translates forwarded calls to and from nodes of earlier releases. Those of the first release send
//! the client name instead of the scope, and those before 0.4 know no flag in a revision and no
//! `HeadObject`.

use protocol::metadata::{Call, Operation, scope};
use protocol::peers::PeersCall;
use protocol::release;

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

/// Translates a forwarded call for a node of an earlier release; `None` if the call stays the same.
pub(crate) fn for_release(call: &PeersCall, release: u32) -> Option<PeersCall> {
    if release >= release::V0_4 {
        return None;
    }
    let client = |scope: &str| match release {
        release::FIRST => client_of(scope).to_owned(),
        _ => scope.to_owned(),
    };
    let plain = |call: &Call| Call {
        revision: call.revision & !Call::ONE_BUCKET,
        operation: match call.operation.clone() {
            Operation::HeadObject {
                bucket,
                key,
                version,
            } => Operation::GetObject {
                bucket,
                key,
                version,
            },
            other => other,
        },
    };
    Some(match call {
        PeersCall::Ask {
            client: scope,
            call,
        } => PeersCall::Ask {
            client: client(scope),
            call: plain(call),
        },
        PeersCall::Bring {
            client: scope,
            call,
            witness,
        } => PeersCall::Bring {
            client: client(scope),
            call: plain(call),
            witness: witness.clone(),
        },
        PeersCall::ReadInZone { client, call } => PeersCall::ReadInZone {
            client: client.clone(),
            call: plain(call),
        },
        _ => return None,
    })
}

/// The client that a node of the first release knows for `scope`; the scope itself if there is none.
fn client_of(scope: &str) -> &str {
    let client = CLIENTS.iter().find(|(_, scopes)| scopes.contains(&scope));
    client.map_or(scope, |(client, _)| client)
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::release::FIRST;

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
            ("anything", Some("anything")),
        ] {
            let call = PeersCall::Ask {
                client: scope.into(),
                call: Operation::Roster.into(),
            };
            let client_name = match for_release(&call, FIRST) {
                Some(PeersCall::Ask { client, .. }) => Some(client),
                _ => None,
            };
            assert_eq!(client_name.as_deref(), expected, "{scope}");
        }
        assert!(for_release(&PeersCall::Settle { shard: 0 }, FIRST).is_none());
    }
}
