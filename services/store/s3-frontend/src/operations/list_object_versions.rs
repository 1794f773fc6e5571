//! ListObjectVersions: lists all versions, by key in byte order and then from the newest to the
//! oldest.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListObjectVersions.html>

use super::algorithm_of;
use super::list_objects::{LISTING_MEMORY_KIB, ListInput, class_of};
use super::owners::{self, owner};
use crate::request::Request;
use object_http::response::{self, Response};
use object_http::version_id;
use protocol::metadata::request::ListVersions;
use protocol::metadata::{After, AfterVersion, VersionEntry, reply};
use s3_wire::error::S3Error;
use s3_wire::xml::{ListVersionsResult, ListedVersion, ListedVersionObject, Owner};

/// Handles a ListObjectVersions request.
pub(super) async fn list_object_versions(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let query = request.parameters.query;
    let input = ListInput::from_query(query)?;
    let key_marker = query.get("key-marker").unwrap_or_default();
    let version_marker = query.get("version-id-marker").unwrap_or_default();
    let after = after(&input, key_marker, version_marker)?;
    let _share = request.worker.budget.take(LISTING_MEMORY_KIB).await?;
    let (entries, classes, next) = fetch(request, &input, after).await?;

    // Version ids as text; the entries contain only numbers.
    let names: Vec<String> = entries.iter().map(name).collect();
    let bucket_owner = owner(request.admission.owner_id());
    let (mut versions, mut common_prefixes) = (Vec::with_capacity(entries.len()), Vec::new());
    for (index, (entry, version_id)) in entries.iter().zip(&names).enumerate() {
        match listed_version(entry, version_id, class_of(&classes, index), bucket_owner) {
            Some(version) => versions.push(version),
            None => common_prefixes.extend(match entry {
                VersionEntry::Prefix(prefix) => Some(prefix.as_str()),
                _ => None,
            }),
        }
    }
    let listed = versions
        .iter()
        .map(|one| (one.key, version_id::parse(one.version_id).ok()));
    let ids = owners::of_objects(&request.admission, listed).await?;
    for (version, id) in versions.iter_mut().zip(&ids) {
        version.owner = owner(id);
    }
    let next_version = match &next {
        Some(AfterVersion::Version(_, version)) => Some(version_id::text(*version)),
        _ => None,
    };
    let next = next.as_ref().map(|next| match next {
        AfterVersion::Key(key) | AfterVersion::Version(key, _) | AfterVersion::Prefix(key) => {
            (key.as_str(), next_version.as_deref())
        }
    });
    let result = ListVersionsResult {
        name: request.bucket_name(),
        prefix: input.prefix,
        key_marker,
        version_id_marker: version_marker,
        next,
        max_keys: input.max_keys,
        delimiter: input.delimiter,
        encoding: input.encoding,
        versions,
        common_prefixes,
    };
    Ok(response::xml(result.to_xml()))
}

/// The listing position after the client-supplied markers.
fn after(input: &ListInput<'_>, key: &str, version: &str) -> Result<Option<AfterVersion>, S3Error> {
    match (key, version) {
        ("", "") => Ok(None),
        ("", version) => {
            let message = "A version-id marker cannot be specified without a key marker.";
            Err(S3Error::argument(message, "version-id-marker", version))
        }
        (key, "") => Ok(Some(match input.position_after(key) {
            After::Key(key) => AfterVersion::Key(key),
            After::Prefix(prefix) => AfterVersion::Prefix(prefix),
        })),
        (key, version) => {
            let version = version_id::parse(version)?;
            Ok(Some(AfterVersion::Version(key.to_owned(), version)))
        }
    }
}

/// The entries, their storage classes by index, and the position after them.
type VersionPage = (Vec<VersionEntry>, Vec<(u32, String)>, Option<AfterVersion>);

/// Calls metadata until it has `max_keys` entries or the listing ends. Metadata may return shorter
/// pages than requested.
async fn fetch(
    request: &Request<'_>,
    input: &ListInput<'_>,
    mut after: Option<AfterVersion>,
) -> Result<VersionPage, S3Error> {
    let bucket = request.admission.bucket()?.id;
    let (mut found, mut found_classes) = (Vec::new(), Vec::new());
    loop {
        let missing = (input.max_keys as usize).saturating_sub(found.len());
        if missing == 0 {
            // With `max-keys=0` the response is empty but not marked as truncated.
            return Ok((found, found_classes, after.filter(|_| input.max_keys > 0)));
        }
        let operation = ListVersions {
            bucket,
            prefix: input.prefix.to_owned(),
            delimiter: input.delimiter.unwrap_or_default().to_owned(),
            after: after.clone(),
            limit: missing as u32, // at most PAGE_MAX
        };
        let (reply::Versions { entries, next }, classes) =
            request.admission.read(operation).await?;
        let before = found.len() as u32; // at most PAGE_MAX
        let classes = classes.into_iter();
        found_classes.extend(classes.map(|(index, class)| (before + index, class)));
        found.extend(entries);
        if next.is_none() {
            return Ok((found, found_classes, None));
        }
        after = next;
    }
}

/// The version id of an entry as text.
fn name(entry: &VersionEntry) -> String {
    match entry {
        VersionEntry::Object { version, .. } | VersionEntry::Marker { version, .. } => {
            version_id::text(*version)
        }
        VersionEntry::Prefix(_) => String::new(),
    }
}

/// Converts an entry for the XML document; `None` for a common prefix.
fn listed_version<'a>(
    entry: &'a VersionEntry,
    version_id: &'a str,
    storage_class: Option<&'a str>,
    owner: Owner<'a>,
) -> Option<ListedVersion<'a>> {
    let (key, latest, modified_ms, object) = match entry {
        VersionEntry::Object {
            key,
            latest,
            size,
            etag,
            modified_ms,
            checksum,
            ..
        } => {
            let object = ListedVersionObject {
                etag,
                size: *size,
                checksum: checksum.as_ref().and_then(algorithm_of),
                storage_class,
            };
            (key, latest, modified_ms, Some(object))
        }
        VersionEntry::Marker {
            key,
            latest,
            modified_ms,
            ..
        } => (key, latest, modified_ms, None),
        VersionEntry::Prefix(_) => return None,
    };
    Some(ListedVersion {
        key,
        version_id,
        is_latest: *latest,
        modified_ms: *modified_ms,
        owner,
        object,
    })
}
