//! Tests how the writer thread waits for the database's worker and for more records.

use crate::merger::{MERGE_THRESHOLD_FILES, Merger, UNMERGED_FILES_MAX};
use crate::queue::{Queue, Record, Write};
use crate::tables::{MEMTABLE_BYTES_MAX, Tables};
use fjall::AbstractTree;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Tables whose worker never runs, as during a long merge.
fn tables_without_worker() -> (TempDir, Arc<Tables>) {
    let directory = tempfile::tempdir().unwrap();
    let tables = Tables::with_workers(directory.path(), 0).unwrap();
    (directory, Arc::new(tables))
}

fn store_row(tables: &Tables, key: u8, value: Option<&[u8]>) {
    let (key, value) = ([key].into(), value.map(Into::into));
    tables.store(vec![Write { key, value }]).unwrap();
}

/// Stores rows in a new memtable. The key ranges of all such memtables overlap.
fn store_memtable(tables: &Tables, number: u8) {
    let writes = [[0, number], [9, number]].map(|key| Write {
        key: key.into(),
        value: Some([number].into()),
    });
    tables.store(writes.into()).unwrap();
    tables.flush_state().unwrap();
}

#[test]
fn memtable_is_bounded_while_the_merger_is_busy() {
    let (_directory, tables) = tables_without_worker();
    for number in 0..30 {
        store_row(&tables, number, Some(&vec![number; 1 << 20]));
        assert!(tables.state.tree.active_memtable().size() <= MEMTABLE_BYTES_MAX);
        assert_eq!(tables.state.sealed_memtable_count(), 0);
    }
    assert_eq!(tables.state.len().unwrap(), 30);
}

#[test]
fn flush_keeps_removals_and_drops_replaced_values() {
    let (directory, tables) = tables_without_worker();
    store_row(&tables, 1, Some(b"removed later"));
    tables.flush_state().unwrap();
    store_row(&tables, 1, None);
    for version in 0..100 {
        store_row(&tables, 2, Some(&[version; 4_096]));
    }
    tables.flush_state().unwrap();
    drop(tables);
    let state = &Tables::with_workers(directory.path(), 0).unwrap().state;
    assert_eq!(state.get([1]).unwrap(), None);
    assert_eq!(*state.get([2]).unwrap().unwrap(), [99; 4_096]);
    assert!(state.disk_space() < 10 * 4_096);
}

#[test]
fn writes_resume_after_a_merge_of_too_many_files() {
    let (_directory, tables) = tables_without_worker();
    let tree = &tables.state.tree;
    for number in 0..u8::try_from(UNMERGED_FILES_MAX).unwrap() {
        store_memtable(&tables, number);
    }
    assert_eq!(tree.l0_run_count(), UNMERGED_FILES_MAX);
    let merger = Merger::start(&tables).unwrap();
    merger.throttle(&tables).unwrap();
    assert!(tree.l0_run_count() < MERGE_THRESHOLD_FILES);
    assert_eq!(tables.state.len().unwrap(), 2 * UNMERGED_FILES_MAX);
}

#[test]
fn gathering_ends_with_enough_records_or_at_its_deadline() {
    let queue = Queue::default();
    let log = |number| queue.log(number, 0, vec![Record::Truncate(number)], 1);
    let deadline = Instant::now() + Duration::from_secs(120);
    std::thread::scope(|scope| {
        let gathered = scope.spawn(|| {
            queue.gather(3, deadline);
            queue.writers()
        });
        for number in 1..=3 {
            std::thread::sleep(Duration::from_millis(10));
            log(number);
        }
        assert_eq!(gathered.join().unwrap(), 3);
        queue.gather(9, Instant::now() + Duration::from_millis(10));
        assert_eq!(queue.take(true).flatten().unwrap().records.unwrap().1, 3);
        // After that, a single record wakes the thread again.
        let taken = scope.spawn(|| queue.take(true).flatten().unwrap().records.unwrap().1);
        std::thread::sleep(Duration::from_millis(10));
        log(4);
        assert_eq!(taken.join().unwrap(), 4);
    });
    assert!(Instant::now() < deadline);
}
