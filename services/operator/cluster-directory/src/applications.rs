//! `[app.NAME]`. The code of the installer computes each next definition here, without its images.

mod options;
mod project;
mod recipes;

pub(crate) use options::volume_secret;
pub(crate) use project::{is_below, write_file};
pub(crate) use recipes::load_recipes;

use crate::Result;
use crate::directory::Directory;
use crate::format::{App, Cluster};
use crate::observed::{Observed, has_sources};
use crate::plan::{Action, Plan, Step, differences};
use app_commands::{ApplicationCommand, Description, InstallOptions};
use project::Project;
use serde_json::json;
use servers::{Declared, Server, State, Storage};
use std::collections::BTreeSet;

struct Planner<'a> {
    directory: &'a Directory,
    observed: &'a Observed,
    /// The resulting buckets.
    store: &'a Cluster,
    plan: &'a mut Plan,
    /// The applications after the steps so far, including those that wait.
    servers: Vec<Server>,
    waiting: BTreeSet<String>,
}

/// One `[app.NAME]`.
#[derive(Clone, Copy)]
struct Entry<'a> {
    directory: &'a Directory,
    name: &'a str,
    app: &'a App,
    current: Option<&'a Description>,
}

/// Returns the resulting applications.
pub(crate) fn plan(
    directory: &Directory,
    observed: &Observed,
    store: &Cluster,
    plan: &mut Plan,
) -> Result<Vec<Server>> {
    let declared = &directory.cluster.app;
    let undeclared = observed
        .installed()
        .filter(|one| has_sources(one))
        .map(|one| &one.server.name);
    let mut removed = Vec::from_iter(undeclared.filter(|name| {
        !declared.contains_key(*name) && plan.removes(directory, &format!("app {name}"), None)
    }));
    for (name, node) in observed
        .elsewhere
        .iter()
        .filter(|(name, _)| declared.contains_key(*name))
    {
        plan.waiting.push(format!(
            "app {name}: only the node {node} can compare and change it"
        ));
        plan.lacks_application = true;
    }
    let servers = observed
        .applications
        .iter()
        .map(|one| one.server.clone())
        .collect();
    let mut planner = Planner {
        directory,
        observed,
        store,
        plan,
        servers,
        waiting: BTreeSet::new(),
    };
    // As early as possible, because this frees ports and sites.
    planner.uninstall_unused(&mut removed);
    for entry in planner.in_order()? {
        planner.application(entry)?;
        planner.uninstall_unused(&mut removed);
    }
    if let Some(name) = removed.first() {
        return Err(directory.mistake(
            &["app"],
            format!("{name} is not declared, but another application uses it"),
        ));
    }
    planner.servers.retain(|one| one.state != State::Stopped);
    Ok(planner.servers)
}

impl Entry<'_> {
    fn mistake(self, key: &str, why: impl std::fmt::Display) -> crate::Error {
        self.directory.mistake(&["app", self.name, key], why)
    }
}

