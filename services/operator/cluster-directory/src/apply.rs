//! Runs the steps of a plan. Each leaves a state from which a new plan continues.

use crate::format::word;
use crate::plan::{Plan, Step, Steps};
use crate::{Error, Input, Node, Result};
use backup_repository::Prepared;
use node_client::control::connect_for_backup;
use node_client::output::{Output, notice};
use node_client::running_node::{field, query_with};
use protocol::text::count;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of sequences that run at a time: half of the connections that a node accepts.
const THREADS_MAX: usize = 16;

/// Shows the plan, and returns it if it is the one that the operator has approved.
pub(crate) fn confirm(
    node: Node<'_>,
    input: &Input,
    approved: Option<String>,
    yes: bool,
) -> Result<Plan> {
    let secrets = input.read_secrets()?;
    let current = |id: Option<&String>| match Plan::new(node, input, secrets.clone())? {
        plan if id.is_some_and(|id| *id != plan.id) && !plan.changes.is_empty() => {
            Err(Error::Outdated)
        }
        plan => Ok(plan),
    };
    let plan = current(approved.as_ref())?;
    if plan.changes.is_empty() {
        return Ok(plan);
    }
    notice(&plan.output().0);
    if yes || approved.is_some() {
        return Ok(plan);
    }
    // Its temporary files must not outlive Ctrl-C at the prompt.
    let id = plan.id.clone();
    drop(plan);
    match apps::ask_yes_no("Apply it?") {
        true => current(Some(&id)),
        false => Err(Error::Declined),
    }
}

pub(crate) fn run(node: Node<'_>, plan: Plan, sign_with: Option<&str>) -> Result<(Output, bool)> {
    let (mut text, mut facts) = plan.output();
    let runner = Runner {
        node,
        sign_with,
        announced: Mutex::default(),
        generated_keys: Mutex::default(),
    };
    let outcome = runner.run(plan.steps);
    // Also after a failed step, because the next plan will not count these as new.
    crate::spread(node.data, node.manage, &plan.new_applications);
    outcome?;
    let generated_keys = lock(&runner.generated_keys).clone();
    console::report::insert(&mut facts, "generated_keys", generated_keys);
    if !plan.changes.is_empty() {
        text = format!("Applied {}.\n", count(plan.changes.len(), "change"));
        text.extend(plan.waiting.iter().map(|line| format!("Waiting: {line}\n")));
    }
    Ok(((text, facts), !plan.lacks_application))
}

struct Runner<'a> {
    node: Node<'a>,
    sign_with: Option<&'a str>,
    /// The subjects whose steps have begun.
    announced: Mutex<BTreeSet<String>>,
    generated_keys: Mutex<Vec<Value>>,
}

impl Runner<'_> {
    fn run(&self, steps: Steps) -> Result<()> {
        steps.into_iter().try_for_each(|(subject, step)| {
            if subject.is_empty() {
                return self.perform(step);
            }
            if lock(&self.announced).insert(subject.clone()) {
                notice(&format!("Applying: {subject}\n"));
            }
            self.perform(step)
                .map_err(|why| Error::Step(subject, why.into()))
        })
    }

    /// After a failure, the running sequences are completed, and no other begins.
    fn run_concurrently(&self, sequences: Vec<Steps>) -> Result<()> {
        let threads = sequences.len().min(THREADS_MAX);
        let state = Mutex::new((sequences.into_iter(), None));
        let next = || {
            let (waiting, failure) = &mut *lock(&state);
            waiting.next().filter(|_| failure.is_none())
        };
        let work = || {
            while let Some(steps) = next() {
                if let Err(error) = self.run(steps) {
                    lock(&state).1.get_or_insert(error);
                }
            }
        };
        std::thread::scope(|scope| {
            for _ in 1..threads {
                // Without this thread, the others do its work.
                let _ = std::thread::Builder::new().spawn_scoped(scope, work);
            }
            work();
        });
        lock(&state).1.take().map_or(Ok(()), Err)
    }

    fn perform(&self, step: Step) -> Result<()> {
        let node = self.node;
        let manage = |command| (node.manage)(node.data, command).map(|(text, _)| notice(&text));
        match step {
            Step::Prepare(names) => {
                let mark =
                    async |node: &backup_repository::Node| Prepared::begin(node, names).await;
                backup_repository::Node::run(connect_for_backup(node.data)?, mark)
                    .map_err(String::from)?;
            }
            Step::Settings(text) => change_settings(node, text, self.sign_with)?,
            Step::Command(words, input) => self.command(&words, input)?,
            Step::Concurrent(sequences) => self.run_concurrently(sequences)?,
            Step::StartRestored(options) => manage(app_commands::Command::Restore(options))?,
            Step::Application(command, _files) => {
                manage(app_commands::Command::Application(command))?
            }
        }
        Ok(())
    }

    /// A key that the command generates is shown at once, because a later step can fail.
    fn command(&self, words: &[String], input: Option<String>) -> Result<()> {
        let reply = query_with(self.node.data, words, input)?;
        if let Some(conflict) = reply.pointer("/conflicts/0") {
            return Err(word(conflict).into());
        }
        if reply.get("secret_key").is_some() {
            let [name, id, secret] =
                ["name", "access_key", "secret_key"].map(|one| field(&reply, one));
            notice(&format!(
                "key {name}\n  access key  {id}\n  secret key  {secret}\n"
            ));
            let key = json!({"name": name, "access_key": id, "secret_key": secret});
            lock(&self.generated_keys).push(key);
        }
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner) // a panic ends the process
}

/// Returns when the nodes run with the new settings, which the applications may need.
fn change_settings(node: Node<'_>, text: String, sign_with: Option<&str>) -> Result<()> {
    let mut words = vec!["apply", "-"];
    words.extend(sign_with.into_iter().flat_map(|file| ["--sign-with", file]));
    if field(&node.settings(&words, Some(text))?, "state") == "unconfirmed" {
        let why = "the change rolls back unless you run `trousseau config confirm --cluster` now";
        return Err(why.to_owned().into());
    }
    Ok(())
}
