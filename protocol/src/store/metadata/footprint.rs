//! What counts towards the quota of a user.

use serde::{Deserialize, Serialize};

/// A quota allows one object for each this many bytes, so that empty objects are not free.
const QUOTA_BYTES_PER_OBJECT: u64 = 4_000;
/// The number of objects that even the smallest quota allows.
const QUOTA_OBJECTS_MIN: u64 = 1_000;

/// Everything that buckets store: objects, older versions, delete markers, unfinished uploads with
/// their parts, and the objects that snapshots keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Footprint {
    /// Their total size.
    pub bytes: u64,
    /// Their number.
    pub objects: u64,
}

impl Footprint {
    /// The largest footprint that a quota of this many bytes allows.
    pub fn limit_of(quota_bytes: u64) -> Self {
        Self {
            bytes: quota_bytes,
            objects: (quota_bytes / QUOTA_BYTES_PER_OBJECT).max(QUOTA_OBJECTS_MIN),
        }
    }

    /// The saturating sum.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            objects: self.objects.saturating_add(other.objects),
        }
    }

    /// The saturating difference.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(other.bytes),
            objects: self.objects.saturating_sub(other.objects),
        }
    }
}
