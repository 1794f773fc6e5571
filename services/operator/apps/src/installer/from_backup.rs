//! `app restore`: stages an application from a backup of the store, and then switches to it.

use super::Installer;
use crate::host::Request;
use crate::progress::{notice, warn};
use crate::{Context, Error, Result};
use backup_repository::{Node, Staged};
use node_client::control::connect_for_backup;
use node_client::output::Output;
use node_client::running_node::{has_backup_schedule, query};
use protocol::backup_writer::StageApplication;
use protocol::volumes::{SERVERS_BUCKET, STAGED_PREFIX, bucket_of};
use serde_json::{Value, json};
use servers::{Catalog, Options};
use std::path::Path;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl<'a> Installer<'a> {
    /// Unless the caller has named a target, it uses the node's scheduled backups.
    pub(crate) fn restore_application(
        context: Context<'a>,
        mut wanted: StageApplication,
        has_target: bool,
        options: Options,
    ) -> Result<Output> {
        let data = context.data;
        let (name, catalog) = (&wanted.name, Catalog(data));
        wanted.is_local |= catalog
            .all()?
            .iter()
            .any(|one| one.name == *name && catalog.has_local_data(one));
        let Staged {
            backup,
            volume,
            warnings,
            ..
        } = stage(context, &wanted, has_target)?;
        notice(&format!(
            "This replaces the program and the data of {name} with those in backup {backup}. Any current data is set aside, not deleted.\n"
        ));
        let installer = Self::open(context)?;
        let (bucket, prefix, result) = match volume {
            Some(volume) => {
                let result = installer.restore_staged_volume(name, volume, options);
                (bucket_of(name), STAGED_PREFIX.into(), result)
            }
            None => {
                let folder = format!("{STAGED_PREFIX}{name}");
                let result = installer.restore_directory(name, &folder, "now", options);
                (SERVERS_BUCKET.into(), format!("{folder}/"), result)
            }
        };
        if let Err(why) = installer.delete_objects(&bucket, &prefix, |_| true) {
            warn(&format!(
                "cannot delete the temporary copy in {bucket}: {why}"
            ));
        }
        let (text, facts) = result?;
        Ok((
            format!("{text}Restored {name} from backup {backup}.\n"),
            json!({
                "name": name, "backup": backup, "warnings": warnings,
                "former_data": facts.get("former_data"), "former_snapshot": facts.get("former_snapshot"),
            }),
        ))
    }
}

/// Copies from a backup into the store. This can take hours, so the caller must not hold the lock.
pub(super) fn stage(
    context: Context<'_>,
    wanted: &StageApplication,
    has_target: bool,
) -> Result<Staged> {
    if has_target {
        context.host.request(Request::Stage(wanted.clone()))?;
    } else {
        stage_scheduled(context.data, wanted)?;
    }
    let take = async |node: &Node| Staged::take(node, &wanted.name).await;
    let staged = Node::run(connect_for_backup(context.data)?, take)?;
    staged.warnings.iter().for_each(|text| warn(text));
    Ok(staged)
}

/// Has `backup-writer` read the target, because only that service has its secrets.
fn stage_scheduled(data: &Path, wanted: &StageApplication) -> Result<()> {
    if !has_backup_schedule(data)? {
        return Err(Error::NoSchedule);
    }
    let mut state = query(data, &["backups", "stage", &json!(wanted).to_string()])?;
    while state.get("running") == Some(&Value::Bool(true)) {
        std::thread::sleep(POLL_INTERVAL);
        state = query(data, &["backups", "result"])?;
    }
    Ok(())
}
