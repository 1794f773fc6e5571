//! importer: reads from the store that buckets are being imported from, so that clients can switch
//! to this store before the objects are copied.
//!
//! Given: `door`, `bus`. Serves: [`ReadThrough`]. Calls: metadata, the block-store, and the
//! addresses that `trousseau import --read-through` has added to its manifest. It runs only on the
//! node where that command was run, and only until the import ends. It opens no socket and stores
//! nothing.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod downloads;

use bucket_import::{BucketImport, Node, Progress, Record};
use downloads::Downloads;
use protocol::block::Blocks;
use protocol::block::scope::OBJECT_BLOCKS;
use protocol::bus::Accept;
use protocol::import::{ReadThrough, SourceAnswer, SourceCall, SourceRequest, USER_AGENT};
use protocol::metadata::scope::IMPORT;
use protocol::metadata::{BucketId, Metadata};
use runtime::{Bus, Error, Given, Link, Serve};
use s3_client::streaming::{Options, Store};
use s3_client::{Failure, Result, with_context};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The service's manifest, without the addresses that it may reach.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The maximum number of concurrent lookups and reads. Together with [`COPIES_MAX`] and the paused
/// downloads, they stay within the bus's connection limit.
const READS_MAX: usize = 20;
/// The maximum number of concurrent copies.
const COPIES_MAX: usize = 4;
/// The maximum number of access keys for which connections are kept open.
const STORES_MAX: usize = 2;
/// A request fails when the old store sends nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a call waits for its turn. After that, its caller has given up.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a call checks whether another call has finished copying the same key.
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The manifest that lets the service reach these `HOST:PORT` addresses.
pub fn manifest_for(addresses: &[String]) -> String {
    let why = "The operator has named these stores with `trousseau bucket import --read-through`.";
    format!("{MANIFEST}\n[[dials]]\nkind = \"host\"\nto = {addresses:?}\nwhy = {why:?}\n")
}

/// Takes the descriptors and answers calls until the supervisor stops the process.
///
/// # Errors
/// A grant of the manifest is missing, or the supervisor has exited.
pub fn run(mut given: Given) -> std::result::Result<(), Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let authorities = given.setting("authorities")?;
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let importer = Importer {
            metadata: Link::in_scope(bus.clone(), "metadata", IMPORT),
            blocks: Link::in_scope(bus.clone(), "block-store", OBJECT_BLOCKS),
            bus,
            authorities,
            stores: RefCell::default(),
            reads: Semaphore::new(READS_MAX),
            copies: Semaphore::new(COPIES_MAX),
            copying: RefCell::default(),
            downloads: Downloads::default(),
        };
        supervisor.ready("")?;
        runtime::serve::<ReadThrough, _>(door, supervisor, Rc::new(importer)).await
    })
}

struct Importer {
    metadata: Link<Metadata>,
    blocks: Link<Blocks>,
    bus: Bus,
    authorities: String,
    /// The S3 clients for the most recent access keys, each with the CA certificates it trusts.
    stores: RefCell<Vec<(Rc<Store>, String)>>,
    reads: Semaphore,
    copies: Semaphore,
    /// The keys and prefixes that are being copied.
    copying: RefCell<BTreeSet<(BucketId, String)>>,
    downloads: Downloads,
}

impl Serve<ReadThrough> for Importer {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        (): &(),
        call: SourceCall,
        _: Vec<OwnedFd>,
    ) -> (std::result::Result<SourceAnswer, String>, Vec<OwnedFd>) {
        let answer = Box::pin(self.serve(call)).await;
        if let Err(why) = &answer {
            runtime::warn!("{why}");
        }
        (answer.map_err(String::from), Vec::new())
    }
}

