//! The steps of `trousseau import` for each bucket. Every step is harmless to repeat, so an
//! interrupted command continues when it runs again.

use crate::compare::Comparison;
use crate::content::abort_uploads;
use crate::plan::{self, Target};
use crate::settings::Settings;
use crate::source::Product;
use crate::{
    BucketImport, Failure, KeyList, Node, Progress, Record, Report, Result, Source, hidden, quota,
    records, slashes, with_context,
};
use futures_util::{StreamExt, stream};
use protocol::Channel;
use protocol::block::HashKey;
use protocol::bucket_settings::SettingKind;
use protocol::import::{ImportStep, USER_AGENT};
use protocol::metadata::request::{
    AddAlias, Authorize, CreateBucket, GetOrigins, Import, KmsKeys, SetBucketSetting,
};
use protocol::metadata::{Bucket, BucketId};
use s3_client::Account;
use s3_client::streaming::{Options, Store};
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::time::Duration;

/// How long the command waits for a store that has stopped responding.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for the first request, where a failure usually means a wrong address.
const FIRST_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for requests to this node, which may be electing a leader.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(15);
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum size of a CA bundle stored in a record. A larger one is usually the system bundle,
/// whose public CAs the service trusts anyway.
const AUTHORITIES_BYTES_MAX: usize = 32 * 1024;

/// What the command does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Copies settings and objects.
    Copy,
    /// Copies settings, and enables read-through on the buckets.
    ReadThrough,
    /// Compares each bucket with the old one.
    Check,
    /// Copies, compares, and ends the import of each bucket that matches the old one.
    Finish,
    /// Ends the import.
    Abort,
}

/// The options of the command.
pub struct Arguments {
    /// The operation to run.
    pub mode: Mode,
    /// The names of the buckets; empty for all.
    pub buckets: Vec<String>,
    /// Imports a bucket even if an earlier import of it has finished.
    pub again: bool,
    /// Imports into a bucket even if it already has objects.
    pub merge: bool,
    /// Whether a comparison reads the bytes of all objects.
    pub reads_content: bool,
    /// Keys to copy even if the old store does not list them.
    pub keys: KeyList,
    /// The number of concurrent transfers.
    pub parallel: usize,
    /// The rate limit for reads from the old store.
    pub bytes_per_s: Option<NonZeroU64>,
}

/// The node on which the command runs, and its terminal.
pub trait Host {
    /// The node's name.
    fn name(&self) -> &str;
    /// The URL and the region of the node's S3 endpoint.
    fn s3(&self) -> (String, String);
    /// The account at the old store, and the store's CA certificates in PEM.
    fn source(&self) -> Result<(Account, String)>;
    /// Lets the node's `importer` reach exactly these addresses. An empty set stops the service.
    fn allow(&self, addresses: &BTreeSet<String>) -> Result<()>;
    /// Called once a second.
    fn show_progress(&self, report: &Report);
}

/// Runs the command. `socket` is connected to the node's `backup` service.
pub fn run(socket: Channel, arguments: &Arguments, host: &dyn Host) -> Result<Report> {
    Node::run(socket, async |node| {
        let progress = Progress::new(arguments.parallel, arguments.bytes_per_s);
        let work = async {
            match arguments.mode {
                Mode::Abort => abort(node, &arguments.buckets, &progress).await,
                _ => import(node, arguments, host, &progress).await,
            }
        };
        let show = async {
            loop {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                host.show_progress(&progress.report.borrow());
            }
        };
        let result = tokio::select! { result = work => result, () = show => Ok(()) };
        host.allow(&addresses(node, host).await?)?;
        result.map(|()| progress.report.take())
    })
}

/// The addresses of the old stores that this node contacts for read-through buckets.
async fn addresses(node: &Node, host: &dyn Host) -> Result<BTreeSet<String>> {
    let records = Record::all(node).await?.into_iter();
    let own = records.filter(|record| record.node.as_deref() == Some(host.name()));
    Ok(own.map(|record| record.account().address()).collect())
}

