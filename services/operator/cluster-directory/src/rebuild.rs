//! The steps of a plan before and after `backup restore` on a new cluster.

use crate::Result;
use crate::directory::Directory;
use crate::observed::Observed;
use crate::plan::{Action, Plan, Step};
use app_commands::{RestoreOptions, option_table};
use serde_json::json;
use servers::{Options, Server, StorageOptions};

/// Starts the restored applications as the backup has them, each after those that it uses. The
/// rest of the plan treats them as installed.
pub(crate) fn start_restored(
    directory: &Directory,
    observed: &Observed,
    plan: &mut Plan,
) -> Result<()> {
    let unstarted = observed.installed().filter(|one| one.is_unstarted);
    let mut pending = Vec::from_iter(unstarted.map(|one| &one.server));
    if !pending.is_empty() {
        plan.notes.push("this trusts the programs in the backup, which no node of this cluster has signed. Each starts with the rights that it had there, before any change listed for it".into());
    }
    while let Some(first) = pending.first() {
        let is_missing = |name: &&String| {
            observed.application(name).is_none() || pending.iter().any(|one| one.name == **name)
        };
        let missing = |one: &Server| one.uses.iter().find(is_missing).cloned();
        let Some(next) = pending.iter().position(|one| missing(one).is_none()) else {
            let used = missing(first).unwrap_or_default();
            let why = format!(
                "in the backup, it uses {used}. Declare that application and those that it uses, or start them as the restore says"
            );
            return Err(directory.mistake(&["app", &first.name], why));
        };
        start(directory, pending.remove(next), plan);
    }
    Ok(())
}

/// The same as `app rollback NAME --at latest`.
fn start(directory: &Directory, saved: &Server, plan: &mut Plan) {
    let subject = format!("app {}", saved.name);
    let detail = "from the backup: its program, its restored volume and its generated passwords";
    plan.depends_on(json!(saved));
    plan.record(Action::Create, &subject, vec![detail.into()]);
    let mut command = Box::new(RestoreOptions {
        name: saved.name.clone(),
        at: "latest".into(),
        buckets: Vec::new(),
        server: Options::default(),
        storage: StorageOptions::default(),
    });
    command.server.yes = true;
    // `applications::plan` reports any mistake in the options.
    let app = directory.cluster.app.get(&saved.name);
    if let Some(Ok(declared)) = app.map(|app| option_table::parse(&app.options)) {
        (command.server.wait, command.server.watch) = (declared.server.wait, declared.server.watch);
    }
    plan.new_applications.push(saved.name.clone());
    plan.steps.push((subject, Step::StartRestored(command)));
}

/// Marks an empty cluster for a later restore, and says what that can bring back.
pub(crate) fn prepare(directory: &Directory, plan: &mut Plan) {
    let all = &directory.cluster.app;
    let mark = Step::Prepare(all.keys().cloned().collect());
    plan.steps.insert(0, ("cluster".into(), mark));
    let note = match all.values().all(|app| app.volume_key.is_some()) {
        true => {
            "in the next 7 days, the first `backup restore` from another cluster also restores the users and the applications' data"
        }
        false => {
            "to rebuild a lost one, run `trousseau backup restore TARGET` before `apply`. Afterwards, it cannot restore a replicated application that has no volume_key"
        }
    };
    plan.notes.push(format!("the cluster is empty; {note}"));
}
