//! `trousseau key import`: reads a secret or an export, and sends it to the node in batches.

use super::shared_options::SharedOptions;
use crate::control::with_data;
use crate::output::{Error, print, show_output};
use crate::running_node::{query, query_with};
use crate::text_file;
use console::report::printable;
use key_exports::{Batch, Bucket, EXPORT_BYTES_MAX, Key, Outcome, Plan};
use protocol::inspect::INPUT_BYTES_MAX;
use protocol::metadata::Rights;
use protocol::text::count;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use std::process::ExitCode;
use store_commands::KeyImportOptions;

/// The maximum number of keys or buckets per call, so that it finishes within the response timeout.
const BATCH_ITEMS_MAX: usize = 64;
/// The maximum JSON size of a batch. The rest of the input limit is reserved for the variant name.
const BATCH_BYTES_MAX: usize = INPUT_BYTES_MAX - 64;
/// A bucket with rights for more than this many keys is sent in several parts.
const RIGHTS_PER_ITEM_MAX: usize = 64;
/// Longer than any valid secret, so that the node reports the actual limit.
const SECRET_BYTES_MAX: usize = 1024;

/// A row of `key list`.
#[derive(Deserialize)]
struct KnownKey {
    access_key: String,
    rights: Vec<KnownRights>,
}

#[derive(Deserialize)]
struct KnownRights {
    bucket: String,
}

/// Sends batches, and collects their outcomes.
struct Sender<'a> {
    shared: &'a SharedOptions,
    cli_args: &'a [String],
    outcome: Outcome,
}

pub(super) fn run(
    options: &KeyImportOptions,
    shared: &SharedOptions,
    cli_args: &[String],
) -> Result<ExitCode, Error> {
    let mut sender = Sender {
        shared,
        cli_args,
        outcome: Outcome::default(),
    };
    let Some(path) = &options.from else {
        return import_one(options, sender);
    };
    let parse = |export: Vec<u8>| {
        Plan::parse(
            &export,
            options.minio_root.as_deref(),
            runtime::unix_ms() / 1000,
        )
    };
    let plan = read_export(path, EXPORT_BYTES_MAX).and_then(parse);
    let plan = plan.map_err(|why| format!("{}: {why}", path.display()))?;
    let known = serde_json::from_value(query(&shared.data, &["key", "list"])?);
    let known: Vec<KnownKey> = known.map_err(|error| error.to_string())?;
    let with_resume_hint =
        |why| format!("{why}\nThe import is incomplete. Run it again to continue.");
    sender
        .send(plan.keys.clone(), Batch::Keys, |_, _| false)
        .map_err(with_resume_hint)?;
    let buckets = bucket_items(&plan, &known, &sender.outcome.refused_keys);
    sender
        .send(buckets, Batch::Buckets, |one, other| {
            one.names == other.names
        })
        .map_err(with_resume_hint)?;
    let mut outcome = sender.outcome;
    for key in known
        .iter()
        .map(|key| &key.access_key)
        .filter(|key| plan.inactive_keys.contains(key))
    {
        outcome.conflicts.push(format!(
            "key {key}: it is disabled or has expired, but exists here; use `trousseau key delete {key}`"
        ));
    }
    let fields = json!({
        "dry_run": options.dry_run, "keys": plan.keys.len(), "buckets": plan.buckets.len(),
        "changes": outcome.changes, "notes": plan.notes, "conflicts": outcome.conflicts,
    });
    let text = with_data(&summary(&plan, &outcome, options.dry_run), &shared.data);
    let shown = show_output((printable(&text), fields), shared.json);
    match outcome.conflicts.len() {
        0 => Ok(shown),
        conflicts => Err(format!(
            "{} with this cluster's existing data",
            count(conflicts as u64, "conflict")
        )
        .into()),
    }
}

fn import_one(options: &KeyImportOptions, sender: Sender<'_>) -> Result<ExitCode, Error> {
    let secret = read_secret("Secret key: ")
        .map_err(|error| format!("cannot read the secret key: {error}"))?;
    let key = Key {
        access_key: options.access_key.clone().unwrap_or_default(),
        secret_key: secret.trim_end_matches(['\r', '\n']).into(),
        name: options.name.clone().unwrap_or_default(),
        root: options.root,
        create_buckets: options.root || options.create_buckets,
        policy: None,
    };
    let Outcome {
        changes,
        mut conflicts,
        ..
    } = sender.call(&Batch::Keys(vec![key.clone()]))?;
    if let Some(conflict) = conflicts.pop() {
        return Err(with_data(&conflict, &sender.shared.data).into());
    }
    let text = match (changes.is_empty(), options.dry_run) {
        (true, _) => format!("The {key} already exists.\n"),
        (false, true) => format!("Would import {key}.\n"),
        (false, false) => format!("Imported {key}.\n"),
    };
    let fields = json!({
        "name": key.name, "access_key": key.access_key, "create_buckets": key.create_buckets,
        "dry_run": options.dry_run, "changes": changes,
    });
    Ok(show_output((text, fields), sender.shared.json))
}

