//! The observations of the clients of one register, and their check by the crate `linearizability`.

use linearizability::Condition::{Is, IsNot};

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

/// Whether the history is linearizable.
pub(crate) fn is_linearizable(history: &[Operation]) -> bool {
    let convert = |operation: &Operation| {
        let (condition, write, is_answered) = match operation.observation {
            Observation::Read(value) => (Some(Is(value)), None, true),
            Observation::Wrote(value) => (None, Some(Some(value)), true),
            Observation::WroteIfAbsent(value) => (Some(Is(None)), Some(Some(value)), true),
            Observation::AlreadyExists => (Some(IsNot(None)), None, true),
            Observation::Removed => (None, Some(None), true),
            Observation::MayHaveWritten(value) => (None, Some(Some(value)), false),
            Observation::MayHaveWrittenIfAbsent(value) => {
                (Some(Is(None)), Some(Some(value)), false)
            }
            Observation::MayHaveRemoved => (None, Some(None), false),
        };
        linearizability::Operation {
            conditions: Vec::from_iter(condition.map(|condition| (0, condition))),
            write: write.map(|value| (0, value)),
            from: operation.from,
            to: is_answered.then_some(operation.to),
        }
    };
    linearizability::check(&Vec::from_iter(history.iter().map(convert))).is_ok()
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
