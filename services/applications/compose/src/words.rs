//! Splits a command into words by the rules of Docker Compose, which differ from a shell's.

use crate::error::{Outcome, invalid};

/// Returns the words up to the first shell operator, and that operator.
pub(crate) fn split(line: &str) -> Outcome<(Vec<String>, Option<char>)> {
    let (mut words, mut word) = (Vec::new(), None::<String>);
    let mut quote = None;
    let mut characters = line.chars();
    while let Some(c) = characters.next() {
        let is_bare = quote.is_none();
        if is_bare && " \t\r\n".contains(c) {
            words.extend(word.take());
            continue;
        }
        if is_bare && ";&|<>".contains(c) {
            let is_descriptor = |word: &String| c == '>' && word.parse::<u32>().is_ok();
            words.extend(word.filter(|word| !is_descriptor(word)));
            return Ok((words, Some(c)));
        }
        let word = word.get_or_insert_default();
        match (c, quote) {
            ('\\', None | Some('"')) => word.push(match characters.next() {
                Some('n') => '\n',
                Some('t') => '\t',
                Some(other) => other,
                None => return Err(invalid("it ends with a backslash")),
            }),
            (_, Some(end)) if c == end => quote = None,
            (_, Some(_)) => word.push(c),
            ('"' | '\'', None) => quote = Some(c),
            // A command substitution is not run, but stays in the word as it is.
            ('`' | '(', None) if c == '`' || word.ends_with('$') => {
                let end = if c == '(' { ')' } else { c };
                let parts = characters.as_str().split_once(end);
                let (inner, rest) = parts.ok_or_else(|| invalid(format!("a {c} is not closed")))?;
                word.push_str(&format!("{c}{inner}{end}"));
                characters = rest.chars();
            }
            (_, None) => word.push(c),
        }
    }
    if quote.is_some() {
        return Err(invalid("a quote is not closed"));
    }
    words.extend(word);
    Ok((words, None))
}
