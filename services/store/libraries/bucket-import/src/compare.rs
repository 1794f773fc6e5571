//! Compares a bucket with the old one. It reads both over S3, so it sees what clients will see.

use crate::copy::CopyError;
use crate::listing::Version;
use crate::source::Description;
use crate::walk::Pair;
use crate::{BucketImport, Download, Failure, Progress, Result, Source, with_context};
use futures_util::TryStreamExt;
use futures_util::future::try_join;
use protocol::import::Origin;
use s3_wire::headers::metadata_value;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

/// The comparison of one bucket.
pub(crate) struct Comparison<'a> {
    pub(crate) old: &'a BucketImport<'a>,
    /// The new bucket.
    pub(crate) local: Source,
    /// Whether to compare the contents of all objects too.
    pub(crate) reads_content: bool,
    /// Whether to recopy keys that differ. A normal pass misses changes to tags and locks, because
    /// listings do not show them.
    pub(crate) repairs: bool,
    /// Whether the old bucket may have objects that neither its listing nor the operator names.
    pub(crate) may_miss_keys: bool,
}

impl Comparison<'_> {
    /// Reports each difference as a problem. Returns whether there was none.
    pub(crate) async fn run(&self) -> Result<bool> {
        let (progress, is_equal) = (self.old.progress, Cell::new(true));
        let hiding_parents = RefCell::new(BTreeSet::new());
        let check = async |mut pair: Pair| {
            if self.may_miss_keys {
                self.old.warn_of_hidden(&pair);
            }
            if pair.old.is_empty()
                && self.old.may_be_hidden(&pair.key)
                && self.old.origin(&pair.key).await? != Origin::Client
            {
                pair = self.old.pair(&pair.key).await?;
                if self.may_miss_keys && self.repairs {
                    let parent = self.old.hiding_parent(&pair.key).await?;
                    hiding_parents
                        .borrow_mut()
                        .extend(parent.map(str::to_owned));
                }
            }
            let mut compared = self.key(&pair).await;
            if compared.is_err() {
                if self.repairs
                    && let Err(CopyError::Fatal(failure)) =
                        self.old.copy(&pair.key, None, true).await
                {
                    return Err(failure);
                }
                // A client may have changed the key since it was listed.
                pair = self.old.pair(&pair.key).await?;
                compared = self.key(&pair).await;
            }
            match compared {
                Ok(versions) => progress.count(|report| report.compared += versions),
                Err(why) => {
                    is_equal.set(false);
                    progress.problem(&self.local.bucket, format!("{:?}: {why}", pair.key));
                }
            }
            Ok(())
        };
        let pairs = self.old.pairs("");
        pairs
            .try_for_each_concurrent(progress.parallel, check)
            .await?;
        for parent in hiding_parents.take() {
            is_equal.set(false);
            let text = format!(
                "MinIO has objects below {parent:?} that it does not list. Some were copied, but there may be more: name them all with --keys"
            );
            progress.problem(&self.local.bucket, text);
        }
        Ok(is_equal.get())
    }

    /// Compares one key. Returns the number of matching versions, or the first difference.
    async fn key(&self, pair: &Pair) -> Result<u64> {
        if self.old.origin(&pair.key).await? == Origin::Client && !pair.matches() {
            let is_new = !self.repairs && !pair.old.is_empty();
            self.old
                .progress
                .count(|report| report.kept += u64::from(is_new));
            return Ok(0);
        }
        match (pair.matches(), pair.old.is_empty(), pair.local.is_empty()) {
            (true, ..) => {}
            (_, true, _) => return Err(Failure("the old store no longer has it".into())),
            (.., true) => return Err(Failure("it is missing here".into())),
            _ => return Err(Failure("its size, ETag, date or versions differ".into())),
        }
        let _transfer = self.old.progress.transfer().await;
        for (old, local) in pair.old.iter().zip(&pair.local) {
            if let Err(difference) = self.version(&pair.key, old, local).await {
                // A client may have changed the version's tags or lock here.
                let is_changed_by_client = self.old.origin(&pair.key).await? == Origin::Client;
                return if is_changed_by_client {
                    Ok(0)
                } else {
                    Err(difference)
                };
            }
        }
        Ok(pair.old.len() as u64)
    }

    async fn version(&self, key: &str, old: &Version, local: &Version) -> Result<()> {
        if old.object.is_none() {
            return Ok(());
        }
        let source = &self.old.source;
        let theirs = source
            .describe(key, old)
            .await
            .map_err(with_context("the old store"))?;
        let ours = self
            .local
            .describe(key, local)
            .await
            .map_err(with_context("this store"))?;
        if shown_headers(&theirs) != shown_headers(&ours) {
            return Err(Failure("its metadata differs".into()));
        }
        if theirs.attributes != ours.attributes {
            return Err(Failure("its tags, retention or legal hold differ".into()));
        }
        if self.reads_content {
            let theirs = digest(source, key, old, Some(self.old.progress));
            let (theirs, ours) = try_join(theirs, digest(&self.local, key, local, None)).await?;
            if theirs != ours {
                return Err(Failure("its content differs".into()));
            }
        }
        Ok(())
    }
}

/// The headers as this store would return them, with non-ASCII metadata encoded.
fn shown_headers(description: &Description) -> Vec<(&str, String)> {
    let headers = description.headers.iter();
    headers
        .map(|(name, value)| (name.as_str(), metadata_value(value).into_owned()))
        .collect()
}

async fn digest(
    source: &Source,
    key: &str,
    version: &Version,
    progress: Option<&Progress>,
) -> Result<blake3::Hash> {
    let (size, etag) = version.object.clone().unwrap_or_default();
    let mut download = Download::new(source, key, version.name.as_deref(), &etag, 0..size);
    let mut hasher = blake3::Hasher::new();
    loop {
        let bytes = download.read(size).await?;
        if bytes.is_empty() {
            return Ok(hasher.finalize());
        }
        hasher.update(&bytes);
        if let Some(progress) = progress {
            progress.received(bytes.len()).await;
        }
    }
}