async fn import(
    node: &Node,
    arguments: &Arguments,
    host: &dyn Host,
    progress: &Progress,
) -> Result<()> {
    let (account, authorities) = host.source()?;
    check_releases(node).await?;
    let connect = |account, agent, retry_timeout| {
        let options = Options {
            bus: None,
            authorities: authorities.clone(),
            agent,
            stall_timeout: STALL_TIMEOUT,
            retry_timeout,
        };
        Store::new(account, options)
    };
    if arguments.mode == Mode::ReadThrough && account.session_token.is_some() {
        let why = "--read-through stores the key of the old store, so it needs a permanent one; \
                   AWS_SESSION_TOKEN is set";
        return Err(Failure(why.into()));
    }
    let mut first = connect(account, USER_AGENT, FIRST_TIMEOUT)?;
    let listed = plan::list_buckets(&mut first, arguments.buckets.is_empty()).await?;
    let old = Rc::new(connect(
        first.account().clone(),
        USER_AGENT,
        OUTAGE_TIMEOUT,
    )?);
    // With the import's own User-Agent, a root key sees only the local copies, even in a
    // read-through bucket.
    let agent = match arguments.mode {
        Mode::ReadThrough => "trousseau",
        _ => USER_AGENT,
    };
    let local = Rc::new(connect(
        root_account(node, host).await?,
        agent,
        LOCAL_TIMEOUT,
    )?);
    let settings = Settings::new(&old, &local, node.get(KmsKeys).await?, progress);
    let targets = plan::targets(
        (node, &old),
        (&settings, progress),
        listed,
        &arguments.buckets,
    )
    .await?;
    if arguments.buckets.is_empty() {
        let (endpoint, is_last_pass) = (&old.account().endpoint, arguments.mode == Mode::Finish);
        plan::report_unlisted(node, endpoint, &targets, is_last_pass, progress).await?;
    }
    progress.count(|report| report.buckets = targets.len() as u64);
    if arguments.mode == Mode::ReadThrough {
        let mut allowed = addresses(node, host).await?;
        allowed.insert(old.account().address());
        host.allow(&allowed)?;
    }
    let import = Session {
        node,
        arguments,
        host,
        progress,
        settings,
        old: &old,
        local: &local,
        authorities: Some(authorities.as_str())
            .filter(|pem| pem.len() <= AUTHORITIES_BYTES_MAX)
            .unwrap_or_default(),
    };
    let each = async |target: Target| {
        if let Err(why) = import.bucket(&target).await {
            progress.problem(&target.name, why);
        }
        progress.count(|report| report.buckets_done += 1);
    };
    stream::iter(targets)
        .for_each_concurrent(arguments.parallel, each)
        .await;
    Ok(())
}

/// Fails, before anything is stored, if any node in the cluster does not support imports.
async fn check_releases(node: &Node) -> Result<()> {
    let probe = GetOrigins {
        bucket: BucketId(0),
        keys: Vec::new(),
        are_prefixes: false,
    };
    node.get_once(probe).await.map(drop)
}

/// Returns a root account for this node's S3 endpoint.
async fn root_account(node: &Node, host: &dyn Host) -> Result<Account> {
    let root = node.keys().await?.into_iter().find(|(key, _)| key.root);
    let request = Authorize {
        access_key: root.map(|(key, _)| key.access_key),
        bucket: None,
    };
    let key = node.get(request).await?.key;
    let key = key.ok_or_else(|| Failure("this store has no root key".into()))?;
    let (endpoint, region) = host.s3();
    Ok(Account {
        endpoint,
        region,
        access_key: key.access_key,
        secret_key: key.secret_key,
        session_token: None,
    })
}

/// The state shared by all bucket imports in one command.
struct Session<'a> {
    node: &'a Node,
    arguments: &'a Arguments,
    host: &'a dyn Host,
    progress: &'a Progress,
    settings: Settings<'a>,
    old: &'a Rc<Store>,
    local: &'a Rc<Store>,
    authorities: &'a str,
}

