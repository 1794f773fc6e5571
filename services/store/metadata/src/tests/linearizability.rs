//! Checks whether the observations of all clients of one register are linearizable: searches for an
//! order of the operations that is consistent with real time (Wing and Gong 1993, with Lowe's cache
//! of visited states).

use std::collections::HashSet;

/// An operation of a client on a register, and its outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Observation {
    /// It read this value, or none.
    Read(Option<u64>),
    /// It wrote this value unconditionally.
    Wrote(u64),
    /// It wrote this value on the condition that there was none.
    WroteIfAbsent(u64),
    /// It wrote nothing, because there was a value already.
    AlreadyExists,
    /// It removed the value.
    Removed,
    /// It sent this value but got no response, so the write may never have taken effect.
    MayHaveWritten(u64),
    /// The same, on the condition that there was no value.
    MayHaveWrittenIfAbsent(u64),
    /// It requested a removal but got no response.
    MayHaveRemoved,
}

/// One operation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Operation {
    pub(crate) observation: Observation,
    /// A logical time before the operation began.
    pub(crate) from: u64,
    /// A logical time after its response. All logical times are distinct.
    pub(crate) to: u64,
}

impl Operation {
    fn is_optional(&self) -> bool {
        matches!(
            self.observation,
            Observation::MayHaveWritten(_)
                | Observation::MayHaveWrittenIfAbsent(_)
                | Observation::MayHaveRemoved
        )
    }

    /// The register after this operation, if the operation can follow the state `before`.
    fn apply(&self, before: Option<u64>) -> Option<Option<u64>> {
        match self.observation {
            Observation::Read(value) => (value == before).then_some(before),
            Observation::Wrote(value) | Observation::MayHaveWritten(value) => Some(Some(value)),
            Observation::WroteIfAbsent(value) | Observation::MayHaveWrittenIfAbsent(value) => {
                before.is_none().then_some(Some(value))
            }
            Observation::AlreadyExists => before.is_some().then_some(before),
            Observation::Removed | Observation::MayHaveRemoved => Some(None),
        }
    }
}

/// Whether the history is linearizable.
pub(crate) fn is_linearizable(history: &[Operation]) -> bool {
    let mut history = history.to_vec();
    history.sort_by_key(|operation| operation.from);
    let mut visited = HashSet::new();
    let mut states = vec![(vec![false; history.len()], None)];
    while let Some((done, value)) = states.pop() {
        let open = |index: &usize| !done[*index];
        let required = (0..history.len()).filter(open);
        let ends = required.filter(|index| !history[*index].is_optional());
        let Some(first_end) = ends.map(|index| history[index].to).min() else {
            return true;
        };
        for index in (0..history.len()).filter(open) {
            // An operation cannot come before another one that had ended when it began.
            if history[index].from > first_end {
                break;
            }
            if let Some(after) = history[index].apply(value) {
                let mut done = done.clone();
                done[index] = true;
                if visited.insert((done.clone(), after)) {
                    states.push((done, after));
                }
            }
        }
    }
    false
}

#[test]
fn search_accepts_only_linearizable_histories() {
    let check = |observations: &[(Observation, u64, u64)], expected: bool| {
        let operation = |(observation, from, to): &(Observation, u64, u64)| Operation {
            observation: *observation,
            from: *from,
            to: *to,
        };
        let history: Vec<Operation> = observations.iter().map(operation).collect();
        assert_eq!(is_linearizable(&history), expected, "{observations:?}");
    };
    use Observation::{AlreadyExists, MayHaveWritten, Read, Removed, Wrote, WroteIfAbsent};
    check(&[], true);
    check(&[(Wrote(1), 0, 1), (Read(Some(1)), 2, 3)], true);
    check(&[(Wrote(1), 0, 1), (Read(None), 2, 3)], false);
    check(&[(Wrote(1), 0, 3), (Read(None), 1, 2)], true);
    check(
        &[(Wrote(1), 0, 1), (Wrote(2), 2, 3), (Read(Some(1)), 4, 5)],
        false,
    );
    check(
        &[(Wrote(1), 0, 9), (Read(Some(1)), 1, 2), (Read(None), 3, 4)],
        false,
    );
    check(&[(WroteIfAbsent(1), 0, 3), (WroteIfAbsent(2), 1, 2)], false);
    check(
        &[
            (WroteIfAbsent(1), 0, 3),
            (Removed, 4, 5),
            (WroteIfAbsent(2), 6, 7),
        ],
        true,
    );
    check(&[(AlreadyExists, 0, 1)], false);
    check(
        &[
            (MayHaveWritten(1), 0, 1),
            (Read(None), 2, 3),
            (Read(Some(1)), 4, 5),
        ],
        true,
    );
    check(
        &[
            (MayHaveWritten(1), 0, 1),
            (Read(Some(1)), 2, 3),
            (Read(None), 4, 5),
        ],
        false,
    );
}
