//! Random workloads on a store with random delays. A power cut is simulated after every write.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::cell::Cell;
use std::collections::BTreeMap;
use tokio::time::sleep;

const BLOCKS: u64 = 3 * CHUNK_BLOCKS as u64;

type Stored = BTreeMap<String, Rc<Vec<u8>>>;

/// The content of a device: each block is filled with one byte.
type Content = Vec<u8>;

#[derive(Default)]
struct Memory {
    objects: RefCell<Stored>,
    /// The state of a random number generator; 0: no delays.
    random: Cell<u64>,
    /// The number of steps whose flush has returned.
    acknowledged: Cell<usize>,
    /// The objects after each change, with `acknowledged` at that moment.
    history: RefCell<Vec<(Stored, usize)>>,
}

impl Memory {
    async fn delay(&self) {
        self.random
            .update(|state| state.wrapping_mul(6_364_136_223_846_793_005));
        sleep(Duration::from_millis(self.random.get() >> 59)).await;
    }

    async fn change(&self, key: &str, bytes: Option<&[u8]>) -> Result<(), Error> {
        self.delay().await;
        match bytes {
            Some(bytes) => self
                .objects
                .borrow_mut()
                .insert(key.into(), bytes.to_vec().into()),
            None => self.objects.borrow_mut().remove(key),
        };
        self.history
            .borrow_mut()
            .push((self.objects.borrow().clone(), self.acknowledged.get()));
        self.delay().await;
        Ok(())
    }
}

impl Objects for Memory {
    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        let bytes = self.objects.borrow().get(key).map(|bytes| bytes.to_vec());
        self.delay().await;
        Ok(bytes)
    }

    async fn put(&self, key: &str, bytes: &[u8]) -> Result<(), Error> {
        self.change(key, Some(bytes)).await
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        self.change(key, None).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<String>, Error> {
        Ok(self
            .objects
            .borrow()
            .keys()
            .filter(|key| key.starts_with(prefix))
            .cloned()
            .collect())
    }
}

/// One workload step: a write or discard, an optional flush, and a pause.
#[derive(Debug, Clone)]
struct Step {
    start: u64,
    count: u64,
    is_discard: bool,
    has_flush: bool,
    pause_ms: u64,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let range = prop_oneof![
        (0..BLOCKS, 1..4_u64),
        (0..BLOCKS, 1..BLOCKS),
        (0..3_u64).prop_map(|chunk| (chunk * 64, 64))
    ];
    let pause_ms = prop_oneof![6 => Just(0), 3 => 0..40_u64, 1 => Just(25_000)];
    let step = (
        range,
        prop::bool::weighted(0.2),
        prop::bool::weighted(0.7),
        pause_ms,
    );
    let step = step.prop_map(|((start, count), is_discard, has_flush, pause_ms)| Step {
        start,
        count: count.min(BLOCKS - start),
        is_discard,
        has_flush,
        pause_ms,
    });
    prop::collection::vec(step, 1..60)
}

async fn content(disk: &Disk<Memory>) -> Content {
    let bytes = disk.read(0, BLOCKS).await.unwrap();
    bytes.chunks(BLOCK_BYTES).map(|block| block[0]).collect()
}

async fn reopen(objects: Stored) -> Result<Disk<Memory>, Error> {
    Disk::open(
        Memory {
            objects: objects.into(),
            ..Memory::default()
        },
        None,
    )
    .await
}

/// Runs the steps. Returns the content before the first step and after each.
async fn run(disk: &Disk<Memory>, steps: &[Step]) -> Vec<Content> {
    let mut expected = vec![vec![0; BLOCKS as usize]];
    for (number, step) in (1..).zip(steps) {
        let fill = if step.is_discard { 0 } else { number };
        let bytes = vec![
            fill;
            if step.is_discard {
                0
            } else {
                step.count as usize * BLOCK_BYTES
            }
        ];
        disk.write(step.start, step.count, &bytes).await;
        let mut next = expected.last().unwrap().clone();
        next[step.start as usize..][..step.count as usize].fill(fill);
        if step.has_flush {
            disk.flush().await;
            disk.objects.acknowledged.set(number.into());
        }
        sleep(Duration::from_millis(step.pause_ms)).await;
        if number % 3 == 0 {
            assert_eq!(content(disk).await, next, "after step {number}");
        }
        expected.push(next);
    }
    disk.drain().await;
    expected
}