impl Session<'_> {
    async fn bucket(&self, target: &Target) -> Result<()> {
        let (node, mode) = (self.node, self.arguments.mode);
        let (opened, source) = (self.open(target).await?, self.source(&target.name));
        let product = source.product().await?;
        // Also after the import has finished, which it may have done with release 0.3.
        let bucket = opened
            .as_ref()
            .map(|(bucket, _)| bucket)
            .or(target.local.as_ref());
        if let Some(bucket) = bucket.filter(|_| mode != Mode::Check) {
            slashes::carry_over(node, &source, product, bucket, self.progress).await?;
        }
        let Some((bucket, mut record)) = opened else {
            return Ok(());
        };
        if product == Product::Garage && target.local.is_none() {
            self.progress.note(&bucket.name, "Garage does not show quotas over S3. `trousseau key import` carries them over, and `trousseau bucket quota` sets one");
        }
        let before = record.clone();
        record.is_minio |= product == Product::Minio;
        let named = self.arguments.keys.of(&target.name);
        let may_miss_keys = record.is_minio && named.is_empty();
        // The comparison warns, too, but then the import may have ended.
        if may_miss_keys && matches!(mode, Mode::Copy | Mode::ReadThrough) {
            self.progress.warn(&bucket.name, hidden::WARNING);
        }
        if record.is_minio && !named.is_empty() && mode == Mode::Finish {
            self.progress.warn(&bucket.name, hidden::KEY_LIST_WARNING);
        }
        let has_settings = self
            .settings
            .carry_over(&mut record, product, mode != Mode::Check)
            .await?;
        if mode == Mode::ReadThrough {
            record.read_through(
                self.host.name(),
                self.old.account().clone(),
                self.authorities,
            );
        }
        if record != before && mode != Mode::Check {
            record.save(node, bucket.id).await?;
        }
        let old = BucketImport::open(node, &record, self.old.clone(), self.progress).await?;
        let local = Source {
            store: self.local.clone(),
            bucket: bucket.name.clone(),
            is_versioned: old.bucket.versioned,
        };
        if record.is_versioned && !local.is_versioned {
            return Err(Failure(
                "it has versions; enable versioning on the bucket here".into(),
            ));
        }
        if mode == Mode::ReadThrough {
            set_read_through(node, &bucket, record.node.as_deref()).await?;
            let listed = local.objects(("", ""), None, 1).await;
            return listed.map(drop).map_err(with_context(
                "reading through fails; see `trousseau logs importer`",
            ));
        }
        if mode != Mode::Check {
            if !old.copy_prefix("").await? {
                return Ok(());
            }
            old.copy_named(named).await?;
            if !std::mem::replace(&mut record.is_copied, true) {
                record.save(node, bucket.id).await?;
            }
        }
        let comparison = Comparison {
            old: &old,
            local,
            reads_content: self.arguments.reads_content,
            repairs: mode == Mode::Finish,
            may_miss_keys,
        };
        if mode != Mode::Copy && comparison.run().await? && has_settings && mode == Mode::Finish {
            if record.is_minio {
                quota::carry_over(node, &source, &bucket, self.progress).await?;
            }
            records::set_finished(node, bucket.id, true).await?;
            end(node, &bucket, self.progress).await?;
        }
        Ok(())
    }

    /// Finds or begins the import of a bucket. `None` if it has finished.
    async fn open(&self, target: &Target) -> Result<Option<(Bucket, Record)>> {
        let (node, is_check) = (self.node, self.arguments.mode == Mode::Check);
        let not_begun = || Failure("no import of it has begun".into());
        let bucket = match &target.local {
            Some(bucket) if target.created_ms == Some(bucket.created_ms) => {
                return Err(Failure(
                    "AWS_ENDPOINT_URL points to this store, not to the old one".into(),
                ));
            }
            Some(bucket) => bucket.clone(),
            None if is_check => return Err(not_begun()),
            None => self.create(&target.name).await?,
        };
        let mut known = Record::load(node, bucket.id).await?;
        let has_finished = records::is_finished(node, bucket.id).await?;
        if has_finished {
            if known.take().is_some() && !is_check {
                // The command was interrupted while it was ending the import.
                end(node, &bucket, self.progress).await?;
            }
            if !self.arguments.again {
                self.progress.count(|report| report.skipped += 1);
                let text = "Skipped, because the import has finished (--again imports what is missing here, including what clients have deleted since)";
                self.progress.note(&bucket.name, text);
                return Ok(None);
            }
            records::set_finished(node, bucket.id, false).await?;
        }
        let endpoint = &self.old.account().endpoint;
        let record = match known {
            Some(record) => {
                record.check_source(endpoint, &target.name, target.created_ms)?;
                record
            }
            None if is_check => return Err(not_begun()),
            None => {
                let may_merge = self.arguments.merge || has_finished;
                if !may_merge && plan::has_objects(node, bucket.id).await? {
                    return Err(Failure(
                        "it already has objects here. --merge keeps them, and applies the old bucket's policy and lifecycle rules to them".into(),
                    ));
                }
                let mut record = Record::default();
                (record.bucket, record.source) = (bucket.name.clone(), target.name.clone());
                (record.endpoint, record.created_ms) = (endpoint.clone(), target.created_ms);
                record.save(node, bucket.id).await?;
                record
            }
        };
        if !is_check {
            step(node, bucket.id, ImportStep::Begin).await?;
            self.add_aliases(&bucket, &target.aliases).await;
        }
        Ok(Some((bucket, record)))
    }

    /// The current objects of an old bucket.
    fn source(&self, name: &str) -> Source {
        Source {
            store: self.old.clone(),
            bucket: name.into(),
            is_versioned: false,
        }
    }

    async fn create(&self, name: &str) -> Result<Bucket> {
        s3_wire::names::validate_bucket_name(name).map_err(with_context("its name"))?;
        // A mistyped name must not create a bucket.
        self.source(name).objects(("", ""), None, 1).await?;
        let create = CreateBucket {
            name: name.into(),
            owner: String::new(),
            hash_key: HashKey(runtime::random()),
            locked: false,
        };
        let bucket = self.node.get(create).await?;
        self.progress.note(
            name,
            "Created here. Only root keys have rights on it (`trousseau key allow` gives more)",
        );
        Ok(bucket)
    }

    async fn add_aliases(&self, bucket: &Bucket, aliases: &[String]) {
        for alias in aliases {
            let add = async {
                s3_wire::names::validate_bucket_name(alias).map_err(with_context("the name"))?;
                let (name, alias) = (bucket.name.clone(), alias.clone());
                self.node.get(AddAlias { name, alias }).await
            };
            match add.await {
                Ok(()) => self.progress.note(
                    &bucket.name,
                    format!("{alias} is another name in the old store, and now an alias"),
                ),
                Err(why) => self.progress.problem(
                    &bucket.name,
                    format!("cannot add the alias {alias:?}: {why}"),
                ),
            }
        }
    }
}

