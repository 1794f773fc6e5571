//! Tests the command definitions, and the option spellings that scripts rely on.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::*;
use command_syntax::{examples, listing, runnable_commands};
use std::sync::LazyLock;

/// Parses a command line. The command is `None` if it would be sent to the node.
pub(super) fn parse(arguments: &[&str]) -> Result<(Option<Command>, SharedOptions), Error> {
    static ROOT: LazyLock<clap::Command> = LazyLock::new(definitions);
    let arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
    let (shared, args) = SharedOptions::extract(arguments)?;
    match command_syntax::parse(&ROOT, &command_first(&ROOT, args), Role::Admin) {
        Ok(parsed) => Ok((Command::from_arg_matches(&parsed.matches).ok(), shared)),
        Err(Rejection::Usage(error) | Rejection::Help(error)) => Err(Error::Usage(error)),
    }
}

pub(super) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

fn error_of(line: &str) -> Option<String> {
    let (Error::Usage(error) | Error::Failed(error)) =
        parse(&Vec::from_iter(line.split(' '))).err()?;
    Some(error)
}

#[test]
fn every_command_has_help_and_a_valid_example() {
    let (root, node_commands) = (
        definitions().args(SharedOptions::definitions()),
        store_commands::APPLICATION.definitions(),
    );
    for root in [root, node_commands] {
        root.clone().debug_assert();
        let listed = listing(&root);
        listed.clone().debug_assert();
        let commands = runnable_commands("", &listed);
        assert!(commands.len() > 70);
        for (name, command) in commands {
            assert!(
                command.get_about().is_some() && examples(command).next().is_some(),
                "{name}"
            );
            for argument in command.get_arguments().filter(|one| !one.is_hide_set()) {
                assert!(argument.get_help().is_some(), "{name} {argument:?}");
            }
            let parse = |line: &str| {
                let args = line
                    .split(' ')
                    .take_while(|word| !["<", ">"].contains(word));
                command_syntax::parse(&root, &Vec::from_iter(args.map(str::to_owned)), Role::Admin)
            };
            for example in examples(command) {
                assert!(example.starts_with(&name), "{name}: {example}");
                let place = root.get::<Spellings>().unwrap().place;
                let path = parse(example).unwrap().path;
                assert!(place.resolve(&words(&name)).starts_with(&path), "{example}");
            }
            for line in [format!("{name} --help"), format!("help {name}")] {
                assert!(
                    matches!(parse(&line), Err(Rejection::Help(text)) if text.contains("Example:")),
                    "{line}"
                );
            }
        }
    }
}

#[test]
fn table_lists_every_command_and_shadows_none() {
    for root in [definitions(), store_commands::APPLICATION.definitions()] {
        let (place, listed) = (root.get::<Spellings>().unwrap().place, listing(&root));
        let names = runnable_commands("", &listed).into_iter();
        let names = Vec::from_iter(names.map(|(name, _)| words(&name)));
        let places = [place, Place::Node];
        let reached = names
            .iter()
            .flat_map(|name| places.map(|one| one.resolve(name)));
        let reached = Vec::from_iter(reached);
        for (name, _) in runnable_commands("", &root) {
            let declared = words(&name);
            assert_eq!(place.resolve(&declared), declared);
            assert!(
                reached.iter().any(|one| one.starts_with(&declared)),
                "{name} is missing in spellings.txt"
            );
        }
        for row in place.spellings() {
            let is_listed = names.iter().any(|name| name.starts_with(&words(row.typed)));
            assert_eq!(is_listed, row.is_listed, "{row:?}");
        }
    }
}

#[test]
fn spellings_resolve_to_the_released_words() {
    for (place, typed, declared) in [
        (
            Place::Host,
            "app backup db --keep 2",
            "backup --server db --keep 2",
        ),
        (
            Place::Host,
            "app backup --keep 2 db",
            "backup --keep 2 --server db",
        ),
        (
            Place::Host,
            "app exec db -- app list",
            "exec db -- app list",
        ),
        (Place::Host, "app rollback db", "restore db --at=previous"),
        (
            Place::Host,
            "app rollback db --at now",
            "restore db --at now",
        ),
        (Place::Host, "node install", "install-system"),
        (Place::Node, "node install", "install"),
        (
            Place::Node,
            "app install x -- y",
            "server install x --current-defaults -- y",
        ),
        (Place::Node, "cluster restart", "restart --rolling"),
        (
            Place::Node,
            "disk recovery-key confirm",
            "recovery-key confirm",
        ),
    ] {
        assert_eq!(place.resolve(&words(typed)), words(declared));
    }
}

#[test]
fn help_is_short_and_errors_use_the_listed_spelling() {
    for (line, part) in [
        ("membres", "did you mean `node list`?"),
        ("instal", "did you mean `app install`?"),
        ("app lst", "did you mean `list`?"),
        ("bucket rm b", "did you mean `delete`?"),
        ("user add ada", "`user invite NAME`"),
        ("backup show", "`backup list`"),
        ("site list", "`bucket list --details`"),
        ("node list x", "`node list` takes no argument `x`"),
        ("app backup --help", "Usage: trousseau app backup NAME"),
        ("backup", "`trousseau help backup` lists the commands"),
        ("backup t --kep 1", "did you mean `--keep`?"),
        ("help members", "trousseau node list"),
    ] {
        let text = error_of(line).unwrap();
        assert!(text.contains(part), "{line}: {text}");
    }
    assert!(error_of("--help").unwrap().lines().count() < 45);
}

