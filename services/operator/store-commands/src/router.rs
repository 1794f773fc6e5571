//! The state of port forwarding on the home router, for `status` and `publish`.

use crate::QUERY_TIMEOUT;
use crate::publish::address;
use crate::safety::{Finding, Kind, Level};
use console::{ReadOnlyConsole, optional_with_timeout};
use protocol::message;
use protocol::message::Message;
use protocol::port_forwarding::{ListPorts, PortMapping, PortProblem, Ports};
use protocol::reach::Test;
use serde_json::{Value, json};

/// The ports that the router was asked to forward. Empty if port forwarding is off, and until the
/// router has responded.
pub(crate) async fn ports(console: &ReadOnlyConsole) -> Vec<PortMapping> {
    if !address().is_some_and(|address| address.opens_ports) {
        return Vec::new();
    }
    let ports = console.query::<Ports>("portmap", &ListPorts::Last);
    optional_with_timeout(QUERY_TIMEOUT, ports)
        .await
        .unwrap_or_default()
}

/// The ports as JSON; `None` if there are none.
pub(crate) fn to_json(ports: &[PortMapping]) -> Option<Value> {
    let fields = ports.iter().map(|port| {
        let problem = port.problem.as_ref().map(ToString::to_string);
        json!({"port": port.port, "public_address": port.public, "open": problem.is_none(), "problem": problem})
    });
    (!ports.is_empty()).then(|| fields.collect())
}

/// One finding for each cause, unless `tests` have reached the router's address from outside: then
/// the operator has forwarded the ports manually, or another node behind that router has them.
///
/// A finding triggers no alert while visitors reach all hosts, for example through other homes.
pub(crate) fn findings(ports: &[PortMapping], tests: &[Test]) -> Vec<Finding> {
    let reached = tests.iter().filter(|test| test.reached_by.is_some());
    let is_served = !tests.is_empty() && reached.clone().count() == tests.len();
    let reached = Vec::from_iter(reached.flat_map(|test| &test.addresses));
    let is_harmless = |port: &&PortMapping| {
        matches!(
            port.problem,
            Some(PortProblem::LowPort | PortProblem::Refused(_) | PortProblem::Taken)
        ) && port.public.is_some_and(|public| reached.contains(&&public))
    };
    let mut found: Vec<Finding> = Vec::new();
    let problems = ports.iter().filter(|port| !is_harmless(port));
    for problem in problems.filter_map(|port| port.problem.as_ref()) {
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
    if ports.iter().any(|port| port.was_forgotten) {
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

    #[test]
    fn each_cause_is_reported_once() {
        let port = |port, problem: Option<PortProblem>| PortMapping {
            port,
            public: None,
            was_forgotten: false,
            problem,
        };
        let both = [443, 80].map(|number| port(number, Some(PortProblem::Silent)));
        let [finding] = findings(&both, &[])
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
        assert_eq!(findings(&one, &[]).len(), 1);
        assert_eq!(findings(&[port(443, None)], &[]).len(), 0);
    }

    #[test]
    fn refusal_is_an_alert_only_if_visitors_are_affected() {
        for problem in [PortProblem::LowPort, PortProblem::Taken] {
            let ports = [PortMapping {
                port: 443,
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
                let found = findings(&ports, &[test]);
                Vec::from_iter(found.iter().map(|one| !one.subject.is_empty()))
            };
            assert!(are_alerts(7, Some("attic")).is_empty());
            assert_eq!(are_alerts(7, None), [true]);
            assert_eq!(are_alerts(8, Some("attic")), [false]);
        }
    }
}
