//! A plan: the differences between a directory and the cluster, and the commands that end them.

use crate::directory::Directory;
use crate::format::Named;
use crate::observed::Observed;
use crate::rights::{self, RightChange, World};
use crate::secrets::Secrets;
use crate::{Input, Node, Result, applications, rebuild, settings, store};
use node_client::output::Output;
use protocol::text::count;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const ID_LENGTH: usize = 12;

/// Its serialised form has no secret.
#[derive(Default, Serialize)]
pub(crate) struct Plan {
    pub(crate) id: String,
    pub(crate) changes: Vec<Change>,
    pub(crate) rights: Vec<RightChange>,
    pub(crate) restarts: Vec<String>,
    /// What the cluster has and keeps, although the directory does not declare it.
    pub(crate) kept: Vec<String>,
    /// What is declared, but needs something that `apply` cannot create.
    pub(crate) waiting: Vec<String>,
    pub(crate) notes: Vec<String>,
    /// Whether an application is among those that wait.
    #[serde(skip)]
    pub(crate) lacks_application: bool,
    /// The applications that the steps start for the first time in this cluster.
    #[serde(skip)]
    pub(crate) new_applications: Vec<String>,
    #[serde(skip)]
    pub(crate) steps: Steps,
    /// Covers what the steps depend on, including secrets and files.
    #[serde(skip)]
    inputs: blake3::Hasher,
}

#[derive(Serialize)]
pub(crate) struct Change {
    action: Action,
    subject: String,
    details: Vec<String>,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Action {
    Create,
    Change,
    Remove,
}

/// In the order of their execution, each with the subject of its change.
pub(crate) type Steps = Vec<(String, Step)>;

pub(crate) enum Step {
    /// See [`backup_repository::Prepared`].
    Prepare(Vec<String>),
    Settings(String),
    /// The words and the input of a command.
    Command(Vec<String>, Option<String>),
    /// Sequences that do not depend on each other. This step has no subject.
    Concurrent(Vec<Steps>),
    StartRestored(Box<app_commands::RestoreOptions>),
    /// With the temporary directory that it reads.
    Application(app_commands::ApplicationCommand, Option<tempfile::TempDir>),
}

impl Plan {
    /// Changes nothing. Fails for a mistake or a broken rule.
    pub(crate) fn new(node: Node<'_>, input: &Input, secrets: Secrets) -> Result<Self> {
        let directory = &mut Directory::read(input, secrets)?;
        let declared = directory.cluster.app.keys().cloned().collect();
        let observed = &Observed::read(node, declared, input.secrets.is_some(), input.prune)?;
        applications::load_recipes(node, directory, observed)?;
        let mut plan = Self {
            notes: observed.gaps(),
            ..Self::default()
        };
        let settings = settings::plan(node, directory, observed, &mut plan)?;
        let mut cluster = store::plan(directory, observed, &mut plan)?;
        cluster.settings = settings;
        rebuild::start_restored(directory, observed, &mut plan)?;
        let servers = applications::plan(directory, observed, &cluster, &mut plan)?;

        let started = observed.installed().filter(|one| !one.is_unstarted);
        let installed = started.map(|one| one.server.clone()).collect();
        let before = World::new(node.built_in, &observed.cluster, installed)?;
        let after = World::new(node.built_in, &cluster, servers)
            .map_err(|why| directory.mistake(&["app"], why))?;
        after.check_rules(directory)?;
        plan.rights = rights::changes(&before, &after);
        if observed.installed().any(|one| one.is_unstarted) {
            let saved = observed.installed().map(|one| one.server.clone()).collect();
            let restored = World::new(node.built_in, &cluster, saved)
                .map_err(|why| directory.mistake(&["app"], why))?;
            restored.check_restored(&before, directory)?;
            plan.rights
                .extend(rights::temporary(&before, &restored, &after));
        }

        let unused = directory.secrets.unused().into_iter();
        plan.notes
            .extend(unused.map(|name| format!("nothing uses the secret {name}")));
        if observed.is_empty() && plan.differs() {
            rebuild::prepare(directory, &mut plan);
        }
        plan.depends_on(json!([plan, observed.cluster]));
        plan.id = plan
            .inputs
            .finalize()
            .to_hex()
            .chars()
            .take(ID_LENGTH)
            .collect();
        Ok(plan)
    }

