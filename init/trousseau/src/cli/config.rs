//! `trousseau config` in the command line: reads the files that the command names, signs the
//! cluster's ssh keys, and proves to a local node that the command comes from its owner.

mod cluster;

use super::{SharedOptions, definitions, parse};
use crate::output::{Error, notice, show};
use crate::{control, text_file};
use clap::FromArgMatches;
use console::config::{Command, STANDARD_INPUT};
use protocol::cluster_settings::ClusterCall;
use protocol::config::ConfigCall;
use protocol::inspect::InspectCall;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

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
    let (command, call) = parse_call(words, input.as_deref())?;
    match call {
        InspectCall::ClusterConfig(ClusterCall {
            call:
                ConfigCall::Change {
                    edit,
                    is_dry_run: false,
                    ..
                },
            ..
        }) => {
            let key = command.options().and_then(|one| one.sign_with.as_deref());
            cluster::change(data, words, json, input, &edit, key)
        }
        _ => send(data, words, json, input),
    }
}

/// Sends a command as it is.
fn send(
    data: &Path,
    words: &[String],
    json: bool,
    input: Option<String>,
) -> Result<(u8, String), Error> {
    let (command, call) = parse_call(words, input.as_deref())?;
    let approval = data.join(node_data::approval_file(&call));
    // If this fails, connecting to the node or the node itself reports why.
    let _ = fs::write(&approval, "");
    let on_progress = (!json && !matches!(command, Command::Show(_))).then_some(notice as fn(&str));
    let response = control::exchange(data, control::command(words, json, input), on_progress);
    let _ = fs::remove_file(approval);
    Ok(response?)
}

/// The command, and the call that the node derives from it.
fn parse_call(words: &[String], input: Option<&str>) -> Result<(Command, InspectCall), Error> {
    let command = parse_command(words).or(Err(Error::Usage("not a config command".into())))?;
    let call = command.to_call(input).map_err(Error::Usage)?;
    Ok((command, call))
}

fn parse_command(words: &[String]) -> Result<Command, ExitCode> {
    let parsed = parse(definitions(), words)?;
    let matches = parsed.matches.subcommand_matches("config");
    let command = matches.and_then(|matches| Command::from_arg_matches(matches).ok());
    command.ok_or(ExitCode::FAILURE)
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
