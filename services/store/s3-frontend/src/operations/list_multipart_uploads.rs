//! ListMultipartUploads: lists the unfinished uploads of a bucket, by key and then by time.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListMultipartUploads.html>

use super::algorithm_of;
use super::list_objects::{LISTING_MEMORY_KIB, is_common_prefix};
use super::owners::{UploadOwners, owner};
use crate::request::Request;
use object_http::response::{self, Response};
use protocol::metadata::request::ListUploadEntries;
use protocol::metadata::{AfterUpload, PAGE_MAX, UploadEntry, reply};
use s3_wire::error::S3Error;
use s3_wire::query::Query;
use s3_wire::xml::{EncodingType, ListMultipartUploadsResult, ListedUpload};

/// The parameters of ListMultipartUploads.
struct ListInput<'a> {
    prefix: Option<&'a str>,
    delimiter: Option<&'a str>,
    encoding: EncodingType,
    max_uploads: u32,
    key_marker: &'a str,
    upload_id_marker: &'a str,
}

/// Handles a ListMultipartUploads request.
pub(super) async fn list_uploads(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let input = ListInput::from_query(request.parameters.query)?;
    let _share = request.worker.budget.take(LISTING_MEMORY_KIB).await?;
    let (listing, is_truncated) = input.fetch(request).await?;

    let next = listing.last().filter(|_| is_truncated).map(markers);
    let has_acls = request.admission.access_lists().await?.is_some();
    let ids = listing
        .iter()
        .map(|entry| UploadOwners::of(&request.admission, markers(entry).1, has_acls));
    let ids = Vec::from_iter(ids);
    let result = ListMultipartUploadsResult {
        bucket: request.bucket_name(),
        key_marker: input.key_marker,
        upload_id_marker: input.upload_id_marker,
        next,
        prefix: input.prefix,
        delimiter: input.delimiter,
        encoding: input.encoding,
        max_uploads: input.max_uploads,
        is_truncated,
        uploads: listing
            .iter()
            .zip(&ids)
            .filter_map(|(entry, ids)| upload(entry, ids))
            .collect(),
        common_prefixes: listing.iter().filter_map(prefix).collect(),
    };
    Ok(response::xml(result.to_xml()))
}

impl<'a> ListInput<'a> {
    fn from_query(query: &'a Query<'_>) -> Result<Self, S3Error> {
        let given = |name: &str| query.get(name).filter(|value| !value.is_empty());
        let key_marker = given("key-marker").unwrap_or_default();
        // AWS ignores this marker if there is no key marker.
        let upload_id_marker = given("upload-id-marker").filter(|_| !key_marker.is_empty());
        Ok(Self {
            prefix: given("prefix"),
            delimiter: given("delimiter"),
            encoding: EncodingType::from_query(query)?,
            max_uploads: query.number("max-uploads", PAGE_MAX, PAGE_MAX)?,
            key_marker,
            upload_id_marker: upload_id_marker.unwrap_or_default(),
        })
    }

    /// The entries of the response, and whether there are more.
    async fn fetch(&self, request: &Request<'_>) -> Result<(Vec<UploadEntry>, bool), S3Error> {
        let mut listing: Vec<UploadEntry> = Vec::new();
        let mut after = self.begin();
        loop {
            let missing = self.max_uploads as usize - listing.len();
            let operation = ListUploadEntries {
                bucket: request.admission.bucket()?.id,
                prefix: self.prefix.unwrap_or_default().to_owned(),
                delimiter: self.delimiter.unwrap_or_default().to_owned(),
                after: after.take(),
                limit: u32::try_from(missing).unwrap_or(PAGE_MAX),
            };
            let reply::UploadEntries { entries, more } = request.admission.read(operation).await?;
            after = entries.last().map(UploadEntry::after);
            listing.extend(entries);
            // A page can be shorter than requested, because it must fit in a message.
            if !more || after.is_none() || listing.len() >= self.max_uploads as usize {
                return Ok((listing, more));
            }
        }
    }

    fn begin(&self) -> Option<AfterUpload> {
        let (key, prefix) = (self.key_marker, self.prefix.unwrap_or_default());
        match (key, self.upload_id_marker) {
            ("", _) => None,
            // A marker that is a common prefix was an entry of an earlier page and covers all keys
            // under it.
            (_, "") if is_common_prefix(key, prefix, self.delimiter) => {
                Some(AfterUpload::Prefix(key.into()))
            }
            (_, "") => Some(AfterUpload::Key(key.into())),
            (_, upload) => Some(AfterUpload::Upload(key.into(), upload.into())),
        }
    }
}

/// The markers at which the next page begins.
fn markers(entry: &UploadEntry) -> (&str, &str) {
    match entry {
        UploadEntry::Upload { key, upload, .. } => (key, upload),
        UploadEntry::Prefix(prefix) => (prefix, ""),
    }
}

fn prefix(entry: &UploadEntry) -> Option<&str> {
    match entry {
        UploadEntry::Prefix(prefix) => Some(prefix),
        UploadEntry::Upload { .. } => None,
    }
}

fn upload<'a>(entry: &'a UploadEntry, ids: &'a UploadOwners) -> Option<ListedUpload<'a>> {
    match entry {
        UploadEntry::Prefix(_) => None,
        UploadEntry::Upload {
            key,
            upload,
            initiated_ms,
            checksum,
            storage_class,
        } => Some(ListedUpload {
            key,
            upload_id: upload,
            initiator: owner(&ids.initiator),
            owner: owner(&ids.owner),
            initiated_ms: *initiated_ms,
            storage_class: storage_class.as_deref(),
            checksum: checksum.as_ref().and_then(algorithm_of),
        }),
    }
}
