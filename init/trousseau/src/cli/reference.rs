//! Generates the list of commands in docs/reference/command-line.md, and checks that it is current.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::definitions;
use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Command};
use command_syntax::{Access, examples, runnable_commands, synopsis};

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/reference/command-line.md"
);
/// Everything after this line of the page is generated.
const MARKER: &str =
    "<!-- Generated from the definitions of the commands; see CONTRIBUTING.md. -->\n";

/// Help text as Markdown. Options become code, and paths in `docs/` become links.
fn markdown(text: Option<&StyledStr>) -> String {
    let word = |word: &str| {
        let (core, end) = word.split_at(word.trim_end_matches(['.', ',', ':', ';', ')']).len());
        match core.strip_prefix("docs/") {
            Some(path) => format!("[{path}](../{path}){end}"),
            None if core.starts_with("--") || core.contains('*') => format!("`{core}`{end}"),
            None => word.to_owned(),
        }
    };
    let text = text.map(ToString::to_string).unwrap_or_default();
    let prose = |(index, part): (usize, &str)| match index % 2 {
        0 => part.split(' ').map(word).collect::<Vec<_>>().join(" "),
        _ => part.to_owned(),
    };
    let parts: Vec<String> = text.split('`').enumerate().map(prose).collect();
    format!("{}.", parts.join("`").trim_end_matches('.'))
}

fn item(argument: &Arg) -> String {
    let names = argument
        .get_value_names()
        .filter(|_| argument.get_action().takes_values());
    let short = argument.get_short().map(|short| format!("-{short},"));
    let long = argument.get_long().map(|long| format!("--{long}"));
    let names = names.into_iter().flatten().map(ToString::to_string);
    let spellings: Vec<String> = short.into_iter().chain(long).chain(names).collect();
    let mut line = format!(
        "- `{}`: {}",
        spellings.join(" "),
        markdown(argument.get_help())
    );
    if let [default] = argument.get_default_values() {
        line += &format!(" The default is {}.", default.to_string_lossy());
    }
    if matches!(argument.get_action(), ArgAction::Append) && !argument.is_positional() {
        line += " Repeatable.";
    }
    line + "\n"
}

fn section(name: &str, command: &Command) -> String {
    let access = match Access::of(command) {
        Access::Local => "Command line only.".into(),
        access => format!("Role: `{}`.", access.role().as_str()),
    };
    let about = markdown(command.get_long_about().or(command.get_about()));
    let usage = synopsis(name, command);
    let mut text = format!("\n### `{name}`\n\n`{usage}`\n\n{about} {access}\n");
    let mut heading = None;
    let mut arguments: Vec<_> = command
        .get_arguments()
        .filter(|one| !one.is_hide_set())
        .collect();
    arguments.sort_by_key(|argument| !argument.is_positional() || argument.is_last_set());
    for argument in arguments {
        let own = argument.get_help_heading();
        if heading.replace(own) != Some(own) {
            text += &own.map_or("\n".into(), |own| format!("\n{own}:\n\n"));
        }
        text += &item(argument);
    }
    let examples = examples(command).map(|line| format!("trousseau {line}\n"));
    format!("{text}\n```\n{}```\n", examples.collect::<String>())
}

#[test]
fn reference_page_is_current() {
    let (root, node_commands) = (definitions(), store_commands::APPLICATION.definitions());
    let mut commands = runnable_commands("", &root);
    // The node's `install` command is shadowed by the command line's own, so add it explicitly.
    commands.push((
        "install".into(),
        node_commands.find_subcommand("install").unwrap(),
    ));
    let sections = commands.iter().map(|(name, one)| section(name, one));
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (introduction, _) = page.split_once(MARKER).unwrap();
    let expected = format!("{introduction}{MARKER}{}", sections.collect::<String>());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return std::fs::write(PAGE, expected).unwrap();
    }
    assert!(
        page == expected,
        "run `UPDATE_DOCS=1 cargo test -p trousseau reference`"
    );
}
