//! ListObjects and ListObjectsV2: list keys in byte order, in pages, and group them by a delimiter.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListObjectsV2.html>

use super::algorithm_of;
use super::owners::{self, owner};
use crate::request::Request;
use object_http::response::{self, Response};
use protocol::metadata::request::ListObjects;
use protocol::metadata::{After, Entries, Entry, PAGE_MAX, reply};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::query::{self, Query};
use s3_wire::xml::{EncodingType, ListObjectsResult, ListObjectsV2Result, ListedObject};

/// Memory for a page of a thousand entries and its XML document.
pub(super) const LISTING_MEMORY_KIB: u32 = 2 * 1024;

/// The parameters that ListObjects, ListObjectsV2 and ListObjectVersions have in common.
pub(super) struct ListInput<'a> {
    pub(super) prefix: &'a str,
    pub(super) delimiter: Option<&'a str>,
    pub(super) encoding: EncodingType,
    pub(super) max_keys: u32,
}

impl<'a> ListInput<'a> {
    pub(super) fn from_query(query: &'a Query<'_>) -> Result<Self, S3Error> {
        Ok(Self {
            prefix: query.get("prefix").unwrap_or_default(),
            delimiter: query
                .get("delimiter")
                .filter(|delimiter| !delimiter.is_empty()),
            encoding: EncodingType::from_query(query)?,
            max_keys: query.number("max-keys", PAGE_MAX, PAGE_MAX)?,
        })
    }

    /// The position after a client-supplied marker. If the marker is a common prefix in this
    /// listing, the position is after all of its keys, because the prefix was an entry of an
    /// earlier page.
    pub(super) fn position_after(&self, key: &str) -> After {
        match is_common_prefix(key, self.prefix, self.delimiter) {
            true => After::Prefix(key.to_owned()),
            false => After::Key(key.to_owned()),
        }
    }

    /// Calls metadata until it has `max_keys` entries or the listing ends. Metadata may return
    /// shorter pages than requested.
    async fn fetch(
        &self,
        request: &Request<'_>,
        mut after: Option<After>,
    ) -> Result<(Vec<Page>, Option<After>), S3Error> {
        let bucket = request.admission.bucket()?.id;
        let mut found = Vec::new();
        loop {
            let fetched: usize = found.iter().map(|page: &Page| page.entries.count()).sum();
            let missing = (self.max_keys as usize).saturating_sub(fetched);
            if missing == 0 {
                // With `max-keys=0` the response is empty but not marked as truncated.
                return Ok((found, after.filter(|_| self.max_keys > 0)));
            }
            let operation = ListObjects {
                bucket,
                prefix: self.prefix.to_owned(),
                delimiter: self.delimiter.unwrap_or_default().to_owned(),
                after: after.clone(),
                limit: missing as u32, // at most PAGE_MAX
            };
            let (reply::Page { entries, next }, classes) =
                request.admission.read(operation).await?;
            found.push(Page { entries, classes });
            if next.is_none() {
                return Ok((found, None));
            }
            after = next;
        }
    }
}

/// Whether `key` is a common prefix in a listing with this prefix and delimiter.
pub(super) fn is_common_prefix(key: &str, prefix: &str, delimiter: Option<&str>) -> bool {
    let rest = key.strip_prefix(prefix).zip(delimiter);
    rest.is_some_and(|(rest, delimiter)| matches!(rest.split_once(delimiter), Some((_, ""))))
}

/// Entries from metadata.
struct Page {
    entries: Entries,
    /// The storage classes by the index of the entry, in order.
    classes: Vec<(u32, String)>,
}

/// The storage class of the entry with this index, from a list sorted by index.
pub(super) fn class_of(classes: &[(u32, String)], index: usize) -> Option<&str> {
    let index = u32::try_from(index).ok()?;
    let found = classes
        .binary_search_by_key(&index, |(entry_index, _)| *entry_index)
        .ok()?;
    classes.get(found).map(|(_, class)| class.as_str())
}

/// Separates the entries into objects and common prefixes.
///
/// # Errors
/// `InternalError` for an invalid entry.
fn split(pages: &[Page]) -> Result<(Vec<ListedObject<'_>>, Vec<&str>), S3Error> {
    // The count comes from a peer, so it must not determine how much memory is allocated.
    let count: usize = pages.iter().map(|page| page.entries.count()).sum();
    let mut objects = Vec::with_capacity(count.min(PAGE_MAX as usize));
    let mut prefixes = Vec::new();
    let entries = pages.iter().flat_map(|page| {
        let entries = page.entries.iter().enumerate();
        entries.map(|(index, entry)| (entry, class_of(&page.classes, index)))
    });
    for (entry, storage_class) in entries {
        let entry = entry.map_err(|error| {
            runtime::error!("metadata: invalid listing entry: {error}");
            S3Error::from(ErrorCode::InternalError)
        })?;
        match entry {
            Entry::Prefix(prefix) => prefixes.push(prefix),
            Entry::Object {
                key,
                size,
                etag,
                modified_ms,
                checksum,
            } => {
                objects.push(ListedObject {
                    key,
                    modified_ms,
                    etag,
                    size,
                    checksum: checksum.as_ref().and_then(algorithm_of),
                    owner: None,
                    storage_class,
                });
            }
        }
    }
    Ok((objects, prefixes))
}

