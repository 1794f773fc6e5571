//! This node's disk usage, as reported by its block-store.

use crate::disks::state::Disks;
use console::report::{Answer, CommandError, Report};
use console::{ReadOnlyConsole, metrics, node};
use protocol::block::{BlockAnswer, BlockCall, BlockError, Blocks, Inodes, Usage};
use serde_json::{Value, json};

pub(crate) async fn query(
    console: &ReadOnlyConsole,
    call: BlockCall,
) -> Result<BlockAnswer, CommandError> {
    let answer = console.query::<Blocks>("block-store", &call);
    let failed = |error: BlockError| CommandError::Failed(error.to_string());
    answer.await?.map_err(failed)
}

pub(crate) async fn usage(console: &ReadOnlyConsole) -> Result<Usage, CommandError> {
    match query(console, BlockCall::Usage).await? {
        BlockAnswer::Usage(usage) => Ok(usage),
        _ => Err(CommandError::Mismatch("block-store")),
    }
}

/// The disk's inode counts; `None` if its file system has no inode limit.
async fn inodes(console: &ReadOnlyConsole) -> Result<Option<Inodes>, CommandError> {
    match query(console, BlockCall::Inodes).await? {
        BlockAnswer::Inodes(inodes) => Ok(inodes),
        _ => Err(CommandError::Mismatch("block-store")),
    }
}

/// The block-store's report on the disk.
pub(crate) type Disk = Result<(Usage, Option<Inodes>), CommandError>;

/// Asks the block-store.
pub(crate) async fn read(console: &ReadOnlyConsole) -> Disk {
    tokio::try_join!(usage(console), inodes(console))
}

/// The output fields for `status`. If the block-store does not respond, the reason is shown
/// instead, so that the operator still sees the rest.
pub(crate) fn to_json(disk: &Disk) -> Value {
    match disk {
        Ok((usage, inodes)) => json!({
            "capacity_bytes": usage.capacity_bytes, "free_bytes": usage.free_bytes, "damaged_blocks": usage.damaged,
            "inodes": inodes.map(|inodes| inodes.total), "free_inodes": inodes.map(|inodes| inodes.free),
        }),
        Err(error) => json!(error.to_string()),
    }
}

/// `metrics`: the platform metrics, then the disk metrics. If the block-store does not respond, the
/// disk metrics are omitted; `status` and `services` report that failure.
pub(crate) async fn metrics(console: &ReadOnlyConsole) -> Answer {
    Ok(metrics::report(metric_rows(console).await?))
}

/// The rows of `metrics`.
pub(crate) async fn metric_rows(console: &ReadOnlyConsole) -> Result<Vec<Value>, CommandError> {
    let mut rows = metrics::of_node(console).await?;
    let metric = |name, value| metrics::metric(name, "block-store", value);
    if let Ok(usage) = usage(console).await {
        rows.extend([
            metric("disk_capacity_bytes", usage.capacity_bytes),
            metric("disk_free_bytes", usage.free_bytes),
            metric("block_files", usage.files),
            metric("block_packs", usage.packs),
            metric("blocks_damaged", usage.damaged),
            metric("blocks_to_copy", usage.behind),
        ]);
    }
    if let Ok(Some(inodes)) = inodes(console).await {
        rows.extend([
            metric("disk_inodes", inodes.total),
            metric("disk_free_inodes", inodes.free),
        ]);
    }
    rows.extend(Disks::of_status(console).await.metrics());
    rows.extend(crate::drives::metric_rows(console).await);
    Ok(rows)
}

/// `layout` of a single node, which keeps all blocks.
pub(crate) async fn single_node_layout(console: &ReadOnlyConsole) -> Answer {
    let (node, usage) = (node::node(console).await?, usage(console).await?);
    let row = json!({
        "zone": node.zone, "node": node.name, "copies": 1,
        "capacity_bytes": usage.capacity_bytes, "free_bytes": usage.free_bytes,
    });
    let columns = &["zone", "node", "copies", "capacity_bytes", "free_bytes"];
    Ok(Report::Table(columns, vec![row]))
}
