//! `.assetsignore`: the files that a site's author excludes, in the syntax of `.gitignore`.

use crate::Result;
use std::cell::Cell;
use std::ops::RangeInclusive;
use std::str::Chars;
use stored_sites::{HEADERS_FILE, REDIRECTS_FILE, compose};

pub(crate) const IGNORE_FILE: &str = ".assetsignore";
const BYTES_MAX: usize = 64 << 10;
/// The comparisons for all paths together. Without a limit, one archive could take hours.
const STEPS_MAX: u64 = 1 << 30;

/// A parsed file.
#[derive(Default)]
pub(crate) struct IgnoreRules {
    rules: Vec<Rule>,
    steps: Cell<u64>,
}

struct Rule {
    is_negated: bool,
    is_for_folders: bool,
    /// Whether it matches the whole path instead of the last name.
    is_anchored: bool,
    names: Vec<Token<Vec<Token<Class>>>>,
}

enum Token<T> {
    /// `*` in a name, `**` in a path.
    Any,
    One(T),
}

/// A set of characters.
struct Class {
    is_negated: bool,
    ranges: Vec<RangeInclusive<char>>,
}

impl IgnoreRules {
    /// An invalid pattern is an error, because skipping it would publish its files.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self> {
        if bytes.len() > BYTES_MAX {
            return Err(format!(
                "{IGNORE_FILE} is larger than {} KiB",
                BYTES_MAX >> 10
            ));
        }
        let bytes = text_file::transcode(bytes.into());
        let text = compose(&String::from_utf8_lossy(&bytes)).replace("\r\n", "\n");
        let lines = (1..).zip(text.split(['\n', '\r']).map(str::trim));
        let rules = lines
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
            .map(|(number, line)| {
                Rule::parse(line).ok_or_else(|| {
                    format!("{IGNORE_FILE}:{number}: the pattern is invalid, or not UTF-8")
                })
            });
        Ok(Self {
            rules: rules.collect::<Result<_>>()?,
            steps: Cell::new(0),
        })
    }

    /// The part of `path` up to its first excluded name.
    pub(crate) fn excluded_part(&self, path: &str, is_folder: bool) -> Result<Option<String>> {
        // Generators list the rule files, which must still take effect. They are never served.
        if self.rules.is_empty() || [HEADERS_FILE, REDIRECTS_FILE].contains(&path) {
            return Ok(None);
        }
        let path = compose(path);
        let names = Vec::from_iter(path.split('/'));
        for depth in 1..=names.len() {
            let (part, rest) = names.split_at(depth);
            let applies = |rule: &&Rule| {
                let compared = part
                    .iter()
                    .skip(if rule.is_anchored { 0 } else { depth - 1 });
                self.matches(&rule.names, compared, |pattern, name| {
                    self.matches(pattern, name.chars(), |class, one| {
                        self.charge(class.ranges.len()) && class.contains(one)
                    })
                }) && (is_folder || !rest.is_empty() || !rule.is_for_folders)
            };
            let last = self.rules.iter().rfind(applies);
            if !self.charge(1) {
                return Err(format!("{IGNORE_FILE} has too many patterns for this site"));
            }
            if last.is_some_and(|rule| !rule.is_negated) {
                return Ok(Some(part.join("/")));
            }
        }
        Ok(None)
    }

    /// Returns whether the steps are within the limit.
    fn charge(&self, steps: usize) -> bool {
        self.steps.update(|before| before + steps as u64);
        self.steps.get() <= STEPS_MAX
    }

    fn matches<T, I: Iterator + Clone>(
        &self,
        mut pattern: &[Token<T>],
        mut items: I,
        accepts: impl Fn(&T, I::Item) -> bool,
    ) -> bool {
        // The pattern after the last wildcard, and the items that the wildcard has not consumed.
        let mut retry = None;
        while self.charge(1) {
            match pattern {
                [Token::Any, rest @ ..] => (pattern, retry) = (rest, Some((rest, items.clone()))),
                [Token::One(one), rest @ ..]
                    if items.next().is_some_and(|item| accepts(one, item)) =>
                {
                    pattern = rest
                }
                [] if items.next().is_none() => return true,
                _ => {
                    let Some((rest, remaining)) = &mut retry else {
                        break;
                    };
                    if remaining.next().is_none() {
                        break;
                    }
                    (pattern, items) = (*rest, remaining.clone());
                }
            }
        }
        false
    }
}

