//! The definitions of the commands that begin with `function`.

use clap::{Args, Subcommand};
use command_syntax::{VARIABLE, duration_ms, local, variable};
use protocol::functions::{Language, is_function_name};
use std::path::PathBuf;
use store_commands::{FunctionCommand, LimitOptions};

#[derive(Subcommand)]
pub(in crate::cli) enum Command {
    /// Run a script or a static program for requests to a bucket's web site, for uploads, or on a schedule.
    ///
    /// See docs/operations/functions.md.
    #[command(add = local("function deploy resize ./resize --bucket photos --write --on-upload in/"))]
    Deploy(Box<DeployOptions>),
    /// List the functions of a bucket.
    #[command(add = local("function list photos"))]
    List {
        /// The bucket.
        #[arg(
            value_name = "BUCKET",
            required_unless_present = "bucket",
            conflicts_with = "bucket"
        )]
        name: Option<String>,
        #[command(flatten)]
        location: Location,
    },
    /// Show the last log lines of a function.
    #[command(add = local("function logs resize --bucket photos"))]
    Logs(Function),
    /// Remove a function.
    #[command(add = local("function delete resize --bucket photos"))]
    Remove(Function),
    #[command(flatten)]
    OfNode(FunctionCommand),
}

#[derive(Args)]
pub(in crate::cli) struct Location {
    /// The bucket that the function belongs to. The default is the function's name.
    #[arg(long)]
    pub(super) bucket: Option<String>,
    /// Use this S3 endpoint instead of the local node, with the key in AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY, and AWS_SESSION_TOKEN if it is temporary.
    #[arg(long, value_name = "URL")]
    pub(super) endpoint: Option<String>,
}

#[derive(Args)]
pub(in crate::cli) struct Function {
    /// The function. It handles /NAME and all paths below it on the bucket's web site.
    #[arg(value_parser = function_name)]
    pub(super) name: String,
    #[command(flatten)]
    pub(super) location: Location,
}

#[derive(Args)]
pub(in crate::cli) struct DeployOptions {
    #[command(flatten)]
    pub(super) function: Function,
    /// A Python or JavaScript file, or a statically linked program for Linux on the nodes' architecture.
    pub(super) program: PathBuf,
    /// Let it read the objects of its bucket.
    #[arg(long)]
    pub(super) read: bool,
    /// Let it read and write the objects of its bucket.
    #[arg(long)]
    pub(super) write: bool,
    /// Set an environment variable; about 1.5 KiB in total.
    #[arg(long, value_name = VARIABLE, value_parser = variable)]
    pub(super) env: Vec<(String, String)>,
    #[command(flatten)]
    pub(super) limits: LimitOptions,
    /// Call it for each new object whose key has this prefix.
    #[arg(long, value_name = "PREFIX")]
    pub(super) on_upload: Option<String>,
    /// Call it at this interval, such as 5m, 6h or 1d.
    #[arg(long, value_name = "DURATION")]
    #[arg(value_parser = |text: &str| duration_ms(text).map(|_| text.to_owned()))]
    pub(super) every: Option<String>,
    /// Let visitors call it. This is the default without --on-upload and --every.
    #[arg(long)]
    pub(super) public: bool,
}

impl DeployOptions {
    /// The language implied by the file extension; `None` for a static program.
    pub(super) fn language(&self) -> Option<Language> {
        match &*self.program.extension()?.to_str()?.to_ascii_lowercase() {
            "py" => Some(Language::Python),
            "js" | "mjs" | "cjs" => Some(Language::JavaScript),
            _ => None,
        }
    }
}

fn function_name(name: &str) -> Result<String, String> {
    match is_function_name(name) {
        true => Ok(name.into()),
        false => Err(format!(
            "{name:?}: a name must begin with a letter and contain only a-z, 0-9 and '-'"
        )),
    }
}
