//! Reports the objects that cannot be read.

use super::{Assessor, Kind, Level, Losses};
use protocol::damage::{Damage, DamagedObject};

/// The subject of the finding.
pub(crate) const UNREADABLE_BLOCKS: &str = "unreadable blocks";
/// Longer names are shortened so that messages fit in an alert. `--json` shows them in full.
const NAME_CHARS_MAX: usize = 200;

impl Assessor<'_> {
    /// Reports blocks that have no intact copy on any reachable node.
    pub(super) fn unreadable(&mut self, damage: &Damage, data: &mut Losses) {
        if damage.blocks == 0 {
            return;
        }
        let blocks = match damage.blocks {
            1 => "1 block has".into(),
            blocks => format!("{blocks} blocks have"),
        };
        let mut message = format!("{blocks} no intact copy on a reachable node. ");
        let named: Vec<String> = damage.named.iter().map(short_name).collect();
        let versions = damage.versions.unwrap_or(0);
        let more = versions.saturating_sub(named.len() as u64);
        message += &match (named.is_empty(), damage.versions, more) {
            (true, None, _) => "The affected objects are not known yet.".into(),
            (true, Some(_), _) => {
                "No affected object was found; snapshots and unfinished uploads were not searched."
                    .into()
            }
            (false, _, 0) => format!("These objects cannot be read: {}.", named.join(", ")),
            (false, _, more) => format!(
                "These objects cannot be read: {}, and at least {more} more.",
                named.join(", ")
            ),
        };
        let nodes = self.health.nodes.iter();
        let offline = nodes.filter(|node| node.silent.is_some());
        let offline = self.names(
            offline
                .map(|node| &node.key)
                .filter(|key| self.is_member(key)),
        );
        // An offline member may have the last intact copy, even in a partition that is not its own.
        data.unknown |= !offline.is_empty();
        let remedy = match (offline.is_empty(), named.is_empty()) {
            (false, _) => format!("Bring back {offline}."),
            (true, false) => "Upload them again, or delete them. `trousseau restore` repairs those that a backup contains. `trousseau logs block-store` shows the cause.".into(),
            (true, true) => "`trousseau logs block-store` shows the cause.".into(),
        };
        let level = match (named.is_empty(), damage.versions) {
            (true, Some(_)) => Level::Degraded,
            _ => Level::Unavailable,
        };
        self.add_alert(
            Kind::new("unreadable-objects"),
            level,
            UNREADABLE_BLOCKS,
            message,
            remedy,
        );
    }
}

fn short_name(object: &DamagedObject) -> String {
    let mut key: String = object.key.chars().take(NAME_CHARS_MAX).collect();
    if key.len() < object.key.len() {
        key.push('…');
    }
    let object = DamagedObject {
        key,
        ..object.clone()
    };
    object.to_string()
}