    pub(crate) fn differs(&self) -> bool {
        self.changes.len() + self.kept.len() + self.waiting.len() > 0
    }

    pub(crate) fn depends_on(&mut self, input: Value) {
        self.inputs.update(input.to_string().as_bytes());
    }

    pub(crate) fn record(&mut self, action: Action, subject: &str, details: Vec<String>) {
        if !matches!(action, Action::Change) || !details.is_empty() {
            let subject = subject.into();
            self.changes.push(Change {
                action,
                subject,
                details,
            });
        }
    }

    pub(crate) fn command(&mut self, subject: &str, words: &[&str], input: Option<String>) {
        self.depends_on(json!([words, input]));
        let words = words.iter().map(ToString::to_string).collect();
        self.steps
            .push((subject.into(), Step::Command(words, input)));
    }

    /// Records something undeclared, and returns whether it is to be removed.
    pub(crate) fn removes(
        &mut self,
        directory: &Directory,
        subject: &str,
        obstacle: Option<&str>,
    ) -> bool {
        let reason = obstacle.or((!directory.prunes).then_some("--prune removes it"));
        match reason {
            Some(reason) => self.kept.push(format!("{subject}: {reason}")),
            None => self.record(Action::Remove, subject, Vec::new()),
        }
        reason.is_none()
    }

    pub(crate) fn output(&self) -> Output {
        let changes = self.changes.iter().map(|change| {
            let sign = match change.action {
                Action::Create => '+',
                Action::Change => '~',
                Action::Remove => '-',
            };
            let details = change.details.iter().map(|line| format!("\n      {line}"));
            format!("{sign} {}{}", change.subject, String::from_iter(details))
        });
        let mut text = String::new();
        for (heading, lines) in [
            ("Changes", &changes.collect()),
            (
                "Rights",
                &self.rights.iter().map(ToString::to_string).collect(),
            ),
            ("Restarts", &self.restarts),
            ("Not declared, and kept", &self.kept),
            ("Waiting", &self.waiting),
            ("Notes", &self.notes),
        ] {
            let lines: &Vec<String> = lines;
            text.extend(
                (!lines.is_empty()).then(|| format!("{heading}:\n  {}\n", lines.join("\n  "))),
            );
        }
        text += &match self.changes.len() {
            0 if self.differs() => "Nothing to apply.\n".into(),
            0 => "The cluster matches the directory.\n".into(),
            changes => format!("Plan {}: {}.\n", self.id, count(changes, "change")),
        };
        let mut facts = json!(self);
        console::report::insert(&mut facts, "differs", self.differs());
        (console::report::printable(&text), facts)
    }
}

impl Action {
    pub(crate) fn on<T>(current: Option<T>) -> Self {
        current.map_or(Self::Create, |_| Self::Change)
    }
}

/// One line for each field that differs.
pub(crate) fn differences<T: Serialize>(old: Option<&T>, new: &T) -> Vec<String> {
    let [old, new] = [json!(old), json!(new)].map(|value| fields("", value));
    let line = |name: &String| match (old.get(name), new.get(name)) {
        (old, new) if old == new => None,
        (Some(old), Some(new)) => Some(format!("{name}: {old} -> {new}")),
        (Some(old), None) => Some(format!("{name}: {old} -> none")),
        (None, new) => Some(format!("{name}: {}", new?)),
    };
    BTreeSet::from_iter(old.keys().chain(new.keys()))
        .into_iter()
        .filter_map(line)
        .collect()
}

fn fields(name: &str, value: Value) -> Named<Value> {
    match value {
        Value::Null => Named::new(),
        Value::Object(all) => {
            let nested =
                |(key, value)| fields(format!("{name}.{key}").trim_start_matches('.'), value);
            all.into_iter().flat_map(nested).collect()
        }
        Value::String(text) if name == "policy" => {
            [(name.into(), crate::format::Document(text).json())].into()
        }
        value => [(name.into(), value)].into(),
    }
}
