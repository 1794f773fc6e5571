//! `trousseau config` on the node's host: reads the files that the command names, and proves to
//! the node that the command comes from the owner of the data directory.

use super::{SharedOptions, definitions, parse};
use crate::output::{Error, show};
use crate::{control, text_file};
use clap::FromArgMatches;
use console::config::{Command, STANDARD_INPUT};
use std::fs;
use std::path::Path;
use std::process::ExitCode;

pub(super) fn run(shared: &SharedOptions, cli_args: &[String]) -> Result<ExitCode, Error> {
    let args = cli_args.iter().map(|word| with_file_content(word));
    let args = args.collect::<Result<Vec<_>, _>>()?;
    let parsed = match parse(definitions(), &args) {
        Ok(parsed) => parsed,
        Err(status) => return Ok(status),
    };
    let matches = parsed.matches.subcommand_matches("config");
    let command = matches.and_then(|matches| Command::from_arg_matches(matches).ok());
    let command = command.ok_or_else(|| Error::Usage("not a config command".into()))?;
    let input = command.file().map(|file| match file {
        STANDARD_INPUT => control::read_files(&["/dev/stdin"]),
        file => control::read_files(&[file]),
    });
    let input = input.transpose()?;
    let call = command.to_call(input.as_deref()).map_err(Error::Usage)?;
    let approval = shared.data.join(node_data::approval_file(
        &protocol::inspect::InspectCall::Config(call.clone()),
    ));
    // If this fails, connecting to the node or the node itself reports why.
    let _ = fs::write(&approval, "");
    let response = control::call(&shared.data, &args, shared.json, input);
    let _ = fs::remove_file(approval);
    let (status, text) = response?;
    Ok(match command {
        Command::Show => show(status, &text),
        _ if shared.json => show(status, &text),
        _ => show(status, &control::with_data(&text, &shared.data)),
    })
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
