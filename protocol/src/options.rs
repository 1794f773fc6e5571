//! Finds options that take one value and were given two different ones.

use crate::verbs::Form;

/// Checks that no option for which `takes_one_value` holds has two different values in `words`. The
/// words after `--` belong to another program. `Err` is the usage error. It does not show the
/// values, which can be secrets.
pub fn check_repeats(words: &[&str], takes_one_value: impl Fn(&str) -> bool) -> Result<(), String> {
    let mut seen: Vec<(&str, &str)> = Vec::new();
    let mut words = words.iter().copied().take_while(|word| *word != "--");
    while let Some(option) = words.next() {
        if !option.starts_with("--") || !takes_one_value(option) {
            continue;
        }
        let Some(value) = words.next() else { break };
        if seen.iter().any(|one| one.0 == option && one.1 != value) {
            let option = option.escape_debug();
            return Err(format!(
                "{option} is given twice with different values; it takes only one"
            ));
        }
        seen.push((option, value));
    }
    Ok(())
}

impl Form {
    /// Whether the help text of the commands with this first word shows `option` once, with a value
    /// and without `...` after it.
    pub fn takes_one_value(&self, option: &str) -> bool {
        let forms = crate::verbs::VERBS.iter();
        let mut related = forms.filter(|form| form.words.first() == self.words.first());
        related.any(|form| {
            let words: Vec<&str> = form.rest.split(' ').collect();
            let is_option = |word: &str| word.trim_matches(['[', ']']) == option;
            let mut values = words.windows(2).filter_map(|pair| match pair {
                [word, value] if is_option(word) => Some(*value),
                _ => None,
            });
            let is_value = |word: &str| {
                word.starts_with(|first: char| first.is_ascii_alphanumeric())
                    && !word.ends_with("...")
            };
            values.next().is_some_and(is_value) && values.next().is_none()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verbs;

    #[test]
    fn verb_refuses_two_values_for_an_option_with_one() {
        let check = |line: &str, refused: Option<&str>| {
            let words: Vec<&str> = line.split(' ').collect();
            let form = verbs::find(&words).unwrap();
            let error = check_repeats(&words, |option| form.takes_one_value(option)).err();
            let option = error.as_ref().and_then(|error| error.split(' ').next());
            assert_eq!(option, refused, "{line}");
        };
        for (command, option) in [
            ("logs", "--lines"),
            ("logs", "--service"),
            ("logs --requests", "--bucket"),
            ("logs --lines 1 --requests", "--bucket"),
            ("trace web", "--seconds"),
            ("layout assign n1", "--zone"),
            ("layout assign n1", "--capacity"),
            ("invite", "--for"),
            ("key allow k --read", "--bucket"),
            ("key policy k", "--file"),
            ("bucket quota b", "--max-size"),
            ("bucket website b", "--index"),
            ("function allow b", "--memory"),
            ("snapshot create b", "--name"),
        ] {
            check(&format!("{command} {option} a {option} b"), Some(option));
            check(&format!("{command} {option} a {option} a"), None);
        }
        check("certificate add --file a --file b", None);
        check("key allow k --read --bucket b --read --write", None);
        check("bucket website --public b --public --index i", None);
        check("logs -- --lines 1 --lines 2", None);
    }
}
