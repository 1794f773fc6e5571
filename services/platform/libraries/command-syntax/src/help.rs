//! Generates help text from the command definitions.

use crate::{Access, Declaration, Spellings, sections};
use clap::{Arg, ArgAction, Command};
use protocol::roles::Role;

/// The help text width, in columns.
const WIDTH: usize = 100;
/// The width of the first column in a list of commands.
const COLUMN: usize = 34;
/// The same in the list of top-level words.
const WORD_COLUMN: usize = 11;
/// A synopsis with more optional options than this shows them as `[OPTIONS]`.
const OPTIONS_MAX: usize = 7;

/// Whether `command` is runnable, as opposed to a mere group of subcommands.
pub fn is_runnable(command: &Command) -> bool {
    !command.has_subcommands() || command.get::<Declaration>().is_some()
}

/// The visible commands below `group`, each with its full name, which begins with `prefix`.
pub fn runnable_commands<'a>(prefix: &str, group: &'a Command) -> Vec<(String, &'a Command)> {
    let mut found = Vec::new();
    for command in group.get_subcommands().filter(|one| !one.is_hide_set()) {
        let name = join(prefix, command.get_name());
        found.extend(is_runnable(command).then(|| (name.clone(), command)));
        found.extend(runnable_commands(&name, command));
    }
    found
}

/// The examples of a command, without the name of the program.
pub fn examples(command: &Command) -> impl Iterator<Item = &'static str> {
    let declared = command.get::<Declaration>();
    declared.map_or("", |one| one.examples).lines()
}

/// The name with its arguments: `key allow KEY --bucket BUCKET [--read]`.
pub fn synopsis(name: &str, command: &Command) -> String {
    let visible = command.get_arguments().filter(|one| !one.is_hide_set());
    let (last, others): (Vec<_>, Vec<_>) = visible.partition(|one| one.is_last_set());
    let (positionals, mut options): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|one| one.is_positional());
    let is_abridged = options.iter().filter(|one| !one.is_required_set()).count() > OPTIONS_MAX;
    options.retain(|option| option.is_required_set() || !is_abridged);
    let mut words = vec![name.to_owned()];
    words.extend(positionals.into_iter().chain(options).map(argument));
    words.extend(is_abridged.then(|| "[OPTIONS]".into()));
    words.extend(last.into_iter().map(argument));
    words.join(" ")
}

fn argument(argument: &Arg) -> String {
    let long = argument.get_long().map(|long| format!("--{long}"));
    let mut words: Vec<&str> = long.iter().map(String::as_str).collect();
    words.extend(argument.is_last_set().then_some("--"));
    if argument.get_action().takes_values() {
        let names = argument.get_value_names().into_iter().flatten();
        words.extend(names.map(|name| name.as_str()));
    }
    let words = words.join(" ");
    let repeats = matches!(argument.get_action(), ArgAction::Append);
    let dots = if repeats { "..." } else { "" };
    match argument.is_required_set() {
        true => format!("{words}{dots}"),
        false if argument.is_positional() => format!("[{words}{dots}]"),
        false => format!("[{words}]{dots}"),
    }
}

/// The help text of the command or group at `path` below `root`.
pub(crate) fn text(root: &Command, path: &[String], command: &Command, role: Role) -> String {
    let (program, name) = (root.get_name(), path.join(" "));
    let mut template = "{about}\n\n".to_owned();
    let mut last = Vec::new();
    if is_runnable(command) {
        template.insert_str(0, "Usage: {usage}\n\n");
        let examples = examples(command).map(|line| format!("\n  {}", join(program, line)));
        last.push(format!("Example:{}\n", examples.collect::<String>()));
    }
    if command.has_subcommands() {
        let mut commands = runnable_commands(&name, command);
        commands.retain(|(_, command)| Access::of(command).role() <= role);
        if path.is_empty() && root.get::<Spellings>().is_some() {
            last.extend(overview(&commands));
        } else {
            let lines = commands.iter().map(|(name, command)| line(name, command));
            last.push(format!("Commands:{}\n", lines.collect::<String>()));
        }
        let help = join(program, "help COMMAND");
        last.push(format!("`{help}` explains a command and its options.\n"));
    }
    let about = command.get_long_about().or(command.get_about()).cloned();
    let shared = root.get_arguments().filter(|_| !path.is_empty());
    // A fixed width also keeps clap from querying a terminal, which a service may not do.
    let mut page = (command.clone().args(shared).term_width(WIDTH))
        .about(about.unwrap_or_default())
        .override_usage(join(program, &synopsis(&name, command)))
        .mut_subcommands(|inner| inner.hide(true))
        .disable_help_subcommand(true)
        .disable_help_flag(true)
        .help_template(template + "{all-args}");
    let page = page.render_help().to_string();
    format!("{}\n\n{}", page.trim(), last.join("\n"))
}

/// The top-level words of `commands`: one paragraph for each section.
fn overview(commands: &[(String, &Command)]) -> impl Iterator<Item = String> {
    sections().filter_map(move |(heading, words)| {
        let mut lines = String::new();
        for (word, summary) in words {
            let mut names = commands.iter().map(|(name, _)| name);
            if names.any(|name| name.split(' ').next() == Some(word)) {
                lines += &format!("  {word:WORD_COLUMN$}  {summary}\n");
            }
        }
        (!lines.is_empty()).then(|| format!("{heading}:\n{lines}"))
    })
}

/// The second line of a usage error.
pub(crate) fn hint(root: &Command, path: &[String], command: &Command) -> String {
    let (program, name) = (root.get_name(), path.join(" "));
    let help = join(program, &join("help", &name));
    if is_runnable(command) {
        let usage = join(program, &synopsis(&name, command));
        return format!("usage: {usage}; see `{help}`");
    }
    format!("`{help}` lists the commands")
}

/// Formats one entry of the command list.
fn line(name: &str, command: &Command) -> String {
    let synopsis = synopsis(name, command);
    let about = command.get_about().map(ToString::to_string);
    let about = about.unwrap_or_default();
    match synopsis.len() > COLUMN {
        true => format!("\n  {synopsis}\n  {:COLUMN$}  {about}", ""),
        false => format!("\n  {synopsis:COLUMN$}  {about}"),
    }
}

pub(crate) fn join(first: &str, second: &str) -> String {
    format!("{first} {second}").trim().into()
}
