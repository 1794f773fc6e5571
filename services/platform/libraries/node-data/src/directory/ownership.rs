//! Checks at each start that the data directories exist and belong to this node.
//!
//! Each of them may be a mount point. If its disk is not mounted, the service would create an empty
//! store on the wrong disk. If the disk of another node is mounted, garbage collection would erase
//! it. So each directory contains a *label*: an empty file whose name contains the node's key.

use super::{DIRECTORY, IDENTITY, ROSTER};
use crate::{Error, files};
use protocol::cluster::NodeKey;
use rustix::fs::{AtFlags, Dir, Mode, OFlags, fsync, mkdirat, openat, statat};
use rustix::io::Errno;
use std::os::fd::BorrowedFd;
use std::path::Path;

/// The prefix of a label's file name. The node's key follows.
const LABEL_PREFIX: &str = "node.";
/// The file in the data directory that exists once all directories have labels. It records the last
/// `accept_loss` value, so that each value works only once.
const LABELLED: &str = "labelled";

/// A directory with data that must not disappear unnoticed.
struct Store {
    name: &'static str,
    /// Any of these entries shows that the service has used the directory.
    usage_markers: &'static [&'static str],
    /// Whether the node can continue with an empty directory in its place.
    is_replaceable: bool,
    /// What the operator can do if its disk is lost.
    remedy: &'static str,
}

const STORES: [Store; 2] = [
    Store {
        name: "metadata",
        usage_markers: &["db", "log", "memory"],
        is_replaceable: false,
        remedy: "If the disk is lost, start with an empty data directory: in a cluster with a new invitation, after `trousseau node revoke NAME` on another node; on a single node, then restore a backup",
    },
    Store {
        name: "blocks",
        usage_markers: &["files", "packs", "named"],
        is_replaceable: true,
        remedy: "If you have replaced the disk, start once with `--accept-loss` (on an appliance: a new value of `accept_loss` in node.toml). The other nodes of a cluster then copy the blocks back; a single node has lost all objects larger than 8 KiB",
    },
];

/// What a directory contains.
#[derive(Clone, Copy, Default)]
struct Contents {
    has_own_label: bool,
    has_other_label: bool,
    is_used: bool,
}

/// The prefix of the `accept_loss` values that the option `--accept-loss` generates.
pub const ACCEPT_LOSS_PREFIX: &str = "up-";

/// What is known about earlier starts.
struct History {
    /// The node's services have run.
    has_run: bool,
    /// The data directory comes from a release without labels.
    is_unlabelled: bool,
    /// The operator confirms a loss for this start.
    accepts_loss: bool,
}

/// Checks the directories in `data` (located at `path`), and labels new ones. Changes nothing if
/// any check fails. `confirmation`: the value of `accept_loss`. Returns warnings for the log.
pub(super) fn check(
    data: BorrowedFd<'_>,
    path: &Path,
    key: &NodeKey,
    confirmation: Option<&str>,
) -> Result<Vec<String>, Error> {
    let context = |name: &'static str| move |errno| Error::Data(name.into(), errno);
    let label = format!("{LABEL_PREFIX}{key}");
    let confirmation = confirmation.map(str::as_bytes);
    let confirmed = match files::read(data, LABELLED) {
        Err(Errno::NOENT) => None,
        other => Some(other.map_err(context(LABELLED))?),
    };
    let mut found = Vec::new();
    for store in &STORES {
        found.push((
            store,
            store.read(data, &label).map_err(context(store.name))?,
        ));
    }
    let has_content = |name| statat(data, name, AtFlags::empty()).is_ok_and(|one| one.st_size > 0);
    if has_content(ROSTER) && !has_content(IDENTITY) {
        // Otherwise the node would take a new name and zone, and count as its cluster's founder.
        return Err(Error::Failed(format!(
            "{} is empty or missing, but this node has run before. Restore it, or write these three lines into it: name=NAME, zone=ZONE, and founder=no (yes on the cluster's first node). `trousseau node list` on another node shows the name and the zone",
            path.join(IDENTITY).display()
        )));
    }
    let is_used = found.iter().any(|(_, contents)| contents.is_used);
    let history = History {
        has_run: has_content(IDENTITY) && (is_used || has_content(ROSTER)),
        is_unlabelled: has_content(IDENTITY) && confirmed.is_none(),
        accepts_loss: confirmation.is_some_and(|value| match &confirmed {
            Some(last) => value != last,
            // A value in node.toml may be left over from a release without labels.
            None => value.starts_with(ACCEPT_LOSS_PREFIX.as_bytes()),
        }),
    };
    let mut warnings = Vec::new();
    for (store, contents) in &found {
        let warning = store.verify(*contents, &history, &path.join(store.name), &label);
        warnings.extend(warning.map_err(Error::Failed)?);
    }
    let write = || {
        for (store, _) in found.iter().filter(|(_, one)| !one.has_own_label) {
            store
                .write_label(data, &label)
                .map_err(context(store.name))?;
        }
        if confirmed.is_none() || history.accepts_loss {
            let confirmation = confirmation.unwrap_or_default();
            files::replace(data, LABELLED, confirmation).map_err(context(LABELLED))?;
        }
        Ok(())
    };
    match write() {
        // A node with a full disk must start. The next start writes the rest.
        Ok(()) | Err(Error::Data(_, Errno::NOSPC | Errno::DQUOT)) => Ok(warnings),
        Err(error) => Err(error),
    }
}

