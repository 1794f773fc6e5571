//! Describes a message as edits of an earlier one. Made for encoded reports in which a few numbers
//! change: it finds only matches that have moved by a few bytes.

use protocol::peers::Edit;

/// The shortest match that is worth a new edit, in bytes.
const MATCH_BYTES_MIN: usize = 8;
/// How far a match may have moved since the previous one, in bytes.
const SHIFT_MAX: isize = 16;

/// The edits that turn `old` into `new`. There are none if the two are equal.
pub(crate) fn diff(mut old: &[u8], mut new: &[u8]) -> Vec<Edit> {
    let mut edits = Vec::new();
    while old != new {
        let keep = old.iter().zip(new).take_while(|(a, b)| a == b).count();
        (old, new) = (old.split_at(keep).1, new.split_at(keep).1);
        let (remove, inserted) = next_match(old, new).unwrap_or((old.len(), new.len()));
        let (insert, rest) = new.split_at(inserted);
        (old, new) = (old.split_at(remove).1, rest);
        edits.push(Edit {
            keep,
            remove,
            insert: insert.to_vec(),
        });
    }
    edits
}

/// The first positions from which `old` and `new` agree again.
fn next_match(old: &[u8], new: &[u8]) -> Option<(usize, usize)> {
    let mut windows = new.windows(MATCH_BYTES_MIN).enumerate();
    windows.find_map(|(at, window)| {
        let shifts = (0..=SHIFT_MAX).flat_map(|shift| [shift, -shift]);
        let mut starts = shifts.filter_map(|shift| at.checked_add_signed(shift));
        let start = starts.find(|&start| old.get(start..start + window.len()) == Some(window))?;
        Some((start, at))
    })
}

/// Applies the edits to `old`. `None` if they are out of range.
pub(crate) fn apply(mut old: &[u8], edits: &[Edit]) -> Option<Vec<u8>> {
    let mut new = Vec::with_capacity(old.len());
    for edit in edits {
        let (kept, rest) = old.split_at_checked(edit.keep)?;
        new.extend_from_slice(kept);
        new.extend_from_slice(&edit.insert);
        old = rest.get(edit.remove..)?;
    }
    new.extend_from_slice(old);
    Some(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    #[test]
    fn patch_does_not_grow_with_the_message() {
        for count in [50_u64, 5_000] {
            let mut numbers: Vec<u64> = (0..count).map(|one| one.pow(4)).collect();
            let old = postcard::to_vec(&numbers).unwrap();
            assert_eq!(diff(&old, &old), []);
            // One number gets longer, and one shorter.
            (numbers[1], numbers[30]) = (1 << 30, 0);
            let edits = diff(&old, &postcard::to_vec(&numbers).unwrap());
            assert!(postcard::to_vec(&edits).unwrap().len() < 16);
        }
    }

    proptest! {
        #[test]
        fn patch_restores_the_message(old in vec(0..2_u8, 0..200), new in vec(0..2_u8, 0..200)) {
            prop_assert_eq!(apply(&old, &diff(&old, &new)), Some(new));
        }

        #[test]
        fn edit_beyond_the_end_is_refused(keep in 0..20_usize, remove in 0..20_usize) {
            let edit = Edit { keep, remove, insert: Vec::new() };
            let length = apply(&[0; 16], &[edit]).map(|new| new.len());
            prop_assert_eq!(length, (keep + remove <= 16).then(|| 16 - remove));
        }
    }
}
