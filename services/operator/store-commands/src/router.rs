//! The state of port forwarding on the home router, for `status` and `publish`.

use crate::QUERY_TIMEOUT;
use crate::publish::address;
use crate::safety::{Finding, Kind, Level};
use console::{ReadOnlyConsole, optional_with_timeout};
use protocol::message;
use protocol::message::Message;
use protocol::port_forwarding::{ExternalPort, ListPorts, PortMapping, PortProblem, Ports};
use protocol::reach::Test;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The router's last responses.
#[derive(Default)]
pub(crate) struct Forwarding {
    pub(crate) https: Vec<PortMapping>,
    /// The ports of replicated applications that the router forwards to another host, or that this
    /// node has released. After any other refusal, the operator may have forwarded them manually,
    /// which no test can tell.
    closed: Vec<PortMapping>,
    /// The ports that it forwards to other running nodes.
    of_siblings: BTreeSet<ExternalPort>,
}

/// The ports that the router was asked to forward. Empty if port forwarding is off, and until the
/// router has responded.
pub(crate) async fn ports(console: &ReadOnlyConsole) -> Forwarding {
    if !address().is_some_and(|address| address.opens_ports) {
        return Forwarding::default();
    }
    let query = async {
        let https = console.query::<Ports>("portmap", &ListPorts::Last).await?;
        let replicated = console.query::<Ports>("portmap", &ListPorts::Replicated);
        replicated.await.map(|replicated| (https, replicated))
    };
    let (https, mut closed) = optional_with_timeout(QUERY_TIMEOUT, query)
        .await
        .unwrap_or_default();
    closed.retain(|port| {
        matches!(
            port.problem,
            Some(PortProblem::Taken | PortProblem::Released)
        )
    });
    let of_siblings = match https
        .iter()
        .chain(&closed)
        .any(|port| port.problem.is_some())
    {
        true => crate::reach::sibling_ports(console).await,
        false => BTreeSet::new(),
    };
    Forwarding {
        https,
        closed,
        of_siblings,
    }
}

/// The ports of https as JSON; `None` if there are none.
pub(crate) fn to_json(forwarding: &Forwarding) -> Option<Value> {
    let ports = &forwarding.https;
    let fields = ports.iter().map(|port| {
        let problem = port.problem.as_ref().map(ToString::to_string);
        json!({"port": port.port, "public_address": port.public, "open": problem.is_none(), "problem": problem})
    });
    (!ports.is_empty()).then(|| fields.collect())
}

/// One finding for each cause. A port is left out if another node has it, or if `tests` show that
/// the operator has forwarded it manually.
///
/// A finding triggers no alert while visitors reach all hosts, for example through other homes.
pub(crate) fn findings(forwarding: &Forwarding, tests: &[Test]) -> Vec<Finding> {
    let reached = tests.iter().filter(|test| test.reached_by.is_some());
    let is_served = !tests.is_empty() && reached.clone().count() == tests.len();
    let reached = Vec::from_iter(reached.flat_map(|test| &test.addresses));
    let is_harmless = |port: &&PortMapping| {
        let may_be_manual = match port.problem {
            Some(PortProblem::LowPort | PortProblem::Refused(_)) => true,
            // Only on this port does a certificate prove that the test has reached the cluster.
            Some(PortProblem::Taken) => port.external() == ExternalPort::Tcp(443),
            _ => false,
        };
        let is_reached = port.public.is_some_and(|public| reached.contains(&&public));
        (may_be_manual && is_reached) || forwarding.of_siblings.contains(&port.external())
    };
    let mut found: Vec<Finding> = Vec::new();
    let ports = forwarding.https.iter().chain(&forwarding.closed);
    let ports = Vec::from_iter(ports.filter(|port| !is_harmless(port)));
    for problem in ports.iter().filter_map(|port| port.problem.as_ref()) {
        let affected_ports = ports
            .iter()
            .filter(|port| port.problem.as_ref() == Some(problem));
        let numbers = Message::all_of(affected_ports.map(|port| port.port));
        let message = message!(
            "port-not-forwarded",
            "Cannot forward port {numbers}: {problem}.",
            numbers,
            problem = problem.message()
        );
        if !found.iter().any(|finding| finding.message == message) {
            found.push(Finding {
                kind: Kind::new("port-forwarding"),
                level: Level::Note,
                subject: format!("port {numbers}"),
                message,
                remedy: advice(problem, &numbers),
            });
        }
    }
    if is_served {
        found.iter_mut().for_each(|one| one.subject.clear());
    }
    if forwarding.https.iter().any(|port| port.was_forgotten) {
        found.push(Finding {
            kind: Kind::new("port-forwarding"),
            level: Level::Note,
            // Some providers cause this every night.
            subject: String::new(),
            message: message!(
                "ports-forgotten",
                "The router lost its port forwarding within the last hour, and the node has restored it."
            ),
            remedy: message!(
                "ports-forgotten-advice",
                "Each time, visitors wait for up to a minute. If it happens often, forward the ports in the router's settings."
            ),
        });
    }
    found
}

