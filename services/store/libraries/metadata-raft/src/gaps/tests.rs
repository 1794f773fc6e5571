//! Tests that scans never skip a row, regardless of writes and removals before and during them, and
//! that they skip most tombstones.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test that fails may panic"
)]

use super::*;
use proptest::prelude::*;
use std::cell::Cell;

/// A database that passes over tombstones as the real one does, and counts them.
#[derive(Clone, Default)]
struct FakeDatabase {
    rows: BTreeMap<Slice, Option<Slice>>,
    passed: Cell<usize>,
}

/// The rows that a read sees, and the gaps known when it started.
#[derive(Clone, Default)]
struct ReadView {
    stored: FakeDatabase,
    unwritten: UnwrittenRows,
    ranges: Arc<Ranges>,
    job: u64,
}

impl ReadView {
    /// Returns the keys of the rows, and the ranges without a row.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> (Vec<Vec<u8>>, Vec<EmptyRange>) {
        let stored = |from: &[u8], to: &[u8]| {
            let bounds = (Bound::Included(from), Bound::Excluded(to));
            let rows = self.stored.rows.range::<[u8], _>(bounds);
            rows.filter_map(|(key, value)| match value {
                Some(value) => Some(Ok((key.clone(), value.clone()))),
                None => {
                    self.stored.passed.set(self.stored.passed.get() + 1);
                    None
                }
            })
        };
        let mut keys = Vec::new();
        let mut visit = |key: &[u8], _: &[u8]| {
            keys.push(key.to_vec());
            keys.len() < limit
        };
        let found = scan(
            &self.unwritten,
            &self.ranges,
            stored,
            (from, to),
            &mut visit,
        )
        .unwrap();
        (keys, found)
    }

    /// Returns the keys of the same rows, without the use of gaps.
    fn rows(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<Vec<u8>> {
        let mut rows = self.stored.rows.clone();
        let unwritten = self.unwritten.iter();
        rows.extend(unwritten.map(|(key, (_, value))| (key.clone(), value.clone())));
        let in_range = rows
            .iter()
            .filter(|(key, value)| value.is_some() && ***key >= *from && ***key < *to);
        in_range.map(|(key, _)| key.to_vec()).take(limit).collect()
    }
}

#[derive(Default)]
struct Model {
    now: ReadView,
    gaps: Gaps,
    reading: Option<ReadView>,
}

impl Model {
    fn write(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.now.job += 1;
        let (key, value) = (Slice::from(key), value.map(Slice::from));
        self.gaps.record_write(&key, value.is_some(), self.now.job);
        self.now.unwritten.insert(key, (self.now.job, value));
    }

    fn commit(&mut self) {
        for (key, (_, value)) in std::mem::take(&mut self.now.unwritten) {
            self.now.stored.rows.insert(key, value);
        }
    }

    fn read_view(&self) -> ReadView {
        ReadView {
            ranges: self.gaps.ranges(),
            ..self.now.clone()
        }
    }
}

#[derive(Debug, Clone)]
enum Step {
    Put(u8),
    Remove(u8),
    Commit,
    Scan(u8, u8, usize),
    Begin,
    End(u8, u8),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0..48_u8).prop_map(Step::Put),
        9 => (0..48_u8).prop_map(Step::Remove),
        1 => Just(Step::Commit),
        2 => (0..48_u8, 0..50_u8, 1..60_usize).prop_map(|(from, to, limit)| Step::Scan(from, to, limit)),
        1 => Just(Step::Begin),
        1 => (0..48_u8, 0..50_u8).prop_map(|(from, to)| Step::End(from, to)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]

    #[test]
    fn scan_skips_no_row(steps in proptest::collection::vec(step(), 1..200)) {
        let mut model = Model::default();
        for step in steps {
            match step {
                Step::Put(key) => model.write(&[key], Some(&[1])),
                Step::Remove(key) => model.write(&[key], None),
                Step::Commit => model.commit(),
                Step::Scan(from, to, limit) => {
                    let view = model.read_view();
                    let (keys, found) = view.scan(&[from], &[to], limit);
                    prop_assert_eq!(keys, view.rows(&[from], &[to], limit));
                    model.gaps.learn(found, view.job);
                }
                Step::Begin if model.reading.is_none() => {
                    model.gaps.begin_read();
                    model.reading = Some(model.read_view());
                }
                // This read sees the rows as of its start.
                Step::End(from, to) => if let Some(view) = model.reading.take() {
                    let (keys, found) = view.scan(&[from], &[to], usize::MAX);
                    prop_assert_eq!(keys, view.rows(&[from], &[to], usize::MAX));
                    model.gaps.learn(found, view.job);
                    model.gaps.end_read();
                }
                Step::Begin => {}
            }
            let view = model.read_view();
            prop_assert_eq!(view.scan(&[0], &[255], 99).0, view.rows(&[0], &[255], 99));
        }
    }
}

#[test]
fn scan_passes_over_tombstones_only_once() {
    let mut model = Model::default();
    let key = |number: u32| number.to_be_bytes();
    for number in 0..10_000 {
        model.write(&key(number), Some(b"x"));
    }
    for number in 0..9_990 {
        model.write(&key(number), None);
    }
    model.commit();
    let passed = |model: &mut Model| {
        let view = model.read_view();
        let (keys, found) = view.scan(&[0], &[255], 5);
        assert_eq!(keys.len(), 5);
        model.gaps.learn(found, view.job);
        view.stored.passed.get()
    };
    assert_eq!(passed(&mut model), 9_990);
    assert!(passed(&mut model) < 8);
    // As in a queue: rows are removed at the front and added at the end. One more is written in the
    // middle.
    model.write(&key(9_990), None);
    model.write(&key(9_991), None);
    model.write(&key(20_000), Some(b"x"));
    model.write(&key(5_000), Some(b"x"));
    model.commit();
    assert!(passed(&mut model) < 16);
    assert!(passed(&mut model) < 16);
}

#[test]
fn tombstones_from_before_the_start_cause_one_merge() {
    let mut gaps = Gaps::default();
    let merge_duration = Duration::from_secs(1);
    let slow_scan = |gaps: &mut Gaps| {
        let (from, to) = (Slice::from("a"), Slice::from("b"));
        let elapsed = merge_duration / 2;
        gaps.learn(vec![EmptyRange { from, to, elapsed }], 0);
        gaps.wants_merge(merge_duration)
    };
    assert!(!slow_scan(&mut gaps), "a merge takes longer");
    assert!(slow_scan(&mut gaps));
    let merges_again = (0..9).any(|_| slow_scan(&mut gaps));
    assert!(
        !merges_again,
        "without new removals a merge changes nothing"
    );
    for number in 0..REMOVALS_MIN {
        gaps.record_write(&number.to_be_bytes().into(), false, number);
    }
    assert!(slow_scan(&mut gaps));
}
