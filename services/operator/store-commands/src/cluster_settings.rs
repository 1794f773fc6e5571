//! The findings about the cluster's settings.

use crate::QUERY_TIMEOUT;
use crate::safety::{Finding, Kind, Level};
use console::cluster_settings::nodes::{self, Row, State};
use console::report::duration;
use console::{ReadOnlyConsole, optional_with_timeout};
use protocol::message;

pub(crate) async fn findings(console: &ReadOnlyConsole) -> Vec<Finding> {
    let survey = optional_with_timeout(QUERY_TIMEOUT, nodes::survey(console)).await;
    let (header, rows) = survey.unwrap_or_default();
    let pending = header
        .confirm_within_ms(runtime::unix_ms())
        .map(unconfirmed);
    rows.into_iter()
        .filter_map(of_node)
        .chain(pending)
        .collect()
}

fn of_node(
    Row {
        node,
        state,
        problem,
        ..
    }: Row,
) -> Option<Finding> {
    if state == State::NeedsUpgrade {
        return Some(Finding {
            kind: Kind::new("settings-need-upgrade").with("node", &node),
            level: Level::Note,
            subject: String::new(),
            message: message!(
                "settings-need-upgrade",
                "{node} runs a release that ignores the cluster's settings.",
                node
            ),
            remedy: message!(
                "settings-need-upgrade-advice",
                "Upgrade that node, or copy the settings to its node.toml."
            ),
        });
    }
    problem.map(|reason| Finding {
        kind: Kind::new("settings-not-applied").with("node", &node),
        level: Level::Note,
        subject: format!("settings {node}"),
        message: message!("settings-not-applied", "{node} has not applied all of the cluster's settings: {reason}.", node, reason),
        remedy: message!(
            "settings-not-applied-advice",
            "Remove the cause, or override the setting in that node's node.toml. `trousseau config apply --cluster` tries again."
        ),
    })
}

/// It triggers no alert, because an operator has just made the change.
fn unconfirmed(left_ms: u64) -> Finding {
    Finding {
        kind: Kind::new("settings-unconfirmed").fixed_by(&["config", "confirm", "--cluster"]),
        level: Level::Note,
        subject: String::new(),
        message: message!(
            "settings-unconfirmed",
            "A change of the cluster's settings is not confirmed, and rolls back in {left}.",
            left = duration(left_ms)
        ),
        remedy: message!(
            "settings-unconfirmed-advice",
            "Keep it with `trousseau config confirm --cluster`, or undo it now with `trousseau config rollback --cluster`."
        ),
    }
}