impl Importer {
    async fn serve(&self, SourceCall { bucket, request }: SourceCall) -> Result<SourceAnswer> {
        let turn = async {
            match &request {
                SourceRequest::Copy(name) | SourceRequest::CopyPrefix(name) => (
                    Some(self.claim(bucket, name).await),
                    self.copies.acquire().await,
                ),
                _ => (None, self.reads.acquire().await),
            }
        };
        let _turn = timeout(QUEUE_TIMEOUT, turn)
            .await
            .map_err(|_| Failure("too many requests wait for the old store".into()))?;
        if let SourceRequest::Read { key, etag, range } = &request
            && let Some(bytes) = self.downloads.resume((bucket, key, etag), range).await
        {
            return bytes.map(SourceAnswer::Bytes);
        }
        let metadata = self
            .metadata
            .client()
            .await
            .map_err(with_context("metadata"))?;
        let blocks = self
            .blocks
            .client()
            .await
            .map_err(with_context("block-store"))?;
        let node = Node::from_clients(metadata, blocks);
        let record = Record::load(&node, bucket)
            .await?
            .filter(|record| record.node.is_some());
        let record = record.ok_or_else(|| Failure("the bucket does not read through".into()))?;
        let progress = Progress::new(1, None);
        let old = BucketImport::open(&node, &record, self.store(&record)?, &progress).await?;
        let answer = self.ask(&old, &record, bucket, request).await;
        answer.map_err(with_context(&record.bucket))
    }

    async fn ask(
        &self,
        old: &BucketImport<'_>,
        record: &Record,
        bucket: BucketId,
        request: SourceRequest,
    ) -> Result<SourceAnswer> {
        Ok(match request {
            SourceRequest::Find(key) => match old.find(&key).await? {
                // No pass finds this object, so it would be lost when the import ends.
                Some(_) if old.hiding_parent(&key).await?.is_some() => {
                    let _turn = (self.claim(bucket, &key).await, self.copies.acquire().await);
                    old.copy_key(&key).await.map(|()| SourceAnswer::Local)?
                }
                Some(object) => SourceAnswer::Object(object.into()),
                None => SourceAnswer::Local,
            },
            SourceRequest::Copy(key) => old.copy_key(&key).await.map(|()| SourceAnswer::Local)?,
            SourceRequest::CopyPrefix(prefix) => {
                match record.is_copied || old.copy_prefix(&prefix).await? {
                    true => SourceAnswer::Local,
                    false => {
                        return Err(Failure(
                            "some versions cannot be copied; `trousseau bucket import` lists them"
                                .into(),
                        ));
                    }
                }
            }
            SourceRequest::Read { key, etag, range } => SourceAnswer::Bytes(
                self.downloads
                    .start(&old.source, (bucket, &key, &etag), &range)
                    .await?,
            ),
            SourceRequest::List {
                prefix,
                delimiter,
                after,
                limit,
            } => {
                let (entries, next) = old.list((&prefix, &delimiter), after, limit).await?;
                SourceAnswer::Page { entries, next }
            }
        })
    }

    /// Waits until no other call copies the same key, so that retries do not download it twice.
    async fn claim(&self, bucket: BucketId, name: &str) -> Claim<'_> {
        while !self.copying.borrow_mut().insert((bucket, name.into())) {
            tokio::time::sleep(COPY_POLL_INTERVAL).await;
        }
        Claim(self, (bucket, name.into()))
    }

    fn store(&self, record: &Record) -> Result<Rc<Store>> {
        let (account, mut stores) = (record.account(), self.stores.borrow_mut());
        let is_same = |(store, trusted): &&(Rc<Store>, String)| {
            *store.account() == account && *trusted == record.authorities
        };
        if let Some((store, _)) = stores.iter().find(is_same) {
            return Ok(store.clone());
        }
        let options = Options {
            bus: Some(self.bus.clone()),
            authorities: format!("{}\n{}", self.authorities, record.authorities),
            agent: USER_AGENT,
            stall_timeout: STALL_TIMEOUT,
            retry_timeout: Duration::ZERO,
        };
        let store = Rc::new(Store::new(account, options)?);
        stores.insert(0, (store.clone(), record.authorities.clone()));
        stores.truncate(STORES_MAX);
        Ok(store)
    }
}

/// An entry of [`Importer::copying`].
struct Claim<'a>(&'a Importer, (BucketId, String));

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.copying.borrow_mut().remove(&self.1);
    }
}
