//! Splits a typed line into arguments. This is not a shell: quotes keep spaces in an argument, and
//! no other character is special.

use command_syntax::Place;
use protocol::inspect::{WORD_BYTES_MAX, WORDS_MAX};

/// The longest line in bytes.
pub(crate) const LINE_BYTES_MAX: usize = 4_096;

/// A parsed line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CommandLine {
    /// The arguments without `--json`.
    pub(crate) words: Vec<String>,
    /// Whether the line has `--json`.
    pub(crate) json: bool,
}

impl CommandLine {
    /// Splits `line` at whitespace, except inside `'…'` and `"…"`. Errors are messages for the
    /// user.
    pub(crate) fn parse(line: &str) -> Result<Self, String> {
        if line.len() > LINE_BYTES_MAX {
            return Err(format!("line is longer than {LINE_BYTES_MAX} bytes"));
        }
        let mut words: Vec<String> = Vec::new();
        let mut word: Option<String> = None;
        let mut quote = None;
        for c in line.chars() {
            match (quote, c) {
                (Some(open), c) if c == open => quote = None,
                (None, '\'' | '"') => {
                    quote = Some(c);
                    word.get_or_insert_default();
                }
                (None, c) if c.is_whitespace() => words.extend(word.take()),
                (_, c) => word.get_or_insert_default().push(c),
            }
        }
        words.extend(word);
        if let Some(quote) = quote {
            return Err(format!("missing closing {quote}"));
        }
        if words.len() > WORDS_MAX || words.iter().any(|word| word.len() > WORD_BYTES_MAX) {
            return Err(format!(
                "more than {WORDS_MAX} words, or one longer than {WORD_BYTES_MAX} bytes"
            ));
        }
        let all = words.len();
        words.retain(|word| word != "--json");
        Ok(Self {
            json: words.len() < all,
            words,
        })
    }

    /// Whether the line is exactly the command with these declared words, in any spelling.
    pub(crate) fn is(&self, declared: &[&str]) -> bool {
        Place::Node.resolve(&self.words) == declared
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn whitespace_separates_arguments_except_in_quotes() {
        let words = |line: &str| CommandLine::parse(line).map(|parsed| parsed.words);
        let expected = |words: &[&str]| Ok(words.iter().map(|word| (*word).to_owned()).collect());
        assert_eq!(
            words(" caps  --can\tA B "),
            expected(&["caps", "--can", "A", "B"])
        );
        assert_eq!(
            words("key create 'my \"old\" laptop'"),
            expected(&["key", "create", "my \"old\" laptop"])
        );
        assert_eq!(words("a\"b c\"d ''"), expected(&["ab cd", ""]));
        assert_eq!(words(""), expected(&[]));
        assert_eq!(
            words("status; reboot $(id) `id` | cat > x"),
            expected(&["status;", "reboot", "$(id)", "`id`", "|", "cat", ">", "x"])
        );
        assert!(words("key create 'x").is_err());
        assert!(words(&"x".repeat(LINE_BYTES_MAX + 1)).is_err());
        assert!(words(&"x ".repeat(WORDS_MAX + 1)).is_err());
        let parsed = CommandLine::parse("status --json").unwrap();
        assert_eq!((parsed.json, parsed.words.len()), (true, 1));
    }

    proptest! {
        #[test]
        fn any_line_gives_bounded_arguments_or_an_error(line in "(\\PC|[ '\"a]){0,300}") {
            if let Ok(parsed) = CommandLine::parse(&line) {
                prop_assert!(parsed.words.len() <= WORDS_MAX);
                prop_assert!(parsed.words.iter().map(String::len).sum::<usize>() <= line.len());
            }
        }
    }
}
