//! What the permanent loss of one zone would do, derived from the safety assessment. No I/O.

use crate::safety::{Level, Losses};
use crate::status::{Collected, Membership};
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
    /// The affected applications.
    applications: Vec<(&'a Application<'a>, Outcome)>,
}

impl<'a> Scenario<'a> {
    /// `serves_sites`: whether a node in another zone serves web sites; `None` if no node does.
    pub(super) fn of_zone(
        zone: &str,
        collected: &Collected,
        serves_sites: Option<bool>,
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
        Self::new(zone, doubt(data), doubt(store), serves_sites, applications)
    }

    fn new(
        zone: &str,
        data: Survives,
        store: Survives,
        serves_sites: Option<bool>,
        applications: &'a [Application<'a>],
    ) -> Self {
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
        Self {
            data,
            store,
            sites: serves_sites.map(|is_served| if is_served { store } else { Survives::No }),
            applications: applications.iter().filter_map(outcome).collect(),
        }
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
        let sites = self.sites.and_then(|sites| {
            sites.choose(
                Some("Other homes would serve the web sites, if their DNS records point there."),
                Some("Web sites could go offline."),
                None,
            )
        });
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
        let fixed = [data, store].into_iter().chain(sites).map(String::from);
        fixed.chain(applications).collect()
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
            let scenario = Scenario::new("lost", Survives::Yes, store, None, &all);
            let outcome = scenario.applications.first().map(|(_, outcome)| *outcome);
            assert_eq!(outcome, expected);
        }
    }
}
