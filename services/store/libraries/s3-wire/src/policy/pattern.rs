//! The patterns in policies: `*` for any text, `?` for one character, and variables
//! (`${aws:username}`).
//!
//! Source: <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_variables.html>

/// Whether `pattern` matches the whole `text`. Runs in O(pattern length × text length).
pub fn matches(pattern: &str, text: &str) -> bool {
    tokens_match(pattern.chars().map(Pattern::token), text.chars())
}

/// Like [`matches`], for the names of actions, in which case does not matter.
pub(super) fn matches_ignoring_case(pattern: &str, text: &str) -> bool {
    let lower = |character: char| character.to_ascii_lowercase();
    let tokens = pattern.chars().map(lower).map(Pattern::token);
    tokens_match(tokens, text.chars().map(lower))
}

/// Allocates nothing, because parsing a policy compares each of its actions with all known ones.
fn tokens_match(
    mut tokens: impl Iterator<Item = Token> + Clone,
    mut text: impl Iterator<Item = char> + Clone,
) -> bool {
    // What follows the last `*`, and the text that this `*` has not matched so far.
    let mut after_star = None;
    loop {
        let token = tokens.next();
        if token == Some(Token::Any) {
            after_star = Some((tokens.clone(), text.clone()));
            continue;
        }
        match (token, text.next()) {
            (None, None) => return true,
            (Some(Token::One), Some(_)) => continue,
            (Some(Token::Character(expected)), Some(found)) if expected == found => continue,
            _ => {}
        }
        let Some((following, unmatched)) = &mut after_star else {
            return false;
        };
        if unmatched.next().is_none() {
            return false;
        }
        (tokens, text) = (following.clone(), unmatched.clone());
    }
}

/// A pattern with its variables replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pattern(Vec<Token>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    Character(char),
    One,
    Any,
}

impl Pattern {
    /// Replaces the variables with the results of `value`. Returns `None` if a variable has no
    /// value; then nothing matches. Wildcards in values match only themselves.
    pub(super) fn with_variables(
        text: &str,
        mut value: impl FnMut(&str) -> Option<String>,
    ) -> Option<Self> {
        let mut tokens = Vec::with_capacity(text.len());
        let mut rest = text;
        while let Some((before, name, after)) = next_variable(rest) {
            tokens.extend(before.chars().map(Self::token));
            let text = match name {
                "*" | "?" | "$" => name.to_owned(),
                name => value(name)?,
            };
            tokens.extend(text.chars().map(Token::Character));
            rest = after;
        }
        tokens.extend(rest.chars().map(Self::token));
        Some(Self(tokens))
    }

    fn token(character: char) -> Token {
        match character {
            '*' => Token::Any,
            '?' => Token::One,
            other => Token::Character(other),
        }
    }

    /// See [`matches`].
    pub(super) fn matches(&self, text: &str) -> bool {
        tokens_match(self.0.iter().copied(), text.chars())
    }
}

/// Strips the part of `pattern` that matches `start`; `None` if no text beginning with `start` can
/// match. Stripping stops at a `*` or a variable, because either can match the rest of `start`.
pub(super) fn strip_matching_prefix<'a>(pattern: &'a str, start: &str) -> Option<&'a str> {
    let mut rest = pattern;
    for expected in start.chars() {
        if rest.starts_with('*') || rest.starts_with("${") {
            break;
        }
        rest = rest.strip_prefix([expected, '?'])?;
    }
    Some(rest)
}

/// Whether `text` has a `${` without its `}`.
pub(super) fn has_unclosed_variable(text: &str) -> bool {
    let last = text.rsplit_once("${");
    last.is_some_and(|(_, rest)| !rest.contains('}'))
}

/// The names of the variables in `text`.
pub(super) fn variables(text: &str) -> Vec<&str> {
    let (mut names, mut rest) = (Vec::new(), text);
    while let Some((_, name, after)) = next_variable(rest) {
        names.push(name);
        rest = after;
    }
    names
}

/// The text before the first `${name}`, the name, and the text after it.
pub(super) fn next_variable(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once("${")?;
    let (name, after) = rest.split_once('}')?;
    Some((before, name, after))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn wildcards_match_like_iam() {
        let check = |pattern: &str, text: &str, expected: bool| {
            assert_eq!(matches(pattern, text), expected, "{pattern} {text}");
        };
        check("", "", true);
        check("", "a", false);
        check("*", "", true);
        check("*", "anything/at all", true);
        check("a*", "ab", true);
        check("a*", "ba", false);
        check("*a", "ba", true);
        check("a?c", "abc", true);
        check("a?c", "ac", false);
        check("a*b*c", "a-b-b-c", true);
        check("a*b*c", "a-b-b-", false);
        check("**x**", "x", true);
        check("ü?", "üß", true);
        check("s3:Get*", "s3:GetObject", true);
    }

    #[test]
    fn variables_are_replaced_without_wildcards() {
        let check = |pattern: &str, text: &str, expected: bool| {
            let pattern = Pattern::with_variables(pattern, |name| {
                (name == "aws:username").then(|| "a*".to_owned())
            });
            assert_eq!(pattern.is_some_and(|p| p.matches(text)), expected, "{text}");
        };
        check("home/${aws:username}/*", "home/a*/x", true);
        check("home/${aws:username}/*", "home/ab/x", false);
        check("${*}${?}${$}", "*?$", true);
        check("${*}", "x", false);
        check("${unknown}", "", false);
        check("${unfinished", "${unfinished", true);
    }

    /// A simple and slow implementation for comparison.
    fn matches_slowly(pattern: &[char], text: &[char]) -> bool {
        match (pattern.split_first(), text.split_first()) {
            (None, None) => true,
            (Some(('*', rest)), _) => {
                matches_slowly(rest, text)
                    || text
                        .split_first()
                        .is_some_and(|(_, t)| matches_slowly(pattern, t))
            }
            (Some(('?', rest)), Some((_, t))) => matches_slowly(rest, t),
            (Some((p, rest)), Some((c, t))) if p == c => matches_slowly(rest, t),
            _ => false,
        }
    }

    proptest! {
        #[test]
        fn matching_agrees_with_a_simple_implementation(pattern in "[ab*?]{0,10}", text in "[ab]{0,12}") {
            let (p, t): (Vec<char>, Vec<char>) = (pattern.chars().collect(), text.chars().collect());
            prop_assert_eq!(matches(&pattern, &text), matches_slowly(&p, &t));
            prop_assert_eq!(matches_ignoring_case(&pattern.replace('a', "A"), &text.replace('b', "B")), matches_slowly(&p, &t));
        }
    }
}
