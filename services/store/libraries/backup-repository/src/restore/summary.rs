//! Shortens the lists that a restore prints on a terminal. Scripts and dry runs get them in full.

use crate::arguments::Arguments;
use serde::Serialize;
use std::collections::HashMap;
use std::fmt;

/// The number of items that a shortened list shows.
const ITEMS_MAX: usize = 50;
/// The same for the steps of one kind.
const STEPS_MAX: usize = 10;

/// The description of one change.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(crate) struct Step {
    text: String,
    /// The format string and the variant.
    #[serde(skip)]
    kind: (&'static str, String),
}

/// Formats a [`Step`]. Steps with the same format string are of one kind.
macro_rules! step {
    ($format:literal $(, $argument:expr)*) => {
        $crate::restore::summary::Step::new($format, format!($format $(, $argument)*))
    };
}
pub(super) use step;

impl Step {
    pub(super) fn new(format: &'static str, text: String) -> Self {
        let kind = (format, String::new());
        Self { text, kind }
    }

    /// Makes each variant a kind of its own, such as root keys among keys.
    pub(super) fn with_variant(mut self, variant: &str) -> Self {
        self.kind.1 = variant.into();
        self
    }
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

/// All items, or the first ones and the number of the others.
pub(crate) fn shorten(all: &[String], arguments: &Arguments) -> Vec<String> {
    if is_shown_in_full(all.len(), arguments) {
        return all.to_vec();
    }
    let others = format!("and {} more", all.len() - ITEMS_MAX);
    all.iter()
        .take(ITEMS_MAX)
        .cloned()
        .chain([others])
        .collect()
}

/// Like [`shorten`], but for each kind of step, so that frequent steps do not hide a rare one.
pub(crate) fn shorten_steps(all: &[Step], arguments: &Arguments) -> Vec<String> {
    if is_shown_in_full(all.len(), arguments) {
        return all.iter().map(Step::to_string).collect();
    }
    let (mut shown, mut totals) = (Vec::new(), HashMap::<_, usize>::new());
    for step in all {
        let number = totals.entry(&step.kind).or_default();
        *number += 1;
        shown.extend((*number <= STEPS_MAX).then_some((step, *number)));
    }
    let lines = shown
        .into_iter()
        .map(|(step, number)| match totals.get(&step.kind) {
            Some(&total) if number == STEPS_MAX && total > number => {
                format!("{step} (and {} more of this kind)", total - number)
            }
            _ => step.to_string(),
        });
    lines.collect()
}

fn is_shown_in_full(length: usize, arguments: &Arguments) -> bool {
    !arguments.is_terminal || arguments.is_dry_run || length <= ITEMS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_steps_do_not_hide_a_rare_one() {
        let key = |kind: &str, number: usize| step!("{kind} key {number}").with_variant(kind);
        let mut all = Vec::from_iter((1..=60).map(|number| key("access", number)));
        all.extend([
            key("root", 61),
            key("access", 62),
            step!("bucket {}", all.len()),
        ]);
        let mut arguments = Arguments::default();
        assert_eq!(
            serde_json::json!(all),
            serde_json::json!(shorten_steps(&all, &arguments))
        );
        arguments.is_terminal = true;
        assert_eq!(
            shorten_steps(&all[..ITEMS_MAX], &arguments).len(),
            ITEMS_MAX
        );
        assert_eq!(
            shorten_steps(&all, &arguments)[8..],
            [
                "access key 9",
                "access key 10 (and 51 more of this kind)",
                "root key 61",
                "bucket 60"
            ]
        );
    }

    #[test]
    fn only_long_lists_on_a_terminal_are_shortened() {
        let all = Vec::from_iter((0..ITEMS_MAX + 7).map(|number| number.to_string()));
        let mut arguments = Arguments::default();
        assert_eq!(shorten(&all, &arguments), all);
        arguments.is_terminal = true;
        assert_eq!(shorten(&all[..ITEMS_MAX], &arguments), all[..ITEMS_MAX]);
        assert_eq!(shorten(&all, &arguments)[ITEMS_MAX..], ["and 7 more"]);
        arguments.is_dry_run = true;
        assert_eq!(shorten(&all, &arguments), all);
    }
}
