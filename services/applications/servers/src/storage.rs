//! The options that choose where a server's data is stored.

use crate::{Places, Server, State};
use clap::Args;
use protocol::applications::VOLUME_MB_MAX;
use serde::{Deserialize, Serialize};

pub(crate) const SNAPSHOT_INTERVAL_MS: u64 = 24 * 3_600_000;

/// A longer write lag would outlast a lease.
const LAG_MS_MAX: u32 = 10_000;

/// The options for a server's data.
#[derive(Args, Debug, Default, Serialize, Deserialize)]
#[group(id = "storage_options")]
pub struct StorageOptions {
    /// Keep its data in a directory of this node. The default is a replicated volume, if the cluster
    /// has three copies in three zones.
    #[arg(long, conflicts_with_all = ["replicated", "write_lag", "snapshots"])]
    pub local: bool,
    /// Keep its data in a volume of the store, even with fewer copies or zones.
    #[arg(long)]
    pub replicated: bool,
    /// With a replicated volume: let fsync return before the data is replicated. If its node is
    /// lost, up to this many milliseconds of writes are lost. The default is 1000, and 0 turns it
    /// off.
    #[arg(long, value_name = "MS", num_args = 0..=1, default_missing_value = "1000", value_parser = command_syntax::number(0..=LAG_MS_MAX))]
    write_lag: Option<u32>,
    /// With a replicated volume: the snapshot interval, or `never`. The last 7 snapshots are kept.
    /// The default is 1d.
    #[arg(long, value_name = "DURATION", value_parser = crate::options::seconds_or_never)]
    snapshots: Option<u32>,
    /// With a replicated volume: run it only on this node. Repeat it, or add --in-zone, to allow more
    /// nodes.
    #[arg(long = "on-node", value_name = "NODE", conflicts_with_all = ["local", "anywhere"])]
    #[serde(default)]
    on_nodes: Vec<String>,
    /// With a replicated volume: run it only on the nodes of this zone. Can be repeated.
    #[arg(long = "in-zone", value_name = "ZONE", conflicts_with_all = ["local", "anywhere"])]
    #[serde(default)]
    in_zones: Vec<String>,
    /// Let every node run it again, after --on-node or --in-zone.
    #[arg(long)]
    #[serde(default)]
    anywhere: bool,
}

/// The kind of storage that an installation needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    /// A directory of this node.
    Local,
    /// A replicated volume.
    Replicated,
    /// A replicated volume, if the cluster is suitable.
    Any,
}

impl StorageOptions {
    fn places(&self) -> Places {
        Places {
            on_nodes: self.on_nodes.clone(),
            in_zones: self.in_zones.clone(),
        }
    }

    /// The storage that the options and the `previous` version require.
    ///
    /// # Errors
    /// The options contradict the previous version.
    pub fn required_storage(&self, previous: Option<&Server>) -> Result<Storage, String> {
        let wants_volume = self.replicated
            || self.write_lag.is_some()
            || self.snapshots.is_some()
            || !self.places().is_anywhere();
        let Some(Server {
            name,
            volume,
            state,
            ..
        }) = previous
        else {
            return Ok(match (self.local, wants_volume) {
                (true, _) => Storage::Local,
                (_, true) => Storage::Replicated,
                _ => Storage::Any,
            });
        };
        match volume {
            None if wants_volume => Err(format!(
                "the data of {name} is on this node only; `trousseau app volume replicate {name}` moves it to a replicated volume"
            )),
            Some(_) if self.local && *state != State::Stopped => Err(format!(
                "--local: {name} has a replicated volume; uninstall it first, and it starts with no data"
            )),
            Some(_) if !self.local => Ok(Storage::Replicated),
            _ => Ok(Storage::Local),
        }
    }

    /// Gives `server` a replicated volume with these options.
    ///
    /// # Errors
    /// The volume would be too large, or smaller than in the `previous` version.
    pub fn apply(&self, server: &mut Server, previous: Option<&Server>) -> Result<(), String> {
        let current_mb = previous
            .filter(|one| one.volume.is_some())
            .map_or(0, |one| one.disk_mb);
        check_size(current_mb, server.disk_mb)?;
        let volume = server.volume.get_or_insert_default();
        if volume.deployment == 0 {
            volume.snapshot_interval_ms = SNAPSHOT_INTERVAL_MS;
        }
        volume.lag_ms = self
            .write_lag
            .map(|ms| ms.min(LAG_MS_MAX))
            .or(volume.lag_ms)
            .filter(|ms| *ms > 0);
        volume.snapshot_interval_ms = self
            .snapshots
            .map_or(volume.snapshot_interval_ms, |s| u64::from(s) * 1_000);
        volume.restore_from = None;
        if self.anywhere || !self.places().is_anywhere() {
            server.places = self.places();
        }
        Ok(())
    }
}

impl Server {
    /// The next revision, with a replicated volume of this size.
    ///
    /// # Errors
    /// It has no such volume, or the size is too large or too small.
    pub fn grown(mut self, disk_mb: u32) -> Result<Self, String> {
        if self.volume.is_none() {
            return Err(format!(
                "{} has no replicated volume; install it again with a larger --disk",
                self.name
            ));
        }
        check_size(self.disk_mb, disk_mb)?;
        self.disk_mb = disk_mb;
        Ok(self.revised())
    }
}

fn check_size(current_mb: u32, new_mb: u32) -> Result<(), String> {
    match (current_mb..=VOLUME_MB_MAX).contains(&new_mb) {
        true => Ok(()),
        false => Err(format!(
            "--disk: a volume cannot shrink, and this one can have {} to {}",
            protocol::units::format_mebibytes(current_mb),
            protocol::units::format_mebibytes(VOLUME_MB_MAX)
        )),
    }
}
