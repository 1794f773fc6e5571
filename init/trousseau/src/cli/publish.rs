//! The question that precedes `trousseau publish` on a terminal.

use super::SharedOptions;
use crate::running_node::{field, query};
use apps::ask_yes_no;
use clap::ArgMatches;
use serde_json::Value;
use std::io::{IsTerminal, stderr, stdin};

/// Says how many files become public, and fails unless the operator agrees.
pub(super) fn confirm(options: &ArgMatches, shared: &SharedOptions) -> Result<(), String> {
    let is_interactive = stdin().is_terminal() && stderr().is_terminal() && !shared.json;
    if !is_interactive || options.get_flag("yes") || options.get_flag("dry_run") {
        return Ok(());
    }
    let bucket = options.get_one("bucket").map_or("", String::as_str);
    let plan = query(&shared.data, &["publish", bucket, "--dry-run"])?;
    eprintln!("{}", field(&plan, "summary"));
    match plan.get("exposes_files") == Some(&Value::Bool(false)) || ask_yes_no("Publish it?") {
        true => Ok(()),
        false => Err("nothing was changed".into()),
    }
}
