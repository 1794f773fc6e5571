//! `trousseau export`, `plan` and `apply`: the cluster as a directory.
//!
//! They run in the command-line process, and keep no state. A plan compares the directory with
//! what the node reports, and is a list of the node's ordinary commands.
#![forbid(unsafe_code)]

mod applications;
mod apply;
mod directory;
mod export;
mod format;
mod observed;
mod plan;
mod rebuild;
mod rights;
mod secrets;
mod settings;
mod spread;
mod store;
#[cfg(test)]
mod tests;

pub use spread::spread;

use command_syntax::local;
use node_client::output::{self, Output};
use plan::Plan;
use secrets::Secrets;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The commands.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Write the cluster's settings, applications, buckets, keys and groups to a directory.
    ///
    /// Secrets appear by name only. See docs/operations/directory.md.
    #[command(add = local("export home\nexport home --secrets secrets.toml"))]
    Export {
        /// A directory without an earlier export.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Write the values of the secrets to this new file, outside DIR.
        #[arg(long, value_name = "FILE")]
        secrets: Option<PathBuf>,
    },
    /// Show what `apply` would change and restart, and who would gain or lose which right.
    ///
    /// It fails if the directory has a mistake, or breaks one of its rules.
    #[command(add = local("plan home\nplan home --check"))]
    Plan {
        /// What to compare with the cluster.
        #[command(flatten)]
        input: Input,
        /// Exit with status 1 if anything differs.
        #[arg(long)]
        check: bool,
    },
    /// Make the cluster match a directory, after showing the plan.
    ///
    /// It never deletes data. If it is interrupted, run it again.
    #[command(add = local("apply home --secrets secrets.toml\napply home --plan 5f0c1d2e9a7b"))]
    Apply {
        /// What to apply.
        #[command(flatten)]
        input: Input,
        /// Apply the plan with this ID without asking, unless it is outdated.
        #[arg(long, value_name = "ID")]
        plan: Option<String>,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
        /// Sign a change of the operators' keys with this ssh key, as `config --cluster` does.
        #[arg(long, value_name = "FILE")]
        sign_with: Option<String>,
    },
}

/// The arguments that determine a plan.
#[derive(clap::Args)]
pub struct Input {
    /// The directory with cluster.toml.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// A file with lines NAME = "VALUE". A secret that it omits keeps its value.
    #[arg(long, value_name = "FILE")]
    secrets: Option<PathBuf>,
    /// Also remove what the directory does not declare, except data and what users have created.
    #[arg(long)]
    prune: bool,
}

impl Input {
    /// Call it only once, because the file can be a pipe.
    fn read_secrets(&self) -> Result<Secrets> {
        self.secrets
            .as_deref()
            .map_or(Ok(Secrets::default()), Secrets::read)
    }
}

/// The node to which the command line talks.
#[derive(Clone, Copy)]
pub struct Node<'a> {
    /// The value of `--data`, which is only passed on.
    pub data: &'a Path,
    /// The manifests of the built-in services.
    pub built_in: manifests::BuiltIn<'a>,
    /// Runs a command of `apps`.
    pub manage: Manage,
    /// Sends a `config` command with the proof or the signature that it needs.
    pub configure: Call,
}

/// See [`Node::manage`].
type Manage = fn(&Path, app_commands::Command) -> Result<Output, output::Error>;

/// See [`node_client::control::call`].
type Call = fn(&Path, &[String], bool, Option<String>) -> Result<(u8, String), output::Error>;

impl Node<'_> {
    /// The JSON of `config WORDS --cluster`.
    fn settings(self, words: &[&str], input: Option<String>) -> Result<Value> {
        let words = [&["config"], words, &["--cluster"]].concat();
        let words = Vec::from_iter(words.into_iter().map(String::from));
        match (self.configure)(self.data, &words, true, input)? {
            (0, text) => Ok(serde_json::from_str(&text)?),
            (_, text) => Err(Error::Refused(
                node_client::running_node::refusal(&text).into(),
            )),
        }
    }
}

/// Why a command has failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("{}:{}: {}", .0.display(), .1, .2)]
    Mistake(PathBuf, usize, String),
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, std::io::Error),
    #[error("{0}")]
    Refused(String),
    #[error("unexpected response of the node: {0}")]
    Response(#[from] serde_json::Error),
    #[error(
        "the plan is outdated, because the cluster, the directory or the options have changed. Nothing was applied; see `trousseau plan`"
    )]
    Outdated,
    #[error("nothing was applied; confirm it, or pass --yes")]
    Declined,
    #[error("{0}: {1}\nThe earlier changes stay. Run `apply` again to continue.")]
    Step(String, Box<Self>),
}

type Result<T, E = Error> = std::result::Result<T, E>;

impl From<String> for Error {
    fn from(why: String) -> Self {
        Self::Refused(why)
    }
}

impl From<output::Error> for Error {
    fn from((output::Error::Failed(why) | output::Error::Usage(why)): output::Error) -> Self {
        Self::Refused(why)
    }
}

impl Command {
    /// Returns the output, and whether the exit status is 0.
    pub fn run(self, node: Node<'_>) -> Result<(Output, bool)> {
        match self {
            Self::Export { directory, secrets } => {
                export::run(node, &directory, secrets.as_deref())
            }
            Self::Plan { input, check } => {
                let plan = Plan::new(node, &input, input.read_secrets()?)?;
                Ok((plan.output(), !(check && plan.differs())))
            }
            Self::Apply {
                input,
                plan,
                yes,
                sign_with,
            } => {
                let plan = apply::confirm(node, &input, plan, yes)?;
                apply::run(node, plan, sign_with.as_deref())
            }
        }
    }
}

/// Adds the path to an error.
fn at(path: &Path) -> impl Fn(std::io::Error) -> Error {
    move |error| Error::File(path.into(), error)
}
