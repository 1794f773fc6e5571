//! Unpacks archives, each time in a new `unpacker` job.

use containers::Installed;
use servers::{ImageJob, Server};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// See [`servers::unpack`].
pub(super) fn program(files: &[PathBuf], tree: &Path, server: &Server) -> Result<Server, String> {
    servers::unpack(files, tree, server.clone())
}

/// See [`ImageJob::run`].
pub(super) fn image(job: ImageJob) -> Result<BTreeMap<String, Installed>, String> {
    job.run()
}

/// Unpacks an uploaded archive into the new `directory`.
pub(crate) fn project(file: &Path, directory: &Path) -> Result<(), String> {
    let unpacked = unpacker::unpack(&[file.into()], directory, unpacker::Purpose::Project);
    unpacked.map(drop).map_err(|error| error.to_string())
}
