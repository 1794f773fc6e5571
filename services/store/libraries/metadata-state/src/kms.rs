//! The list of SSE-KMS keys. Their secrets are derived from the master keys and are not stored.
//!
//! The row is first written when all members run release 0.2 or later, so its existence also proves
//! that the cluster has been upgraded.

use super::Outcome;
use super::changes::{self, Changes};
use super::registry;
use super::rows;
use super::store::Rows;
use crate::Error;
use protocol::metadata::{KMS_KEYS_MAX, KmsKey, MetadataError, Reply};

pub(super) fn keys<R: Rows>(rows: &R) -> Result<Vec<KmsKey>, Error> {
    let keys = changes::get(rows, &rows::kms_keys(), "KMS keys")?;
    Ok(keys.unwrap_or_else(|| vec![KmsKey::default_key()]))
}

/// Whether the row exists.
///
/// # Errors
/// The row store failed.
pub fn has_kms_keys<R: Rows>(rows: &R) -> Result<bool, Error> {
    Ok(rows.get(&rows::kms_keys())?.is_some())
}

pub(super) fn put<R: Rows>(changes: &mut Changes<'_, R>, key: &KmsKey) -> Result<Outcome, Error> {
    let key = KmsKey {
        created_ms: changes.at_ms,
        rotated_ms: changes.at_ms,
        ..key.clone()
    };
    put_with_dates(changes, &key)
}

pub(super) fn put_with_dates<R: Rows>(
    changes: &mut Changes<'_, R>,
    key: &KmsKey,
) -> Result<Outcome, Error> {
    let refused = |why: &str| Ok(Err(MetadataError::Refused(why.into())));
    let mut keys = keys(changes.rows)?;
    if let Some(known) = keys.iter_mut().find(|known| known.id == key.id) {
        match key.version.checked_sub(known.version) {
            Some(0) => {} // Unchanged, but the row may not exist yet.
            Some(1) => {
                known.version = key.version;
                known.rotated_ms = key.rotated_ms;
            }
            _ => return refused("the key was rotated concurrently"),
        }
    } else if keys.iter().any(|known| known.name == key.name) {
        return refused("a KMS key with this name already exists");
    } else if keys.len() >= KMS_KEYS_MAX {
        return refused("the limit of 100 KMS keys is reached");
    } else {
        keys.push(KmsKey {
            version: 1,
            ..key.clone()
        });
    }
    changes.put(rows::kms_keys(), &keys)?;
    // Invalidates cached registries, so every node knows the key before the response.
    registry::raise_revision(changes)?;
    Ok(Ok(Reply::KmsKeys(keys)))
}
