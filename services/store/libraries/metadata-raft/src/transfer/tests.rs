//! Transfers between two shards, without Raft and without a network.

use super::message::{Items, Request};
use super::plan::Plan;
use super::receiver::apply_step;
use crate::encoding::{decode, encode_to_vec};
use crate::overlay::{Layer, Overlay, all_keys};
use crate::queue::Write;
use crate::tests::{log_id, on_one_thread, open_disk, rows};
use crate::types::SnapshotMeta;
use crate::{Shard, Staged, View, snapshot};
use metadata_state::Rows;
use metadata_state::testing::TestRng;
use proptest::prelude::*;
use std::rc::Rc;
use tempfile::{TempDir, tempdir};

/// The sender and the receiver, as two shards of one database.
fn open(directory: &TempDir) -> [Rc<Shard>; 2] {
    let disk = open_disk(directory.path());
    [1, 2].map(|number| Rc::new(Shard::open(&disk, number).unwrap()))
}

fn key(number: u64) -> Vec<u8> {
    format!("o/photos/{number:08}").into_bytes()
}

/// Writes values of 200 equal bytes, or removes the rows.
fn write(shard: &Shard, numbers: impl Iterator<Item = u64>, byte: Option<u8>) {
    let writes = numbers.map(|number| Write {
        key: shard.state_key(&key(number)).into(),
        value: byte.map(|byte| vec![byte; 200].into()),
    });
    let entry = log_id(shard.applied_index() + 1);
    shard
        .store_applied(writes.collect(), metadata_state::Affected::All, entry, None)
        .unwrap();
}

/// Runs a new transfer for at most `steps_max` steps, and returns the bytes sent.
async fn transfer(from: &Rc<Shard>, to: &Rc<Shard>, steps_max: u64) -> (Staged, usize) {
    let (view, staged) = (
        View::of(from).await.unwrap(),
        Staged::resume(to).await.unwrap(),
    );
    let (mut plan, mut bytes) = (Plan::default(), 0);
    plan.add(vec![all_keys()]);
    for _ in 0..steps_max {
        let step = plan.next_step(&view, 7, 4_000).await.unwrap();
        let message = encode_to_vec(&step.items).unwrap();
        assert!(message.len() < 4_300);
        bytes += message.len();
        let verdicts = apply_step(&staged, 7, decode(&message, "items").unwrap()).await;
        assert!(plan.complete(step, &verdicts.unwrap()));
        if plan.is_done() {
            break;
        }
    }
    (staged, bytes)
}

/// Runs a whole transfer, checks its result, and returns the bytes sent.
async fn synchronize(from: &Rc<Shard>, to: &Rc<Shard>, may_patch: bool) -> usize {
    let before = rows(&**to);
    let (mut staged, bytes) = transfer(from, to, u64::MAX).await;
    staged.prepare(may_patch).await.unwrap();
    assert_eq!(rows(&**to), before);
    staged.install(&SnapshotMeta::default()).await.unwrap();
    check_installed(from, to);
    bytes
}

fn check_installed(from: &Shard, to: &Shard) {
    let expected = rows(from);
    assert_eq!(rows(to), expected);
    let stored = to.disk.state().prefix(to.number.to_be_bytes()).count();
    assert_eq!(stored, expected.rows.len(), "no staged row remains");
}

#[test]
fn cost_follows_scattered_changes_and_not_the_size() {
    let [small, large] = [1_000, 10_000].map(|count: u64| {
        let directory = tempdir().unwrap();
        on_one_thread(async {
            let [from, to] = open(&directory);
            for shard in [&from, &to] {
                write(shard, 0..count, Some(1));
            }
            write(&from, (0..50).map(|one| one * count / 50), Some(2));
            write(&from, (0..10).map(|one| one * count / 10 + 7), None);
            let bytes = synchronize(&from, &to, true).await;
            assert_eq!(to.raft_state().generation, 0, "no second copy");
            to.disk.close();
            bytes
        })
    });
    assert!(small < 30_000 && large < 2 * small, "{small}, {large}");
}