impl Store {
    fn read(&self, data: BorrowedFd<'_>, label: &str) -> Result<Contents, Errno> {
        let mut contents = Contents::default();
        let directory = match openat(data, self.name, DIRECTORY, Mode::empty()) {
            Err(Errno::NOENT) => return Ok(contents),
            other => other?,
        };
        for entry in Dir::new(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy();
            let is_label = name.starts_with(LABEL_PREFIX) && name.len() == label.len();
            contents.has_own_label |= name == label;
            contents.has_other_label |= is_label && name != label;
            contents.is_used |= self.usage_markers.contains(&&*name);
        }
        Ok(contents)
    }

    /// Checks that the node may use the directory. Returns an optional warning, or the reason for
    /// refusing it.
    fn verify(
        &self,
        contents: Contents,
        history: &History,
        path: &Path,
        label: &str,
    ) -> Result<Option<String>, String> {
        let dir = path.display();
        if contents.has_own_label {
            return Ok(None);
        }
        if contents.has_other_label {
            return Err(format!(
                "{dir} belongs to a node with another key. Mount this node's disk there, or restore this node's `seed` file. To reuse the disk, empty it first"
            ));
        }
        if contents.is_used && !history.is_unlabelled {
            return Err(format!(
                "{dir} contains data, but not the label of this node. Mount this node's disk there. If the data is this node's, create the empty file {}",
                path.join(label).display()
            ));
        }
        if contents.is_used || !history.has_run {
            return Ok(None);
        }
        match self.is_replaceable && history.accepts_loss {
            true => Ok(Some(format!(
                "{dir} is empty: the operator has accepted the loss of its data"
            ))),
            false => Err(format!(
                "{dir} is empty or missing, but this node has used it before. Mount its disk and restart the node. {}",
                self.remedy
            )),
        }
    }

