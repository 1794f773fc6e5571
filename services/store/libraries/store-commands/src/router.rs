//! The state of port forwarding on the home router, for `status` and `publish`.

use crate::publish::ADDRESS;
use crate::safety::{Finding, Level};
use console::Console;
use protocol::ports::{ListPorts, PortProblem, Ports, RouterPort};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

/// How long commands wait for the state of port forwarding.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The ports that the router was asked to forward. Empty if port forwarding is off, and until the
/// router has responded.
pub(crate) async fn ports(console: &Console) -> Vec<RouterPort> {
    if !ADDRESS.get().is_some_and(|address| address.opens_ports) {
        return Vec::new();
    }
    let link = console.link::<Ports>("portmap", "ports");
    match timeout(ANSWER_WITHIN, link.repeat(&ListPorts::Last)).await {
        Ok(Ok((ports, _))) => ports,
        _ => Vec::new(),
    }
}

/// The ports as JSON; `None` if there are none.
pub(crate) fn facts(ports: &[RouterPort]) -> Option<Value> {
    let facts = ports.iter().map(|port| {
        let problem = port.problem.as_ref().map(ToString::to_string);
        json!({"port": port.port, "public_address": port.public, "open": problem.is_none(), "problem": problem})
    });
    (!ports.is_empty()).then(|| facts.collect())
}

/// One finding for each cause.
pub(crate) fn findings(ports: &[RouterPort]) -> Vec<Finding> {
    let mut found: Vec<Finding> = Vec::new();
    let problems = ports.iter().filter_map(|port| port.problem.as_ref());
    for problem in problems {
        let with_it = ports
            .iter()
            .filter(|port| port.problem.as_ref() == Some(problem));
        let numbers: Vec<String> = with_it.map(|port| port.port.to_string()).collect();
        let numbers = numbers.join(" and ");
        let what = format!("Port {numbers} is not open to the internet: {problem}.");
        if !found.iter().any(|finding| finding.what == what) {
            found.push(Finding {
                level: Level::Note,
                subject: format!("port {numbers}"),
                what,
                todo: advice(problem, &numbers),
            });
        }
    }
    if ports.iter().any(|port| port.was_forgotten) {
        found.push(Finding { level: Level::Note, subject: "forgotten ports".into(),
what: "The router has forgotten its ports within the last hour, and the node has opened them again.".into(),
todo: "Each time, visitors wait for up to a minute. If it happens often, forward the ports in the router's settings.".into() });
    }
    found
}

fn advice(problem: &PortProblem, numbers: &str) -> String {
    match problem {
        PortProblem::NoRouter => {
            "Leave `--open-ports` out if this host has a public address; otherwise see whether it has a default route.".into()
        }
        PortProblem::Silent | PortProblem::Refused(_) => format!(
            "Allow UPnP or PCP in the settings of the router, or let it forward port {numbers} to this node by hand."
        ),
        PortProblem::Taken => format!(
            "Remove the forwarding of port {numbers} from the settings of the router, or let it lead to this node."
        ),
        PortProblem::SharedAddress => {
            "Ask the provider for a public IPv4 address, or let the names lead to another home of the cluster, which passes visitors on. If a second router of your own is in front, let that one forward the ports to this one.".into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_cause_is_told_once() {
        let port = |port, problem: Option<PortProblem>| RouterPort {
            port,
            public: None,
            was_forgotten: false,
            problem,
        };
        let both = [443, 80].map(|number| port(number, Some(PortProblem::Silent)));
        let [finding] = findings(&both)
            .try_into()
            .unwrap_or_else(|all| panic!("{all:?}"));
        assert!(
            finding.what.starts_with("Port 443 and 80 is not open"),
            "{}",
            finding.what
        );
        let one = [port(443, None), port(80, Some(PortProblem::Taken))];
        assert_eq!(findings(&one).len(), 1);
        assert_eq!(findings(&[port(443, None)]).len(), 0);
    }
}
