//! Chooses the node that a command addresses: one on this computer, or one of a context.

use super::SharedOptions;
use crate::control::DEFAULT_DATA;
use crate::output::{Error, warn};
use command_syntax::{Parsed, Place};
use node_client::context::{self, Context, Selection};
use std::path::Path;

const TABLE: &str = include_str!("reach.txt");
const VARIABLE: &str = "TROUSSEAU_CONTEXT";

/// The nodes of a context that can run a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// None: it concerns this computer.
    Local,
    /// The first that responds: it only reads, or it changes the whole cluster.
    Any,
    /// Like `Any` for an installed application with a replicated volume, and otherwise like `One`.
    Application,
    /// Only the first, or the one that the operator names.
    One,
}

/// Selects the context of a command, if it has one. `words` are its arguments as typed.
pub(super) fn select(
    shared: &mut SharedOptions,
    parsed: &Parsed,
    words: &[String],
) -> Result<(), Error> {
    let reach = match parsed.arguments().try_get_one::<bool>("cluster") {
        Ok(Some(true)) => Reach::Any,
        _ => find(words).map_or(Reach::One, |(reach, _)| reach),
    };
    if parsed.path == ["up"] && !shared.has_data {
        shared.data = DEFAULT_DATA.into();
    }
    let name = match (reach, &shared.context) {
        (Reach::Local, Some(_)) if parsed.path != ["version"] => {
            return Err(Error::Usage(
                "this command concerns only this computer, so it takes no --context".into(),
            ));
        }
        (_, Some(_)) if shared.has_data => {
            return Err(Error::Usage("give either --data or --context".into()));
        }
        _ if reach == Reach::Local || shared.has_data => None,
        (_, Some(name)) => Some(name.clone()),
        (_, None) => implied_context()?,
    };
    let Some(name) = name else {
        return Ok(());
    };
    let context = load(&name)?;
    shared.data.clone_from(&context.directory);
    context::select(Selection {
        context,
        may_fail_over: reach != Reach::One,
        option: shared.context.clone(),
    });
    if reach == Reach::Application && context::has_failed_over()? {
        check_replicated(&shared.data, parsed)?;
    }
    Ok(())
}

/// A script that relies on the default data directory must not reach another cluster.
fn implied_context() -> Result<Option<String>, Error> {
    let variable = std::env::var(VARIABLE).ok().filter(|name| !name.is_empty());
    match (variable, Path::new(DEFAULT_DATA).symlink_metadata().is_ok()) {
        (Some(_), true) => Err(Error::Usage(format!(
            "{VARIABLE} is set, and {DEFAULT_DATA} exists; choose with --context or --data"
        ))),
        (Some(name), false) => Ok(Some(name)),
        (None, false) => Ok(Context::default_name()?.inspect(|name| {
            // An interactive shell gives each command its own process group. A script does not, and may
            // expect a node that has not created its directory yet.
            if nix::unistd::getpgrp() != nix::unistd::getpid() {
                warn(&format!("using the context {name}"));
            }
        })),
        (None, true) => {
            if let Ok(Some(name)) = Context::default_name() {
                warn(&format!("using {DEFAULT_DATA}, not the context {name}"));
            }
            Ok(None)
        }
    }
}

/// Reads `NAME`, or `NAME/NODE` as a context with only that node.
fn load(name: &str) -> Result<Context, String> {
    let Some((name, node)) = name.split_once('/') else {
        return Context::load(name);
    };
    let mut context = Context::load(name)?;
    context.nodes = vec![context.take_node(node)?];
    Ok(context)
}

/// Two nodes can have unrelated applications of the same name.
fn check_replicated(data: &Path, parsed: &Parsed) -> Result<(), Error> {
    let name = ["name", "server", "target"]
        .into_iter()
        .find_map(|id| parsed.argument(id));
    let is_replicated = |one: &servers::Server| Some(&*one.name) == name && one.volume.is_some();
    match context::selection() {
        Some(selection) if !apps::installed(data)?.iter().any(is_replicated) => {
            Err(selection.choose_node().into())
        }
        _ => Ok(()),
    }
}

/// The entry of the table for a command in any spelling.
fn find(words: &[String]) -> Option<(Reach, &'static str)> {
    let line = words.join(" ") + " ";
    let respell = |row: command_syntax::Spelling| {
        let rest = line.strip_prefix(row.declared)?.strip_prefix(' ')?;
        Some(format!("{} {rest}", row.typed))
    };
    let listed = Place::Host
        .spellings()
        .filter(|row| row.is_listed)
        .find_map(respell);
    let line = listed.as_ref().unwrap_or(&line);
    let entries = TABLE.lines().filter_map(|row| {
        let (class, entries) = row.split_once(": ")?;
        let reach = match class {
            "local" => Reach::Local,
            "any" => Reach::Any,
            "application" => Reach::Application,
            "one" => Reach::One,
            _ => return None,
        };
        Some(entries.split(", ").map(move |entry| (reach, entry)))
    });
    let applies = |entry: &str| line.starts_with(&format!("{} ", entry.trim_end_matches(" *")));
    entries
        .flatten()
        .filter(|(_, entry)| applies(entry))
        .max_by_key(|(_, entry)| entry.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::definitions;
    use crate::cli::tests::words;
    use command_syntax::{listing, runnable_commands};

    #[test]
    fn every_command_works_through_a_context_or_is_local() {
        let (host, node) = (
            listing(&definitions()),
            store_commands::APPLICATION.definitions(),
        );
        let of_node = runnable_commands("", &node);
        for (name, _) in runnable_commands("", &host) {
            let declared = Place::Host.resolve(&words(&name)).join(" ");
            let is_sent = of_node.iter().any(|(one, _)| *one == declared);
            let is_listed = find(&words(&name)).is_some_and(|(_, entry)| entry == name || is_sent);
            assert!(is_listed, "`{name}` is missing in reach.txt");
        }
    }

    #[test]
    fn change_of_one_node_never_fails_over() {
        for (line, expected) in [
            ("members", Reach::Any),
            ("bucket create a", Reach::Any),
            ("snapshot create a b", Reach::Any),
            ("bucket import --all", Reach::One),
            ("reboot", Reach::One),
            ("node restart", Reach::One),
            ("service restart web", Reach::One),
            ("config set a=b", Reach::One),
            ("uninstall wiki", Reach::Application),
            ("image -o a", Reach::Local),
        ] {
            assert_eq!(
                find(&words(line)).map(|(reach, _)| reach),
                Some(expected),
                "{line}"
            );
        }
    }
}
