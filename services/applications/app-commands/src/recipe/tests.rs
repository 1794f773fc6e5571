//! Tests how recipes are checked, and how their options combine with the operator's.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::*;
use crate::{ApplicationCommand, Command};
use proptest::prelude::*;
use serde_json::json;
use servers::Server;

const WIKI: &str = r#"
question = [{ name = "RELAY", text = "", default = "" }]
options = { site = "${APP}", connect = ["a.example:1"], cpu = 50, env.URL = "smtp://${RELAY}" }
with.RELAY.connect = ["${RELAY}:25"]
without.RELAY.internet = true
"#;

fn recipe(text: &str) -> Recipe {
    let text = format!("title = ''\ndescription = ''\n{text}");
    let files = [
        (DEFINITION_FILE.into(), text),
        (COMPOSE_FILE.into(), String::new()),
    ]
    .into();
    Recipe {
        name: "wiki".into(),
        origin: RecipeOrigin::BuiltIn,
        files,
    }
}

fn install(text: &str, words: &[&str], previous: &[Server]) -> Result<Server, Error> {
    let words = ["install", "--recipe=wiki"].iter().chain(words);
    let command = Command::parse_remote(words.map(|one| (*one).into()).collect());
    let Command::Application(ApplicationCommand::Install(mut command)) = command else {
        panic!("usage error");
    };
    let given = command.take_options();
    let resolved =
        recipe(text).resolve("wiki", given, previous.first(), Lists::Replace, &|_, _| {
            None
        })?;
    let mut server = resolved.options.install("wiki", previous).unwrap().server;
    server.set_recipe(resolved.record);
    Ok(server)
}

#[test]
fn rights_follow_the_answers() {
    let relayed = install(WIKI, &["--env=RELAY=b.example"], &[]).unwrap();
    assert_eq!(
        json!([relayed.hosts, relayed.internet]),
        json!([["a.example:1", "b.example:25"], false])
    );
    let direct = install(WIKI, &["--unset-env=RELAY"], &[relayed]).unwrap();
    assert_eq!(
        json!([direct.hosts, direct.internet]),
        json!([["a.example:1"], true])
    );
    assert_eq!(direct.variables().get("URL").unwrap(), "smtp://");
}

#[test]
fn overrides_and_withdrawals_outlive_updates() {
    let mut server = install(WIKI, &["--site=docs", "--env=URL=own"], &[]).unwrap();
    assert!(server.withdraw(&["--internet"]));
    for cpu in [60, 70] {
        server = install(&WIKI.replace("50", &cpu.to_string()), &[], &[server]).unwrap();
        assert_eq!(
            json!(option_table::chosen(&server)),
            json!({"site": ["docs"], "internet": false, "local": true})
        );
        assert_eq!(server.install_options().get("cpu"), Some(&json!(cpu)));
        assert_eq!(server.variables().get("URL").unwrap(), "own");
    }
}

#[test]
fn mistakes_are_found_without_answers() {
    for (text, expected) in [
        ("option = 1", "unknown field `option`"),
        ("options.yes = true", "unknown key `yes`"),
        ("options.folder = '/'", "cannot set `folder`"),
        ("options.site = '${X}'", "${X} has no value"),
        ("notes = '${APP'", "has no }"),
        ("with.X.internet = true", "not the name of a question"),
        ("question = [{name = 'APP', text = ''}]", "unique name"),
        (
            "notes = '${X}'\nquestion = [{name = 'X', text = '', secret = true}]",
            "secret",
        ),
    ] {
        let error = recipe(text).definition().err().unwrap().to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

proptest! {
    #[test]
    fn answer_stays_text(answer in r#"(b| |\n|"|--internet|\$\{APP\}){1,4}"#) {
        let option = format!("--env=RELAY={answer}");
        prop_assert!(!install(WIKI, &[&option], &[]).is_ok_and(|one| one.internet));
        let server = install(WIKI.split("with.").next().unwrap(), &[&option], &[]).unwrap();
        prop_assert_eq!(server.variables().get("URL").unwrap(), &format!("smtp://{answer}"));
    }

    #[test]
    fn escaped_text_is_unchanged(text in "[${}aé]{0,12}") {
        prop_assert_eq!(expand(&text.replace("${", "$${"), &Texts::new()).unwrap(), text);
    }

    #[test]
    fn damaged_definition_never_panics(at in 0..WIKI.len(), text in "[ -~é\n]{0,4}") {
        let mut damaged = WIKI.to_owned();
        damaged.replace_range(at..=at, &text);
        let _ = recipe(&damaged).resolve("wiki", Default::default(), None, Lists::Extend, &|_, _| None);
    }
}
