//! `trousseau complete`: shell completion, including the names of the running node's buckets, keys,
//! nodes and services.
//!
//! bash: `complete -C 'trousseau complete' trousseau`. It passes the line in `COMP_LINE`; the files
//! in packaging/completions do the same for other shells.

use super::{SharedOptions, command_first, definitions};
use crate::running_node::{field, query};
use clap::{Arg, Command};
use clap_complete::engine::{self, ArgValueCandidates, CompletionCandidate};
use std::path::Path;

/// Pairs of a clap value name and the command that lists its completions.
const LISTS: [(&str, &[&str]); 4] = [
    ("BUCKET", &["bucket", "list"]),
    ("KEY", &["key", "list"]),
    ("NODE", &["members"]),
    ("SERVICE", &["services"]),
];

/// Returns the names that a command lists on the node with this data directory.
type Names = fn(&Path, &[&str]) -> Vec<String>;

/// The completions for `COMP_LINE`, one per line.
pub(super) fn from_environment() -> String {
    let line = std::env::var("COMP_LINE").unwrap_or_default();
    let point = std::env::var("COMP_POINT").ok();
    let point = point.and_then(|point| point.parse().ok());
    let typed = line.get(..point.unwrap_or(line.len())).unwrap_or(&line);
    let found = candidates(typed, names).into_iter();
    found.map(|word| word + "\n").collect()
}

/// The names that `command` lists; empty if the node is not running.
fn names(data: &Path, command: &[&str]) -> Vec<String> {
    let rows = query(data, command).unwrap_or_default();
    let rows = rows.as_array().into_iter().flatten();
    rows.map(|row| field(row, "name").to_owned()).collect()
}

fn candidates(typed: &str, names: Names) -> Vec<String> {
    let mut words: Vec<String> = typed.split_whitespace().map(str::to_owned).collect();
    let last = words.pop_if(|_| !typed.ends_with(char::is_whitespace));
    let last = last.unwrap_or_default();
    // clap's own lookup of the home directory is safe only after this one.
    if last.contains('~') && host_network::home_directory().is_none() {
        return Vec::new();
    }
    let words: Vec<String> = words.into_iter().skip(1).collect();
    let mut root = command_syntax::listing(&definitions()).args(SharedOptions::definitions());
    // This fails while the value of --data is being typed.
    let words = match SharedOptions::extract(words.clone()) {
        Ok((shared, words)) => {
            root = with_names(root, &shared.data, names);
            if words.first().is_some_and(|first| {
                !first.starts_with('-') && root.find_subcommand(first).is_none()
            }) {
                return Vec::new();
            }
            match words.is_empty() && !last.starts_with('-') {
                true => words,
                false => command_first(&root, words),
            }
        }
        Err(_) => words,
    };
    let (index, is_option) = (words.len(), last.starts_with('-'));
    let words = words.into_iter().chain([last]).map(Into::into).collect();
    let mut root = root.no_binary_name(true).disable_help_subcommand(true);
    let directory = std::env::current_dir().ok();
    let found = engine::complete(&mut root, words, index, directory.as_deref());
    let found = found.into_iter().flatten().filter(|one| !one.is_hide_set());
    let found = found.map(|one| one.get_value().to_string_lossy().into_owned());
    let (options, values): (Vec<_>, Vec<_>) = found.partition(|word| word.starts_with('-'));
    if is_option || values.is_empty() {
        options
    } else {
        values
    }
}

/// Attaches completion candidates to each argument named in [`LISTS`].
fn with_names(command: Command, data: &Path, names: Names) -> Command {
    let add = |argument: Arg| {
        let own = argument.get_value_names().unwrap_or_default();
        let Some((_, list)) = LISTS.iter().find(|(name, _)| own == [*name]) else {
            return argument;
        };
        let data = data.to_owned();
        argument.add(ArgValueCandidates::new(move || {
            let names = names(&data, list).into_iter();
            names.map(CompletionCandidate::new).collect::<Vec<_>>()
        }))
    };
    let command = command.mut_args(add);
    command.mut_subcommands(|inner| with_names(inner, data, names))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete(line: &str) -> Vec<String> {
        candidates(line, |_, list| {
            let names = ["a", "b"].map(|letter| format!("{letter}-{}", list.join("-")));
            names.into()
        })
    }

    #[test]
    fn commands_options_and_names_are_completed() {
        let buckets = ["a-bucket-list", "b-bucket-list"];
        for (line, expected) in [
            ("trousseau bucket snap", &["snapshot"][..]),
            ("trousseau ap", &["app", "apply"]),
            ("trousseau app ins", &["install"]),
            ("trousseau bucket show ", &buckets),
            ("trousseau bucket info ", &buckets),
            (
                "trousseau --data=x --json snapshot ",
                &["create", "list", "restore", "delete"],
            ),
            ("trousseau snapshot list ", &buckets),
            ("trousseau snapshot create ph", &[]),
            ("trousseau snapshot create photos --n", &["--name"]),
            ("trousseau key allow a-key --bucket ", &buckets),
            ("trousseau key role a-key i", &["inspect"]),
            ("trousseau node drain b", &["b-members"]),
            ("trousseau bucket create a", &[]),
            ("trousseau restart s", &[]),
            ("trousseau restart a", &["a-services"]),
            ("trousseau up --s3-", &["--s3-domain"]),
            ("trousseau --s3 :1 --s3-", &["--s3-domain"]),
            ("trousseau run Cargo.t", &["Cargo.toml"]),
            ("trousseau sig", &[]),
            ("trousseau unknown ", &[]),
        ] {
            assert_eq!(complete(line), expected, "{line}");
        }
        assert!(complete("trousseau ").contains(&"backup".to_owned()));
    }
}
