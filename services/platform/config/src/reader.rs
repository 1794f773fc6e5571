//! The job `config-reader`: parses `node.toml` and an operator's edit of it.
//!
//! Given: only its task. It changes nothing: `config` writes the text that it returns, and applies
//! the settings. Those can include ssh keys, so the job is trusted as much as an administrator.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

pub mod cluster;
mod plan;
mod show;
mod web_limits;

pub(crate) use plan::{CONFIRM_TIMEOUT, with_edit};

use crate::{Error, Layers};
use node_config::NodeConfig;
use plan::Plan;
use protocol::config::{ConfigReport, Edit};
use runtime::Given;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The job's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../config-reader.toml");

/// A request, and the state to which it applies.
#[derive(Serialize, Deserialize)]
pub struct Task {
    /// What to compute.
    pub request: Request,
    /// Where the request comes from.
    pub sender: Sender,
    /// The present text of the file.
    pub saved: String,
    /// The origin of `running`.
    pub layers: Layers,
    /// The settings with which the node runs.
    pub running: NodeConfig,
}

/// What a task computes.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// The configuration without its secrets.
    Show {
        /// Shows the running text instead of the saved one.
        is_on_trial: bool,
    },
    /// The [`Change`] for an edit, with the time for a confirmation that the operator has chosen.
    Edit(Edit, Option<Duration>),
    /// Checks that the web console may confirm or roll back the running text.
    EndTrialFromWeb,
    /// The same for the cluster's settings.
    Cluster(cluster::Request),
}

/// Where a command comes from.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sender {
    /// The owner of the host.
    Owner,
    /// An administrator on ssh.
    Ssh,
    /// The web console, with the permissions of `console.allow`.
    Web,
}

/// A valid change.
#[derive(Serialize, Deserialize)]
pub struct Change {
    /// The new text of the file, or of the cluster's settings.
    pub text: String,
    /// The new settings, with flags and defaults.
    pub node: NodeConfig,
    /// Whether it applies only when the whole node restarts.
    pub restarts_node: bool,
    /// Whether the file keeps its old text until the change has proved to work.
    pub needs_trial: bool,
    /// The change rolls back unless it is confirmed within this time.
    pub confirm_within: Option<Duration>,
}

/// The result of a task. Each request fills the fields that it names.
#[derive(Default, Serialize, Deserialize)]
pub struct Output {
    pub(crate) report: ConfigReport,
    pub(crate) change: Option<Change>,
    pub(crate) outline: cluster::Outline,
}

impl From<ConfigReport> for Output {
    fn from(report: ConfigReport) -> Self {
        Self {
            report,
            ..Self::default()
        }
    }
}

impl jobs::Task for Task {
    const MANIFEST: &'static str = MANIFEST;
    type Output = Result<Output, Error>;
}

/// Does one [`Task`].
pub fn run(given: Given) -> Result<(), jobs::Error> {
    jobs::serve(given, |task: Task| match &task.request {
        Request::Show { is_on_trial } => Ok(show::report(&task, *is_on_trial)?.into()),
        Request::Edit(edit, confirm_within) => {
            let plan = Plan::of_edit(&task, edit)?;
            let report = plan.report(&task);
            let change = Some(plan.into_change(&task, *confirm_within)?);
            Ok(Output {
                change,
                ..report.into()
            })
        }
        Request::Cluster(request) => cluster::run(&task, request),
        Request::EndTrialFromWeb => web_limits::check_trial(&task).map(|()| Default::default()),
    })
}
