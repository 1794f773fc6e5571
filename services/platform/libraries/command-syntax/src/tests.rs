#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::*;
use proptest::prelude::*;

#[derive(Subcommand)]
enum Example {
    /// Show it.
    #[command(add = inspect("status"))]
    Status,
    /// Keys.
    #[command(subcommand)]
    Key(Key),
}

#[derive(Subcommand)]
enum Key {
    /// Create one.
    Create {
        /// Its name.
        name: String,
        /// Its size.
        #[arg(long, value_name = "N", value_parser = number(1..=9_u8))]
        capacity: Option<u8>,
        /// Its token.
        #[arg(long, value_parser = |_: &str| Err::<String, _>("invalid"))]
        token: Option<String>,
    },
}

fn run(line: &str, role: Role) -> Result<Parsed, Rejection> {
    let root = extend::<Example>(&Command::new("")).name("program");
    let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    parse(&root, &args, role)
}

#[test]
fn undeclared_command_needs_the_admin_role() {
    let access = |line| run(line, Role::Inspect).unwrap().access;
    assert_eq!(
        (access("status"), access("key create a")),
        (Access::Inspect, Access::Admin)
    );
}

#[test]
fn usage_error_names_the_cause_and_the_usage() {
    let usage = "usage: program key create NAME [--capacity N] [--token TOKEN]; see `program help key create`";
    let commands = "`program help` lists the commands";
    for (line, cause, hint) in [
        (
            "stauts",
            "`stauts` is not a command; did you mean `status`?",
            commands,
        ),
        ("help frobnicate", "`frobnicate` is not a command", commands),
        (
            "key",
            "the command is incomplete",
            "`program help key` lists the commands",
        ),
        (
            "key create",
            "the following required arguments were not provided: <NAME>",
            usage,
        ),
        (
            "key create a b",
            "`key create` takes no argument `b`",
            usage,
        ),
        ("key create a --capacity", "--capacity needs a value", usage),
        (
            "key create a --capacity -1",
            "--capacity: \"-1\": expected a number from 1 to 9",
            usage,
        ),
        (
            "key create a --capcity=1",
            "--capcity is not an option of `key create`; did you mean `--capacity`?",
            usage,
        ),
        ("key create a --token sesame", "--token: invalid", usage),
    ] {
        let expected = Rejection::Usage(format!("{cause}\n{hint}"));
        assert_eq!(run(line, Role::Admin).unwrap_err(), expected);
    }
}

#[test]
fn help_lists_only_commands_that_the_role_may_run() {
    for (role, has_keys) in [(Role::Inspect, false), (Role::Admin, true)] {
        let Err(Rejection::Help(text)) = run("help", role) else {
            panic!("no help");
        };
        assert!(
            text.contains("status") && text.contains("key create NAME") == has_keys,
            "{text}"
        );
    }
}

#[test]
fn limits_take_units_and_default_to_mebibytes() {
    let parse = mebibytes(1..=8_192);
    for (text, count) in [("512", 512), ("2G", 2_048), ("5GB", 4_768)] {
        assert_eq!(parse(text), Ok(count));
    }
    for text in ["0", "1KB", "9GiB", "5000000000", "-1", "much"] {
        assert!(parse(text).is_err(), "{text}");
    }
}

proptest! {
    #[test]
    fn arbitrary_arguments_never_panic_the_parser(line in "((help|key|create|status|--capacity|--|-h|=|1|\\PC) ?){0,8}") {
        if let Ok(parsed) = run(&line, Role::Inspect) {
            prop_assert_eq!(parsed.access == Access::Inspect, parsed.path == ["status"]);
        }
    }
}

#[test]
fn app_precedes_secrets_only_as_the_command() {
    for (line, expected) in [
        ("app instal --env A=b", Some(0)),
        ("--json app install", Some(1)),
        ("trousseau --data d app install", Some(3)),
        ("node config set a=b", Some(1)),
        ("bucket delete app", None),
        ("--json logs app", None),
    ] {
        let words = Vec::from_iter(line.split(' '));
        assert_eq!(crate::word_before_secrets(&words), expected, "{line}");
    }
}