/// Sets the owner of each object. `ids` stores the strings that the owners borrow.
async fn add_owners<'a>(
    request: &'a Request<'_>,
    objects: &mut [ListedObject<'a>],
    ids: &'a mut Vec<String>,
) -> Result<(), S3Error> {
    *ids = owners::of_objects(
        &request.admission,
        objects.iter().map(|one| (one.key, None)),
    )
    .await?;
    let mut ids = ids.iter().map(String::as_str);
    for object in objects {
        object.owner = Some(owner(ids.next().unwrap_or(request.admission.owner_id())));
    }
    Ok(())
}

/// Handles a ListObjects request.
pub(super) async fn list_objects(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let input = ListInput::from_query(request.parameters.query)?;
    let marker = request.parameters.query.get("marker").unwrap_or_default();
    let after = (!marker.is_empty()).then(|| input.position_after(marker));
    let _share = request.worker.budget.take(LISTING_MEMORY_KIB).await?;
    let (entries, next) = input.fetch(request, after).await?;
    let ((mut objects, common_prefixes), mut ids) = (split(&entries)?, Vec::new());
    add_owners(request, &mut objects, &mut ids).await?;
    let next_marker = next
        .as_ref()
        .filter(|_| input.delimiter.is_some())
        .map(|next| match next {
            After::Key(key) => key.as_str(),
            After::Prefix(prefix) => prefix.as_str(),
        });
    let result = ListObjectsResult {
        name: request.bucket_name(),
        prefix: input.prefix,
        marker,
        next_marker,
        max_keys: input.max_keys,
        delimiter: input.delimiter,
        encoding: input.encoding,
        is_truncated: next.is_some(),
        objects,
        common_prefixes,
    };
    Ok(response::xml(result.to_xml()))
}

/// Handles a ListObjectsV2 request.
pub(super) async fn list_objects_v2(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let query = request.parameters.query;
    let input = ListInput::from_query(query)?;
    let start_after = query.get("start-after").filter(|key| !key.is_empty());
    let token = query.get("continuation-token");
    let after = match (token, start_after) {
        (Some(token), _) => Some(read_token(token)?),
        (None, Some(key)) => Some(input.position_after(key)),
        (None, None) => None,
    };
    let _share = request.worker.budget.take(LISTING_MEMORY_KIB).await?;
    let (entries, next) = input.fetch(request, after).await?;
    let ((mut objects, common_prefixes), mut ids) = (split(&entries)?, Vec::new());
    if query.get("fetch-owner") == Some("true") {
        add_owners(request, &mut objects, &mut ids).await?;
    }
    let next_token = next.as_ref().map(write_token);
    let result = ListObjectsV2Result {
        name: request.bucket_name(),
        prefix: input.prefix,
        start_after,
        continuation_token: token,
        next_continuation_token: next_token.as_deref(),
        max_keys: input.max_keys,
        delimiter: input.delimiter,
        encoding: input.encoding,
        is_truncated: next.is_some(),
        objects,
        common_prefixes,
    };
    Ok(response::xml(result.to_xml()))
}

/// Encodes a position in a listing as text that is valid in XML and URLs. It contains only a key
/// that the page shows anyway.
fn write_token(after: &After) -> String {
    match after {
        After::Key(key) => format!("k{}", query::encode(key)),
        After::Prefix(prefix) => format!("p{}", query::encode(prefix)),
    }
}

fn read_token(token: &str) -> Result<After, S3Error> {
    let bad = || {
        let message = "The continuation token provided is incorrect";
        S3Error::argument(message, "continuation-token", token)
    };
    let text = |encoded| query::decode(encoded, false).map(|text| text.into_owned());
    match (token.strip_prefix('k'), token.strip_prefix('p')) {
        (Some(key), _) => text(key).map(After::Key).map_err(|_: S3Error| bad()),
        (_, Some(prefix)) => text(prefix).map(After::Prefix).map_err(|_| bad()),
        (None, None) => Err(bad()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;

    #[test]
    fn continuation_token_round_trips() {
        for key in ["a", "ü/ %+\u{1}", "k", "p/"] {
            for after in [After::Key(key.to_owned()), After::Prefix(key.to_owned())] {
                assert_eq!(read_token(&write_token(&after)).unwrap(), after);
            }
        }
        for bad in ["", "x", "k%zz"] {
            assert_eq!(
                read_token(bad).unwrap_err().code,
                ErrorCode::InvalidArgument
            );
        }
    }

    #[test]
    fn common_prefix_marker_covers_all_its_keys() {
        let check = |raw: &str, marker: &str, expected: After| {
            let query = Query::parse(raw).unwrap();
            assert_eq!(
                ListInput::from_query(&query)
                    .unwrap()
                    .position_after(marker),
                expected
            );
        };
        check("delimiter=/", "a/", After::Prefix("a/".into()));
        check("delimiter=/", "a/b", After::Key("a/b".into()));
        check("delimiter=/", "a/b/", After::Key("a/b/".into()));
        check(
            "delimiter=/&prefix=a/",
            "a/b/",
            After::Prefix("a/b/".into()),
        );
        check("", "a/", After::Key("a/".into()));
        check("delimiter=/&prefix=z", "a/", After::Key("a/".into()));
    }
}
