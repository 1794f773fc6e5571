//! Bucket aliases. Each name belongs to only one bucket, either as its own name or as an alias. The
//! bucket's row lists its aliases, and the row of each alias contains the bucket's name.

use super::Outcome;
use super::changes::{self, Changes};
use super::registry::{find_bucket, finish_change};
use super::rows;
use super::store::Rows;
use crate::Error;
use protocol::metadata::{ALIASES_MAX, Bucket, MetadataError, Reply};

/// Finds the bucket with this alias.
pub(super) fn find<R: Rows>(rows: &R, alias: &str) -> Result<Option<Bucket>, Error> {
    let Some(name) = changes::get::<R, String>(rows, &rows::alias(alias), "alias")? else {
        return Ok(None);
    };
    let bucket = changes::get(rows, &rows::bucket_name(&name), "bucket")?;
    Ok(Some(
        bucket.ok_or(Error::Damaged("alias of a missing bucket"))?,
    ))
}

pub(super) fn add<R: Rows>(
    changes: &mut Changes<'_, R>,
    name: &str,
    alias: &str,
) -> Result<Outcome, Error> {
    let Some(mut bucket) = find_bucket(changes.rows, name)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    if let Some(other) = find_bucket(changes.rows, alias)? {
        let repeated = bucket.id == other.id && other.aliases.iter().any(|one| one == alias);
        return Ok(match repeated {
            true => Ok(Reply::Done),
            false => Err(MetadataError::BucketExists { owner: other.owner }),
        });
    }
    if bucket.aliases.len() >= ALIASES_MAX {
        return Ok(Err(MetadataError::TooManyAliases));
    }
    bucket.aliases.push(alias.to_owned());
    changes.put(rows::alias(alias), &bucket.name)?;
    changes.put(rows::bucket_name(&bucket.name), &bucket)?;
    finish_change(changes)
}

pub(super) fn remove<R: Rows>(
    changes: &mut Changes<'_, R>,
    name: &str,
    alias: &str,
) -> Result<Outcome, Error> {
    let Some(mut bucket) = find_bucket(changes.rows, name)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    let Some(at) = bucket.aliases.iter().position(|one| one == alias) else {
        return Ok(Err(MetadataError::NoSuchAlias));
    };
    bucket.aliases.remove(at);
    changes.delete(rows::alias(alias));
    changes.put(rows::bucket_name(&bucket.name), &bucket)?;
    finish_change(changes)
}

/// Removes the aliases of a bucket that is being deleted.
pub(super) fn remove_all<R: Rows>(changes: &mut Changes<'_, R>, bucket: &Bucket) {
    for alias in &bucket.aliases {
        changes.delete(rows::alias(alias));
    }
}
