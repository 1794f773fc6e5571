//! Groups uploads by common prefix when the shard's leader may run an older release, which only
//! returns flat upload listings.

use crate::error::refused;
use crate::serving::service::Service;
use metadata_state::{UploadPage, common_prefix};
use protocol::metadata::{
    AfterUpload, Answer, Call, KEY_BYTES_MAX, Operation, PAGE_MAX, Reply, STORAGE_CLASS, Upload,
    UploadEntry, stored_header,
};
use protocol::release;

/// The character that sorts after all others.
const MAX_CHAR: &str = "\u{10FFFF}";

impl Service {
    /// Whether this node must carry out the operation itself, because the leader may not support
    /// it.
    pub(crate) fn needs_local_fallback(&self, operation: &Operation) -> bool {
        matches!(operation, Operation::ListUploadEntries { .. })
            && !self.proposer.all_support(release::V0_2)
    }

    /// Carries out [`Operation::ListUploadEntries`] by paging through plain upload listings.
    pub(crate) async fn list_upload_entries(&self, scope: &str, call: Call) -> Answer {
        let revision = call.revision;
        let Operation::ListUploadEntries {
            bucket,
            prefix,
            delimiter,
            after,
            limit,
        } = call.operation
        else {
            return self.answer_with(Err(refused("not a listing of uploads")));
        };
        let group = self.proposer.shard(bucket);
        let mut page = UploadPage::new(limit);
        let mut after = after.map(cursor);
        loop {
            let operation = Operation::ListUploads {
                bucket,
                prefix: prefix.clone(),
                after: after.take(),
                limit: PAGE_MAX,
            };
            let list = Call {
                revision,
                operation,
            };
            let answer = self.call_leader(scope, group, &list, None).await;
            let (uploads, more) = match answer.result {
                Ok(Reply::Uploads { uploads, more }) => (uploads, more),
                _ => return answer,
            };
            let full = uploads
                .into_iter()
                .map(|upload| entry(upload, &prefix, &delimiter))
                .any(|entry| page.add(entry).is_break());
            // After a common prefix, the next list begins after all keys with this prefix.
            after = page.entries.last().map(|last| cursor(last.after()));
            if full || !more || after.is_none() {
                let UploadPage { entries, more, .. } = page;
                let more = more && limit > 0;
                return self.answer_with(Ok(Reply::UploadEntries { entries, more }));
            }
        }
    }
}

fn entry(upload: Upload, prefix: &str, delimiter: &str) -> UploadEntry {
    match common_prefix(&upload.key, prefix, delimiter) {
        Some(common) => UploadEntry::Prefix(common.into()),
        None => UploadEntry::Upload {
            key: upload.key,
            upload: upload.upload,
            initiated_ms: upload.initiated_ms,
            checksum: upload.checksum,
            storage_class: stored_header(&upload.headers, STORAGE_CLASS).map(str::to_owned),
        },
    }
}

/// The key and the upload after which the next list begins.
fn cursor(after: AfterUpload) -> (String, String) {
    match after {
        AfterUpload::Upload(key, upload) => (key, upload),
        AfterUpload::Key(key) => (key, String::new()),
        AfterUpload::Prefix(prefix) => {
            // Longer than any key, so that it sorts after all keys with this prefix.
            let last = MAX_CHAR.repeat(KEY_BYTES_MAX / MAX_CHAR.len());
            (prefix + &last, String::new())
        }
    }
}
