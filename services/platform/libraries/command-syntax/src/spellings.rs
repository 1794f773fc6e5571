//! Reads `spellings.txt`, the table of the words that operators type.
//!
//! A command is declared, sent to a node, authorized and audited under the words of the release
//! that introduced it. The table maps its current spelling onto those words, so no check can differ
//! between two spellings, and nodes of earlier releases understand today's command line.
//!
//! | line | meaning |
//! |---|---|
//! | `# HEADING` | a section of the help |
//! | `WORD: SUMMARY` | a top-level word, with the commands that are declared below it |
//! | `SPELLING = DECLARED` | lists a command under another name |
//! | `SPELLING = HOST \| NODE` | the same for each [`Place`]; an empty side changes nothing |
//! | `SPELLING ~ …` | the same, but not listed |
//! | `… + OPTION` | the spelling also implies this option, unless the operator gives it |
//!
//! The table is text, because every process would have to relocate an array of strings.

use protocol::inspect::SECRET_ARGUMENTS;
use std::sync::OnceLock;

const TABLE: &str = include_str!("spellings.txt");

/// Where a command is parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// On the command line.
    Host,
    /// In a node, which serves ssh and the web console.
    Node,
}

/// Another name for a declared command, or for a group of them.
#[derive(Debug, Clone, Copy)]
pub struct Spelling {
    /// What the operator types.
    pub typed: &'static str,
    /// The declared words. The last one can be an option.
    pub declared: &'static str,
    /// An option that follows the operator's own.
    implied: Option<&'static str>,
    /// Whether help and completion offer it.
    pub is_listed: bool,
    /// The words after `server`, if a node forwards the command to `apps`.
    pub(crate) forwarded: Option<&'static str>,
}

impl Place {
    /// The rows of the table that apply here.
    pub fn spellings(self) -> impl Iterator<Item = Spelling> {
        static HOST: OnceLock<Vec<Spelling>> = OnceLock::new();
        static NODE: OnceLock<Vec<Spelling>> = OnceLock::new();
        let rows = if self == Self::Host { &HOST } else { &NODE };
        let rows = rows.get_or_init(|| self.parse_table().collect());
        rows.iter().copied()
    }

    fn parse_table(self) -> impl Iterator<Item = Spelling> {
        TABLE.lines().filter_map(move |line| {
            let (line, implied) = line
                .split_once(" + ")
                .map_or((line, None), |(row, option)| (row, Some(option)));
            let (typed, sides) = line.strip_prefix("  ")?.split_once(['=', '~'])?;
            let (host, node) = sides.split_once('|').unwrap_or((sides, sides));
            let declared = if self == Self::Host { host } else { node }.trim();
            (!declared.is_empty()).then(|| Spelling {
                typed: typed.trim(),
                declared,
                implied,
                is_listed: line.contains('='),
                forwarded: node.trim().strip_prefix("server "),
            })
        })
    }

    /// `args` with the declared words of their command.
    pub fn resolve(self, args: &[String]) -> Vec<String> {
        let Some((spelling, rest)) = self.find(args) else {
            return args.to_vec();
        };
        let mut words = Vec::from_iter(spelling.declared.split(' ').map(str::to_owned));
        let option = words.pop_if(|word| word.starts_with('-'));
        // The option takes the name, which can follow other options: `app backup --keep 2 wiki`.
        let is_name = |word: &String| !word.starts_with('-') && word.parse::<u64>().is_err();
        let (before, after) = rest.split_at(rest.iter().position(is_name).unwrap_or(0));
        let mut words = [&words, before, option.as_slice(), after].concat();
        let end = words
            .iter()
            .position(|word| word == "--")
            .unwrap_or(words.len());
        let is_missing = |option: &&str| {
            words
                .iter()
                .take(end)
                .all(|word| word.split('=').next() != option.split('=').next())
        };
        let implied = spelling.implied.filter(is_missing);
        words.splice(end..end, implied.map(Into::into));
        words
    }

    /// The spelling with which `args` begin, and the remaining arguments.
    pub(crate) fn find(self, args: &[String]) -> Option<(Spelling, &[String])> {
        self.spellings().find_map(|spelling| {
            let typed = spelling.typed.split(' ');
            let (first, rest) = args.split_at_checked(typed.clone().count())?;
            typed.eq(first).then_some((spelling, rest))
        })
    }

    /// The listed spelling that replaces `alias`, preferably one with the same verb.
    pub(crate) fn replacement(self, alias: &str) -> Option<&'static str> {
        let listed = || self.spellings().filter(|one| one.is_listed);
        let exact = listed().find(|one| one.declared == alias && one.typed != alias)?;
        let same_verb = listed().find(|one| one.typed.split(' ').nth(1) == Some(alias));
        Some(same_verb.unwrap_or(exact).typed)
    }
}

/// The sections of the help: each heading, with its top-level words and their summaries.
pub fn sections() -> impl Iterator<Item = (&'static str, Vec<(&'static str, &'static str)>)> {
    TABLE.split("# ").filter_map(|section| {
        let (heading, lines) = section.split_once('\n')?;
        let words = lines.lines().filter_map(|line| line.split_once(": "));
        Some((heading, words.collect()))
    })
}

/// The position of the word after which the arguments must stay out of logs. This also covers a
/// mistyped command, such as `trousseau app instal`, which resolves to nothing.
pub fn word_before_secrets(words: &[&str]) -> Option<usize> {
    let (mut is_argument, mut may_be_value) = (false, false);
    words.iter().position(|&word| {
        let is_app_command = word == "app" && !is_argument;
        let is_option = word.starts_with('-');
        is_argument |= !(is_option || may_be_value || ["sudo", "trousseau"].contains(&word));
        may_be_value = is_option && word != "--json";
        is_app_command || SECRET_ARGUMENTS.contains(&word)
    })
}
