//! `trousseau config` in the command line: reads the files that the command names, signs the
//! cluster's ssh keys, and proves to a local node that the command comes from its owner.

use super::{SharedOptions, definitions, parse};
use crate::output::{Error, notice, show};
use crate::{control, text_file};
use clap::FromArgMatches;
use config::cluster::operator_keys::{NAMESPACE, Statement};
use console::config::{Command, STANDARD_INPUT};
use node_client::running_node::field;
use protocol::cluster_settings::ClusterCall;
use protocol::config::{ConfigCall, Edit};
use protocol::inspect::InspectCall;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The keys in `~/.ssh` that sign by default.
const DEFAULT_KEYS: [&str; 3] = ["id_ed25519", "id_ecdsa", "id_rsa"];

pub(super) fn run(shared: &SharedOptions, cli_args: &[String]) -> Result<ExitCode, Error> {
    let args = cli_args.iter().map(|word| with_file_content(word));
    let args = args.collect::<Result<Vec<_>, _>>()?;
    let command = match parse_command(&args) {
        Ok(command) => command,
        Err(status) => return Ok(status),
    };
    let input = command.file().map(|file| match file {
        STANDARD_INPUT => control::read_files(&["/dev/stdin"]),
        file => control::read_files(&[file]),
    });
    let (status, text) = call(&shared.data, &args, shared.json, input.transpose()?)?;
    Ok(match command {
        Command::Show(_) => show(status, &text),
        _ if shared.json => show(status, &text),
        _ => show(status, &control::with_data(&text, &shared.data)),
    })
}

/// Like [`control::call`], for a `config` command.
pub(crate) fn call(
    data: &Path,
    words: &[String],
    json: bool,
    input: Option<String>,
) -> Result<(u8, String), Error> {
    let command = parse_command(words).or(Err(Error::Usage("not a config command".into())))?;
    let mut call = command.to_call(input.as_deref()).map_err(Error::Usage)?;
    let (mut words, key) = (
        words.to_vec(),
        command.options().and_then(|one| one.sign_with.as_deref()),
    );
    if let InspectCall::ClusterConfig(ClusterCall {
        call, signature, ..
    }) = &mut call
        && let ConfigCall::Change {
            edit, is_dry_run, ..
        } = call
        && (key.is_some() || !*is_dry_run)
        && let Some(argument) = sign_keys(data, edit, key)?
    {
        let end = words.iter().position(|word| word == "--");
        words.insert(
            end.unwrap_or(words.len()),
            format!("--signature={argument}"),
        );
        *signature = Some(argument);
    }
    let approval = data.join(node_data::approval_file(&call));
    // If this fails, connecting to the node or the node itself reports why.
    let _ = fs::write(&approval, "");
    let on_progress = (!json && !matches!(command, Command::Show(_))).then_some(notice as fn(&str));
    let response = control::exchange(data, control::command(&words, json, input), on_progress);
    let _ = fs::remove_file(approval);
    Ok(response?)
}

fn parse_command(words: &[String]) -> Result<Command, ExitCode> {
    let parsed = parse(definitions(), words)?;
    let matches = parsed.matches.subcommand_matches("config");
    let command = matches.and_then(|matches| Command::from_arg_matches(matches).ok());
    command.ok_or(ExitCode::FAILURE)
}

/// Signs the ssh keys that result from `edit`, if they change or `key` is given. It computes the
/// list itself, so that a node cannot have another key signed.
fn sign_keys(data: &Path, edit: &Edit, key: Option<&str>) -> Result<Option<String>, Error> {
    let (_, text) = call(
        data,
        &["config", "show", "--cluster"].map(String::from),
        true,
        None,
    )?;
    let shown = serde_json::from_str(&text)
        .map_err(|_| text.trim().trim_start_matches("trousseau: ").to_owned())?;
    let (statement, is_change) =
        Statement::of_edit(field(&shown, "text"), edit, runtime::unix_ms())
            .map_err(|error| console::report::printable(&error.to_string()))?;
    if !is_change && key.is_none() {
        return Ok(None);
    }
    let key = key
        .map(PathBuf::from)
        .or_else(node_client::context::identity)
        .or_else(default_key);
    let key = key.ok_or_else(|| {
        Error::Usage(
            "the cluster's ssh keys need an administrator's signature; add --sign-with FILE".into(),
        )
    })?;
    eprint!(
        "Signing the cluster's ssh keys with {}:\n{}",
        key.display(),
        statement.keys.0
    );
    let message = statement.message(field(&shown, "cluster_id"));
    let signature = image::ssh_signature(&key, NAMESPACE, message.as_bytes())
        .map_err(|error| error.to_string())?;
    Ok(Some(
        statement.argument(&String::from_utf8_lossy(&signature)),
    ))
}

fn default_key() -> Option<PathBuf> {
    let directory = host_network::home_directory()?.join(".ssh");
    DEFAULT_KEYS
        .iter()
        .map(|name| directory.join(name))
        .find(|key| key.exists())
}

/// Replaces the value in `KEY=@FILE`, which keeps a secret out of the process list.
fn with_file_content(word: &str) -> Result<String, String> {
    let split = word.split_once('=');
    match split.and_then(|(key, value)| Some((key, value.strip_prefix('@')?))) {
        Some((key, file)) => Ok(format!(
            "{key}={}",
            text_file::read(Path::new(file))?.trim()
        )),
        None => Ok(word.into()),
    }
}
