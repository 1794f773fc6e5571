//! Spreads applications that have just started on the node of the command, with `app move`.
//!
//! Only standbys are destinations. They have the application's files, so no move waits for a
//! download.

use crate::{Manage, Result};
use app_commands::{Command, Description};
use node_client::control::call_with_progress;
use node_client::output::{notice, warn};
use node_client::running_node::{query, refusal};
use protocol::applications::ApplicationStatus;
use serde::Deserialize;
use serde_json::from_value;
use servers::{Server, State};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long one command waits for less busy nodes to download applications.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

type Names<'a> = BTreeSet<&'a str>;

/// A row of the command `members`.
#[derive(Deserialize)]
struct Member {
    name: String,
    zone: String,
    state: String,
    draining: bool,
    capacity_bytes: u64,
}

/// The result of the command `placement`.
#[derive(Deserialize)]
struct Placement {
    applications: Vec<ApplicationStatus>,
}

/// The nodes, and where the applications run.
struct View {
    members: Vec<Member>,
    applications: Vec<ApplicationStatus>,
}

/// Moves these applications to the least busy nodes. They run anyway, so a failure is a warning.
pub fn spread(data: &Path, manage: Manage, started: &[String]) {
    if let Err(why) = try_spread(data, manage, started) {
        warn(&format!(
            "cannot spread the applications over the nodes: {why}; see `trousseau app move --help`"
        ));
    }
}

fn try_spread(data: &Path, manage: Manage, started: &[String]) -> Result<()> {
    if started.is_empty() || members(data)?.len() < 2 {
        return Ok(());
    }
    let all: Vec<Description> = from_value(manage(data, Command::Describe(None))?.1)?;
    let servers = all.into_iter().map(|one| one.server);
    let servers = Vec::from_iter(servers.filter(|one| one.state == State::Serves));
    let movable = servers.iter().filter(|one| {
        started.contains(&one.name)
            && one.volume.is_some()
            && one.places.is_anywhere()
            && !one.run_state.is_stopped
    });
    let mut pending = Names::from_iter(movable.map(|one| one.name.as_str()));
    let until = Instant::now() + DOWNLOAD_TIMEOUT;
    while let Some(first) = pending.first() {
        let group = group_of(first, &servers);
        move_group(data, &group, &pending, until)?;
        pending = &pending - &group;
    }
    Ok(())
}

/// An application with those that `--use` connects to it. They share a node, as after a failover.
fn group_of<'a>(name: &'a str, servers: &'a [Server]) -> Names<'a> {
    let (mut group, mut unvisited) = (Names::new(), vec![name]);
    while let Some(name) = unvisited.pop() {
        if !group.insert(name) {
            continue;
        }
        for server in servers {
            if server.name == name {
                unvisited.extend(server.uses.iter().map(String::as_str));
            } else if server.uses.contains(name) {
                unvisited.push(&server.name);
            }
        }
    }
    group
}

/// Moves the `pending` applications of a group. It waits for downloads at most `until` then.
fn move_group(data: &Path, group: &Names<'_>, pending: &Names<'_>, until: Instant) -> Result<()> {
    let names = Vec::from_iter(group & pending);
    let (mut view, list) = (View::read(data)?, names.join(", "));
    if view.awaits_download(group, pending) && Instant::now() < until {
        notice(&format!(
            "Waiting for another node to download {list}. Ctrl-C leaves the applications running where they are.\n"
        ));
    }
    while view.awaits_download(group, pending) {
        if until <= Instant::now() {
            warn(&format!(
                "the best nodes for {list} are not ready; see `trousseau status`, and use `trousseau app move` later"
            ));
            break;
        }
        std::thread::sleep(POLL_INTERVAL);
        view = View::read(data)?;
    }
    let Some(node) = view.best(group, pending, false) else {
        return Ok(());
    };
    for name in names {
        if view.node_of(name) != Some(node) {
            notice(&format!("Moving {name} to {node}.\n"));
            let (status, text) = call_with_progress(data, &["move", name, node], false, notice)?;
            if status != 0 {
                warn(&format!("{name}: {}", refusal(&text)));
            }
        }
    }
    Ok(())
}