fn advice(problem: &PortProblem, numbers: &Message) -> Message {
    match problem {
        PortProblem::NoRouter => {
            message!(
                "no-router-advice",
                "Omit `--open-ports` if this host has a public address; otherwise check that it has a default route."
            )
        }
        PortProblem::Silent | PortProblem::Refused(_) => message!(
            "router-silent-advice",
            "Allow UPnP or PCP in the router's settings, or set up port forwarding for port {numbers} manually.",
            numbers
        ),
        PortProblem::LowPort => message!(
            "router-low-port-advice",
            "Set up port forwarding for port {numbers} manually in the router's settings, or allow these ports in its UPnP and PCP rules.",
            numbers
        ),
        PortProblem::Taken => message!(
            "router-port-taken-advice",
            "Remove the forwarding of port {numbers} in the router's settings, or point it to this node.",
            numbers
        ),
        PortProblem::Released => message!(
            "port-released-advice",
            "`trousseau service list` shows which are down. The port opens again when they run."
        ),
        PortProblem::SharedAddress => {
            message!(
                "router-shared-address-advice",
                "Ask your ISP for a public IPv4 address, or point the host names to a node in another zone, which relays visitors. If this router is behind a second router of yours, set up port forwarding there, too."
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn https(ports: &[PortMapping]) -> Forwarding {
        Forwarding {
            https: ports.into(),
            ..Forwarding::default()
        }
    }

    #[test]
    fn taken_port_is_reported_unless_another_node_has_it() {
        let taken = |port| PortMapping {
            port,
            is_udp: false,
            public: Some([9, 9, 0, 7].into()),
            problem: Some(PortProblem::Taken),
            was_forgotten: false,
        };
        let forwarding = Forwarding {
            https: vec![taken(443), taken(80)],
            closed: vec![taken(25), taken(993)],
            of_siblings: [ExternalPort::Udp(25), ExternalPort::Tcp(993)].into(),
        };
        let test = Test {
            host: "s3.a.org".into(),
            at_ms: 0,
            addresses: vec![[9, 9, 0, 7].into()],
            reached_by: Some("attic".into()),
            obstacles: Vec::new(),
        };
        let found = findings(&forwarding, &[test]);
        assert!(
            matches!(&found[..], [one] if one.message.contains("port 80 and 25:")),
            "{found:?}"
        );
    }

    #[test]
    fn each_cause_is_reported_once() {
        let port = |port, problem: Option<PortProblem>| PortMapping {
            port,
            is_udp: false,
            public: None,
            was_forgotten: false,
            problem,
        };
        let both = [443, 80].map(|number| port(number, Some(PortProblem::Silent)));
        let [finding] = findings(&https(&both), &[])
            .try_into()
            .unwrap_or_else(|all| panic!("{all:?}"));
        assert!(
            finding
                .message
                .starts_with("Cannot forward port 443 and 80"),
            "{}",
            finding.message
        );
        let one = [port(443, None), port(80, Some(PortProblem::Taken))];
        assert_eq!(findings(&https(&one), &[]).len(), 1);
        assert_eq!(findings(&https(&[port(443, None)]), &[]).len(), 0);
    }

    #[test]
    fn refusal_is_an_alert_only_if_visitors_are_affected() {
        for problem in [PortProblem::LowPort, PortProblem::Taken] {
            let ports = [PortMapping {
                port: 443,
                is_udp: false,
                public: Some([9, 9, 0, 7].into()),
                problem: Some(problem),
                was_forgotten: false,
            }];
            let are_alerts = |last: u8, reached_by: Option<&str>| {
                let test = Test {
                    host: "s3.a.org".into(),
                    at_ms: 0,
                    addresses: vec![[9, 9, 0, last].into()],
                    reached_by: reached_by.map(Into::into),
                    obstacles: Vec::new(),
                };
                let found = findings(&https(&ports), &[test]);
                Vec::from_iter(found.iter().map(|one| !one.subject.is_empty()))
            };
            assert!(are_alerts(7, Some("attic")).is_empty());
            assert_eq!(are_alerts(7, None), [true]);
            assert_eq!(are_alerts(8, Some("attic")), [false]);
        }
    }
}
