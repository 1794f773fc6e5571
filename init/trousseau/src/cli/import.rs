//! `trousseau import`: its options, its progress and its report.

use super::SharedOptions;
use crate::control::connect_for_backup;
use crate::output::{Error, print};
use crate::progress::ProgressLine;
use crate::running_node::field;
use crate::{local_s3, old_stores, text_file};
use bucket_import::{Arguments, Host, KeyList, Mode, Report};
use clap::{ArgGroup, Args};
use console::report::format_bytes;
use protocol::text::count;
use s3_client::{Account, Failure, with_context};
use serde_json::Value;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// The interval between progress lines when the output is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of buckets or keys that a note lists in text output. --json lists all.
const NAMES_MAX: usize = 5;

#[derive(Args)]
#[command(group = ArgGroup::new("mode"), group = ArgGroup::new("comparison").args(["check", "finish"]))]
pub(super) struct Options {
    /// The buckets to import from the old store.
    #[arg(value_name = "s3://BUCKET", value_parser = bucket_name, required_unless_present = "all")]
    buckets: Vec<String>,
    /// Import all buckets that the key can list.
    #[arg(long, conflicts_with = "buckets")]
    all: bool,
    /// Copy only the settings, and serve objects from the old store until the import ends. The node
    /// stores the key for this.
    #[arg(long, group = "mode")]
    read_through: bool,
    /// Compare the buckets with the old store, without copying anything.
    #[arg(long, group = "mode")]
    check: bool,
    /// Run a final pass, compare, and end the import of each bucket that matches.
    #[arg(long, group = "mode")]
    finish: bool,
    /// End the import without a comparison. Objects that were not copied are then missing here.
    #[arg(long, group = "mode")]
    abort: bool,
    /// With --check or --finish: compare everything except object contents.
    #[arg(long, requires = "comparison")]
    skip_content: bool,
    /// Also import buckets whose import has finished. Objects deleted here since then are copied
    /// again.
    #[arg(long, conflicts_with_all = ["check", "abort"])]
    again: bool,
    /// Also import into buckets that already have objects. They are kept, and the old bucket's
    /// policy and lifecycle rules then apply to them.
    #[arg(long, conflicts_with_all = ["check", "abort"])]
    merge: bool,
    /// Also copy the objects in this file, one BUCKET/KEY per line. MinIO does not list an object
    /// a/b while a exists or has a delete marker.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["read_through", "check", "abort"])]
    keys: Option<PathBuf>,
    /// The number of objects to copy concurrently.
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=64))]
    parallel: u8,
    /// Limit reads from the old store to this rate, such as 20Mbit.
    #[arg(long, value_name = "RATE", value_parser = |text: &str| node_config::Rate::try_from(text.to_owned()))]
    rate: Option<node_config::Rate>,
}

impl Options {
    pub(super) fn run(self, shared: &SharedOptions) -> Result<ExitCode, Error> {
        let modes = [
            (self.read_through, Mode::ReadThrough),
            (self.check, Mode::Check),
            (self.finish, Mode::Finish),
            (self.abort, Mode::Abort),
        ];
        let mode = modes
            .into_iter()
            .find_map(|(is_set, mode)| is_set.then_some(mode));
        let keys = self.keys.as_deref().map(read_keys).transpose()?;
        let arguments = Arguments {
            mode: mode.unwrap_or(Mode::Copy),
            buckets: self.buckets,
            again: self.again,
            merge: self.merge,
            keys: keys.unwrap_or_default(),
            reads_content: !self.skip_content,
            parallel: self.parallel.into(),
            bytes_per_s: self.rate.map(|rate| rate.0),
        };
        let data = shared.data.as_path();
        let socket = connect_for_backup(data)?;
        let _lock = old_stores::lock_import(data)?;
        let node = local_s3::describe_node(data)?;
        let host = LocalNode {
            data,
            endpoint: local_s3::endpoint(&node)?,
            node,
            seconds: Cell::new(0),
            progress: ProgressLine::new(LOG_INTERVAL),
        };
        let report = bucket_import::run(socket, &arguments, &host);
        drop(host);
        let report = report.map_err(String::from)?;
        if arguments.mode == Mode::Check && report.skipped == report.buckets {
            return Err(Error::Failed(
                "nothing to compare: the import has finished".into(),
            ));
        }
        let text = match shared.json {
            true => serde_json::to_string(&report).map_err(|error| error.to_string())?,
            false => describe(&report, &arguments).join("\n"),
        };
        let shown = print(&format!("{text}\n"));
        Ok(match report.problem_count {
            0 => shown,
            _ => ExitCode::FAILURE,
        })
    }
}

struct LocalNode<'a> {
    data: &'a Path,
    /// See [`local_s3::describe_node`].
    node: Value,
    endpoint: String,
    seconds: Cell<u64>,
    progress: ProgressLine,
}

