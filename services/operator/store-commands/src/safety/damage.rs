//! Reports the objects that cannot be read, and what damage leaves unknown.

use super::{Assessor, Kind, Level, Losses};
use protocol::cluster::NodeKey;
use protocol::damage::{Damage, DamagedObject};
use protocol::health::NodeReport;
use protocol::message;

/// The subject of the finding.
pub(crate) const UNREADABLE_BLOCKS: &str = "unreadable blocks";
/// Longer names are shortened so that messages fit in an alert. `--json` shows them in full.
const NAME_CHARS_MAX: usize = 200;

fn has_damaged_blocks(node: &NodeReport) -> bool {
    let usage = node.said.as_ref().and_then(|said| said.usage.as_ref().ok());
    node.silent.is_none() && usage.is_some_and(|usage| usage.damaged > 0)
}

impl Assessor<'_> {
    /// Marks `data` as unknown if the last intact copy of a damaged block may be on an offline
    /// member, or be a stray. The tallies show neither.
    pub(super) fn unknown_last_copies(&mut self, damage: &Damage, data: &mut Losses) {
        let nodes = self.health.nodes.iter();
        let damaged = nodes.filter(|node| has_damaged_blocks(node));
        let names = self.names(damaged.map(|node| &node.key));
        let has_damage = damage.blocks > 0 || !names.is_empty();
        let is_unknown =
            (has_damage && self.offline_members().next().is_some()) || self.may_need_stray();
        data.unknown |= is_unknown;
        // The summary mentions the doubt only if no zone is known to be critical.
        if is_unknown && data.zones.is_empty() && !names.is_empty() {
            self.add(
                Kind::new("copies-unknown"),
                Level::Note,
                message!(
                    "copies-of-damaged-blocks",
                    "Until the damaged blocks on {names} are repaired, it is unknown how many intact copies they have.",
                    names
                ),
                message!("repeat-status", "Run `trousseau status` again in a minute."),
            );
        }
    }

    /// Whether all replicas of a partition have damaged blocks, and there is another member.
    fn may_need_stray(&self) -> bool {
        let Some(layout) = &self.health.layout else {
            return false;
        };
        let nodes = self.health.nodes.iter();
        let members = nodes.filter(|node| self.is_member(&node.key)).count();
        let is_damaged = |index: &u8| {
            let holder = layout.placed.holders.get(usize::from(*index));
            let report = holder.and_then(|holder| self.health.node(&holder.key));
            report.is_some_and(has_damaged_blocks)
        };
        let mut partitions = layout.placed.partitions.iter();
        partitions.any(|replicas| replicas.len() < members && replicas.iter().all(is_damaged))
    }

    fn offline_members(&self) -> impl Iterator<Item = &NodeKey> {
        let nodes = self.health.nodes.iter();
        let offline = nodes.filter(|node| node.silent.is_some() && self.is_member(&node.key));
        offline.map(|node| &node.key)
    }

    /// Reports blocks that have no intact copy on any reachable node.
    pub(super) fn unreadable(&mut self, damage: &Damage) {
        if damage.blocks == 0 {
            return;
        }
        let blocks = match damage.blocks {
            1 => message!("one-block-has", "1 block has"),
            blocks => message!("blocks-have", "{blocks} blocks have", blocks),
        };
        let mut message = message!(
            "no-intact-copy",
            "{blocks} no intact copy on a reachable node. ",
            blocks
        );
        let named: Vec<String> = damage.named.iter().map(short_name).collect();
        let versions = damage.versions.unwrap_or(0);
        let more = versions.saturating_sub(named.len() as u64);
        message += match (named.is_empty(), damage.versions, more) {
            (true, None, _) => {
                message!("damage-unknown", "The affected objects are not known yet.")
            }
            (true, Some(_), _) => {
                message!(
                    "damage-without-objects",
                    "No affected object was found; snapshots and unfinished uploads were not searched."
                )
            }
            (false, _, 0) => message!(
                "unreadable-objects",
                "These objects cannot be read: {objects}.",
                objects = named.join(", ")
            ),
            (false, _, more) => message!(
                "many-unreadable-objects",
                "These objects cannot be read: {objects}, and at least {more} more.",
                objects = named.join(", "),
                more
            ),
        };
        let offline = self.names(self.offline_members());
        let remedy = match (offline.is_empty(), named.is_empty()) {
            (false, _) => message!("bring-back", "Bring back {offline}.", offline),
            (true, false) => message!(
                "upload-again",
                "Upload them again, or delete them. `trousseau backup restore` repairs those that a backup contains. `trousseau logs block-store` shows the cause."
            ),
            (true, true) => message!(
                "see-block-store-log",
                "`trousseau logs block-store` shows the cause."
            ),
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
