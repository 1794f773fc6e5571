//! ListBuckets: lists the buckets that the caller has access to.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListBuckets.html>

use super::owners::owner;
use crate::request::Request;
use object_http::response::{self, Response};
use protocol::metadata::request::ListBuckets;
use protocol::metadata::{Bucket, PAGE_MAX};
use s3_wire::error::S3Error;
use s3_wire::xml::{BucketEntry, ListBucketsResult};

/// The maximum number of buckets per response (S3: 10,000).
const BUCKETS_MAX: u32 = 10_000;

/// Handles a ListBuckets request. Paginates only if the request has `max-buckets`, as with AWS.
pub(super) async fn list_buckets(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let query = request.parameters.query;
    let limit = query
        .number("max-buckets", BUCKETS_MAX, BUCKETS_MAX)?
        .max(1) as usize;
    let prefix = query.get("prefix").filter(|prefix| !prefix.is_empty());
    let mut after = query.get("continuation-token").map(str::to_owned);
    let region = query.get("bucket-region");
    let mut found: Vec<Bucket> = Vec::new();
    let mut more = true;
    while more && found.len() <= limit {
        let access_key = request.admission.listing_key();
        let operation = ListBuckets {
            access_key,
            after: after.clone(),
            limit: PAGE_MAX,
        };
        let page = request.admission.read(operation).await?;
        after = page.buckets.last().map(|(bucket, _)| bucket.name.clone());
        more = page.more && after.is_some();
        let wanted = |bucket: &Bucket| {
            prefix.is_none_or(|prefix| bucket.name.starts_with(prefix))
                && region.is_none_or(|region| request.worker.accepts_region(region))
        };
        let buckets = page.buckets.into_iter().map(|(bucket, _)| bucket);
        found.extend(buckets.filter(wanted));
    }
    let is_truncated = found.len() > limit;
    found.truncate(limit);
    let paged = query.has("max-buckets");
    let result = ListBucketsResult {
        owner: owner(request.admission.caller_id()),
        buckets: found
            .iter()
            .map(|bucket| BucketEntry {
                name: &bucket.name,
                created_ms: bucket.created_ms,
                region: paged.then_some(request.worker.region.as_str()),
            })
            .collect(),
        // The token is simply the last bucket name. Bucket names need no encoding, and the caller
        // sees this one anyway.
        continuation_token: found
            .last()
            .filter(|_| is_truncated)
            .map(|last| last.name.as_str()),
        prefix,
    };
    Ok(response::xml(result.to_xml()))
}
