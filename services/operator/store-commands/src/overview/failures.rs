//! What the permanent loss of one zone would do, derived from the safety assessment. No I/O.

use crate::safety::{Finding, Level, Losses};
use crate::status::{Collected, Membership, finding_json};
use serde_json::{Value, json};

/// A replicated application, or a server with local data.
pub(super) struct Application<'a> {
    pub(super) name: &'a str,
    pub(super) node: Option<&'a str>,
    pub(super) zone: Option<&'a str>,
    /// `None` for a server with local data.
    pub(super) is_serving: Option<bool>,
    /// The nodes in other zones that can take it over.
    pub(super) standbys: Vec<&'a str>,
}

impl Application<'_> {
    pub(super) fn to_json(&self) -> Value {
        json!({
            "name": self.name, "node": self.node, "zone": self.zone, "replicated": self.is_serving.is_some(),
            "serving": self.is_serving, "can_restart_on": self.standbys,
        })
    }
}

/// Whether something survives the loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Survives {
    Yes,
    No,
    Unknown,
}

impl Survives {
    fn of(losses: &Losses, zone: &str) -> Self {
        match (losses.zones.contains(zone), losses.unknown) {
            (true, _) => Self::No,
            (false, true) => Self::Unknown,
            (false, false) => Self::Yes,
        }
    }

    fn choose<T>(self, yes: T, no: T, unknown: T) -> T {
        match self {
            Self::Yes => yes,
            Self::No => no,
            Self::Unknown => unknown,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Restarts,
    Stops,
    Lost,
}

/// The consequences of losing one zone.
pub(super) struct Scenario<'a> {
    data: Survives,
    store: Survives,
    /// `None` if no node serves web sites.
    sites: Option<Survives>,
    /// `None` if no node serves it to other computers.
    console: Option<Survives>,
    /// `None` without a schedule.
    backups: Option<Survives>,
    /// What only this zone provides, with the remedies.
    outages: Vec<Finding>,
    /// The affected applications.
    applications: Vec<(&'a Application<'a>, Outcome)>,
}

impl<'a> Scenario<'a> {
    pub(super) fn of_zone(
        zone: &str,
        collected: &Collected,
        applications: &'a [Application<'a>],
    ) -> Self {
        let assessment = &collected.assessment;
        let (data, store) = match &collected.membership {
            Membership::Alone { .. } => (Survives::No, Survives::No),
            Membership::Excluded(_) | Membership::Unknown(_) => {
                (Survives::Unknown, Survives::Unknown)
            }
            Membership::Cluster(_) => (
                Survives::of(&collected.object_losses, zone),
                Survives::of(&assessment.service, zone),
            ),
        };
        // The newest data may then be on offline nodes only.
        let doubt = |survives| match (survives, assessment.level) {
            (Survives::Yes, Level::Unavailable) => Survives::Unknown,
            _ => survives,
        };
        let store = doubt(store);
        let survives = |is_provided| if is_provided { store } else { Survives::No };
        let provided = collected.outages.provided_without(zone);
        let [sites, console, backups] = provided.map(|one| one.map(survives));
        let has_unknown_address = !collected.outages.unknown_addresses().is_empty();
        let [sites, console] = [sites, console].map(|one| match one {
            Some(Survives::Yes) if has_unknown_address => Some(Survives::Unknown),
            known => known,
        });
        Self {
            data: doubt(data),
            store,
            sites,
            console,
            backups,
            outages: collected.outages.if_lost(zone),
            applications: Self::affected(zone, store, applications),
        }
    }