impl<'a> Planner<'a> {
    /// Each application follows those that it uses.
    fn in_order(&self) -> Result<Vec<Entry<'a>>> {
        let (directory, observed) = (self.directory, self.observed);
        let all = directory
            .cluster
            .app
            .iter()
            .filter(|(name, _)| !observed.elsewhere.contains_key(*name));
        let mut pending = Vec::from_iter(all.map(|(name, app)| Entry {
            directory,
            name,
            app,
            current: observed.application(name),
        }));
        // A new volume must not take the user number of an exported one.
        pending.sort_by_key(|entry| entry.app.volume_key.is_none());
        let mut ordered = Vec::new();
        while let Some(first) = pending.first() {
            let is_ready = |one: &Entry<'_>| {
                one.used()
                    .all(|name| pending.iter().all(|other| other.name != name))
            };
            let next = pending.iter().position(is_ready);
            let next = next.ok_or_else(|| {
                first.mistake("use", "the applications use each other in a cycle")
            })?;
            ordered.push(pending.remove(next));
        }
        Ok(ordered)
    }

    fn uninstall_unused(&mut self, names: &mut Vec<&String>) {
        while let Some(at) = names
            .iter()
            .position(|name| self.servers.iter().all(|one| !one.uses.contains(*name)))
        {
            let name = names.remove(at).clone();
            self.servers.retain(|one| one.name != name);
            self.plan.notes.push(format!("the data of {name} is kept"));
            self.plan.steps.push((
                format!("app {name}"),
                Step::Application(ApplicationCommand::Uninstall { name }, None),
            ));
        }
    }

    fn application(&mut self, entry: Entry<'_>) -> Result<()> {
        let (subject, old) = (
            format!("app {}", entry.name),
            entry.current.map(|one| &one.server),
        );
        let mut command = entry.install_options()?;
        let project = Project::open(entry)?;
        command.server.declared = Some(Declared {
            source_names: project.source_names(),
            archives_digest: project
                .archives_digest
                .clone()
                .or(old.and_then(|one| one.archives_digest.clone())),
            volume_key: entry.volume_key()?,
            ..command.server.declared.take().unwrap_or_default()
        });
        let new = self.next_definition(entry, &command, &project)?;
        let files = project.files(&new)?;

        let mut details = differences(
            old.map(Server::install_options).as_ref(),
            &new.install_options(),
        );
        // The cluster decides where a new application keeps its data.
        details.retain(|line| !line.starts_with("local:") || command.storage.local);
        let restarts_all = !details.is_empty() || !project.has_compose_file() || new.shared_network;
        details.extend(source_changes(old, &new));
        details.extend(entry.variable_changes(&new));
        details.extend(entry.file_changes(&files));

        if let Some(why) = self
            .obstacle(&new, &project, old)
            .filter(|_| !details.is_empty())
        {
            self.plan.waiting.push(format!("{subject}: {why}"));
            self.plan.lacks_application = true;
            if old.is_some() {
                return Ok(());
            }
            self.waiting.insert(new.name.clone());
        } else if !details.is_empty() {
            self.plan
                .depends_on(json!([old, command, files, new.recipe]));
            self.plan.record(Action::on(old), &subject, details);
            self.plan.notes.extend(new.login_warnings(&self.servers));
            command.no_start = old.is_some_and(|one| one.run_state.is_stopped);
            if old.is_some() && !command.no_start {
                let extent = if restarts_all {
                    ""
                } else {
                    ": the containers that change, or all if its ports, limits or networks do"
                };
                self.plan.restarts.push(format!("{subject}{extent}"));
            }
            if old.is_none() {
                self.plan.new_applications.push(new.name.clone());
            }
            command.sources = project.arguments(needs_sources(old, &new));
            let install = ApplicationCommand::Install(Box::new(command));
            self.plan
                .steps
                .push((subject, Step::Application(install, project.copy)));
        }
        self.servers.retain(|one| one.name != new.name);
        self.servers.push(new);
        Ok(())
    }

    fn next_definition(
        &self,
        entry: Entry<'_>,
        command: &InstallOptions,
        project: &Project,
    ) -> Result<Server> {
        let is_known = |name: &String| {
            self.servers
                .iter()
                .any(|one| one.name == *name && one.state != State::Stopped)
        };
        if let Some(name) = entry.used().find(|name| !is_known(name)) {
            return Err(entry.mistake("use", format!("there is no [app.{name}]")));
        }
        let mut options = serde_json::from_value::<InstallOptions>(json!(command))?.take_options();
        let mut record = None;
        if let Some(recipe) = entry.recipe() {
            let resolved = entry.resolve(recipe, options)?;
            (options, record) = (resolved.options, Some(resolved.record.into()));
        }
        let mistake = |why: String| entry.mistake_in_option(&why);
        let mut new = options
            .install(entry.name, &self.servers)
            .map_err(mistake)?;
        new.server.sources = project.source_names();
        new.server.recipe = record;
        let has_image = entry.current.is_none() && project.has_image(entry)?;
        new.choose_sandbox(has_image, project.has_compose_file(), true)
            .map_err(mistake)?;
        let previous = self.servers.iter().find(|one| one.name == entry.name);
        if new.storage.required_storage(previous).map_err(mistake)? == Storage::Replicated {
            new.storage
                .apply(&mut new.server, previous)
                .map_err(mistake)?;
        }
        if let Some(blueprint) = project.blueprint(&mut new.server)? {
            blueprint.request_rights(&mut new);
            blueprint
                .check_declared_ports(&new.server)
                .map_err(|why| mistake(why.to_string()))?;
        }
        new.server
            .check_networks()
            .map_err(|why| mistake(why.to_string()))?;
        new.server
            .check_login_bypass()
            .map_err(|why| mistake(why.to_string()))?;
        for site in &new.server.sites {
            s3_wire::names::validate_bucket_name(&site.name)
                .map_err(|why| entry.mistake("site", why))?;
        }
        Ok(new.server)
    }

    /// Why an application cannot be installed yet.
    fn obstacle(&self, new: &Server, project: &Project, old: Option<&Server>) -> Option<String> {
        let exists = |name: &&String| {
            self.store.bucket.contains_key(*name)
                || self.observed.other_buckets.contains(*name)
                || self
                    .store
                    .bucket
                    .values()
                    .any(|one| one.domains.contains(*name))
        };
        let mut groups = new.login.all_groups().into_iter();
        if let Some(path) = project
            .missing_archive()
            .filter(|_| needs_sources(old, new))
        {
            Some(format!(
                "{} is missing; add it, or restore the application from a backup",
                path.display()
            ))
        } else if let Some(name) = new.buckets.iter().find(|name| !exists(name)) {
            Some(format!("there is no bucket {name} yet"))
        } else if let Some(name) = groups.find(|name| !self.store.group.contains_key(*name)) {
            Some(format!("there is no group {name} yet"))
        } else {
            Some(format!(
                "it uses {}",
                new.uses.intersection(&self.waiting).next()?
            ))
        }
    }
}

/// Whether the installed copy cannot stand in for the images or packages.
fn needs_sources(old: Option<&Server>, new: &Server) -> bool {
    old.is_none_or(|old| {
        old.source_names() != new.source_names()
            || old.archives_digest != new.archives_digest
            || new.container_names().is_none() && !new.can_copy_program_of(old)
    })
}

fn source_changes(old: Option<&Server>, new: &Server) -> Vec<String> {
    let names = |one: &Server| json!({"sources": one.source_names()});
    let mut lines = differences(old.map(names).as_ref(), &names(new));
    match (old.and_then(|one| one.recipe.as_ref()), &new.recipe) {
        (Some(old), Some(new)) if old.name == new.name => {
            lines.extend((old.digest != new.digest).then(|| "its recipe has changed".into()));
        }
        (_, Some(new)) => lines.push(format!("recipe: {:?}", new.name)),
        (Some(_), None) => lines.push("recipe: removed".into()),
        (None, None) => {}
    }
    if old.is_some_and(|old| {
        old.archives_digest.is_some() && old.archives_digest != new.archives_digest
    }) {
        lines.push("an archive has changed".into());
    }
    lines
}
