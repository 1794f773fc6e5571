//! Parses the arguments of a command, and explains a usage error in two lines.

use crate::{Access, Audience, Spellings, VARIABLE, guesses, help, listing};
use clap::builder::ArgExt;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};
use protocol::roles::Role;
use std::collections::BTreeMap;
use std::error::Error;

/// A valid command.
#[derive(Debug)]
pub struct Parsed {
    /// Its arguments, for `FromArgMatches`.
    pub matches: ArgMatches,
    /// Its declared words, for example `["members"]` for both `node list` and `members`.
    pub path: Vec<String>,
    /// Who may run it.
    pub access: Access,
    /// Who else may run it.
    pub audience: Audience,
}

impl Parsed {
    /// The arguments of the innermost subcommand.
    pub fn arguments(&self) -> &ArgMatches {
        let mut matches = &self.matches;
        while let Some((_, inner)) = matches.subcommand() {
            matches = inner;
        }
        matches
    }

    /// The text argument with this id, if the command has it and it is given.
    pub fn argument(&self, id: &str) -> Option<&str> {
        let value = self.arguments().try_get_one::<String>(id);
        value.ok()?.map(String::as_str)
    }
}

/// Why a command line does not result in a command to run.
#[derive(Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The user asked for this help text.
    Help(String),
    /// A usage error.
    Usage(String),
}

/// Marks an option that takes one value.
#[derive(Debug, Clone)]
struct Single;

impl ArgExt for Single {}

/// Parses `args` as one of the commands of `root`, whose name is the program name or empty. Help
/// lists only the commands that `role` may run. The caller must check [`Parsed::access`] against
/// `role`.
pub fn parse(root: &Command, args: &[String], role: Role) -> Result<Parsed, Rejection> {
    let Some(Spellings { place, .. }) = root.get() else {
        return parse_exactly(root, args, role);
    };
    // This comes first, because `backup show` would parse as a backup to the directory `show`.
    if let Some(advice) = guesses::advice(args) {
        return Err(Rejection::Usage(advice));
    }
    let as_listed = || parse_exactly(&listing(root), args, role);
    let spelling = place.find(args).map(|(spelling, _)| spelling);
    if spelling.is_some_and(|one| one.forwarded.is_some()) {
        // The declared command accepts more: `restore` without `--at` restores the whole store.
        as_listed()?;
    }
    parse_exactly(root, &place.resolve(args), role).map_err(|rejection| {
        let is_declared = spelling.is_none() && help::is_runnable(locate(root, args).1);
        match rejection {
            Rejection::Usage(_) if is_declared && args.len() > 1 => rejection,
            _ => as_listed().err().unwrap_or(rejection),
        }
    })
}

/// As [`parse`], but without other spellings than those in `root`.
fn parse_exactly(root: &Command, args: &[String], role: Role) -> Result<Parsed, Rejection> {
    if let Some(("help", topic)) = args.split_first().map(|(first, rest)| (&**first, rest)) {
        return Err(match (locate(root, topic), topic.first()) {
            (([], _), Some(word)) if !word.starts_with('-') => {
                return parse_exactly(root, topic.get(..1).unwrap_or_default(), role);
            }
            ((path, command), _) => Rejection::Help(help::text(root, path, command, role)),
        });
    }
    // A copy of all commands would cost more than the rest of most commands.
    let needed = match args.first().and_then(|word| root.find_subcommand(word)) {
        Some(named) => Command::new("")
            .args(root.get_arguments())
            .subcommand(named),
        None => root.clone(),
    };
    let mut parser = collect_repeats(needed)
        .no_binary_name(true)
        // Otherwise clap's own help asks for the terminal's size, which no service may do.
        .term_width(0)
        .args_override_self(true)
        .disable_help_subcommand(true)
        .subcommand_required(true);
    let (path, command) = locate(root, args);
    let usage = |message: String| {
        let hint = help::hint(root, path, command);
        Rejection::Usage(format!("{message}\n{hint}"))
    };
    let matches = match parser.try_get_matches_from_mut(args) {
        Ok(matches) => matches,
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            return Err(Rejection::Help(help::text(root, path, command, role)));
        }
        Err(error) => return Err(usage(describe(root, command, &error, &path.join(" ")))),
    };
    // Derive the access level from the parsed command, not from the raw arguments.
    let (mut path, mut command, mut sub_matches) = (Vec::new(), &parser, &matches);
    while let Some((name, inner)) = sub_matches.subcommand()
        && let Some(found) = command.find_subcommand(name)
    {
        path.push(name.to_owned());
        (command, sub_matches) = (found, inner);
    }
    let mut options = command.get_arguments();
    options
        .try_for_each(|option| check_repeats(option, sub_matches))
        .map_err(usage)?;
    Ok(Parsed {
        path,
        access: Access::of(command),
        audience: Audience::of(command),
        matches,
    })
}