/// After a power cut, a disk contains all writes up to some flush, and any subset of the writes
/// between that flush and the next.
async fn check(steps: &[Step], seed: u64, lag: Option<Duration>) {
    let disk = Disk::open(
        Memory {
            random: (seed | 1).into(),
            ..Memory::default()
        },
        lag,
    )
    .await
    .unwrap();
    let expected = tokio::select! {
        biased;
        expected = run(&disk, steps) => expected,
        failure = disk.run() => panic!("{failure:?}"),
    };
    let flushes = (1..=steps.len()).filter(|number| steps[number - 1].has_flush);
    let bounds = Vec::from_iter([0].into_iter().chain(flushes).chain([steps.len()]));
    for (objects, acknowledged) in disk.objects.history.take() {
        let found = content(&reopen(objects).await.unwrap()).await;
        let is_possible = |bounds: &[usize]| {
            let versions = &expected[bounds[0]..=bounds[1]];
            (lag.is_some() || bounds[0] >= acknowledged)
                && (0..found.len()).all(|at| versions.iter().any(|one| one[at] == found[at]))
        };
        assert!(
            bounds.windows(2).any(is_possible),
            "{acknowledged} steps were acknowledged: {found:?}"
        );
    }
    let last = reopen(disk.objects.objects.take()).await.unwrap();
    assert_eq!(Some(&content(&last).await), expected.last());
}

fn in_simulated_time(test: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(test);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(35), max_shrink_iters: 100, ..ProptestConfig::default() })]

    #[test]
    fn power_cut_loses_no_flushed_write(steps in steps(), seed: u64) {
        in_simulated_time(check(&steps, seed, None));
    }

    #[test]
    fn write_lag_keeps_the_order_of_flushes(steps in steps(), seed: u64) {
        in_simulated_time(check(&steps, seed, Some(Duration::from_secs(1))));
    }

    #[test]
    fn malformed_record_does_not_panic(record in prop::collection::vec(prop_oneof![Just(0), any::<u8>()], 0..64)) {
        let is_valid = Layer::default().replay(&record).is_some();
        prop_assert!(!is_valid || record.len() % 20 == 0);
    }
}

#[test]
fn discarded_data_is_freed_and_an_idle_disk_writes_nothing() {
    in_simulated_time(async {
        let disk = reopen(Stored::new()).await.unwrap();
        let test = async {
            disk.write(0, BLOCKS, &vec![1; BLOCKS as usize * BLOCK_BYTES])
                .await;
            disk.flush().await;
            disk.write(0, BLOCKS, &[]).await;
            sleep(3 * IDLE_TIMEOUT).await;
            assert_eq!(disk.objects.list("").await.unwrap(), [CHECKPOINT_KEY]);
            disk.objects.history.take();
            disk.flush().await;
            sleep(100 * IDLE_TIMEOUT).await;
            assert!(disk.objects.history.borrow().is_empty());
        };
        tokio::select! {
            () = test => {}
            failure = disk.run() => panic!("{failure:?}"),
        }
    });
}

#[test]
fn flush_waits_when_the_lag_is_exceeded() {
    in_simulated_time(async {
        // Nothing is ever sent, because `run` is not called.
        let disk = Disk::open(Memory::default(), Some(Duration::from_secs(1)))
            .await
            .unwrap();
        disk.write(0, 1, &[1; BLOCK_BYTES]).await;
        assert!(
            timeout(Duration::from_millis(1), disk.flush())
                .await
                .is_ok()
        );
        sleep(Duration::from_secs(1)).await;
        assert!(
            timeout(Duration::from_secs(60), disk.flush())
                .await
                .is_err()
        );
    });
}

#[test]
fn missing_record_is_reported_as_damage() {
    in_simulated_time(async {
        let objects = [1, 3].map(|number| (record_key(number), Rc::default()));
        assert!(
            matches!(reopen(objects.into()).await, Err(Error::Damaged(key)) if key == record_key(2))
        );
    });
}
