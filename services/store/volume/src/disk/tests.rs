//! Random workloads on a store with random delays. A power cut is simulated after every write.

mod costs;
mod memory;

use super::checkpoints::IDLE_TIMEOUT;
use super::*;
use crate::objects::{CHECKPOINT_KEY, CHUNK_PREFIX, Part, chunk_key};
use memory::{Memory, Stored};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use protocol::applications::VOLUME_BLOCK_BYTES as BLOCK_BYTES;
use tokio::time::{Instant, sleep, timeout};

const BLOCKS: u64 = 3 * CHUNK_BLOCKS as u64;

/// The content of a device: the value of each block.
type Content = Vec<u8>;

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
        (0..BLOCKS, 1..20_u64),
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
    let value = |(at, block): (u8, &[u8])| {
        assert!(*block == block_of(block[0], at), "block {at} is misplaced");
        block[0]
    };
    (0..).zip(bytes.chunks(BLOCK_BYTES)).map(value).collect()
}

/// Nearby values share their incompressible bytes, so that they become deltas.
fn block_of(value: u8, at: u8) -> Vec<u8> {
    let mut block = filled(value, 1);
    if value != 0 {
        blake3::Hasher::new()
            .update(&[value / 16, at])
            .finalize_xof()
            .fill(&mut block[1..256]);
    }
    block
}

fn filled(value: u8, blocks: u64) -> Vec<u8> {
    vec![value; blocks as usize * BLOCK_BYTES]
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
async fn run(disk: &Disk<Memory>, steps: &[Step], first_value: u8) -> Vec<Content> {
    let mut expected = vec![content(disk).await];
    for (number, step) in (1..).zip(steps) {
        let fill = if step.is_discard {
            0
        } else {
            first_value + number
        };
        let mut bytes = filled(fill, if step.is_discard { 0 } else { step.count });
        bytes
            .chunks_mut(BLOCK_BYTES)
            .zip(step.start..)
            .for_each(|(block, at)| block.copy_from_slice(&block_of(fill, at as u8)));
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

/// Runs the steps twice: a second writer continues after one of the first one's power cuts.
async fn check(steps: &[Step], seed: u64, lag: Option<Duration>) {
    let store = |objects: Stored, upgrade_step| Memory {
        objects: objects.into(),
        random: (seed | 1).into(),
        upgrade_step,
        ..Memory::default()
    };
    let upgrade_step = [0, 0, steps.len() / 2, usize::MAX][seed as usize % 4];
    let mut cuts = check_writer(store(Stored::new(), upgrade_step), steps, 0, lag).await;
    for (objects, _) in cuts.iter().filter(|(_, step)| *step < upgrade_step) {
        let is_known = |(key, part): (&String, &Rc<Part>)| {
            key.starts_with(CHUNK_PREFIX)
                || key.starts_with(LOG_PREFIX)
                || (key == CHECKPOINT_KEY && part.bytes.len() == 8)
        };
        assert!(
            objects.iter().all(is_known),
            "release 0.3 cannot read {:?}",
            objects.keys()
        );
    }
    let (objects, _) = cuts.swap_remove(seed as usize / 4 % cuts.len());
    check_writer(store(objects, 0), &steps[steps.len() / 2..], 100, lag).await;
}

/// After a power cut, a disk contains all writes up to some flush, and any subset of the writes
/// between that flush and the next. Returns the store's history.
async fn check_writer(
    store: Memory,
    steps: &[Step],
    first_value: u8,
    lag: Option<Duration>,
) -> Vec<(Stored, usize)> {
    let disk = Disk::open(store, lag).await.unwrap();
    let expected = tokio::select! {
        biased;
        expected = run(&disk, steps, first_value) => expected,
        failure = disk.run() => panic!("{failure:?}"),
    };
    let flushes = (1..=steps.len()).filter(|number| steps[number - 1].has_flush);
    let bounds = Vec::from_iter([0].into_iter().chain(flushes).chain([steps.len()]));
    let history = disk.objects.history.take();
    for (objects, acknowledged) in history.clone() {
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
    history
}

fn with_running_disk(test: impl AsyncFnOnce(&Disk<Memory>)) {
    in_simulated_time(async {
        let disk = reopen(Stored::new()).await.unwrap();
        tokio::select! {
            biased;
            failure = disk.run() => panic!("{failure:?}"),
            () = test(&disk) => {}
        }
    });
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
        let is_valid = Index::default().apply(Source(1), &record).is_some();
        prop_assert!(!is_valid || record.len() % 20 == 0);
    }

    #[test]
    fn index_page_is_refused_or_usable(rest in prop::collection::vec(0..128_u8, 0..8)) {
        // One overlay with one location.
        let (page, mut index) = ([&[0, 1, 0, 1, 1], &rest[..]].concat(), Index::default());
        prop_assert_eq!(index.load(&page).is_some(), matches!(rest[..], [0..64, _, _, _, ..]));
        prop_assert!(crate::compaction::plan(&index, 128, 0, &Default::default(), Default::default()).jobs.len() <= 1);
    }
}

#[test]
fn missing_piece_is_an_error_and_the_rest_stays_usable() {
    with_running_disk(async |disk| {
        for (start, blocks) in [(0, BLOCKS), (64, 10)].into_iter().chain([(128, 1); 20]) {
            disk.write(start, blocks, &filled(1, blocks)).await;
            disk.flush().await;
        }
        sleep(IDLE_TIMEOUT).await;
        let lost = [
            (0, chunk_key(0)),
            (64, disk.overlay(1).locations[0].source.key()),
        ];
        for (block, key) in lost {
            disk.objects.delete(&key).await.unwrap();
            // These make a checkpoint try to rewrite the chunk.
            for _ in 0..4 {
                disk.write(block + 10, 50, &filled(2, 50)).await;
                disk.flush().await;
            }
            sleep(IDLE_TIMEOUT).await;
            let next = reopen(disk.objects.objects.clone().take()).await.unwrap();
            std::assert_matches!(next.read(block, 1).await, Err(Error::Damaged(found)) if found == key);
            assert!(next.read(block + 10, 50).await.unwrap() == filled(2, 50));
            assert!(next.read(128, 64).await.unwrap() == filled(1, 64));
        }
    });
}

#[test]
fn delta_opens_before_the_index_names_its_chunk() {
    with_running_disk(async |disk| {
        sleep(IDLE_TIMEOUT).await;
        // As in a checkpoint that never ends.
        let blocks = |value, count| Vec::from_iter((0..count).flat_map(|at| block_of(value, at)));
        disk.objects
            .put(&chunk_key(0), &blocks(1, 64))
            .await
            .unwrap();
        disk.update(|state| state.index.set_exists(0, true));
        disk.write(0, 4, &blocks(2, 4)).await;
        disk.flush().await;
        assert_eq!(disk.overlay(0).replaced(), 0);
        let next = reopen(disk.objects.objects.take()).await.unwrap();
        assert!(next.read(0, 4).await.unwrap() == blocks(2, 4));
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
        let objects = [1, 3].map(|number| (Source(number).key(), Part::zeros(0).into()));
        assert!(
            matches!(reopen(objects.into()).await, Err(Error::Damaged(key)) if key == Source(2).key())
        );
    });
}
