//! Checks whether the observations of concurrent clients of a key-value store are linearizable:
//! searches for an order of the operations that is consistent with real time (Wing and Gong 1993,
//! with Lowe's cache of visited states).
//!
//! An operation may observe several keys at one instant, as a listing does.
#![forbid(unsafe_code)]
#![allow(
    clippy::indexing_slicing,
    reason = "all indices come from the history's own length"
)]

use std::collections::HashSet;

/// The value of a key; `None` if the key is absent. All keys are absent at first.
pub type Value = Option<u64>;

/// An observation of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// The key has this value.
    Is(Value),
    /// The key has any other value.
    IsNot(Value),
}

impl Condition {
    fn holds(self, value: Value) -> bool {
        match self {
            Self::Is(expected) => value == expected,
            Self::IsNot(other) => value != other,
        }
    }
}

/// One operation, which takes effect at one instant. Keys are small numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The conditions that held at that instant.
    pub conditions: Vec<(usize, Condition)>,
    /// The key that it changed, with the new value.
    pub write: Option<(usize, Value)>,
    /// A logical time before the operation began. All logical times are distinct.
    pub from: u64,
    /// A logical time after its response. `None` for a write with an unknown outcome, which may take
    /// effect at any later time, or never. Its conditions must all concern the key that it writes.
    pub to: Option<u64>,
}

impl Operation {
    fn violated_condition(&self, values: &[Value]) -> Option<(usize, Condition)> {
        let mut conditions = self.conditions.iter().copied();
        conditions.find(|(key, condition)| !condition.holds(values[*key]))
    }
}

/// A prefix of an order.
#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    is_done: Vec<bool>,
    values: Vec<Value>,
}

/// Searches for a valid order of `history`.
///
/// # Errors
/// If there is none: the index of the operation at whose response all orders have failed.
pub fn check(history: &[Operation]) -> Result<(), usize> {
    let keys = history.iter().flat_map(|operation| {
        let observed = operation.conditions.iter().map(|(key, _)| *key);
        observed.chain(operation.write.map(|(key, _)| key))
    });
    let mut states = vec![State {
        is_done: vec![false; history.len()],
        values: vec![None; keys.max().map_or(0, |key| key + 1)],
    }];
    let mut visited = HashSet::new();
    let mut furthest = (0, 0);
    while let Some(state) = states.pop() {
        let open = (0..history.len()).filter(|index| !state.is_done[*index]);
        let ends = open
            .clone()
            .filter_map(|index| Some((history[index].to?, index)));
        let Some(first_end) = ends.min() else {
            return Ok(());
        };
        furthest = furthest.max(first_end);
        // An operation cannot come before another one that had ended when it began.
        let open: Vec<usize> = open
            .filter(|index| history[*index].from < first_end.0)
            .collect();
        // The most promising step is pushed last.
        for index in next_steps(history, &open, &state.values).into_iter().rev() {
            let mut next = state.clone();
            next.is_done[index] = true;
            if let Some((key, value)) = history[index].write {
                next.values[key] = value;
            }
            if visited.insert(next.clone()) {
                states.push(next);
            }
        }
    }
    Err(furthest.1)
}

/// The operations among `open` that are worth trying next.
///
/// Writes with an unknown outcome stay open forever, so trying all their subsets would take
/// exponential time. Such a write can always be postponed until an answered operation needs it.
fn next_steps(history: &[Operation], open: &[usize], values: &[Value]) -> Vec<usize> {
    let (mut answered, unknown): (Vec<usize>, Vec<usize>) =
        open.iter().partition(|index| history[**index].to.is_some());
    answered.sort_by_key(|index| history[*index].to);
    let (mut steps, mut needs) = (Vec::new(), Vec::new());
    for index in answered {
        match history[index].violated_condition(values) {
            // A read that is possible now excludes no order.
            None if history[index].write.is_none() => return vec![index],
            None => steps.push(index),
            Some(need) => needs.push(need),
        }
    }
    // A needed conditional write may itself need another write first.
    let mut next = 0;
    while let Some((key, condition)) = needs.get(next).copied() {
        next += 1;
        for index in &unknown {
            let operation = &history[*index];
            let is_useful = |(written, value)| written == key && condition.holds(value);
            let is_twin = |other: &usize| {
                let other = &history[*other];
                other.to.is_none()
                    && other.write == operation.write
                    && other.conditions == operation.conditions
            };
            if !operation.write.is_some_and(is_useful) || steps.iter().any(is_twin) {
                continue;
            }
            match operation.violated_condition(values) {
                None => steps.push(*index),
                Some(need) if !needs.contains(&need) => needs.push(need),
                Some(_) => {}
            }
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::Condition::{Is, IsNot};
    use super::*;
    use proptest::prelude::*;

    fn write(key: usize, value: u64, from: u64, to: u64) -> Operation {
        let (conditions, write, to) = (Vec::new(), Some((key, Some(value))), Some(to));
        Operation {
            conditions,
            write,
            from,
            to,
        }
    }

    fn list(values: [Value; 2], from: u64, to: u64) -> Operation {
        let conditions = values.into_iter().map(Is).enumerate().collect();
        Operation {
            conditions,
            write: None,
            from,
            to: Some(to),
        }
    }

    #[test]
    fn listing_must_show_one_moment() {
        let history = |seen| [write(0, 1, 1, 2), write(1, 2, 3, 4), list(seen, 0, 5)];
        assert_eq!(check(&history([Some(1), None])), Ok(()));
        assert_eq!(check(&history([None, Some(2)])), Err(2));
    }

    /// Tries every order.
    fn has_order(rest: &[Operation], values: [Value; 2]) -> bool {
        rest.iter().all(|operation| operation.to.is_none())
            || rest.iter().enumerate().any(|(index, first)| {
                let is_earlier = |other: &Operation| other.to.is_some_and(|to| to < first.from);
                let (mut others, mut after) = (rest.to_vec(), values);
                others.remove(index);
                if let Some((key, value)) = first.write {
                    after[key] = value;
                }
                !rest.iter().any(is_earlier)
                    && first.violated_condition(&values).is_none()
                    && has_order(&others, after)
            })
    }

    fn operation() -> impl Strategy<Value = Operation> {
        let value = || proptest::option::of(0..2_u64);
        let parts = (
            0..6,
            0..2_usize,
            value(),
            value(),
            0..8_u64,
            0..4_u64,
            any::<bool>(),
        );
        parts.prop_map(|(kind, key, old, new, from, length, is_answered)| {
            // Even and odd, so that no start equals an end.
            let (from, to) = (2 * from, 2 * (from + length) + 1);
            let (conditions, write) = match kind {
                0 => return list([old, new], from, to),
                1 => (vec![(key, IsNot(old))], None),
                2 => (vec![(key, Is(old))], Some((key, new))),
                3 => (vec![(key, IsNot(old))], Some((key, new))),
                _ => (Vec::new(), Some((key, new))),
            };
            let to = (is_answered || write.is_none()).then_some(to);
            Operation {
                conditions,
                write,
                from,
                to,
            }
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]
        #[test]
        fn search_agrees_with_trying_every_order(history in proptest::collection::vec(operation(), 0..7)) {
            prop_assert_eq!(check(&history).is_ok(), has_order(&history, [None; 2]));
        }
    }
}
