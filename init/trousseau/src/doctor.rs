//! `trousseau doctor`: reports the features that a node would lack on this host.
//!
//! [`probes`] tries each feature with the node's own code, in a [`child`] process. [`features`] has
//! the cost and the remedy of each.

mod child;
mod features;
mod probes;

use crate::namespaces::User;
use crate::output::show_output;
use features::Feature;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

/// The result of trying one feature.
#[derive(Serialize, Deserialize)]
struct Check {
    feature: Feature,
    error: Option<String>,
}

impl Check {
    fn new<T>(feature: Feature, result: Result<T, impl Display>) -> Self {
        let error = result.err().map(|error| protocol::text::os_error(&error));
        Self { feature, error }
    }

    fn unless(feature: Feature, is_missing: bool, why: impl Display) -> Self {
        Self::new(feature, if is_missing { Err(why) } else { Ok(()) })
    }
}

/// Prints the report. Fails if a node cannot run.
pub(crate) fn run(data: &Path, json: bool) -> ExitCode {
    let user = User::current();
    let (mut text, mut available, mut missing) = (String::new(), Vec::new(), Vec::new());
    let mut can_run = true;
    for Check { feature, error } in probes::all(&user, data) {
        let Some(reason) = error else {
            available.push(feature.name());
            continue;
        };
        let (name, cost, fix) = (feature.name(), feature.cost(), feature.fix(&user));
        let required = feature.is_required();
        can_run &= !required;
        let indented = fix.replace('\n', "\n      ");
        text += &format!("Missing: {name} ({reason})\n  Cost: {cost}\n  Fix:  {indented}\n\n");
        missing.push(json!({"feature": name, "required": required, "reason": reason, "cost": cost, "fix": fix}));
    }
    let verdict = match (can_run, missing.is_empty()) {
        (true, true) => "This host has every feature.",
        (true, false) => "A node can run on this host, without the missing features.",
        (false, _) => "A node cannot run on this host. Run this check again after the fix.",
    };
    let (names, data) = (available.join(", "), data.to_string_lossy());
    text += &format!("Available: {names}\nData directory: {data}\n\n{verdict}\n");
    let fields =
        json!({"can_run": can_run, "data": data, "available": available, "missing": missing});
    let shown = show_output((text, fields), json);
    if can_run { shown } else { ExitCode::FAILURE }
}
