//! Generates the list of commands in docs/reference/command-line.md, and checks that it is current.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::definitions;
use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Command};
use command_syntax::{Access, Place, examples, listing, runnable_commands, sections, synopsis};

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

/// The table of the other spellings of each command.
fn aliases() -> String {
    let rows = || Place::Host.spellings().chain(Place::Node.spellings());
    let mut lines = Vec::new();
    for row in rows().filter(|row| row.is_listed) {
        let alias = |place: Place| {
            let mut all = place.spellings();
            let found = all.find(|one| one.typed == row.typed && one.declared != row.typed);
            found.map_or(String::new(), |one| {
                format!("`{}`", one.declared.trim_end_matches(" --plain"))
            })
        };
        let (host, node) = (alias(Place::Host), alias(Place::Node));
        lines.push(format!("| `{}` | {host} | {node} |\n", row.typed));
    }
    lines.sort();
    lines.dedup();
    "\n## Aliases\n\n| command | on the command line | over ssh |\n|---|---|---|\n".to_owned()
        + &lines.concat()
}

#[test]
fn reference_page_is_current() {
    let roots = [definitions(), store_commands::APPLICATION.definitions()].map(|one| listing(&one));
    let mut commands = Vec::from_iter(roots.iter().flat_map(|root| runnable_commands("", root)));
    let mut seen = std::collections::BTreeSet::new();
    commands.retain(|(name, _)| seen.insert(name.clone()));
    let (mut index, mut text) = (
        "\n| word | purpose |\n|---|---|\n".to_owned(),
        String::new(),
    );
    for (heading, words) in sections() {
        text += &format!("\n## {heading}\n");
        for (word, summary) in words {
            let own = commands
                .iter()
                .filter(|(name, _)| name.split(' ').next() == Some(word));
            let anchor = own.clone().next().unwrap().0.replace(' ', "-");
            index += &format!("| [`{word}`](#{anchor}) | {summary} |\n");
            text.extend(own.map(|(name, one)| section(name, one)));
        }
    }
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (introduction, _) = page.split_once(MARKER).unwrap();
    let expected = format!("{introduction}{MARKER}{index}{text}{}", aliases());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return std::fs::write(PAGE, expected).unwrap();
    }
    assert!(
        page == expected,
        "run `UPDATE_DOCS=1 cargo test -p trousseau reference`"
    );
}
