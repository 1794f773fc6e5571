//! How far each node is with the cluster's settings. The reports are only for display.

use super::{header_of, is_member, own_key};
use crate::report::CommandError;
use crate::{Console, ReadOnlyConsole, status, vault};
use protocol::cluster::NodeKey;
use protocol::cluster_settings::{ENTRY, Header, NodeProgress, PROGRESS_PREFIX, Stage};
use protocol::membership::Member;
use protocol::metadata::VaultEntry;
use protocol::release;
use serde::Serialize;

/// The vault entries of the nodes. Each has a serial number and a [`NodeProgress`].
#[derive(Default)]
pub(crate) struct Reports(Vec<VaultEntry>);

/// One member.
#[derive(Serialize)]
pub struct Row {
    /// Its name.
    pub node: String,
    /// How far it is.
    pub state: State,
    /// Why some settings are not in effect there.
    pub problem: Option<String>,
    pub(crate) overrides: Vec<String>,
    pub(crate) local_admins: Vec<String>,
}

/// How far a member is.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// It runs with the settings.
    Applied,
    /// It has not reported yet.
    Pending,
    /// It restarts, or waits for its turn.
    Restarting,
    /// See [`Row::problem`].
    Failed,
    /// It applies them when it returns.
    Offline,
    /// Its release ignores them.
    NeedsUpgrade,
}

impl Row {
    pub(crate) fn of_progress(node: String, progress: NodeProgress) -> Self {
        let problem = (!progress.problems.is_empty()).then(|| progress.problems.join("; "));
        let state = match progress.stage {
            Stage::NeedsRestart => State::Restarting,
            Stage::Busy => State::Pending,
            Stage::Done if problem.is_some() => State::Failed,
            Stage::Done => State::Applied,
        };
        Self {
            node,
            state,
            problem,
            overrides: progress.overrides,
            local_admins: progress.local_admins,
        }
    }
}

impl Reports {
    pub(crate) async fn read(console: &ReadOnlyConsole) -> Result<Self, CommandError> {
        vault::list(console, &entry_name("")).await.map(Self)
    }

    /// A row for each member, this node first.
    pub(crate) async fn rows(&self, console: &ReadOnlyConsole, serial: u64) -> Vec<Row> {
        let members = status::members(console).await.into_iter().filter(is_member);
        members.map(|member| self.row(member, serial)).collect()
    }

    pub(super) fn voucher(&self, node: &NodeKey) -> Option<Vec<u8>> {
        Some(self.of(node)?.1.voucher)
    }

    /// Stores this node's report, if it has changed.
    pub(super) async fn publish(
        &self,
        console: &Console,
        serial: u64,
        progress: &NodeProgress,
    ) -> Result<(), CommandError> {
        let own = own_key(console).await?;
        let (existing, value) = (
            self.entry(&own),
            serde_json::to_vec(&(serial, progress)).unwrap_or_default(),
        );
        if existing.is_some_and(|entry| entry.value == value) {
            return Ok(());
        }
        for problem in &progress.problems {
            runtime::warn!("cannot apply the cluster's settings: {problem}");
        }
        vault::put(console, entry_name(&own), existing.cloned(), value).await
    }

    fn row(&self, member: Member, serial: u64) -> Row {
        let is_old =
            !member.version.is_empty() && release::of_version(&member.version) < release::V0_4;
        let state = match self.of(&member.key).unwrap_or_default() {
            _ if is_old => State::NeedsUpgrade,
            (seen, progress) if seen >= serial => return Row::of_progress(member.name, progress),
            // A node that is busy or restarts can be suspect for a moment.
            _ if member.state.is_up() => State::Pending,
            _ => State::Offline,
        };
        Row {
            state,
            ..Row::of_progress(member.name, NodeProgress::default())
        }
    }

    fn of(&self, node: &NodeKey) -> Option<(u64, NodeProgress)> {
        serde_json::from_slice(&self.entry(&node.to_string())?.value).ok()
    }

    fn entry(&self, node: &str) -> Option<&VaultEntry> {
        self.0.iter().find(|entry| entry.name == entry_name(node))
    }
}

/// For `status`. A cluster without settings has no rows.
pub async fn survey(console: &ReadOnlyConsole) -> Result<(Header, Vec<Row>), CommandError> {
    let header = header_of(vault::list(console, ENTRY).await?.first());
    Ok(match header.serial {
        0 => (header, Vec::new()),
        serial => (
            header,
            Reports::read(console).await?.rows(console, serial).await,
        ),
    })
}

fn entry_name(node: &str) -> String {
    format!("{PROGRESS_PREFIX}nodes/{node}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::membership::MemberState;

    #[test]
    fn only_a_node_that_is_gone_is_not_waited_for() {
        for (state, expected) in [
            (MemberState::Alive, State::Pending),
            (MemberState::Suspect, State::Pending),
            (MemberState::Gone, State::Offline),
        ] {
            let member = Member {
                key: NodeKey([1; 32]),
                name: "n1".into(),
                zone: "z1".into(),
                address: String::new(),
                mesh: String::new(),
                capacity_bytes: 0,
                state,
                incarnation: 0,
                version: "0.4.0".into(),
                services: String::new(),
            };
            let row = Reports::default().row(member, 1);
            assert!(row.state == expected, "{state:?}");
        }
    }
}
