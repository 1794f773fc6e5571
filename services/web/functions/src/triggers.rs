//! Calls functions for events and on a schedule, on the one node that holds the delivery lease.
//!
//! All functions share one event queue in metadata. Each event is first moved from there into a
//! per-function object, so a failing function does not delay the others. The object is deleted when
//! the function has responded with 2xx: an event is delivered at least once.

use crate::catalog::Function;
use crate::store::{Body, start_http, success_or_missing};
use crate::{Result, Service, process};
use bytes::Bytes;
use events::Duty;
use http::{Method, Request};
use http_body_util::BodyExt;
use protocol::functions::{OpenFunction, QUEUE, TRIGGER, is_function_name};
use protocol::metadata::DELIVERY_DUTY;
use protocol::metadata::request::{ForgetEvents, NextEvents};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use stored_functions::{CLOCK, EVENTS, Grant};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, spawn_local};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MINUTE_MS: u64 = 60_000;
/// The maximum number of concurrent triggered calls per bucket. The bucket's remaining instances
/// are reserved for visitors.
const PER_BUCKET_MAX: usize = 4;
/// Once this many deliveries to a function have failed, its remaining events wait until the next
/// minute.
const FAILURES_MAX: usize = 100;
/// The number of buckets that are searched for jobs at a time.
const SEARCHES_MAX: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Trigger {
    Event,
    Clock,
}

/// A bucket, the name of a function, and why it is called.
type Job = (String, String, Trigger);

struct Triggers {
    service: Rc<Service>,
    duty: Duty,
    holds_lease: Rc<Cell<bool>>,
    /// The grants as of `revision`, each with a semaphore that limits concurrent calls.
    grants: BTreeMap<String, (Rc<Grant>, Arc<Semaphore>)>,
    revision: Option<u64>,
    minute: u64,
    due: Rc<RefCell<BTreeSet<Job>>>,
    running: BTreeMap<Job, JoinHandle<()>>,
}

