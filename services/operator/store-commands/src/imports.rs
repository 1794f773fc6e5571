//! The unfinished imports, for `status`.

use crate::safety::{Finding, Kind, Level};
use crate::vault;
use console::ReadOnlyConsole;
use console::report::CommandError;
use protocol::import::UNFINISHED_PREFIX;
use protocol::message;
use serde_json::Value;
use std::collections::BTreeMap;

/// Returns one finding per combination of old store and read-through node.
pub(crate) async fn findings(console: &ReadOnlyConsole) -> Result<Vec<Finding>, CommandError> {
    let mut imports: BTreeMap<_, Vec<String>> = BTreeMap::new();
    vault::each(console, UNFINISHED_PREFIX, |entry| {
        let record: Value = serde_json::from_slice(&entry.value).unwrap_or_default();
        let field = |name: &str| Some(record.get(name)?.as_str()?.to_owned());
        let source = (field("endpoint").unwrap_or_default(), field("node"));
        imports.entry(source).or_default().extend(field("bucket"));
    })
    .await?;
    let finding = |((endpoint, node), buckets): ((String, Option<String>), Vec<String>)| {
        let buckets = match buckets.as_slice() {
            [name] => message!("named-bucket", "bucket {name}", name),
            all => message!("buckets", "{count} buckets", count = all.len()),
        };
        let through = node.map(|node| {
            message!(
                "import-read-through",
                " Clients read from that store through node {node}: keep both running.",
                node
            )
        });
        Finding {
            kind: Kind::new("import"),
            level: Level::Note,
            subject: "import".into(),
            message: message!(
                "import-unfinished",
                "The import of {buckets} from {endpoint} is unfinished.{through}",
                buckets,
                endpoint,
                through = through.unwrap_or_default()
            ),
            remedy: message!(
                "import-unfinished-advice",
                "When no client writes to the old store any more, run `trousseau bucket import` with --finish."
            ),
        }
    };
    Ok(imports.into_iter().map(finding).collect())
}
