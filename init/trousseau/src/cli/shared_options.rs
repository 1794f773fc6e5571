//! `--data`, `--context` and `--json`. They may appear anywhere and are not sent to the node, so
//! they are removed from the arguments before parsing.

use crate::control::DEFAULT_DATA;
use crate::output::Error;
use clap::{Arg, ArgAction, ValueHint};
use std::path::{Path, PathBuf};

/// The data directory of packaging/trousseau.service.
const PACKAGED_DATA: &str = "/var/lib/trousseau";

/// The options that every command has.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SharedOptions {
    /// With a context, its directory on this computer.
    pub(super) data: PathBuf,
    /// Whether `--data` is given.
    pub(super) has_data: bool,
    pub(super) context: Option<String>,
    pub(super) json: bool,
}

impl SharedOptions {
    /// The clap definitions, for help and completion.
    pub(super) fn definitions() -> [Arg; 3] {
        let data = Arg::new("data")
            .long("data")
            .value_name("DIR")
            .value_hint(ValueHint::DirPath)
            .help("The node's data directory: ./trousseau-data, or else that of the package");
        let context = Arg::new("context")
            .long("context")
            .value_name("NAME[/NODE]")
            .help("Use this cluster over ssh, or one node of it; also TROUSSEAU_CONTEXT");
        let json = Arg::new("json")
            .long("json")
            .action(ArgAction::SetTrue)
            .help("Print one JSON document on standard output");
        [data, context, json]
            .map(|option| option.global(true).help_heading("Options of every command"))
    }

    /// Returns the shared options and the remaining arguments. `--option=value` is split in two, as
    /// nodes of earlier releases require. Arguments after `--` are left unchanged.
    pub(super) fn extract(mut arguments: Vec<String>) -> Result<(Self, Vec<String>), Error> {
        let end = arguments.iter().position(|word| word == "--");
        let rest = arguments.split_off(end.unwrap_or(arguments.len()));
        let separate = |argument: String| match argument.split_once('=') {
            Some((option, value)) if option.starts_with("--") => vec![option.into(), value.into()],
            _ => vec![argument],
        };
        let mut arguments = arguments.into_iter().flat_map(separate);
        let (mut data, mut context, mut json, mut remaining) = (None, None, false, Vec::new());
        while let Some(word) = arguments.next() {
            match word.as_str() {
                "--json" => json = true,
                "--data" => set_once(&mut data, &word, arguments.next())?,
                "--context" => set_once(&mut context, &word, arguments.next())?,
                _ => remaining.push(word),
            }
        }
        remaining.extend(rest);
        let has_data = data.is_some();
        let data = data.map_or_else(default_data, PathBuf::from);
        Ok((
            Self {
                data,
                has_data,
                context,
                json,
            },
            remaining,
        ))
    }
}

fn set_once(known: &mut Option<String>, option: &str, value: Option<String>) -> Result<(), Error> {
    let value = value.ok_or(Error::Usage(format!("{option} needs a value")))?;
    match *known.get_or_insert_with(|| value.clone()) == value {
        true => Ok(()),
        false => Err(Error::Usage(format!(
            "{option} is given twice with different values; it takes only one"
        ))),
    }
}

fn default_data() -> PathBuf {
    let exists = |path: &&str| Path::new(path).symlink_metadata().is_ok();
    [DEFAULT_DATA, PACKAGED_DATA]
        .into_iter()
        .find(exists)
        .unwrap_or(DEFAULT_DATA)
        .into()
}