/// The possible destinations. A gateway would read its whole volume from other nodes.
fn members(data: &Path) -> Result<Vec<Member>> {
    let mut all: Vec<Member> = from_value(query(data, &["members"])?)?;
    all.retain(|one| one.state == "alive" && !one.draining && one.capacity_bytes > 0);
    Ok(all)
}

impl View {
    fn read(data: &Path) -> Result<Self> {
        let Placement { applications } = from_value(query(data, &["placement"])?)?;
        Ok(Self {
            members: members(data)?,
            applications,
        })
    }

    fn status(&self, name: &str) -> Option<&ApplicationStatus> {
        self.applications.iter().find(|one| one.name == name)
    }

    fn node_of(&self, name: &str) -> Option<&str> {
        self.status(name)?.node.as_deref()
    }

    /// Whether a node has the memory for an application; `None` if it lacks the files.
    fn has_room(&self, node: &str, name: &str) -> Option<bool> {
        if self.node_of(name) == Some(node) {
            return Some(true);
        }
        let mut standbys = self.status(name)?.standbys.iter();
        standbys.find_map(|(standby, has_room)| (standby == node).then_some(*has_room))
    }

    fn awaits_download(&self, group: &Names<'_>, pending: &Names<'_>) -> bool {
        self.best(group, pending, true) != self.best(group, pending, false)
    }

    /// The node with the fewest applications, in the zone with the fewest. `pending` ones do not
    /// count, and any other in the group decides for it. `may_wait` admits nodes without the files.
    fn best(&self, group: &Names<'_>, pending: &Names<'_>, may_wait: bool) -> Option<&str> {
        let (moving, anchor) = (group & pending, group.difference(pending).next());
        let load = |member: &Member| {
            let all = self.applications.iter();
            all.filter(|one| !pending.contains(one.name.as_str()))
                .filter(|one| one.node.as_ref() == Some(&member.name))
                .count()
        };
        let candidates = self.members.iter().filter(|member| {
            let node = member.name.as_str();
            let fits = |name: &&str| self.has_room(node, name).unwrap_or(may_wait);
            moving.iter().all(fits) && anchor.is_none_or(|name| self.node_of(name) == Some(node))
        });
        let best = candidates.min_by_key(|member| {
            let node = member.name.as_str();
            let zone = self.members.iter().filter(|one| one.zone == member.zone);
            let must_wait = moving.iter().any(|one| self.has_room(node, one).is_none());
            let must_move = moving.iter().any(|one| self.node_of(one) != Some(node));
            (
                load(member),
                zone.map(load).sum::<usize>(),
                must_wait,
                must_move,
            )
        });
        best.map(|member| member.name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `blog` and `db` run on `a1`. A node's first letter is its zone.
    fn view(standbys: &[(&str, bool)]) -> View {
        let members = ["a2", "a1", "b1", "b2"].map(|name| Member {
            name: name.into(),
            zone: name[..1].into(),
            state: "alive".into(),
            draining: false,
            capacity_bytes: 1,
        });
        let applications = ["blog", "db"].map(|name| ApplicationStatus {
            name: name.into(),
            node: Some("a1".into()),
            is_serving: true,
            serial: 1,
            standbys: Vec::from_iter(standbys.iter().map(|&(node, room)| (node.into(), room))),
            last_failover: None,
        });
        View {
            members: members.into(),
            applications: applications.into(),
        }
    }

    #[test]
    fn destination_has_the_files_and_the_least_load() {
        let db = Names::from(["db"]);
        for (standbys, node, waits) in [
            (vec![], "a1", true),
            (vec![("a2", true)], "a2", true),
            (vec![("a2", true), ("b2", true)], "b2", false),
            (
                vec![("a2", true), ("b1", false), ("b2", false)],
                "a2",
                false,
            ),
        ] {
            let view = view(&standbys);
            assert_eq!(view.best(&db, &db, false), Some(node));
            assert_eq!(view.awaits_download(&db, &db), waits);
        }
    }

    #[test]
    fn first_application_and_partners_stay() {
        let (db, both) = (Names::from(["db"]), Names::from(["blog", "db"]));
        let view = view(&[("a2", true), ("b1", true)]);
        assert_eq!(view.best(&db, &both, true), Some("a1"));
        assert_eq!(view.best(&both, &db, true), Some("a1"));
    }
}
