//! `trousseau node install`: sends a system to an appliance, in the pieces that debug-ssh also uses.

use super::SharedOptions;
use crate::control;
use crate::output::Error;
use crate::progress::ProgressLine;
use crate::running_node::query_with;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use console::report::format_bytes;
use protocol::inspect::INPUT_BYTES_MAX;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use system_files::system_file::SYSTEM_BYTES_MAX;

/// In base64, a piece fills the input of a command.
const PIECE_BYTES: usize = INPUT_BYTES_MAX / 4 * 3;

pub(super) fn install(file: &Path, shared: &SharedOptions) -> Result<ExitCode, Error> {
    let (name, mut bytes) = (file.display(), Vec::new());
    let read =
        File::open(file).and_then(|file| file.take(SYSTEM_BYTES_MAX + 1).read_to_end(&mut bytes));
    let length = read.map_err(|error| format!("{name}: {error}"))? as u64;
    if !(1..=SYSTEM_BYTES_MAX).contains(&length) {
        return Err(format!(
            "{name} is not a system; `trousseau node image --efi FILE` creates one"
        )
        .into());
    }
    let progress = ProgressLine::new(Duration::from_secs(10));
    for (piece, offset) in bytes.chunks(PIECE_BYTES).zip((0..).step_by(PIECE_BYTES)) {
        progress.show(&format!(
            "Sending {name}: {} of {}",
            format_bytes(offset),
            format_bytes(length)
        ));
        let words = ["install", "piece", &offset.to_string()];
        query_with(&shared.data, &words, Some(BASE64_STANDARD.encode(piece)))?;
    }
    drop(progress);
    let hash = BASE64_STANDARD.encode(blake3::hash(&bytes).as_bytes());
    Ok(control::run(
        &shared.data,
        &["install".into(), "complete".into(), hash],
        shared.json,
    )?)
}
