//! `user import`: creates the users of one batch from [`members::import`].
//!
//! One last command creates a user with their login and their groups. So an interrupted import
//! leaves no incomplete user, and a repeated one never has to change an existing user.

use super::CONCURRENCY;
use super::{QuotaBytes, profile, quota};
use crate::access_keys::all_keys;
use console::Console;
use console::report::{Answer, CommandError, Report};
use futures_util::{StreamExt, TryStreamExt, stream};
use members::import::{Outcome, Person};
use members::profile::{Change, email_owner, parse_display_name, parse_email};
use members::{Registry, vault};
use protocol::metadata::scope::members::NAME_PREFIX;
use protocol::metadata::{Hidden, Login, MetadataError, User, UserBackup, is_user_name, request};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;
use tokio::sync::Mutex;

/// The last batch of an interrupted import can still be running when the next import begins.
static TURN: Mutex<()> = Mutex::const_new(());

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The output of slapcat or ldapsearch; - is the standard input.
    #[arg(value_name = "FILE")]
    ldif: PathBuf,
    /// The quota of each new user, such as 5GB.
    #[arg(long, value_name = "SIZE|none", default_value = "none", value_parser = quota)]
    quota: QuotaBytes,
    /// Show what would be created and skipped, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// What the cluster knows about a name in the file.
enum State {
    Exists,
    Deleted,
    /// The name is free, but the address is reserved for this other user.
    AddressTaken(String),
    Free,
}

pub(super) async fn run(console: &Console, options: &Options, input: Option<&str>) -> Answer {
    let people = input.and_then(|input| serde_json::from_str::<Vec<Person>>(input).ok());
    let Some(people) = people.filter(|people| people.iter().all(is_valid)) else {
        return Err(CommandError::Usage(format!(
            "the node cannot read {}; over ssh, use `user import - < FILE`",
            options.ldif.display()
        )));
    };
    profile::require_release(console).await?;
    let _turn = TURN.lock().await;
    let mut outcome = Outcome {
        dry_run: options.dry_run,
        ..Outcome::default()
    };
    let people = select_new(console, people, &mut outcome).await?;
    let groups = console.read(request::ListGroups).await?;
    let groups = BTreeSet::from_iter(groups.into_iter().map(|group| group.name));
    let needed = people.iter().flat_map(|person| person.groups.clone());
    (outcome.extended_groups, outcome.created_groups) =
        needed.partition(|one| groups.contains(one));
    if !options.dry_run {
        let create_group = async |group| {
            console
                .change(request::CreateGroup { group })
                .await
                .map(drop)
        };
        let groups = stream::iter(outcome.created_groups.clone()).map(create_group);
        groups.buffered(CONCURRENCY).try_collect::<()>().await?;
        let created = stream::iter(people).map(|one| create(console, one, options.quota.0));
        created.buffered(CONCURRENCY).try_collect::<()>().await?;
    }
    Ok(Report::Facts(json!(outcome)))
}

fn is_valid(person: &Person) -> bool {
    is_user_name(&person.name)
        && person
            .email
            .iter()
            .all(|one| parse_email(one).as_ref() == Ok(one))
        && person
            .display_name
            .iter()
            .all(|one| parse_display_name(one).as_ref() == Ok(one))
}

async fn select_new(
    console: &Console,
    people: Vec<Person>,
    outcome: &mut Outcome,
) -> Result<Vec<Person>, CommandError> {
    let states = stream::iter(&people).map(|person| state(console, person));
    let states: Vec<State> = states.buffered(CONCURRENCY).try_collect().await?;
    let (keys, mut new) = (all_keys(console).await?, Vec::new());
    for (mut person, state) in people.into_iter().zip(states) {
        let (name, skipped) = (person.name.clone(), &mut outcome.skipped);
        match state {
            State::Exists => outcome.existing.push(name),
            State::Deleted => skipped.push(format!(
                "user {name}: a user of this name was deleted; only `user invite` reuses a name"
            )),
            _ if keys.iter().any(|(key, _)| key.name == name) => {
                skipped.push(format!("user {name}: an access key has this name"))
            }
            state => {
                if let State::AddressTaken(owner) = state {
                    skipped.push(format!(
                        "address of user {name}: it is reserved for user {owner}"
                    ));
                    person.email = None;
                }
                outcome
                    .suspended
                    .extend(person.is_locked.then(|| name.clone()));
                outcome.created.push(name);
                new.push(person);
            }
        }
    }
    Ok(new)
}

async fn state(console: &Console, person: &Person) -> Result<State, MetadataError> {
    let name = &person.name;
    match console.ask(request::GetUser { user: name.clone() }).await {
        Err(MetadataError::NoSuchUser) => {}
        found => return found.map(|_| State::Exists),
    }
    if let (Some(_), _) = vault::read::<String>(console, &format!("{NAME_PREFIX}{name}")).await? {
        return Ok(State::Deleted);
    }
    let Some(address) = &person.email else {
        return Ok(State::Free);
    };
    // No user has had this name, so a reservation under it comes from an interrupted import.
    let other = email_owner(console, address)
        .await?
        .filter(|owner| owner.user != *name);
    Ok(other.map_or(State::Free, |owner| State::AddressTaken(owner.user)))
}

async fn create(
    console: &Console,
    person: Person,
    quota_bytes: Option<u64>,
) -> Result<(), CommandError> {
    let user = User {
        name: person.name,
        quota_bytes,
        role: None,
        suspended: person.is_locked,
        created_ms: runtime::unix_ms(),
        last_login_ms: None,
        invited_until_ms: None,
        groups: person.groups,
        buckets: Vec::new(),
    };
    let owner = match &person.email {
        Some(address) => email_owner(console, address).await?,
        None => None,
    };
    let change = Change {
        display_name: person.display_name,
        email: person.email,
        reassigns: owner.is_some_and(|owner| owner.user == user.name),
        is_by_user: false,
    };
    change.store(console, &user).await?;
    // `accounts` defines this record.
    let record = json!({"password": person.password.map(|hash| json!({"imported": hash}))});
    let login = Login {
        record: Hidden(record.to_string().into()),
        ..Login::default()
    };
    let keys = Vec::new();
    let create = request::RestoreUser(Box::new(UserBackup { user, login, keys }));
    console.change(create).await.map(drop)
}