async fn abort(node: &Node, names: &[String], progress: &Progress) -> Result<()> {
    let unfinished = BTreeSet::from_iter(
        Record::all(node)
            .await?
            .into_iter()
            .map(|record| record.bucket),
    );
    let mut buckets = node.buckets().await?;
    buckets.retain(|bucket| unfinished.contains(&bucket.name));
    let has_name =
        |bucket: &Bucket, name: &String| bucket.name == *name || bucket.aliases.contains(name);
    if let Some(name) = names
        .iter()
        .find(|name| !buckets.iter().any(|bucket| has_name(bucket, name)))
    {
        return Err(Failure(format!("{name} has no unfinished import")));
    }
    buckets.retain(|bucket| names.is_empty() || names.iter().any(|name| has_name(bucket, name)));
    progress.count(|report| report.buckets = buckets.len() as u64);
    let endings = buckets.iter().map(async |bucket| {
        end(node, bucket, progress).await?;
        progress.count(|report| report.buckets_done += 1);
        Ok(())
    });
    backup_repository::concurrently(endings).await.map(drop)
}

/// Ends an import. The record is deleted last, so that `status` shows the import until cleanup is
/// complete.
async fn end(node: &Node, bucket: &Bucket, progress: &Progress) -> Result<()> {
    set_read_through(node, bucket, None).await?;
    abort_uploads(node, bucket.id).await?;
    while step(node, bucket.id, ImportStep::End).await? {}
    records::forget(node, bucket.id).await?;
    progress.count(|report| report.finished += 1);
    Ok(())
}

async fn step(node: &Node, bucket: BucketId, step: ImportStep) -> Result<bool> {
    node.get(Import { bucket, step }).await
}

async fn set_read_through(node: &Node, bucket: &Bucket, through: Option<&str>) -> Result<()> {
    let setting = SetBucketSetting {
        name: bucket.name.clone(),
        bucket: bucket.id,
        kind: SettingKind::ReadThrough,
        document: through.map(Vec::from),
    };
    node.get(setting).await
}
