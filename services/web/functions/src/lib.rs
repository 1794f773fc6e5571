//! functions: runs bucket functions for HTTP requests, for events and on a schedule.
//!
//! Given: `door`, `bus`. Serves: `protocol::functions`. Calls: the supervisors for sandboxes,
//! metadata for the operator's grants and for events, and S3 with the keys of these grants. It has
//! no access to files, host network sockets, or visitors' request and response data.
//!
//! Modules: [`catalog`] finds a function, [`instances`] connects a request to it, and [`process`]
//! runs one of the [`programs`] in one of the [`sandboxes`]. [`own_bucket`] and [`logs`] serve that
//! process, [`triggers`] calls the functions that [`job_search`] finds, and [`store`] is the S3
//! client.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod catalog;
mod instances;
mod job_search;
mod logs;
mod own_bucket;
mod process;
mod programs;
mod sandboxes;
mod store;
mod triggers;

use manifests::ENCODED_SETTINGS;
use protocol::bus::Accept;
use protocol::functions::{FunctionError, Functions, OpenFunction};
use runtime::{Conversations, Given, Serve};
use serde::{Deserialize, Serialize};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::spawn_local;

/// The text of this service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");
/// The manifest of each running function.
pub const FUNCTION_MANIFEST: &str = include_str!("../function/manifest.toml");

/// An error, which is only ever logged or shown as text.
pub type Error = Box<dyn std::error::Error>;
type Result<T> = std::result::Result<T, Error>;

/// The interval for flushing logs and evicting cache entries.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

struct Service {
    store: store::Store,
    catalog: catalog::Catalog,
    programs: programs::Programs,
    sandboxes: sandboxes::Pool,
    instances: instances::Instances,
    logs: logs::Logs,
}

/// The part of the node's configuration that this service needs.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The node's name.
    pub node: String,
    /// The region for which requests are signed.
    pub region: String,
    /// The names of the installed runtimes. This is the only setting that can change at runtime.
    pub runtimes: Vec<String>,
}

/// Takes the descriptors, and serves until the supervisor stops the process. All functions stop
/// with it.
///
/// # Errors
/// A grant of its manifest is missing, or its supervisor or the bus has exited.
pub fn run(mut given: Given, settings: Settings) -> Result<()> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let supervisor = given.finish()?;
    let random = runtime::random_u64();
    runtime::run(bus, async |bus| {
        let service = Rc::new(Service {
            store: store::Store::new(bus.clone(), settings.region),
            catalog: catalog::Catalog::new(bus.clone()),
            programs: programs::Programs::new(),
            sandboxes: sandboxes::Pool::new(bus, settings.runtimes),
            instances: instances::Instances::new(random),
            logs: logs::Logs::new(settings.node),
        });
        spawn_local(triggers::run(service.clone(), random));
        spawn_local(service.clone().clean_up());
        supervisor.ready("")?;
        let visitors = Conversations::of::<Functions, _>(Rc::new(FunctionServer(service.clone())));
        let apply_settings = |mut given: Given| {
            let settings: Settings =
                given.parsed_with(ENCODED_SETTINGS, |text| serde_json::from_str(text))?;
            service.sandboxes.runtimes.replace(settings.runtimes);
            Ok(())
        };
        tokio::select! {
            Err(error) = runtime::answer_door(door, visitors) => Err(error.into()),
            stopped = runtime::supervise_with_updates(&supervisor, || true, apply_settings) => Ok(stopped?),
        }
    })
}

impl Service {
    async fn find(&self, wanted: OpenFunction) -> Result<Option<Rc<catalog::Function>>> {
        let last_grant = self.programs.last_grant(&wanted.bucket);
        self.catalog.find(&self.store, wanted, last_grant).await
    }

    async fn clean_up(self: Rc<Self>) {
        loop {
            tokio::time::sleep(CLEANUP_INTERVAL).await;
            self.catalog.evict_expired();
            if self.programs.evict_expired() == 0 {
                self.sandboxes.drop_spare();
            }
            self.logs.write(&self.store).await;
        }
    }
}

struct FunctionServer(Rc<Service>);

impl Serve<Functions> for FunctionServer {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        _: &(),
        wanted: OpenFunction,
        _: Vec<OwnedFd>,
    ) -> (std::result::Result<u32, FunctionError>, Vec<OwnedFd>) {
        let Self(service) = self;
        let found = service.find(wanted).await;
        let opened = found.and_then(|found| match found.filter(|one| one.manifest.is_public) {
            Some(function) => Ok((
                Ok(function.manifest.limits.seconds),
                vec![process::connect(service, &function)?],
            )),
            None => Ok((Err(FunctionError::Absent), Vec::new())),
        });
        opened.unwrap_or_else(|why| (Err(FunctionError::Unavailable(why.to_string())), Vec::new()))
    }
}
