//! Runs the steps of a plan. Each leaves a state from which a new plan continues.

use crate::format::word;
use crate::plan::{Plan, Step};
use crate::{Error, Input, Node, Result};
use backup_repository::Prepared;
use node_client::control::connect_for_backup;
use node_client::output::{Output, notice};
use node_client::running_node::{field, query_with};
use protocol::text::count;
use serde_json::{Value, json};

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
    let mut generated_keys = Vec::new();
    let mut previous = String::new();
    let outcome: Result<()> = plan.steps.into_iter().try_for_each(|(subject, step)| {
        if subject != previous {
            notice(&format!("Applying: {subject}\n"));
            previous.clone_from(&subject);
        }
        let key = perform(node, step, sign_with).map_err(|why| Error::Step(subject, why.into()))?;
        generated_keys.extend(key);
        Ok(())
    });
    // Also after a failed step, because the next plan will not count these as new.
    crate::spread(node.data, node.manage, &plan.new_applications);
    outcome?;
    console::report::insert(&mut facts, "generated_keys", generated_keys);
    if !plan.changes.is_empty() {
        text = format!("Applied {}.\n", count(plan.changes.len(), "change"));
        text.extend(plan.waiting.iter().map(|line| format!("Waiting: {line}\n")));
    }
    Ok(((text, facts), !plan.lacks_application))
}

/// Returns the key that the step has generated. It is also shown at once, because a later step can
/// fail.
fn perform(node: Node<'_>, step: Step, sign_with: Option<&str>) -> Result<Option<Value>> {
    match step {
        Step::Prepare(names) => {
            let mark = async |node: &backup_repository::Node| Prepared::begin(node, names).await;
            backup_repository::Node::run(connect_for_backup(node.data)?, mark)
                .map_err(String::from)?;
        }
        Step::Settings(text) => change_settings(node, text, sign_with)?,
        Step::Command(words, input) => {
            let reply = query_with(node.data, &words, input)?;
            if let Some(conflict) = reply.pointer("/conflicts/0") {
                return Err(word(conflict).into());
            }
            if reply.get("secret_key").is_some() {
                let [name, id, secret] =
                    ["name", "access_key", "secret_key"].map(|one| field(&reply, one));
                notice(&format!(
                    "key {name}\n  access key  {id}\n  secret key  {secret}\n"
                ));
                return Ok(Some(
                    json!({"name": name, "access_key": id, "secret_key": secret}),
                ));
            }
        }
        Step::StartRestored(options) => {
            notice(&(node.manage)(node.data, app_commands::Command::Restore(options))?.0);
        }
        Step::Application(command, _files) => {
            notice(&(node.manage)(node.data, app_commands::Command::Application(command))?.0);
        }
    }
    Ok(None)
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
