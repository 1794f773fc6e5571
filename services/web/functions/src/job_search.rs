//! Finds the jobs of a minute: the schedules that are due, and the functions with waiting events.
//!
//! Metadata reports which buckets have any, with one call to each shard for a page of buckets.
//! Schedules are cached, so only the buckets with changed schedules or waiting events are read.

use crate::{Result, Service};
use futures_util::{StreamExt, stream};
use protocol::functions::is_function_name;
use protocol::metadata::request::GetTriggerStates;
use protocol::metadata::{BucketId, PAGE_MAX, TriggerState};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use stored_functions::{CLOCK, EVENTS};

pub(crate) const MINUTE_MS: u64 = 60_000;
/// The number of pages of states, or of buckets, that are read at a time.
const READS_MAX: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trigger {
    Event,
    Clock,
}

/// A bucket, the name of a function, and why it is called.
pub(crate) type Job = (String, String, Trigger);
/// The name of a function, and the interval of its calls in milliseconds.
type Schedule = (String, u64);
/// See [`crate::catalog::Catalog::program_buckets`].
type Buckets = BTreeMap<BucketId, String>;

/// The reads of a search.
pub(crate) trait Source {
    async fn revision(&self) -> Result<u64>;
    async fn buckets(&self) -> Result<Buckets>;
    /// See [`GetTriggerStates`].
    async fn states(&self, buckets: Vec<BucketId>)
    -> Result<Option<Vec<(BucketId, TriggerState)>>>;
    /// `None` if the bucket has no grant.
    async fn schedules(&self, bucket: &str) -> Result<Option<Vec<Schedule>>>;
    /// The functions with waiting events.
    async fn waiting(&self, bucket: &str) -> Result<Vec<String>>;
}

#[derive(Default)]
pub(crate) struct JobSearch {
    /// The jobs that were found and have not started.
    pub(crate) due: RefCell<BTreeSet<Job>>,
    /// The buckets as of a revision of the registry.
    buckets: RefCell<Option<(u64, Rc<Buckets>)>>,
    cache: RefCell<BTreeMap<BucketId, CachedSchedules>>,
    is_running: Cell<bool>,
    /// The minute of the last call of [`Self::run`].
    latest_minute: Cell<u64>,
}

struct CachedSchedules {
    bucket: String,
    /// The hash from before they were read; `None` if metadata had none.
    hash: Option<u64>,
    schedules: Vec<Schedule>,
}

impl JobSearch {
    /// Adds the jobs of `minute`, counted since 1970. If an earlier search is still running, or the
    /// buckets cannot be listed, only the cached schedules count.
    pub(crate) async fn run(&self, source: &impl Source, minute: u64) {
        self.latest_minute.set(minute);
        if self.is_running.replace(true) {
            return self.add_cached(minute);
        }
        match self.read_buckets(source).await {
            Ok(buckets) => self.search(source, &buckets, minute).await,
            Err(why) => {
                runtime::warn!("cannot list the buckets with functions: {why}");
                self.add_cached(minute);
            }
        }
        self.is_running.set(false);
    }

    async fn read_buckets(&self, source: &impl Source) -> Result<Rc<Buckets>> {
        let revision = source.revision().await?;
        let known = self.buckets.borrow().clone();
        if let Some((_, buckets)) = known.filter(|(known, _)| *known == revision) {
            return Ok(buckets);
        }
        let buckets = Rc::new(source.buckets().await?);
        self.buckets.replace(Some((revision, buckets.clone())));
        Ok(buckets)
    }

    async fn search(&self, source: &impl Source, buckets: &Buckets, minute: u64) {
        let states = read_states(source, buckets).await;
        self.cache
            .borrow_mut()
            .retain(|id, _| states.contains_key(id));
        // The cached schedules come first, so that they do not wait for the other buckets.
        let (mut changed, mut waiting) = (Vec::new(), Vec::new());
        for (id, state) in states {
            let Some(bucket) = buckets.get(&id) else {
                continue;
            };
            let hash = state.map(|state| state.schedules_hash);
            match self.cache.borrow().get(&id) {
                Some(cached) if hash.is_some() && cached.hash == hash => {
                    self.add_due(cached, minute)
                }
                _ => changed.push((id, bucket, hash)),
            }
            if state.is_none_or(|state| state.has_events) {
                waiting.push(bucket);
            }
        }
        let changed = stream::iter(changed).for_each_concurrent(READS_MAX, |(id, bucket, hash)| {
            self.read_schedules(source, id, bucket, hash, minute)
        });
        let waiting = stream::iter(waiting)
            .for_each_concurrent(READS_MAX, |bucket| self.read_waiting(source, bucket));
        tokio::join!(changed, waiting);
    }

