//! The finding about a change of the configuration that waits for `config confirm`.

use crate::safety::{Finding, Kind, Level};
use console::report::duration;
use protocol::message;

/// It triggers no alert, because an operator has just made the change.
pub(crate) fn finding(rollback_at_ms: u64) -> Finding {
    Finding {
        kind: Kind::new("config-unconfirmed").fixed_by(&["config", "confirm"]),
        level: Level::Note,
        subject: String::new(),
        message: message!(
            "config-unconfirmed",
            "A change of this node's configuration is not confirmed, and rolls back in {left}.",
            left = duration(rollback_at_ms.saturating_sub(runtime::since_boot_ms()))
        ),
        remedy: message!(
            "config-unconfirmed-advice",
            "Keep it with `trousseau config confirm`, or undo it now with `trousseau config rollback`."
        ),
    }
}