/// Runs until the process exits. `holder` is a random number.
pub(crate) async fn run(service: Rc<Service>, holder: u64) {
    let name = format!("{DELIVERY_DUTY}{QUEUE}");
    let mut triggers = Triggers {
        duty: Duty::new(service.catalog.metadata.clone(), name, holder),
        service,
        holds_lease: Rc::default(),
        grants: BTreeMap::new(),
        revision: None,
        minute: runtime::unix_ms() / MINUTE_MS,
        due: Rc::default(),
        running: BTreeMap::new(),
    };
    let mut has_failed = false;
    loop {
        let result = triggers.run_iteration().await;
        if let Err(why) = &result
            && !has_failed
            && !triggers.grants.is_empty()
        {
            runtime::warn!("function events and schedules are paused: {why}");
        }
        has_failed = result.is_err();
        if !result.unwrap_or(false) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Triggers {
    /// Returns whether there were events.
    async fn run_iteration(&mut self) -> Result<bool> {
        let minute = runtime::unix_ms() / MINUTE_MS;
        self.read_grants().await?;
        self.holds_lease
            .set(!self.grants.is_empty() && self.duty.hold().await?);
        let is_new_minute = std::mem::replace(&mut self.minute, minute) < minute;
        if !self.holds_lease.get() {
            return Ok(false);
        }
        if is_new_minute {
            self.queue_due_jobs(minute);
        }
        let moved = self.move_events().await;
        self.start_jobs();
        moved
    }

    /// Looks for jobs in the background. Each bucket may need round trips to another home.
    fn queue_due_jobs(&self, minute: u64) {
        for first in 0..SEARCHES_MAX.min(self.grants.len()) {
            let share = self.grants.values().skip(first).step_by(SEARCHES_MAX);
            let grants = Vec::from_iter(share.map(|(grant, _)| grant.clone()));
            let (service, due) = (self.service.clone(), self.due.clone());
            spawn_local(async move {
                for grant in grants {
                    match find_jobs(&service, &grant, minute).await {
                        Ok(jobs) => due.borrow_mut().extend(jobs),
                        Err(why) => runtime::warn!("cannot list jobs of {}: {why}", grant.bucket),
                    }
                }
            });
        }
    }

    async fn read_grants(&mut self) -> Result<()> {
        let revision = Some(self.service.catalog.revision().await?);
        if revision != self.revision {
            let grants = self.service.catalog.grants().await?;
            let mut old = std::mem::take(&mut self.grants);
            for grant in grants {
                let permits = old.remove(&grant.bucket).map(|(_, permits)| permits);
                let permits = permits.unwrap_or(Semaphore::new(PER_BUCKET_MAX).into());
                self.grants.insert(grant.bucket.clone(), (grant, permits));
            }
            self.revision = revision;
        }
        Ok(())
    }

    /// Moves one page of events into per-function objects. An event's rule id names its function.
    async fn move_events(&self) -> Result<bool> {
        let Service { catalog, store, .. } = &*self.service;
        let webhook = QUEUE.into();
        let events = catalog.call_metadata(NextEvents { webhook }).await?.events;
        if events.is_empty() {
            return Ok(false);
        }
        let mut last = BTreeMap::new();
        for (id, event) in events {
            last.insert(id.shard, id);
            let grant = catalog.grant(&event.bucket).await?;
            let Some(grant) = grant.filter(|_| is_function_name(&event.rule)) else {
                continue;
            };
            let (name, bucket) = (&event.rule, &event.bucket);
            let key = format!("{EVENTS}{name}/{:015}-{:020}", event.at_ms, id.number);
            let message = events::message(&store.region, id, &event);
            let response = store.put(&grant, &key, message.into()).await?;
            let status = response.status();
            if status.is_client_error() {
                runtime::error!(
                    "dropped an event of {bucket}: its functions bucket is full or missing ({status})"
                );
            } else if success_or_missing(response)?.is_some() {
                let job = (event.bucket, event.rule, Trigger::Event);
                self.due.borrow_mut().insert(job);
            }
        }
        let (webhook, events) = (QUEUE.into(), last.into_values().collect());
        catalog
            .call_metadata(ForgetEvents { webhook, events })
            .await?;
        Ok(true)
    }

    /// Starts the jobs that are due. A job that becomes due while it is running waits until that
    /// run has finished.
    fn start_jobs(&mut self) {
        self.running.retain(|_, task| !task.is_finished());
        let is_ready = |job: &Job| !self.running.contains_key(job);
        let ready: Vec<_> = self.due.borrow_mut().extract_if(.., is_ready).collect();
        for job in ready {
            let Some((_, permits)) = self.grants.get(&job.0).cloned() else {
                continue;
            };
            let (service, holds_lease) = (self.service.clone(), self.holds_lease.clone());
            let key = job.clone();
            let task = spawn_local(async move {
                let (bucket, name) = (&job.0, &job.1);
                if let Err(why) = run_job(&service, &job, &permits, &holds_lease).await {
                    runtime::warn!("function {name} of {bucket}: {why}");
                }
            });
            self.running.insert(key, task);
        }
    }
}

/// The jobs of one bucket that are due in `minute`, counted since 1970.
async fn find_jobs(service: &Service, grant: &Grant, minute: u64) -> Result<Vec<Job>> {
    let waiting = service.store.list(grant, EVENTS).await?.into_iter();
    let mut jobs: Vec<_> = waiting
        .map(|name| (grant.bucket.clone(), name, Trigger::Event))
        .collect();
    for name in service.store.list(grant, CLOCK).await? {
        let text = service.store.read(grant, &format!("{CLOCK}{name}")).await?;
        let text = String::from_utf8_lossy(text.as_deref().unwrap_or_default());
        let every_ms = protocol::units::duration_ms(text.trim_start_matches('\u{feff}').trim());
        if every_ms.is_some_and(|every_ms| (minute * MINUTE_MS).is_multiple_of(every_ms)) {
            jobs.push((grant.bucket.clone(), name, Trigger::Clock));
        }
    }
    Ok(jobs)
}

async fn run_job(
    service: &Rc<Service>,
    (bucket, name, trigger): &Job,
    permits: &Semaphore,
    holds_lease: &Cell<bool>,
) -> Result<()> {
    let store = &service.store;
    let (prefix, mut waiting, mut failed) =
        (format!("{EVENTS}{name}/"), Vec::new(), BTreeSet::new());
    while holds_lease.get() && failed.len() < FAILURES_MAX {
        let _permit = permits.acquire().await?;
        let wanted = OpenFunction {
            bucket: bucket.clone(),
            name: name.clone(),
        };
        let Some(function) = service.find(wanted).await? else {
            break;
        };
        let grant = &function.grant;
        let log = |text: String| service.logs.note(&function, &text);
        if *trigger == Trigger::Clock {
            if let Err(why) = call(service, &function, "clock", Bytes::new()).await {
                log(format!("scheduled call failed: {why}"));
            }
            break;
        }
        if waiting.is_empty() {
            let ids = store.list(grant, &prefix).await?;
            waiting.extend(ids.iter().rev().map(|id| format!("{prefix}{id}")));
            waiting.retain(|key| !failed.contains(key));
        }
        let Some(key) = waiting.pop() else { break };
        let delivered = match store.read(grant, &key).await? {
            Some(message) => call(service, &function, "event", message).await,
            None => Err("event not found".into()),
        };
        match delivered {
            Ok(()) => drop(success_or_missing(
                store.object(grant, Method::DELETE, &key).await?,
            )?),
            Err(why) => {
                log(format!("{key} will be retried: {why}"));
                failed.insert(key);
            }
        }
    }
    Ok(())
}

/// Calls a function, and succeeds if it responds with 2xx. The function's instance enforces the
/// timeout.
async fn call(
    service: &Rc<Service>,
    function: &Rc<Function>,
    trigger: &str,
    message: Bytes,
) -> Result<()> {
    let request = Request::post(format!("/{}", function.name))
        .header("host", &function.grant.bucket)
        .header("connection", "close")
        .header("content-length", message.len())
        .header(TRIGGER, trigger)
        .body(Body::Left(message.into()))?;
    let stream = UnixStream::from_std(process::connect(service, function)?.into())?;
    let mut response = start_http(stream).await?.send_request(request).await?;
    while response.frame().await.transpose()?.is_some() {}
    match response.status() {
        status if status.is_success() => Ok(()),
        status => Err(format!("the function returned {status}").into()),
    }
}