impl Rule {
    fn parse(line: &str) -> Option<Self> {
        if line.contains(['\0', char::REPLACEMENT_CHARACTER]) || line.contains("[:") {
            return None;
        }
        let pattern = line.trim_prefix('!').trim_end_matches('/');
        let names = pattern.split('/').filter(|name| !matches!(*name, "" | "."));
        // `a/**` matches everything in `a`, but not `a`.
        let names = names.chain(pattern.ends_with("/**").then_some("*"));
        let names = names.map(|name| match name {
            "**" => Some(Token::Any),
            _ => parse_name(name).map(Token::One),
        });
        Some(Self {
            is_negated: line.starts_with('!'),
            is_for_folders: line.ends_with('/'),
            is_anchored: pattern.contains('/'),
            names: names.collect::<Option<_>>()?,
        })
    }
}

impl Class {
    /// Parses the text after `[`.
    fn parse(text: &mut Chars<'_>) -> Option<Self> {
        let is_negated = text.as_str().starts_with(['!', '^']) && text.next().is_some();
        let mut ranges = Vec::new();
        loop {
            let first = match text.next()? {
                ']' if !ranges.is_empty() => return Some(Self { is_negated, ranges }),
                '\\' => text.next()?,
                other => other,
            };
            let is_range = text.as_str().starts_with('-') && !text.as_str().starts_with("-]");
            ranges.push(first..=if is_range { text.nth(1)? } else { first });
        }
    }

    fn contains(&self, one: char) -> bool {
        let has = |one| self.ranges.iter().any(|range| range.contains(&one));
        (has(one.to_ascii_lowercase()) || has(one.to_ascii_uppercase())) != self.is_negated
    }
}

fn parse_name(name: &str) -> Option<Vec<Token<Class>>> {
    let (mut text, mut tokens) = (name.chars(), Vec::new());
    let range = |range| {
        Token::One(Class {
            is_negated: false,
            ranges: vec![range],
        })
    };
    while let Some(one) = text.next() {
        tokens.push(match one {
            '*' => Token::Any,
            '?' => range(char::MIN..=char::MAX),
            '[' => Token::One(Class::parse(&mut text)?),
            '\\' => text.next().map(|one| range(one..=one))?,
            _ => range(one..=one),
        });
    }
    Some(tokens)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn excludes(rules: &str, path: &str) -> Result<bool> {
        let part = IgnoreRules::parse(rules.as_bytes())?.excluded_part(path, false)?;
        Ok(part.is_some())
    }

    #[test]
    fn patterns_have_the_syntax_of_gitignore() {
        for (rules, excluded, kept) in [
            ("\u{feff}a \r\n#b", "x/A/y", "#b"),
            ("é", "e\u{301}", "e"),
            ("#\re\u{301}", "é", "e"),
            ("/a", "a/b", "b/a"),
            ("a/", "b/a/c", "b/a"),
            ("a/*.map", "a/b.map.map", "a/b/c.map"),
            ("**/a/**/b", "x/y/a/b", "a/xb"),
            ("a/**\n!a/b", "a/c/d", "a/b"),
            ("a\n!a/b", "a/b", "ab"),
            ("[a-c][!0-9]?", "bxé", "b1x"),
            ("\\!\\*", "!*", "!a"),
            ("_*", "a/_headers", "_headers"),
        ] {
            let found = (excludes(rules, excluded), excludes(rules, kept));
            assert_eq!(found, (Ok(true), Ok(false)), "{rules}");
        }
        for invalid in ["[a", "a\\", "a\0b\0", "[[:digit:]]"] {
            assert!(excludes(invalid, "a").is_err(), "{invalid}");
        }
    }

    proptest::proptest! {
        #[test]
        fn a_final_rule_for_a_path_excludes_it(rules in r"[ab/*?!\[\]\\\n-]{0,20}", path in "[abé]{1,3}(/[ab]{1,3}){0,3}") {
            assert_ne!(excludes(&format!("{rules}\n/{path}"), &path), Ok(false));
        }
    }
}
