//! Names the right command for one that an operator has guessed from the verbs of other nouns.

use crate::Place;
use clap::Command;

/// Each line is `NOUN VERB: ADVICE`. With `$` after the verb, it applies only without arguments.
const TABLE: &str = include_str!("guesses.txt");

/// Each line has verbs that mean the same in other programs.
const SYNONYMS: &str = "list ls ps
show info get inspect describe status
create add new make
delete remove rm destroy";

/// The commands that a node lacks, because they use the operator's files or keys.
const LOCAL: &str = "site list,site deploy,site rollback,site prune,site password,site login,function deploy,\
    function delete,service create,backup create,backup delete,backup check,backup restore";

/// The table's explanation, if `args` are one of its guesses.
pub(crate) fn advice(args: &[String]) -> Option<String> {
    let [noun, verb, rest @ ..] = args else {
        return None;
    };
    let bare = row(noun, &format!("{verb} $")).filter(|_| rest.is_empty());
    let unknown = || {
        Some(format!(
            "`{noun} {verb}` is not a command; {}",
            row(noun, verb)?
        ))
    };
    bare.map(String::from).or_else(unknown)
}

/// What to use instead of `verb`, which `group`, named `noun`, does not have.
pub(crate) fn alternative(place: Place, group: &Command, noun: &str, verb: &str) -> Option<String> {
    let name = format!("{noun} {verb}");
    if place == Place::Node && LOCAL.split(',').any(|one| one == name) {
        return Some("run it on the node's host, or on your computer after `context add`".into());
    }
    let mut lines = SYNONYMS.lines();
    let synonyms = lines.find(|line| line.split(' ').any(|one| one == verb))?;
    synonyms.split(' ').find_map(|other| {
        let listed = group
            .find_subcommand(other)
            .filter(|one| !one.is_hide_set());
        let listed = listed.map(|_| format!("did you mean `{other}`?"));
        listed.or_else(|| row(noun, other).map(String::from))
    })
}

fn row(noun: &str, verb: &str) -> Option<&'static str> {
    let start = format!("{noun} {verb}: ");
    TABLE.lines().find_map(|line| line.strip_prefix(&start))
}
