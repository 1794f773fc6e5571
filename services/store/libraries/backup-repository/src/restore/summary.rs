//! Shortens the lists in the text of a restore. Its JSON and a dry run have them in full.

/// A list of up to this many items is shown in full.
const ITEMS_MAX: usize = 50;
/// The number of items of each kind that a longer list shows.
const EXAMPLES: usize = 3;

/// The names of the buckets, or their number.
pub(crate) fn buckets(names: &[String]) -> String {
    match names.len() {
        0 => "no bucket".into(),
        1..=ITEMS_MAX => names.join(", "),
        count => format!("{count} buckets"),
    }
}

/// All steps, or the first ones of each kind and the number of the others.
pub(crate) fn steps(all: &[String]) -> Vec<String> {
    if all.len() <= ITEMS_MAX {
        return all.to_vec();
    }
    let mut groups: Vec<(_, Vec<&String>)> = Vec::new();
    for step in all {
        let kind = kind_of(step);
        match groups.iter_mut().find(|(known, _)| *known == kind) {
            Some((_, steps)) => steps.push(step),
            None => groups.push((kind, vec![step])),
        }
    }
    let mut lines = Vec::new();
    for (_, steps) in groups {
        let others = steps.len().saturating_sub(EXAMPLES);
        lines.extend(steps.into_iter().take(EXAMPLES).cloned());
        lines.extend((others > 0).then(|| format!("  and {others} more of this kind")));
    }
    lines
}

/// The verb of a step, and the noun if it begins like "create the user". Neither is ever a name.
fn kind_of(step: &str) -> (&str, Option<&str>) {
    let (verb, rest) = step.split_once(' ').unwrap_or_default();
    let object = rest.strip_prefix("the ");
    (verb, object.and_then(|text| text.split(' ').next()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_lists_are_shortened_and_rare_steps_stay() {
        let of_user = |n| [format!("create the user u{n}"), format!("give u{n} rights")];
        let mut all = Vec::from_iter((0..50_000).flat_map(of_user));
        all.push("create the root key GK1".into());
        assert_eq!(steps(&all[..ITEMS_MAX]), all[..ITEMS_MAX]);
        let lines = steps(&all);
        assert_eq!(lines[2], "create the user u2");
        assert_eq!(lines[3], "  and 49997 more of this kind");
        assert_eq!(lines[8..], ["create the root key GK1"]);
        assert_eq!(buckets(&all), "100001 buckets");
    }
}