/// The leading arguments that name a command or a group of commands, and its definition.
pub(crate) fn locate<'a>(root: &'a Command, args: &'a [String]) -> (&'a [String], &'a Command) {
    let (mut depth, mut command) = (0, root);
    while let Some(found) = args.get(depth).and_then(|w| command.find_subcommand(w)) {
        (depth, command) = (depth + 1, found);
    }
    (args.split_at(depth).0, command)
}

/// Lets every option repeat, because scripts may give the same value twice, and lets its value
/// begin with `-`.
fn collect_repeats(command: Command) -> Command {
    let command = command.mut_args(|option| match option.get_action() {
        _ if option.is_positional() => option,
        ArgAction::Set
            if option
                .get_num_args()
                .is_some_and(|count| count.min_values() == 0) =>
        {
            option.action(ArgAction::Append).add(Single)
        }
        ArgAction::Set => option
            .action(ArgAction::Append)
            .add(Single)
            .allow_hyphen_values(true),
        ArgAction::Append => option.allow_hyphen_values(true),
        _ => option,
    });
    command.mut_subcommands(collect_repeats)
}

/// Refuses two different values for one setting. The error omits the values, because they can be
/// secrets.
fn check_repeats(option: &Arg, matches: &ArgMatches) -> Result<(), String> {
    let sets_variables = matches!(option.get_value_names(), Some([name]) if name == VARIABLE);
    if option.get::<Single>().is_none() && !sets_variables {
        return Ok(());
    }
    let mut seen = BTreeMap::new();
    let occurrences = matches.get_raw_occurrences(option.get_id().as_str());
    for values in occurrences.into_iter().flatten() {
        let values: Vec<_> = values.collect();
        let first = values.first().and_then(|value| value.to_str());
        let variable = first.filter(|_| sets_variables);
        let variable = variable.and_then(|text| Some(text.split_once('=')?.0));
        if *seen.entry(variable).or_insert_with(|| values.clone()) != values {
            let long = option.get_long().unwrap_or_default();
            let variable = variable.map_or(String::new(), |name| format!(" {name:?}"));
            return Err(format!(
                "--{long}{variable} is given twice with different values; it takes only one"
            ));
        }
    }
    Ok(())
}

/// Summarizes clap's error in one line. Quotes a value only if its parser does, because it may be
/// a token or a password.
fn describe(root: &Command, group: &Command, error: &clap::Error, command: &str) -> String {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.as_str(),
        // Suggestions are sorted by increasing similarity.
        Some(ContextValue::Strings(texts)) => texts.last().map_or("", String::as_str),
        _ => "",
    };
    let suggestion = |word: &str| match word {
        "" => String::new(),
        word => format!("; did you mean `{word}`?"),
    };
    let argument = context(ContextKind::InvalidArg);
    let name = argument.split(' ').next().unwrap_or_default();
    let name = name.trim_matches(['<', '>', '[', ']', '.']);
    match (error.kind(), error.source()) {
        (ErrorKind::ValueValidation, Some(reason)) => format!("{name}: {reason}"),
        (ErrorKind::InvalidValue, _) if context(ContextKind::InvalidValue).is_empty() => {
            format!("{name} needs a value")
        }
        (ErrorKind::InvalidSubcommand, _) => {
            let verb = context(ContextKind::InvalidSubcommand);
            let args = format!("{command} {verb}");
            let word = context(ContextKind::SuggestedSubcommand);
            let name = help::join(command, word);
            let spellings = root.get::<Spellings>().filter(|_| !word.is_empty());
            let listed = spellings.and_then(|all| all.place.replacement(&name));
            let place = root.get::<Spellings>().map(|all| all.place);
            let suggestion =
                match place.and_then(|place| guesses::alternative(place, group, command, verb)) {
                    Some(advice) => format!("; {advice}"),
                    None => suggestion(listed.unwrap_or(word)),
                };
            format!("`{}` is not a command{suggestion}", args.trim_start())
        }
        (ErrorKind::UnknownArgument, _) if command.is_empty() => {
            format!("`{argument}` is not a command")
        }
        (ErrorKind::UnknownArgument, _) if argument.starts_with('-') => {
            let suggestion = suggestion(context(ContextKind::SuggestedArg));
            format!("{argument} is not an option of `{command}`{suggestion}")
        }
        (ErrorKind::UnknownArgument, _) => format!("`{command}` takes no argument `{argument}`"),
        (ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand, _) => {
            "the command is incomplete".into()
        }
        _ => {
            let text = error.render().to_string();
            let message = text.split("\n\n").next().unwrap_or_default();
            let words = message.trim_start_matches("error:").split_whitespace();
            words.collect::<Vec<_>>().join(" ")
        }
    }
}