    fn affected(
        zone: &str,
        store: Survives,
        applications: &'a [Application<'a>],
    ) -> Vec<(&'a Application<'a>, Outcome)> {
        let outcome = |one: &'a Application<'a>| {
            let (is_here, is_replicated) = (one.zone == Some(zone), one.is_serving.is_some());
            let outcome = match (is_here, is_replicated) {
                (true, false) => Outcome::Lost,
                (false, false) => return None,
                _ if store == Survives::No => Outcome::Stops,
                (false, true) => return None,
                (true, true) if one.standbys.is_empty() => Outcome::Stops,
                (true, true) => Outcome::Restarts,
            };
            Some((one, outcome))
        };
        applications.iter().filter_map(outcome).collect()
    }

    pub(super) fn sentences(&self) -> Vec<String> {
        let data = self.data.choose(
            "No objects would be lost.",
            "Objects would be lost, unless a backup has them.",
            "Whether objects would be lost is not known now.",
        );
        let store = self.store.choose(
            "The store would keep working.",
            "The store would stop, or refuse uploads.",
            "Whether the store would keep working is not known now.",
        );
        let applications = self.applications.iter().map(|(one, outcome)| {
            let (name, standbys) = (one.name, one.standbys.join(" or "));
            match outcome {
                Outcome::Restarts => format!("The application {name} would restart on {standbys}."),
                Outcome::Stops => format!("The application {name} would stop."),
                Outcome::Lost => format!(
                    "The application {name} would stop, and lose all changes since its last backup."
                ),
            }
        });
        let sites = self.sites.and_then(|sites| {
            sites.choose(
                Some("Other homes would serve the web sites, if their DNS records point there."),
                Some("Web sites could go offline."),
                None,
            )
        });
        let others = [
            ("The web console", self.console),
            ("Scheduled backups", self.backups),
        ];
        let others = others.into_iter().filter_map(|(name, survives)| {
            let outcome = survives?.choose(Some("would keep working"), Some("could stop"), None)?;
            Some(format!("{name} {outcome}."))
        });
        let causes = crate::status::lines(&self.outages)
            .into_iter()
            .filter(|line| !line.is_empty());
        let fixed = [data, store].into_iter().chain(sites).map(String::from);
        fixed
            .chain(others)
            .chain(applications)
            .chain(causes)
            .collect()
    }

    pub(super) fn to_json(&self) -> Value {
        let applications = self.applications.iter().map(|(one, outcome)| {
            let (outcome, nodes) = match outcome {
                Outcome::Restarts => ("restarts", one.standbys.as_slice()),
                Outcome::Stops => ("stops", [].as_slice()),
                Outcome::Lost => ("lost", [].as_slice()),
            };
            json!({"name": one.name, "outcome": outcome, "nodes": nodes})
        });
        json!({
            "data": self.data.choose("safe", "lost", "unknown"),
            "store": self.store.choose("works", "stops", "unknown"),
            "sites": self.sites.map(|sites| sites.choose("work", "stop", "unknown")),
            "console": self.console.map(|console| console.choose("works", "stops", "unknown")),
            "backups": self.backups.map(|backups| backups.choose("work", "stop", "unknown")),
            "offline": Value::from_iter(self.outages.iter().map(finding_json)),
            "applications": Value::from_iter(applications), "sentences": self.sentences(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Outcome::{Lost, Restarts, Stops};

    #[test]
    fn replicated_applications_need_a_standby_and_the_store() {
        let application = |zone, is_replicated: bool, standbys: &[&'static str]| Application {
            name: "wiki",
            node: Some("attic"),
            zone: Some(zone),
            is_serving: is_replicated.then_some(true),
            standbys: standbys.to_vec(),
        };
        for (application, store, expected) in [
            (
                application("lost", true, &["b"]),
                Survives::Yes,
                Some(Restarts),
            ),
            (application("lost", true, &["b"]), Survives::No, Some(Stops)),
            (application("lost", true, &[]), Survives::Yes, Some(Stops)),
            (application("lost", false, &[]), Survives::Yes, Some(Lost)),
            (application("other", true, &["b"]), Survives::Yes, None),
            (
                application("other", true, &["b"]),
                Survives::No,
                Some(Stops),
            ),
            (application("other", false, &[]), Survives::No, None),
        ] {
            let all = [application];
            let affected = Scenario::affected("lost", store, &all);
            let outcome = affected.first().map(|(_, outcome)| *outcome);
            assert_eq!(outcome, expected);
        }
    }
}
