//! Arranges the declared commands as the table of spellings lists them. Help, usage errors,
//! completion and the manual use the result. It never decides what runs, or who may run it.

use crate::parse::locate;
use crate::spellings::{Place, Spelling, sections};
use crate::{Access, is_runnable};
use clap::Command;
use clap::builder::CommandExt;

/// The verbs that nouns share. They are listed first, in this order.
const VERBS: &str = "list show create install deploy invite add update delete uninstall remove";

/// Makes [`crate::parse`] accept the table's spellings for the root to which it is added.
///
/// The parser of the words after `server` must not have it: `server backup …` is authorized as a
/// backup, and must not turn into another command afterwards.
#[derive(Debug, Clone, Copy)]
pub struct Spellings {
    /// Where the root is used.
    pub place: Place,
    /// Adds the definitions of the commands that `server` forwards.
    pub forwarded: fn(Command) -> Command,
}

impl CommandExt for Spellings {}

/// The commands of `root` under their current spellings. All other spellings are hidden.
pub fn listing(root: &Command) -> Command {
    let Some(&spellings) = root.get::<Spellings>() else {
        return root.clone();
    };
    let source = Source {
        root,
        forwarded: (spellings.forwarded)(Command::new("")),
        place: spellings.place,
    };
    let words = sections().flat_map(|(_, words)| words);
    let mut commands = Vec::from_iter(words.filter_map(|(word, about)| source.word(word, about)));
    commands.extend(source.renamed(""));
    for declared in root.get_subcommands() {
        if !contains(&commands, declared) {
            commands.push(declared.clone().hide(true));
        }
    }
    let program = match source.place {
        Place::Host => "trousseau",
        Place::Node => "",
    };
    with_commands(Command::new(program), commands)
        .about(root.get_about().cloned().unwrap_or_default())
        .args(root.get_arguments())
        .add(spellings)
}

struct Source<'a> {
    root: &'a Command,
    forwarded: Command,
    place: Place,
}

impl Source<'_> {
    /// A top-level word; `None` if it has no command in this place.
    fn word(&self, word: &'static str, summary: &'static str) -> Option<Command> {
        let (declared, renamed) = (self.root.find_subcommand(word), self.renamed(word));
        if renamed.is_empty() {
            return declared.cloned();
        }
        let own = declared.into_iter().flat_map(Command::get_subcommands);
        let own = own.filter(|one| !contains(&renamed, one)).map(|one| {
            let name = format!("{word} {}", one.get_name());
            let is_replaced = self.place.replacement(&name).is_some();
            one.clone().hide(one.is_hide_set() || is_replaced)
        });
        let mut commands = Vec::from_iter(own);
        commands.extend(renamed);
        let mut ordered = Vec::new();
        for verb in VERBS.split(' ') {
            ordered.extend(commands.extract_if(.., |one| one.get_name() == verb));
        }
        ordered.append(&mut commands);
        let group = declared.filter(|one| !is_runnable(one));
        let about = group.and_then(Command::get_long_about).cloned();
        let noun = Command::new(word).about(about.unwrap_or(summary.into()));
        Some(with_commands(noun, ordered).subcommand_required(true))
    }

    /// The commands that the table puts below `parent`.
    fn renamed(&self, parent: &str) -> Vec<Command> {
        let rename = |row: Spelling| {
            let (noun, verb) = row.typed.split_once(' ').unwrap_or(("", row.typed));
            let command = (noun == parent).then(|| self.definition(row))??;
            Some(command.name(verb).hide(!row.is_listed))
        };
        self.place.spellings().filter_map(rename).collect()
    }

    fn definition(&self, row: Spelling) -> Option<Command> {
        let forwarded = row.forwarded.and_then(|name| find(&self.forwarded, name));
        let command = forwarded.or_else(|| find(self.root, row.declared))?;
        Some(command.mut_subcommands(|one| {
            let is_absent = self.place == Place::Node && Access::of(&one) == Access::Local;
            if is_absent { one.hide(true) } else { one }
        }))
    }
}

/// The command `name`. If `name` ends with an option, that option's value becomes an argument.
fn find(root: &Command, name: &str) -> Option<Command> {
    let (name, option) = name.split_once(" --").unwrap_or((name, ""));
    let words = Vec::from_iter(name.split(' ').map(str::to_owned));
    let (path, command) = locate(root, &words);
    let command = (path == words).then(|| command.clone())?;
    Some(command.mut_args(|one| {
        let is_implied = one.get_long() == Some(option) && one.get_action().takes_values();
        if is_implied { one.long(None) } else { one }
    }))
}

fn contains(commands: &[Command], wanted: &Command) -> bool {
    let mut names = commands.iter().map(Command::get_name);
    names.any(|name| name == wanted.get_name())
}

/// Adds `commands`, which completion then offers in this order.
fn with_commands(group: Command, commands: Vec<Command>) -> Command {
    let commands = commands.into_iter().enumerate();
    group.subcommands(commands.map(|(at, one)| one.display_order(at)))
}