impl Host for LocalNode<'_> {
    fn name(&self) -> &str {
        field(&self.node, "node")
    }

    fn s3(&self) -> (String, String) {
        (self.endpoint.clone(), field(&self.node, "region").into())
    }

    fn source(&self) -> s3_client::Result<(Account, String)> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        // Without an endpoint, the key of a private store would be sent to AWS.
        if variable("AWS_ENDPOINT_URL")
            .or(variable("AWS_ENDPOINT_URL_S3"))
            .is_none()
        {
            return Err(Failure(
                "the old store: the variable AWS_ENDPOINT_URL is not set".into(),
            ));
        }
        let read = |file: String| read_text(file.as_ref()).map_err(Failure);
        let authorities = variable("AWS_CA_BUNDLE").map(read).transpose()?;
        Ok((
            Account::with("the old store", variable)?,
            authorities.unwrap_or_default(),
        ))
    }

    fn allow(&self, addresses: &BTreeSet<String>) -> s3_client::Result<()> {
        old_stores::allow(self.data, addresses).map_err(|error| Failure(error.to_string()))
    }

    fn show_progress(&self, report: &Report) {
        self.seconds.update(|seconds| seconds + 1);
        let line = format!(
            "{}/{} buckets, {} listed, {} copied, {} compared, {} read ({}/s)",
            report.buckets_done,
            report.buckets,
            report.listed,
            report.copied,
            report.compared,
            format_bytes(report.read_bytes),
            format_bytes(report.read_bytes / self.seconds.get()),
        );
        self.progress.show(&line);
    }
}

/// These files can exceed the size limit of [`text_file::read`].
fn read_text(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(with_context(path.display()))?;
    text_file::decode(bytes, path.display())
}

fn read_keys(path: &Path) -> Result<KeyList, String> {
    let text = read_text(path)?;
    Ok(KeyList::parse(&text).map_err(with_context(path.display()))?)
}

fn describe(report: &Report, arguments: &Arguments) -> Vec<String> {
    let mut lines = Vec::new();
    let notes = report.notes.iter().map(|note| ("", note));
    let warnings = report.warnings.iter().map(|note| ("Warning: ", note));
    for (label, (text, buckets)) in notes.chain(warnings) {
        let mut names = Vec::from_iter(buckets.iter().take(NAMES_MAX).cloned()).join(", ");
        if buckets.len() > NAMES_MAX {
            names += &format!(" and {} more", buckets.len() - NAMES_MAX);
        }
        lines.push(format!("{label}{names}: {text}.").replace(char::is_control, " "));
    }
    lines.extend(
        report
            .problems
            .iter()
            .map(|problem| format!("Problem: {problem}")),
    );
    let handled = report.buckets - report.skipped;
    if handled == 0 && report.problem_count == 0 {
        lines.push("No import is in progress.".into());
        return lines;
    }
    let (mode, buckets) = (arguments.mode, count(handled, "bucket"));
    if let Mode::Copy | Mode::Finish = mode {
        let (copied, size) = (
            count(report.copied, "object"),
            format_bytes(report.copied_bytes),
        );
        lines.push(format!("Copied {copied} ({size}) of {buckets}."));
    }
    if report.removed > 0 {
        lines.push(format!(
            "Removed {} that the old store no longer has.",
            count(report.removed, "object")
        ));
    }
    if report.kept > 0 {
        lines.push(format!(
            "Skipped {} that clients have written or deleted here.",
            count(report.kept, "key")
        ));
    }
    if let Mode::Check | Mode::Finish = mode {
        let extent = if arguments.reads_content {
            "including"
        } else {
            "without"
        };
        lines.push(format!(
            "Found {} equal, {extent} content.",
            count(report.compared, "object")
        ));
    }
    let finished = count(report.finished, "bucket");
    lines.push(match (mode, report.problem_count) {
        (Mode::Abort, _) => format!("Ended the import of {finished}. Objects that were not copied are missing here."),
        (Mode::Finish, 0) if !report.warnings.is_empty() => format!("Finished the import of {finished}. The old store is no longer needed for them, except for what the warnings above name."),
        (Mode::Finish, 0) => format!("Finished the import of {finished}. The old store is no longer needed for them."),
        (Mode::Finish, problems) => format!("{}. Finished the import of {finished}; keep the old store for the others.", count(problems, "problem")),
        (Mode::Check, 0) => "No differences.".into(),
        (Mode::ReadThrough, 0) => format!("Read-through is enabled for {buckets}. Switch the clients over. Then copy the objects: run the command without --read-through, and last with --finish."),
        (Mode::ReadThrough, problems) => format!("{}. Read-through is enabled for the other buckets; `trousseau status` lists them.", count(problems, "problem")),
        (Mode::Copy, 0) => "Once clients have stopped writing to the old store, run the command with --finish.".into(),
        (_, problems) => format!("{}.", count(problems, "problem")),
    });
    lines
}

fn bucket_name(url: &str) -> Result<String, String> {
    let name = url
        .strip_prefix("s3://")
        .map(|name| name.trim_end_matches('/'));
    let name = name.filter(|name| !name.is_empty() && !name.contains('/'));
    name.map(str::to_owned)
        .ok_or_else(|| format!("{url:?}: expected s3://BUCKET, without a prefix"))
}
