//! The physical disks of a node: their health and, on an appliance, their contents. Only the jobs
//! of `disks` have access to them.

use serde::{Deserialize, Serialize};

/// The maximum number of drives in an answer.
pub const DRIVES_MAX: usize = 48;
/// Where an appliance mounts its disk for backups.
pub const BACKUP_MOUNT_POINT: &str = "/disks/backup";
/// The answer to [`DriveCall::Add`] on a host.
pub const APPLIANCE_ONLY: &str =
    "only an appliance formats drives; on a host, mount the disk and add its directory";

/// A call about drives. The answer to each is [`Drives`], at once; the work continues afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DriveCall {
    /// The last readings. No side effect.
    List,
    /// Looks for new drives, and starts to read all that are awake.
    Refresh,
    /// On an appliance: starts to make a drive an extra disk of the node.
    Add {
        /// Its [`Drive::name`].
        name: String,
        /// Erases the drive, if it has this [`DriveContents::fingerprint`]. Without one, it must be
        /// a former disk of this node.
        erase: Option<String>,
        /// Makes it a disk for backups instead. Needs `erase`.
        is_for_backups: bool,
    },
}

/// The drives that the node uses. An appliance also lists unused ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drives {
    /// Whether the node is an appliance.
    pub is_appliance: bool,
    /// Sorted by name; at most [`DRIVES_MAX`].
    pub all: Vec<Drive>,
}

/// A physical disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drive {
    /// The name in /dev, which can change at every boot.
    pub name: String,
    /// Its capacity, bus, model and serial number, for people.
    pub description: String,
    /// Its model; may be empty.
    pub model: String,
    /// Its serial number; may be empty.
    pub serial: String,
    /// Its capacity.
    pub bytes: u64,
    /// The node's directories that are on it: the data directory, or the path of an extra disk.
    pub paths: Vec<String>,
    /// Whether one of them is the data directory.
    pub holds_data_directory: bool,
    /// What an unused drive contains, once it has been read.
    pub contents: Option<DriveContents>,
    /// The last reading.
    pub health: Option<Health>,
    /// Whether it had spun down when it was last asked.
    pub is_asleep: bool,
    /// Why there is no current reading.
    pub no_health: Option<String>,
    /// Whether `disks` is waiting for a reading.
    pub is_being_read: bool,
    /// Whether it is being formatted, mounted or unmounted.
    pub is_changing: bool,
    /// Why the last attempt to read, format or mount it has failed.
    pub error: Option<String>,
}

/// The contents of an unused drive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveContents {
    /// One line about its partitions and file systems.
    pub summary: String,
    /// Identifies this drive with these contents.
    pub fingerprint: String,
    /// Whether this node has formatted it as an extra disk.
    pub is_former_disk: bool,
}

/// What a drive reports about itself. A value that it does not report is `None`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Why the drive considers itself failing, as a clause.
    pub failure: Option<String>,
    /// Whether its temperature is above its limit.
    pub is_too_hot: bool,
    /// In degrees Celsius.
    pub temperature_c: Option<u64>,
    /// Bad sectors that it has replaced with spare ones.
    pub reallocated_sectors: Option<u64>,
    /// Sectors that it cannot read at present.
    pub pending_sectors: Option<u64>,
    /// Uncorrectable errors in its lifetime.
    pub media_errors: Option<u64>,
    /// The used part of an SSD's rated endurance; can exceed 100.
    pub wear_percent: Option<u64>,
    /// Its age.
    pub power_on_hours: Option<u64>,
}