    async fn read_schedules(
        &self,
        source: &impl Source,
        id: BucketId,
        bucket: &str,
        hash: Option<u64>,
        minute: u64,
    ) {
        match source.schedules(bucket).await {
            Ok(Some(schedules)) => {
                let bucket = bucket.into();
                let cached = CachedSchedules {
                    bucket,
                    hash,
                    schedules,
                };
                // The later minutes of a slow search have seen only the cached buckets.
                let last = match self.cache.borrow().contains_key(&id) {
                    true => minute,
                    false => self.latest_minute.get().max(minute),
                };
                (minute..=last).for_each(|minute| self.add_due(&cached, minute));
                self.cache.borrow_mut().insert(id, cached);
            }
            // Not cached, because a new grant does not change the hash.
            Ok(None) => {}
            Err(why) => runtime::warn!("cannot read the schedules of {bucket}: {why}"),
        }
    }

    async fn read_waiting(&self, source: &impl Source, bucket: &str) {
        let job = |name| (bucket.to_owned(), name, Trigger::Event);
        match source.waiting(bucket).await {
            Ok(names) => self.due.borrow_mut().extend(names.into_iter().map(job)),
            Err(why) => runtime::warn!("cannot list the events of {bucket}: {why}"),
        }
    }

    fn add_cached(&self, minute: u64) {
        for cached in self.cache.borrow().values() {
            self.add_due(cached, minute);
        }
    }

    fn add_due(&self, cached: &CachedSchedules, minute: u64) {
        for (name, every_ms) in &cached.schedules {
            if (minute * MINUTE_MS).is_multiple_of(*every_ms) {
                let job = (cached.bucket.clone(), name.clone(), Trigger::Clock);
                self.due.borrow_mut().insert(job);
            }
        }
    }
}

/// The buckets that may have jobs. Their state is `None` if it cannot be read, as while a member
/// runs a release before 0.4.
async fn read_states(
    source: &impl Source,
    buckets: &Buckets,
) -> BTreeMap<BucketId, Option<TriggerState>> {
    let ids = Vec::from_iter(buckets.keys().copied());
    let pages = stream::iter(ids.chunks(PAGE_MAX as usize));
    let pages = pages.map(|page| async move { (page, source.states(page.into()).await) });
    let (mut pages, mut all) = (pages.buffer_unordered(READS_MAX), BTreeMap::new());
    while let Some((page, states)) = pages.next().await {
        if let Err(why) = &states {
            runtime::warn!("cannot look for schedules and events: {why}");
        }
        match states.ok().flatten() {
            Some(states) => all.extend(states.into_iter().map(|(id, state)| (id, Some(state)))),
            None => all.extend(page.iter().map(|id| (*id, None))),
        }
    }
    all
}

impl Source for Service {
    async fn revision(&self) -> Result<u64> {
        self.catalog.revision().await
    }

    async fn buckets(&self) -> Result<Buckets> {
        self.catalog.program_buckets().await
    }

    async fn states(
        &self,
        buckets: Vec<BucketId>,
    ) -> Result<Option<Vec<(BucketId, TriggerState)>>> {
        self.catalog
            .call_metadata(GetTriggerStates { buckets })
            .await
    }

    async fn schedules(&self, bucket: &str) -> Result<Option<Vec<Schedule>>> {
        // `bucket` could be the alias of a bucket that has its own programs.
        let Some(grant) = self
            .catalog
            .grant(bucket)
            .await?
            .filter(|one| one.bucket == bucket)
        else {
            return Ok(None);
        };
        let (names, mut schedules) = (self.store.list(&grant, CLOCK).await?, Vec::new());
        for name in names.into_iter().filter(|name| is_function_name(name)) {
            let text = self.store.read(&grant, &format!("{CLOCK}{name}")).await?;
            let text = String::from_utf8_lossy(text.as_deref().unwrap_or_default());
            let every_ms = protocol::units::duration_ms(text.trim_start_matches('\u{feff}').trim());
            schedules.extend(every_ms.map(|every_ms| (name, every_ms)));
        }
        Ok(Some(schedules))
    }