    fn write_label(&self, data: BorrowedFd<'_>, label: &str) -> Result<(), Errno> {
        match mkdirat(data, self.name, Mode::RWXU) {
            Ok(()) => fsync(data)?,
            Err(Errno::EXIST) => {}
            Err(errno) => return Err(errno),
        }
        let directory = openat(data, self.name, DIRECTORY, Mode::empty())?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        openat(&directory, label, flags, Mode::RUSR)?;
        fsync(directory)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use std::fs;
    use std::os::fd::AsFd;
    use std::path::PathBuf;

    struct Node {
        data: tempfile::TempDir,
        key: NodeKey,
    }

    impl Node {
        fn new(number: u8) -> Self {
            let (data, key) = (tempfile::tempdir().unwrap(), NodeKey([number; 32]));
            Self { data, key }
        }

        /// A node whose services have run. Without `labels`, it ran release 0.1 or 0.2.
        fn used(number: u8, labels: bool) -> Self {
            let node = Self::new(number);
            if labels {
                node.start(None).unwrap();
            }
            for file in [IDENTITY, ROSTER] {
                fs::write(node.path(file), "content").unwrap();
            }
            for directory in ["blocks/files", "metadata/db"] {
                fs::create_dir_all(node.path(directory)).unwrap();
            }
            node
        }

        fn path(&self, name: &str) -> PathBuf {
            self.data.path().join(name)
        }

        fn start(&self, confirmation: Option<&str>) -> Result<Vec<String>, String> {
            let directory = fs::File::open(self.data.path()).unwrap();
            let checked = check(directory.as_fd(), self.data.path(), &self.key, confirmation);
            checked.map_err(|error| error.to_string())
        }

        fn assert_refused(&self, confirmation: Option<&str>, fragment: &str) {
            let why = self.start(confirmation).unwrap_err();
            assert!(why.contains(fragment), "{why}");
        }
    }

    #[test]
    fn unmounted_directory_is_refused_and_stays_empty() {
        for labels in [true, false] {
            for store in ["blocks", "metadata"] {
                let node = Node::used(1, labels);
                let expected = format!("{store} is empty or missing");
                fs::rename(node.path(store), node.path("disk")).unwrap();
                node.assert_refused(None, &expected);
                assert!(!node.path(store).exists());
                fs::create_dir_all(node.path(store).join("lost+found")).unwrap();
                node.assert_refused(None, &expected);
                assert_eq!(fs::read_dir(node.path(store)).unwrap().count(), 1);
                fs::remove_dir_all(node.path(store)).unwrap();
                fs::rename(node.path("disk"), node.path(store)).unwrap();
                assert_eq!(node.start(None), Ok(Vec::new()));
            }
        }
    }

    #[test]
    fn node_that_lost_its_identity_is_refused() {
        let node = Node::used(1, true);
        fs::remove_file(node.path(IDENTITY)).unwrap();
        node.assert_refused(None, "name=NAME");
    }

    #[test]
    fn node_that_lost_both_directories_is_refused() {
        let node = Node::used(1, true);
        for store in ["blocks", "metadata"] {
            fs::remove_dir_all(node.path(store)).unwrap();
        }
        node.assert_refused(Some("today"), "metadata is empty or missing");
    }

    #[test]
    fn foreign_blocks_are_refused_despite_accept_loss() {
        for (labels, expected) in [(true, "another key"), (false, "not the label of this node")] {
            let new = Node::new(1);
            let upgraded = Node::used(1, false);
            upgraded.start(None).unwrap();
            for node in [new, upgraded] {
                let other = Node::used(2, labels);
                let _ = fs::remove_dir_all(node.path("blocks"));
                fs::rename(other.path("blocks"), node.path("blocks")).unwrap();
                node.assert_refused(Some("today"), expected);
            }
        }
    }

    #[test]
    fn accept_loss_allows_an_empty_blocks_directory_once() {
        let node = Node::used(1, true);
        node.start(Some("earlier")).unwrap();
        fs::remove_dir_all(node.path("blocks")).unwrap();
        node.assert_refused(Some("earlier"), "--accept-loss");
        assert_eq!(node.start(Some("today")).unwrap().len(), 1);
        assert_eq!(node.start(None), Ok(Vec::new()));
        fs::remove_dir_all(node.path("blocks")).unwrap();
        node.assert_refused(Some("today"), "--accept-loss");
    }

    #[test]
    fn stale_accept_loss_value_is_ignored_after_an_upgrade() {
        let node = Node::used(1, false);
        fs::remove_dir_all(node.path("blocks")).unwrap();
        node.assert_refused(Some("last-year"), "--accept-loss");
        assert_eq!(node.start(Some("up-1")).unwrap().len(), 1);
    }

    #[test]
    fn interrupted_first_start_continues() {
        let node = Node::new(1);
        fs::write(node.path(IDENTITY), "content").unwrap();
        fs::create_dir(node.path("blocks")).unwrap();
        assert_eq!(node.start(None), Ok(Vec::new()));
        // Only the block-store has run.
        fs::create_dir(node.path("blocks/files")).unwrap();
        assert_eq!(node.start(None), Ok(Vec::new()));
    }
}
