//! Calls functions for events and on a schedule, on the one node that holds the delivery lease.
//!
//! All functions share one event queue in metadata. Each event is first moved from there into a
//! per-function object, so a failing function does not delay the others. The object is deleted when
//! the function has responded with 2xx: an event is delivered at least once.

use crate::catalog::Function;
use crate::job_search::{Job, JobSearch, MINUTE_MS, Trigger};
use crate::store::{Body, start_http, success_or_missing};
use crate::{Result, Service, process};
use bytes::Bytes;
use events::Duty;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{Method, Request};
use http_body_util::BodyExt;
use protocol::functions::{OpenFunction, QUEUE, TRIGGER, is_function_name};
use protocol::metadata::request::{ForgetEvents, NextEvents};
use protocol::metadata::{DELIVERY_DUTY, Event, EventId};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use stored_functions::EVENTS;
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, spawn_local};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of concurrent triggered calls per bucket. The bucket's remaining instances
/// are reserved for visitors.
const PER_BUCKET_MAX: usize = 4;
/// Once this many deliveries to a function have failed, its remaining events wait until the next
/// minute.
const FAILURES_MAX: usize = 100;
/// The number of functions whose events are written at a time.
const WRITERS_MAX: usize = 8;

struct Triggers {
    service: Rc<Service>,
    duty: Duty,
    holds_lease: Rc<Cell<bool>>,
    /// Whether any bucket has a grant, as of `revision`.
    has_grants: bool,
    revision: Option<u64>,
    minute: u64,
    search: Rc<JobSearch>,
    running: BTreeMap<Job, JoinHandle<()>>,
    /// Limits the concurrent calls of each bucket with running jobs.
    permits: BTreeMap<String, Rc<Semaphore>>,
}

/// Runs until the process exits. `holder` is a random number.
pub(crate) async fn run(service: Rc<Service>, holder: u64) {
    let name = format!("{DELIVERY_DUTY}{QUEUE}");
    let mut triggers = Triggers {
        duty: Duty::new(service.catalog.metadata.clone(), name, holder),
        service,
        holds_lease: Rc::default(),
        has_grants: false,
        revision: None,
        minute: runtime::unix_ms() / MINUTE_MS,
        search: Rc::default(),
        running: BTreeMap::new(),
        permits: BTreeMap::new(),
    };
    let mut has_failed = false;
    loop {
        let result = triggers.run_iteration().await;
        if let Err(why) = &result
            && !has_failed
            && triggers.has_grants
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
        self.look_for_grants().await?;
        self.holds_lease
            .set(self.has_grants && self.duty.hold().await?);
        let is_new_minute = std::mem::replace(&mut self.minute, minute) < minute;
        if !self.holds_lease.get() {
            return Ok(false);
        }
        if is_new_minute {
            let (service, search) = (self.service.clone(), self.search.clone());
            spawn_local(async move { search.run(&*service, minute).await });
        }
        let moved = self.move_events().await;
        self.start_jobs();
        moved
    }

    async fn look_for_grants(&mut self) -> Result<()> {
        let revision = Some(self.service.catalog.revision().await?);
        if revision != self.revision {
            self.has_grants = self.service.catalog.has_grants().await?;
            self.revision = revision;
        }
        Ok(())
    }

    /// Moves one page of events into per-function objects.
    async fn move_events(&self) -> Result<bool> {
        let catalog = &self.service.catalog;
        let webhook = QUEUE.into();
        let events = catalog.call_metadata(NextEvents { webhook }).await?.events;
        if events.is_empty() {
            return Ok(false);
        }
        let mut last = BTreeMap::new();
        last.extend(events.iter().map(|(id, _)| (id.shard, *id)));
        for_each_function(events, |job, events| self.write_events(job, events)).await?;
        let (webhook, events) = (QUEUE.into(), last.into_values().collect());
        catalog
            .call_metadata(ForgetEvents { webhook, events })
            .await?;
        Ok(true)
    }

    /// Writes the events of one function one by one, so that a running job finds them in order.
    async fn write_events(&self, job: Job, events: Vec<(EventId, Event)>) -> Result<()> {
        let Service { catalog, store, .. } = &*self.service;
        let (bucket, name, _) = &job;
        let Some(grant) = catalog
            .grant(bucket)
            .await?
            .filter(|_| is_function_name(name))
        else {
            return Ok(());
        };
        for (id, event) in events {
            let key = format!("{EVENTS}{name}/{:015}-{:020}", event.at_ms, id.number);
            let message = events::message(&store.region, id, &event);
            let response = store.put(&grant, &key, message.into()).await?;
            let status = response.status();
            if status.is_client_error() {
                runtime::error!(
                    "dropped an event of {bucket}: its functions bucket is full or missing ({status})"
                );
            } else if success_or_missing(response)?.is_some() {
                self.search.due.borrow_mut().insert(job.clone());
            }
        }
        Ok(())
    }

    /// Starts the jobs that are due. A job that becomes due while it is running waits until that
    /// run has finished.
    fn start_jobs(&mut self) {
        self.running.retain(|_, task| !task.is_finished());
        self.permits
            .retain(|_, permits| Rc::strong_count(permits) > 1);
        let is_ready = |job: &Job| !self.running.contains_key(job);
        let ready: Vec<_> = self
            .search
            .due
            .borrow_mut()
            .extract_if(.., is_ready)
            .collect();
        for job in ready {
            let permits = self.permits.entry(job.0.clone());
            let permits = permits
                .or_insert_with(|| Semaphore::new(PER_BUCKET_MAX).into())
                .clone();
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

/// Calls `write` with the events of each function, for several functions at a time. An event's rule
/// id names its function.
async fn for_each_function<F: Future<Output = Result<()>>>(
    events: Vec<(EventId, Event)>,
    write: impl Fn(Job, Vec<(EventId, Event)>) -> F,
) -> Result<()> {
    let mut by_job: BTreeMap<Job, Vec<_>> = BTreeMap::new();
    for (id, event) in events {
        let job = (event.bucket.clone(), event.rule.clone(), Trigger::Event);
        by_job.entry(job).or_default().push((id, event));
    }
    let writes = stream::iter(by_job).map(|(job, events)| write(job, events));
    writes.buffer_unordered(WRITERS_MAX).try_collect().await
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use protocol::metadata::EventKind;
    use std::cell::RefCell;

    #[test]
    fn functions_get_their_events_concurrently_and_in_order() {
        let event = |number: u64| {
            let event = Event {
                kind: EventKind::Put,
                rule: "job".into(),
                bucket: format!("bucket-{:02}", number % 20),
                key: String::new(),
                version: None,
                created: None,
                at_ms: 1,
            };
            (EventId { shard: 0, number }, event)
        };
        let started = RefCell::new(Vec::new());
        let writes = for_each_function((0..40).map(event).collect(), |_, events| {
            let numbers = Vec::from_iter(events.iter().map(|(id, _)| id.number));
            started.borrow_mut().push(numbers);
            std::future::pending()
        });
        assert!(writes.now_or_never().is_none());
        let expected = (0..WRITERS_MAX as u64).map(|first| vec![first, first + 20]);
        assert_eq!(started.take(), Vec::from_iter(expected));
    }
}