#[test]
fn common_verbs_work_or_name_a_listed_command() {
    let on_host = listing(&definitions());
    let known = runnable_commands("", &on_host);
    for root in [definitions(), store_commands::APPLICATION.definitions()] {
        for noun in ["app", "bucket", "site", "user", "node", "backup", "key"] {
            for verb in ["list", "show", "create", "delete"] {
                let args = words(&format!("{noun} {verb} --help"));
                match command_syntax::parse(&root, &args, Role::Admin).unwrap_err() {
                    Rejection::Help(text) => assert!(text.contains(&format!("{noun} {verb}"))),
                    Rejection::Usage(text) => {
                        let advice = text.lines().next().unwrap().split_once("; ").unwrap().1;
                        for quoted in advice.split('`').skip(1).step_by(2) {
                            assert!(
                                known.iter().any(|(name, _)| quoted.starts_with(name)),
                                "{text}"
                            );
                        }
                    }
                }
            }
        }
    }
}

#[test]
fn command_lines_of_earlier_releases_are_accepted() {
    for line in [
        "--s3 :1 --open-ports --name up up --zone a",
        "--service a.toml caps --can a b",
        "--data a status --data a",
        "--json up --json --domain a --domain b --service a --service b",
        "--data d backup t --bucket a --bucket b",
        "backup --keep 2 t",
        "backup --server db --keep 2 --former-nodes",
        "install --yes a --yes b --name n --keep /a --keep /b --env A=1 --env B=2 --env A=1",
        "install f --name a -- program --port 1 --port 2 --env A=1 --env A=2 --data",
        "restore db --at now --keep /a --keep /b --bucket b --yes",
        "certificate add --file a --file b",
        "key create --root -name",
        "key allow k --read --bucket b --read --write --bucket b",
        "snapshot restore b -old --prefix -x",
        "layout apply --version 3",
        "logs --lines 1 --requests --bucket b",
        "function list --bucket b",
        "cluster recover a,b, c --confirm",
        "note --force was used",
        "server install --name a -- sh -c true",
        "image --node f -o a --efi b --size 1G",
        "image -o a",
        "-V",
    ] {
        assert_eq!(error_of(line), None, "{line}");
    }
}

#[test]
fn single_value_option_given_twice_is_refused() {
    for (line, option) in [
        ("--data a --data b", "--data"),
        ("--data a status --data=b", "--data"),
        ("up --s3 :1 --json --s3 :2", "--s3"),
        ("--zone a --zone b", "--zone"),
        ("image --node f -o a --output b", "--output"),
        ("--data d backup t --keep 1 --keep 2", "--keep"),
        ("restore t --backup a --backup b", "--backup"),
        ("install f --name a --name b", "--name"),
        ("install f --name a --env A=1 --env A=2", "--env \"A\""),
        ("function deploy f p --bucket a --bucket b", "--bucket"),
        ("logs --lines 1 --lines 2", "--lines"),
        ("key policy k --file a --file b", "--file"),
        ("caps --can a b --can a c", "--can"),
    ] {
        let error = error_of(line).unwrap_or_default();
        assert!(
            error.starts_with(&format!("{option} is given twice")),
            "{line}: {error}"
        );
    }
}

#[test]
fn options_that_would_have_no_effect_are_refused() {
    for line in [
        "--s3 :1 status",
        "caps --service a.toml",
        "backup t --former-nodes --keep 1",
        "backup --server db --bucket b",
        "backup --server db --former-nodes",
        "backup list t --keep 1",
        "restore t --yes",
        "restore t --local",
        "restore t --dry-run --internet",
        "restore db --at now --dry-run",
        "logs --bucket b",
        "logs metadata --bucket b",
        "logs --audit --requests",
        "image --node f",
        "image --node f --efi e",
        "image --efi e --size 1G",
        "image --check --node f -o a",
        "function logs f --public",
        "withdraw db",
        "withdraw db --site --internet",
        "app rollback db --dry-run",
        "restore t --in-zone z",
        "app backup",
        "app backup db --bucket b",
        "backup create t --server db",
        "backup restore db --at now",
        "node restart web",
        "restart",
        "restart web --node",
    ] {
        assert!(error_of(line).is_some(), "{line}");
    }
}

#[test]
fn manual_page_has_every_command_and_option() {
    let page = manual::page().unwrap();
    for part in [
        ".TH trousseau 1",
        "key allow KEY",
        "\\-\\-with\\-keys",
        "\\-\\-data",
    ] {
        assert!(page.contains(part), "{part}");
    }
    assert_eq!(
        page.matches("\n.SS ").count(),
        runnable_commands("", &listing(&definitions())).len()
    );
}

#[test]
fn directory_named_like_a_new_command_stays_a_backup_target() {
    let root = definitions();
    let rewrite =
        |line: &str, exists| super::backup::with_old_target(&root, words(line), exists).join(" ");
    for rest in ["create", "restore --bucket b", "result --keep 2", "show"] {
        let line = format!("backup {rest}");
        assert_eq!(rewrite(&line, |_| true), format!("backup ./{rest}"));
        assert_eq!(rewrite(&line, |_| false), line);
    }
    for line in [
        "backup create --keep 2 t",
        "backup restore t",
        "backup create --help",
        "backup list",
    ] {
        assert_eq!(rewrite(line, |_| true), line);
    }
}