#[test]
fn rows_of_abandoned_transfers_are_corrected() {
    let directory = tempdir().unwrap();
    on_one_thread(async {
        let ([from, to], mut rng) = (open(&directory), TestRng(1));
        for round in 0..12 {
            for shard in [&from, &to, &from, &from] {
                let (first, stride) = (rng.roll(200), 1 + rng.roll(3));
                let numbers = (0..rng.roll(90)).map(|one| first + one * stride);
                write(shard, numbers, (rng.roll(2) > 0).then_some(round));
                transfer(&from, &to, rng.roll(7)).await;
            }
            synchronize(&from, &to, round % 3 > 0).await;
        }
        to.disk.close();
    });
}

#[test]
fn installation_needs_no_space_for_replaced_rows() {
    let directory = tempdir().unwrap();
    on_one_thread(async {
        let [from, to] = open(&directory);
        write(&to, 0..300, Some(1));
        write(&from, 0..100, Some(2));
        transfer(&from, &to, u64::MAX).await;
        for may_patch in [false, true] {
            let copied = crate::staged::smaller_layer(&Overlay::of(&to).unwrap(), may_patch);
            assert_eq!(copied.unwrap(), (Layer::Current, 0));
        }
        to.disk.close();
    });
}

#[test]
fn staged_rows_survive_a_restart() {
    let directory = tempdir().unwrap();
    let first = on_one_thread(async {
        let [from, to] = open(&directory);
        write(&from, 0..1_000, Some(1));
        let (_, bytes) = transfer(&from, &to, 30).await;
        to.disk.close();
        bytes
    });
    on_one_thread(async {
        let [from, to] = open(&directory);
        assert!(snapshot::recover(&to).await.unwrap());
        let rest = synchronize(&from, &to, true).await;
        assert!(first > 100_000 && first + rest < 230_000, "{first}, {rest}");
        to.disk.close();
    });
}

#[test]
fn patch_is_atomic_for_readers_and_restarts() {
    let directory = tempdir().unwrap();
    on_one_thread(async {
        let [from, to] = open(&directory);
        write(&to, 0..400, Some(1));
        write(&from, 200..600, Some(2));
        transfer(&from, &to, u64::MAX).await;
        to.begin_patch(Some(log_id(9)), &Default::default())
            .await
            .unwrap();
        let mut patch = Box::pin(crate::staged::finish_patch(&to));
        // Stops half-way through the new rows.
        while to.disk.get(&to.state_key(&key(400))).unwrap().is_none() {
            assert!(futures_util::FutureExt::now_or_never(&mut patch).is_none());
            let frozen = to.spawn_read(|frozen| Ok(rows(frozen))).await.unwrap();
            assert_eq!(frozen, rows(&*from));
            assert_eq!(to.get(&key(0)).unwrap(), None);
            assert_eq!(to.get(&key(599)).unwrap().unwrap()[0], 2);
        }
        drop(patch);
        to.disk.close();
    });
    on_one_thread(async {
        let [from, to] = open(&directory);
        snapshot::recover(&to).await.unwrap();
        check_installed(&from, &to);
        assert_eq!(
            (to.applied_index(), to.raft_state().is_patching),
            (9, false)
        );
        to.disk.close();
    });
}

#[test]
fn differences_from_an_earlier_state_are_not_installed() {
    let directory = tempdir().unwrap();
    on_one_thread(async {
        let [from, to] = open(&directory);
        let (staged, _) = transfer(&from, &to, u64::MAX).await;
        write(&to, 0..1, Some(1));
        assert!(staged.is_outdated());
        assert!(staged.install(&SnapshotMeta::default()).await.is_err());
        to.disk.close();
    });
}

proptest! {
    #[test]
    fn any_bytes_give_valid_ranges_or_an_error(bytes in proptest::collection::vec(prop_oneof![9 => 0..3_u8, 1 => any::<u8>()], 0..80)) {
        let _ = decode::<Request>(&bytes, "request");
        let parsed = postcard::from_bytes::<Items>(&bytes).ok().and_then(|items| items.parse().ok());
        for (range, _) in parsed.into_iter().flatten() {
            prop_assert!(range.start < range.end && range.end <= all_keys().end);
        }
    }
}
