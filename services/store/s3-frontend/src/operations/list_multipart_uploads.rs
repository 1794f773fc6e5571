//! ListMultipartUploads: lists the unfinished uploads of a bucket, by key and then by time.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListMultipartUploads.html>

use super::{algorithm_of, owner_in};
use crate::request::Request;
use object_http::answer::{self, Answer};
use object_http::metadata::unexpected;
use protocol::metadata::{AfterUpload, Operation, PAGE_MAX, Reply, UploadEntry};
use s3_wire::error::S3Error;
use s3_wire::query::Query;
use s3_wire::xml::{EncodingType, ListMultipartUploadsResult, ListedUpload, Owner};

/// Memory for a page of a thousand entries and its XML document.
const KIB: u32 = 2 * 1024;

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
pub(super) async fn list_uploads(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    let input = ListInput::from_query(request.parameters.query)?;
    let _share = request.worker.budget.take(KIB).await?;
    let (lines, is_truncated) = input.ask(request).await?;

    let next = lines.last().filter(|_| is_truncated).map(markers);
    let owner = owner_in(&request.admission);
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
        uploads: lines
            .iter()
            .filter_map(|line| upload(line, owner))
            .collect(),
        common_prefixes: lines.iter().filter_map(prefix).collect(),
    };
    Ok(answer::xml(result.to_xml()))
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

    /// The entries of the answer, and whether there are more.
    async fn ask(&self, request: &Request<'_>) -> Result<(Vec<UploadEntry>, bool), S3Error> {
        let mut lines: Vec<UploadEntry> = Vec::new();
        let mut after = self.begin();
        loop {
            let missing = self.max_uploads as usize - lines.len();
            let operation = Operation::ListUploadEntries {
                bucket: request.admission.bucket()?.id,
                prefix: self.prefix.unwrap_or_default().to_owned(),
                delimiter: self.delimiter.unwrap_or_default().to_owned(),
                after: after.take(),
                limit: u32::try_from(missing).unwrap_or(PAGE_MAX),
            };
            let (entries, more) = match request.admission.read(operation).await? {
                Reply::UploadEntries { entries, more } => (entries, more),
                other => return Err(unexpected(&other)),
            };
            after = entries.last().map(UploadEntry::after);
            lines.extend(entries);
            // A page can be shorter than requested, because it must fit in a message.
            if !more || after.is_none() || lines.len() >= self.max_uploads as usize {
                return Ok((lines, more));
            }
        }
    }

    fn begin(&self) -> Option<AfterUpload> {
        let key = self.key_marker;
        match (key, self.upload_id_marker) {
            ("", _) => None,
            // A marker that is a common prefix was an entry of an earlier page and covers all keys
            // under it.
            (_, "") if self.is_common_prefix(key) => Some(AfterUpload::Prefix(key.into())),
            (_, "") => Some(AfterUpload::Key(key.into())),
            (_, upload) => Some(AfterUpload::Upload(key.into(), upload.into())),
        }
    }

    fn is_common_prefix(&self, key: &str) -> bool {
        let prefix = self.prefix.unwrap_or_default();
        let behind = key.strip_prefix(prefix).zip(self.delimiter);
        behind.is_some_and(|(rest, delimiter)| {
            rest.find(delimiter).map(|at| at + delimiter.len()) == Some(rest.len())
        })
    }
}

/// The markers at which the next page begins.
fn markers(line: &UploadEntry) -> (&str, &str) {
    match line {
        UploadEntry::Upload { key, upload, .. } => (key, upload),
        UploadEntry::Prefix(prefix) => (prefix, ""),
    }
}

fn prefix(line: &UploadEntry) -> Option<&str> {
    match line {
        UploadEntry::Prefix(prefix) => Some(prefix),
        UploadEntry::Upload { .. } => None,
    }
}

fn upload<'a>(line: &'a UploadEntry, owner: Owner<'a>) -> Option<ListedUpload<'a>> {
    match line {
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
            initiator: owner,
            initiated_ms: *initiated_ms,
            storage_class: storage_class.as_deref(),
            checksum: checksum.as_ref().and_then(algorithm_of),
        }),
    }
}
