//! The state that all connections of one serving thread share. Threads share only [`Shared`].

use crate::blocks::{BlockLink, Pins};
use crate::body::file_range::Placeholders;
use crate::budget::Budget;
use crate::connections::Connections;
use crate::credentials::{Authorized, Credentials, Setting};
use crate::key_uses::KeyUses;
use crate::metadata::MetadataLink;
use crate::read_through::ImporterLink;
use crate::traffic::TrafficLog;
use crate::virtual_host::PathStyleHosts;
use ipnet::IpNet;
use protocol::metadata::MetadataError;
use runtime::Bus;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// The settings that all threads use.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The region for which requests must be signed.
    pub region: String,
    /// Further regions that clients may sign for; `*` stands for all.
    pub other_regions: Vec<String>,
    /// Host names under which a bucket may be a subdomain; in lower case, without port.
    pub hosts: Vec<String>,
    /// The networks of the proxies that the operator trusts.
    pub trusted_proxies: Vec<IpNet>,
    /// The scopes of calls to other services.
    pub scopes: Scopes,
}

/// The scopes that the manifest grants; by default none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scopes {
    /// The scope of calls to metadata.
    pub metadata: &'static str,
    /// The scope of calls to block-store.
    pub blocks: &'static str,
}

/// The only state that threads share.
#[derive(Clone)]
pub struct Shared {
    /// The newest revision of keys and buckets that any thread has seen.
    pub(crate) newest_revision: Arc<AtomicU64>,
    pub(crate) traffic: TrafficLog,
    /// The number of connected services that serve HTTP/3 on behalf of this service.
    pub(crate) http3_services: Arc<AtomicUsize>,
}

/// A thread's share of the process's memory.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// The budget for requests.
    pub budget_kib: u32,
    /// The size of the cache of open blocks.
    pub cached_kib: usize,
    /// Freed memory retained for reuse, in KiB.
    pub freed_kib: usize,
}

/// The state of one thread.
pub struct Worker {
    /// The region for which requests must be signed.
    pub region: String,
    /// Further regions that clients may sign for; `*` stands for all.
    pub other_regions: Vec<String>,
    /// Host names under which a bucket may be a subdomain.
    pub hosts: Vec<String>,
    /// The networks of the proxies that the operator trusts.
    pub trusted_proxies: Vec<IpNet>,
    /// Host names that contain no bucket.
    pub(crate) path_style_hosts: PathStyleHosts,
    /// The connection to metadata.
    pub metadata: MetadataLink,
    /// The connection to block-store.
    pub blocks: BlockLink,
    pub(crate) importer: ImporterLink,
    /// The cache of metadata's replies about access.
    pub credentials: Credentials,
    pub(crate) key_uses: KeyUses,
    /// The process-wide request counters and log.
    pub traffic: TrafficLog,
    /// Connects to other services.
    pub bus: Bus,
    /// The client connections.
    pub connections: Rc<Connections>,
    /// The files that are being sent.
    pub placeholders: Rc<Placeholders>,
    /// The memory budget for requests.
    pub budget: Budget,
    /// See [`Shared::http3_services`].
    pub(crate) http3_services: Arc<AtomicUsize>,
    /// Combined with `requests` to generate request ids. Secret, so that nobody can guess them.
    seed: u64,
    requests: Cell<u64>,
}

impl Worker {
    /// Creates the state of a thread that reaches other services over `bus`. Needs a tokio context
    /// that can spawn local tasks.
    pub fn new(
        settings: Settings,
        shared: Shared,
        bus: Bus,
        memory: Memory,
        placeholders: Rc<Placeholders>,
        connections: Rc<Connections>,
        seed: u64,
    ) -> Rc<Self> {
        Rc::new(Self {
            region: settings.region,
            other_regions: settings.other_regions,
            hosts: settings.hosts,
            trusted_proxies: settings.trusted_proxies,
            path_style_hosts: PathStyleHosts::default(),
            metadata: MetadataLink::new(bus.clone(), settings.scopes.metadata),
            blocks: BlockLink::new(
                bus.clone(),
                settings.scopes.blocks,
                Pins::start(),
                memory.cached_kib * 1024,
            ),
            importer: ImporterLink::default(),
            credentials: Credentials::new(shared.newest_revision),
            key_uses: KeyUses::default(),
            traffic: shared.traffic,
            bus,
            connections,
            placeholders,
            budget: Budget::new(memory.budget_kib),
            http3_services: shared.http3_services,
            seed,
            requests: Cell::new(0),
        })
    }

    /// Whether clients may use this name for the node's region.
    pub fn accepts_region(&self, region: &str) -> bool {
        region == self.region
            || self
                .other_regions
                .iter()
                .any(|other| other == region || other == "*")
    }

    /// [`Credentials::fetch`] over this thread's connection.
    pub fn authorize(
        &self,
        access_key: Option<&str>,
        bucket: Option<&str>,
    ) -> impl Future<Output = Result<Rc<Authorized>, MetadataError>> {
        self.credentials.fetch(&self.metadata, access_key, bucket)
    }

    /// [`Credentials::setting`] over this thread's connection.
    pub fn setting<T>(
        &self,
        bucket: &str,
        fresh: bool,
        setting: &Setting<T>,
    ) -> impl Future<Output = Result<(Rc<Authorized>, Option<Rc<T>>), MetadataError>> {
        self.credentials
            .setting(&self.metadata, bucket, fresh, setting)
    }

    /// The current Unix time, in seconds.
    pub fn now_s(&self) -> u64 {
        runtime::unix_ms() / 1_000
    }

    /// A unique id for a request in this process: 16 digits, as with AWS.
    pub fn request_id(&self) -> String {
        let count = self.requests.get();
        self.requests.set(count.wrapping_add(1));
        // The finaliser of SplitMix64 (Steele, Lea, Flood 2014): a permutation, so no id occurs
        // twice.
        let mut id = self
            .seed
            .wrapping_add(count.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        id = (id ^ (id >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        id = (id ^ (id >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        format!("{:016X}", id ^ (id >> 31))
    }
}
