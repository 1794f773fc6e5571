//! The finding for a cluster whose nodes reach each other only through one zone.

use crate::safety::{Finding, Kind, Level};
use protocol::message;
use protocol::paths::OnlyRelay;

pub(crate) fn finding(OnlyRelay { zone, between }: OnlyRelay) -> Finding {
    let [one, other] = between;
    Finding {
        kind: Kind::new("only-relay").with("zone", &zone),
        level: Level::Note,
        subject: "only relay".into(),
        message: message!(
            "only-relay",
            "Zone {zone} is the only way between {one} and {other}. If it fails, they cannot reach each other, and the cluster may become unavailable.",
            zone,
            one,
            other
        ),
        remedy: message!(
            "only-relay-advice",
            "Make a node in another zone reachable: start {one} or {other} with `--open-ports`, or set up port forwarding for its mesh port (TCP).",
            one,
            other
        ),
    }
}
