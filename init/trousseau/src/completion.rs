//! `trousseau complete`: for a shell that completes a command line, the words that can come next,
//! with the names of buckets, keys, nodes and services of the running node.
//!
//! bash: `complete -C 'trousseau complete' trousseau`. It passes the line in `COMP_LINE`; the files
//! in packaging/completions do the same for other shells.

use crate::control;
use crate::help::{options_of_up, words_without_a_node};
use crate::output::print;
use protocol::verbs::{Form, VERBS};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The commands whose responses list the possible values of an argument.
const NAMES: [(&str, &[&str], &str); 4] = [
    ("BUCKET", &["bucket", "list"], "name"),
    ("KEY", &["key", "list"], "name"),
    ("NODE", &["members"], "name"),
    ("SERVICE", &["services"], "name"),
];

pub(crate) fn complete() -> ExitCode {
    let line = std::env::var("COMP_LINE").unwrap_or_default();
    let point = std::env::var("COMP_POINT").ok();
    let point = point.and_then(|point| point.parse().ok());
    let typed = line.get(..point.unwrap_or(line.len())).unwrap_or(&line);
    let mut data = PathBuf::from("./trousseau-data");
    let (words, last) = split(typed, &mut data);
    let ask = |verb: &[&str]| names(&data, verb);
    let found = candidates(&words, ask).into_iter();
    let found = found.filter(|word| word.starts_with(last));
    print(&found.map(|word| format!("{word}\n")).collect::<String>())
}

/// The words before the one that is being typed, without the program and the options that every
/// command has; and that last one.
fn split<'a>(typed: &'a str, data: &mut PathBuf) -> (Vec<&'a str>, &'a str) {
    let mut all: Vec<&str> = typed.split_whitespace().skip(1).collect();
    let last = match typed.ends_with(char::is_whitespace) {
        true => "",
        false => all.pop().unwrap_or_default(),
    };
    let mut words = Vec::new();
    let mut all = all.into_iter();
    while let Some(word) = all.next() {
        match word {
            "--data" => *data = all.next().unwrap_or_default().into(),
            "--json" => {}
            word => match word.strip_prefix("--data=") {
                Some(named) => *data = named.into(),
                None => words.push(word),
            },
        }
    }
    (words, last)
}

/// The names in the response of a command; none if no node runs.
fn names(data: &Path, verb: &[&str]) -> Vec<String> {
    let words: Vec<String> = verb.iter().map(|word| (*word).to_owned()).collect();
    let Ok((0, text)) = control::call(data, &words, true, None) else {
        return Vec::new();
    };
    let answer: Value = serde_json::from_str(&text).unwrap_or_default();
    let rows = answer.as_array().into_iter().flatten();
    let name = |row: &Value| Some(row.get("name")?.as_str()?.to_owned());
    rows.filter_map(name).collect()
}

fn candidates(words: &[&str], ask: impl Fn(&[&str]) -> Vec<String>) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    let mut add = |word: &str| {
        if !found.iter().any(|known| known == word) {
            found.push(word.to_owned());
        }
    };
    if words
        .first()
        .is_none_or(|first| first.starts_with("--") || *first == "up")
    {
        options_of_up().for_each(&mut add);
    }
    if words.is_empty() {
        words_without_a_node().for_each(&mut add);
        add("--data");
        add("--json");
    }
    for form in VERBS.iter().filter(|form| !form.about.is_empty()) {
        if let Some(next) = form.words.get(words.len())
            && form.words.starts_with(words)
        {
            add(next);
        }
    }
    let matching = VERBS
        .iter()
        .find(|form| !form.words.is_empty() && words.starts_with(form.words));
    if let Some(form) = matching {
        let given = words.get(form.words.len()..).unwrap_or_default();
        for word in arguments(form, given, ask) {
            add(&word);
        }
    }
    found
}

/// The words that can follow `given`, the arguments of a command so far.
fn arguments(form: &Form, given: &[&str], ask: impl Fn(&[&str]) -> Vec<String>) -> Vec<String> {
    let plain = |word: &str| word.trim_matches(|c: char| "[].|".contains(c)).to_owned();
    let described: Vec<String> = form.rest.split_whitespace().map(plain).collect();
    let value_of = |option: &str| {
        let at = described.iter().position(|word| word == option)?;
        let value = described.get(at + 1)?;
        (!value.starts_with("--") && !value.is_empty()).then(|| value.clone())
    };
    let named = |argument: &str| -> Vec<String> {
        // NAME refers to the kind of object named by the command's first word.
        let kind = match (argument, form.words) {
            ("NAME", ["bucket", "create"]) => return Vec::new(),
            ("NAME", ["bucket", ..]) | ("B", _) => "BUCKET",
            ("NAME", ["node", ..]) => "NODE",
            (argument, _) => argument,
        };
        let source = NAMES.iter().find(|(known, ..)| *known == kind);
        source.map_or_else(Vec::new, |(_, verb, _)| ask(verb))
    };
    if let Some(value) = given.last().and_then(|last| value_of(last)) {
        return named(&value);
    }
    let options = described.iter().filter(|word| word.starts_with("--"));
    let mut found: Vec<String> = options
        .filter(|word| !given.contains(&word.as_str()))
        .cloned()
        .collect();
    let position = given.iter().take_while(|word| !word.starts_with("--"));
    let mut places = described.iter().take_while(|word| !word.starts_with("--"));
    if let Some(argument) = places.nth(position.count()) {
        found.extend(named(argument));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete(line: &str) -> Vec<String> {
        let mut data = PathBuf::new();
        let (words, last) = split(line, &mut data);
        let ask = |verb: &[&str]| vec![format!("a-{}", verb[0]), format!("b-{}", verb[0])];
        let found = candidates(&words, ask).into_iter();
        found.filter(|word| word.starts_with(last)).collect()
    }

    #[test]
    fn commands_options_and_names_are_completed() {
        for (line, expected) in [
            ("trousseau snap", &["snapshot"][..]),
            (
                "trousseau --data=x --json snapshot ",
                &["create", "list", "delete", "restore"],
            ),
            ("trousseau snapshot list ", &["a-bucket", "b-bucket"]),
            ("trousseau snapshot create ph", &[]),
            ("trousseau snapshot create photos --n", &["--name"]),
            (
                "trousseau key allow a-key --bucket ",
                &["a-bucket", "b-bucket"],
            ),
            ("trousseau node drain b", &["b-members"]),
            ("trousseau bucket create ", &[]),
            ("trousseau restart s", &[]),
            ("trousseau restart a", &["a-services"]),
            ("trousseau up --s3-", &["--s3-domain"]),
            ("trousseau unknown ", &[]),
        ] {
            assert_eq!(complete(line), expected, "{line}");
        }
        assert!(complete("trousseau ").contains(&"backup".to_owned()));
    }
}
