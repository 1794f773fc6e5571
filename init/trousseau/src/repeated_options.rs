//! Refuses an option that takes one value and is given two, in the commands that this process runs.
//! The `console` service does the same for its commands.

use protocol::options::check_repeats;
use protocol::verbs;

/// The options without a value.
const FLAGS: &[&str] = &[
    "--accept-loss",
    "--activate",
    "--can",
    "--check",
    "--follow",
    "--function",
    "--help",
    "--internet",
    "--json",
    "--notify",
    "--open-ports",
    "--public",
    "--read",
    "--version",
    "--write",
    "--yes",
];

/// The options that collect their values in every command that has them.
const LISTS: &[&str] = &[
    "--alert",
    "--certificate",
    "--domain",
    "--env",
    "--nameserver",
    "--public-address",
    "--s3-domain",
    "--service",
    "--trusted-proxy",
    "--use",
    "--web-domain",
    "--webhook",
];

/// Checks the arguments of the program. `Err` is the usage error.
pub(crate) fn check(arguments: &[String]) -> Result<(), String> {
    let words: Vec<&str> = arguments
        .iter()
        .map(|word| if word == "-o" { "--output" } else { word })
        .collect();
    let command = command_of(&words);
    // An option followed by another option is a flag, whether or not `FLAGS` lists it.
    let is_option = |word: &str| word.starts_with("--") && word != "--";
    let runs = words.chunk_by(|word, next| is_option(word) && is_option(next));
    let valued: Vec<&str> = runs.filter_map(|run| run.last().copied()).collect();
    check_repeats(&valued, |option| takes_one_value(command, option))?;
    check_variables(&words)
}

/// The words without the options that may precede every command.
fn command_of<'a>(words: &'a [&'a str]) -> &'a [&'a str] {
    match words {
        ["--data", _, rest @ ..] | ["--json", rest @ ..] => command_of(rest),
        _ => words,
    }
}

fn takes_one_value(command: &[&str], option: &str) -> bool {
    let is_kept_directory =
        matches!(command, ["install", ..] | ["restore", _, "--at", ..]) && option == "--keep";
    match command {
        _ if option == "--data" => true,
        _ if FLAGS.contains(&option) || LISTS.contains(&option) || is_kept_directory => false,
        ["install" | "backup" | "restore", ..] => option != "--bucket",
        ["function", ..] => true,
        _ => verbs::find(command).is_none(),
    }
}

/// Checks that `--env` gives no variable two different values.
fn check_variables(words: &[&str]) -> Result<(), String> {
    let own = words.split(|word| *word == "--").next().unwrap_or_default();
    let variables: Vec<(&str, &str)> = own
        .windows(2)
        .filter_map(|pair| match pair {
            ["--env", variable] => variable.split_once('='),
            _ => None,
        })
        .collect();
    let differs = |(name, value): &&(&str, &str)| {
        let mut others = variables.iter();
        others.any(|other| other.0 == *name && other.1 != *value)
    };
    match variables.iter().find(differs) {
        Some((name, _)) => Err(format!("--env gives {name:?} two different values")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(line: &str) -> Option<String> {
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        check(&arguments).err()
    }

    #[test]
    fn two_values_for_an_option_with_one_are_refused() {
        for (line, option) in [
            ("--data a --data b", "--data"),
            ("--data a status --data b", "--data"),
            ("up --s3 :1 --json --s3 :2", "--s3"),
            ("restore t --unlisted --data a --data b", "--data"),
            ("--join a --join b", "--join"),
            ("image -o a --output b", "--output"),
            ("--data d backup t --keep 1 --keep 2", "--keep"),
            ("restore t --backup a --backup b", "--backup"),
            ("install f --name a --name b", "--name"),
            ("install f --name a --env A=1 --env A=2", "--env"),
            ("function deploy f p --bucket a --bucket b", "--bucket"),
        ] {
            let error = error_of(line).unwrap_or_default();
            assert!(error.starts_with(option), "{line}: {error}");
        }
    }

    #[test]
    fn lists_flags_and_equal_values_may_repeat() {
        for line in [
            "--data a status --data a",
            "--json up --json --domain a --domain b --service a --service b",
            "--data d backup t --bucket a --bucket b",
            "install --yes a --yes b --keep /a --keep /b --env A=1 --env B=2",
            "install f --name a -- program --port 1 --port 2 --env A=1 --env A=2",
            "restore db --at now --keep /a --keep /b",
            "certificate add --file a --file b",
        ] {
            assert_eq!(error_of(line), None, "{line}");
        }
    }
}
