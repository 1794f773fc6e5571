//! Verifies the files of a crashing application against the signed copy in the store.

use crate::installer::Installer;
use crate::{Error, Result};
use node_client::running_node::{ServiceList, stop_process};
use protocol::text::count;
use servers::{Server, State};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A file in the root filesystem, whose time is that of the last verification.
const STAMP: &str = ".orders/verified";
/// A verification copies and hashes all files, and most crashes have another cause.
const INTERVAL_MIN: Duration = Duration::from_secs(3_600);

impl Installer<'_> {
    /// Repairs the files of the replicated applications that are in a crash loop on this node.
    pub(super) fn repair_crashing(&self) -> Result<()> {
        let services = ServiceList::fetch(self.data)?;
        let crashing = self.servers.iter().filter(|one| {
            let first_loop = || services.get(&one.name)?.get("crash_loops")?.get(0);
            one.volume.is_some() && one.state == State::Serves && first_loop().is_some()
        });
        let problems = Vec::from_iter(
            crashing.filter_map(|one| Some((one.name.clone(), self.repair(one).err()?))),
        );
        match problems.is_empty() {
            true => Ok(()),
            false => Err(Error::Sync(problems)),
        }
    }

    fn repair(&self, server: &Server) -> Result<()> {
        let (name, tree) = (&server.name, self.change.tree(server));
        let verified_at = self
            .change
            .sandbox(server)
            .join(STAMP)
            .metadata()
            .and_then(|one| one.modified());
        if verified_at.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < INTERVAL_MIN)) {
            return Ok(());
        }
        // The stamp would create a missing tree, which the sync would then no longer fetch.
        if !tree.exists() {
            return Ok(());
        }
        // A failed attempt counts too, because it may have filled the disk.
        self.change.write_control_file(server, STAMP, |_| Ok(()))?;
        let signed = self.change.downloads().with_extension("signed");
        self.download_files(server, "", &signed)?;
        let replaced = replace_damaged(&signed, &tree);
        file_trees::remove(&signed)?;
        match replaced.map_err(Error::CopyFiles)? {
            0 => eprintln!("the files of {name} are intact"),
            files => {
                eprintln!("repaired {} of {name}", count(files, "damaged file"));
                rustix::fs::syncfs(File::open(&tree)?).map_err(io::Error::from)?;
                stop_process(self.data, name)?;
            }
        }
        Ok(())
    }
}

/// Moves each entry of `signed` into `tree` if it is missing, unreadable or different there. Returns
/// their number. Follows no link.
fn replace_damaged(signed: &Path, tree: &Path) -> io::Result<usize> {
    let (mut pending, mut replaced) = (vec![PathBuf::new()], 0);
    while let Some(directory) = pending.pop() {
        for entry in signed.join(&directory).read_dir()? {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            let (good, own) = (entry.path(), tree.join(&path));
            // The control files change after the upload.
            if Path::new(STAMP).starts_with(&path) {
                continue;
            }
            if !is_same(&good, &own).unwrap_or(false) {
                file_trees::remove(&own)?;
                fs::rename(good, own)?;
                replaced += 1;
            } else if entry.file_type()?.is_dir() {
                pending.push(path);
            }
        }
    }
    Ok(replaced)
}

fn is_same(good: &Path, own: &Path) -> io::Result<bool> {
    let hash = |path| {
        io::Result::Ok(
            blake3::Hasher::new()
                .update_reader(File::open(path)?)?
                .finalize(),
        )
    };
    Ok(match good.symlink_metadata()?.file_type() {
        kind if kind != own.symlink_metadata()?.file_type() => false,
        kind if kind.is_symlink() => good.read_link()? == own.read_link()?,
        kind => kind.is_dir() || hash(good)? == hash(own)?,
    })
}
