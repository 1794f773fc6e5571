//! Shortens the lists that a restore prints on a terminal. Scripts and dry runs get them in full.

use crate::arguments::Arguments;

/// The number of items that a shortened list shows.
const ITEMS_MAX: usize = 50;

/// All items, or the first ones and the number of the others.
pub(crate) fn shorten(all: &[String], arguments: &Arguments) -> Vec<String> {
    if !arguments.is_terminal || arguments.is_dry_run || all.len() <= ITEMS_MAX {
        return all.to_vec();
    }
    let others = format!("and {} more", all.len() - ITEMS_MAX);
    all.iter()
        .take(ITEMS_MAX)
        .cloned()
        .chain([others])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