/// Reads a secret from standard input. On a terminal, it prompts and reads one line without echo.
pub(super) fn read_secret(prompt: &str) -> io::Result<String> {
    if io::stdin().is_terminal() {
        return apps::read_hidden_line(prompt);
    }
    let bytes = text_file::read_transcoded(io::stdin(), SECRET_BYTES_MAX)?;
    String::from_utf8(bytes).map_err(io::Error::other)
}

pub(super) fn read_export(path: &Path, bytes_max: u64) -> Result<Vec<u8>, String> {
    let source: Box<dyn Read> = match path == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path).map_err(|error| error.to_string())?),
    };
    let mut export = Vec::new();
    let length = source.take(bytes_max + 1).read_to_end(&mut export);
    match length.map_err(|error| error.to_string())? as u64 {
        length if length <= bytes_max => Ok(text_file::transcode(export)),
        _ => Err(format!("larger than {} MiB", bytes_max >> 20)),
    }
}

/// The buckets to send. They grant nothing to `refused` keys, and revoke the rights that an
/// imported key has lost in the source.
fn bucket_items(plan: &Plan, known: &[KnownKey], refused: &[String]) -> Vec<Bucket> {
    let exported = plan.keys.iter().map(|key| &key.access_key);
    let exported: BTreeSet<&String> = exported.chain(&plan.inactive_keys).collect();
    let mut items = Vec::new();
    for mut bucket in plan.buckets.iter().cloned() {
        let mut rights = std::mem::take(&mut bucket.rights);
        for KnownKey {
            access_key,
            rights: current,
        } in known
        {
            if !current.iter().any(|one| bucket.names.contains(&one.bucket)) {
                continue;
            }
            if !exported.contains(access_key) {
                bucket.has_other_keys = true;
            } else if rights.iter().all(|(key, _)| key != access_key) {
                rights.push((access_key.clone(), Rights::default()));
            }
        }
        rights.retain(|(key, _)| !refused.contains(key));
        let parts = rights.chunks(RIGHTS_PER_ITEM_MAX).map(<[_]>::to_vec);
        let parts = parts.chain(rights.is_empty().then(Vec::new));
        items.extend(parts.map(|rights| Bucket {
            rights,
            ..bucket.clone()
        }));
    }
    items
}

impl Sender<'_> {
    fn call(&self, batch: &Batch) -> Result<Outcome, String> {
        let reply = query_with(
            &self.shared.data,
            self.cli_args,
            Some(json!(batch).to_string()),
        )?;
        serde_json::from_value(reply)
            .map_err(|error| format!("invalid response from the node: {error}"))
    }

    /// Sends all `items`, and prints the changes as they are made. The node applies the items of a
    /// batch concurrently, so two parts of the same bucket (`is_same`) never share a batch.
    fn send<T: Serialize>(
        &mut self,
        items: Vec<T>,
        to_batch: fn(Vec<T>) -> Batch,
        is_same: fn(&T, &T) -> bool,
    ) -> Result<(), String> {
        let size = |item: &T| json!(item).to_string().len() + 1;
        let mut items = items.into_iter().peekable();
        while let Some(first) = items.next() {
            let (mut bytes, mut batch) = (size(&first), vec![first]);
            while let Some(item) = items.next_if(|item| {
                batch.len() < BATCH_ITEMS_MAX
                    && bytes + size(item) <= BATCH_BYTES_MAX
                    && batch.last().is_some_and(|last| !is_same(last, item))
            }) {
                bytes += size(&item);
                batch.push(item);
            }
            let outcome = self.call(&to_batch(batch))?;
            if !self.shared.json {
                let _ = print(&printable(&String::from_iter(
                    outcome.changes.iter().map(|line| format!("{line}\n")),
                )));
            }
            self.outcome.extend(outcome);
        }
        Ok(())
    }
}

/// The summary that follows the list of changes.
fn summary(plan: &Plan, outcome: &Outcome, is_dry_run: bool) -> String {
    let mut text = String::new();
    for (heading, lines) in [
        ("Not carried over", Vec::from_iter(&plan.notes)),
        (
            "Conflicts, left unchanged",
            Vec::from_iter(&outcome.conflicts),
        ),
    ] {
        if !lines.is_empty() {
            text += &format!("{heading}:\n");
            text.extend(lines.iter().map(|line| format!("  {line}\n")));
        }
    }
    let (keys, buckets) = (
        count(plan.keys.len() as u64, "key"),
        count(plan.buckets.len() as u64, "bucket"),
    );
    let changes = count(outcome.changes.len() as u64, "change");
    let result = match is_dry_run {
        true => format!("Dry run: would make {changes}"),
        false => format!("Made {changes}"),
    };
    format!("{text}{result} for {keys} and {buckets} in the export.\n")
}