    async fn waiting(&self, bucket: &str) -> Result<Vec<String>> {
        match self
            .catalog
            .grant(bucket)
            .await?
            .filter(|one| one.bucket == bucket)
        {
            Some(grant) => self.store.list(&grant, EVENTS).await,
            None => Ok(Vec::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const BUCKETS: u64 = 2_500;

    /// Every tenth bucket has a function that is due every second minute.
    #[derive(Default)]
    struct Mock {
        /// The hash of the schedules of bucket 0.
        hash: Cell<u64>,
        /// Whether bucket 0 has events.
        has_events: Cell<bool>,
        is_before_0_4: Cell<bool>,
        /// The call that fails.
        fails: Cell<&'static str>,
        /// Reads of schedules wait while this is set.
        hangs: Cell<bool>,
        calls: RefCell<BTreeMap<&'static str, u64>>,
    }

    impl Mock {
        fn count(&self, call: &'static str) {
            *self.calls.borrow_mut().entry(call).or_default() += 1;
        }

        fn try_call(&self, call: &str) -> Result<()> {
            match self.fails.get() == call {
                true => Err("no leader".into()),
                false => Ok(()),
            }
        }
    }

    impl Source for Mock {
        async fn revision(&self) -> Result<u64> {
            self.try_call("revision").map(|()| 1)
        }

        async fn buckets(&self) -> Result<Buckets> {
            self.count("buckets");
            Ok((0..BUCKETS)
                .map(|id| (BucketId(id), id.to_string()))
                .collect())
        }

        async fn states(
            &self,
            buckets: Vec<BucketId>,
        ) -> Result<Option<Vec<(BucketId, TriggerState)>>> {
            self.count("states");
            self.try_call("states")?;
            let state = |id: BucketId| TriggerState {
                schedules_hash: if id.0 == 0 { self.hash.get() } else { 0 },
                has_events: id.0 == 0 && self.has_events.get(),
            };
            let scheduled = buckets.into_iter().filter(|id| id.0.is_multiple_of(10));
            let states = scheduled.map(|id| (id, state(id))).collect();
            Ok((!self.is_before_0_4.get()).then_some(states))
        }

        async fn schedules(&self, bucket: &str) -> Result<Option<Vec<Schedule>>> {
            self.count("schedules");
            while self.hangs.get() {
                tokio::task::yield_now().await;
            }
            let schedule = bucket.ends_with('0').then(|| ("job".into(), 2 * MINUTE_MS));
            Ok(Some(Vec::from_iter(schedule)))
        }

        async fn waiting(&self, bucket: &str) -> Result<Vec<String>> {
            self.count("waiting");
            let has_events = bucket == "0" && self.has_events.get();
            Ok(Vec::from_iter(has_events.then(|| "job".into())))
        }
    }

    /// Runs the search of a minute, and checks the number of its jobs and of its calls.
    #[track_caller]
    fn check(search: &JobSearch, mock: &Mock, minute: u64, jobs: usize, calls: &[(&str, u64)]) {
        complete(search.run(mock, minute));
        assert_eq!(search.due.take().len(), jobs);
        assert_eq!(Vec::from_iter(mock.calls.take()), calls);
    }

    fn complete(work: impl Future<Output = ()>) {
        let mut work = std::pin::pin!(work);
        assert!((0..BUCKETS).any(|_| work.as_mut().now_or_never().is_some()));
    }

    #[test]
    fn only_changed_buckets_are_read_again() {
        let (search, mock) = (JobSearch::default(), Mock::default());
        check(
            &search,
            &mock,
            2,
            250,
            &[("buckets", 1), ("schedules", 250), ("states", 3)],
        );
        check(&search, &mock, 3, 0, &[("states", 3)]);
        check(&search, &mock, 4, 250, &[("states", 3)]);
        mock.hash.set(1);
        check(&search, &mock, 6, 250, &[("schedules", 1), ("states", 3)]);
        mock.has_events.set(true);
        check(&search, &mock, 7, 1, &[("states", 3), ("waiting", 1)]);
    }

    #[test]
    fn all_buckets_are_read_beside_an_earlier_release() {
        let (search, mock) = (JobSearch::default(), Mock::default());
        mock.is_before_0_4.set(true);
        complete(search.run(&mock, 1));
        mock.calls.take();
        let calls = [("schedules", BUCKETS), ("states", 3), ("waiting", BUCKETS)];
        check(&search, &mock, 2, 250, &calls);
    }

    #[test]
    fn failed_read_loses_no_schedule() {
        let (search, mock) = (JobSearch::default(), Mock::default());
        complete(search.run(&mock, 1));
        for (minute, call) in [(2, "revision"), (4, "states")] {
            mock.fails.set(call);
            complete(search.run(&mock, minute));
            assert_eq!(search.due.take().len(), 250, "{call}");
        }
    }

    #[test]
    fn slow_first_search_covers_the_next_minute() {
        let (search, mock) = (JobSearch::default(), Mock::default());
        mock.hangs.set(true);
        let mut slow = std::pin::pin!(search.run(&mock, 1));
        assert!(slow.as_mut().now_or_never().is_none());
        complete(search.run(&mock, 2));
        mock.hangs.set(false);
        complete(slow);
        assert_eq!(search.due.take().len(), 250);
    }

    #[test]
    fn slow_search_neither_overlaps_nor_stops_schedules() {
        let (search, mock) = (JobSearch::default(), Mock::default());
        complete(search.run(&mock, 1));
        mock.hash.set(1);
        mock.hangs.set(true);
        let mut slow = std::pin::pin!(search.run(&mock, 2));
        assert!((0..10).all(|_| slow.as_mut().now_or_never().is_none()));
        assert_eq!(search.due.take().len(), 249);
        mock.calls.take();
        check(&search, &mock, 4, 250, &[]);
    }
}
