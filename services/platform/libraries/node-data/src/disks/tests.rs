#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::*;
use std::fs;

struct Host(tempfile::TempDir);

impl Host {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn directory(&self, name: &str) -> PathBuf {
        let path = self.0.path().canonicalize().unwrap().join(name);
        fs::create_dir_all(&path).unwrap();
        path
    }

    fn add(&self, name: &str) -> Result<RegisteredDisk, String> {
        register(&self.directory("data"), &self.directory(name), true)
            .map_err(|why| why.to_string())
    }

    fn assert_refused(&self, name: &str, fragment: &str) {
        let why = self.add(name).unwrap_err().to_string();
        assert!(why.contains(fragment), "{why}");
    }

    fn problem(&self, disk: &RegisteredDisk) -> String {
        let data = fs::File::open(self.directory("data")).unwrap();
        let key = Keys::of(data.as_fd()).unwrap().node_key;
        verify(disk, &key)
            .err()
            .map(|one| one.message)
            .unwrap_or_default()
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.directory(from), self.directory(to)).unwrap();
    }
}

#[test]
fn list_keeps_paths_and_states() {
    let host = Host::new();
    let data = host.directory("data");
    host.directory("my disk/lost+found");
    let (mut first, second) = (host.add("my disk").unwrap(), host.add("b").unwrap());
    set_draining(&data, first.id, true).unwrap();
    first.is_draining = true;
    assert_eq!(list(&data).unwrap(), [first.clone(), second.clone()]);
    remove(&data, first.id).unwrap();
    assert_eq!(list(&data).unwrap(), [second]);
}

#[test]
fn mistaken_directories_are_refused() {
    let host = Host::new();
    let unmounted = register(&host.directory("data"), &host.directory("a"), false);
    assert!(
        unmounted
            .unwrap_err()
            .to_string()
            .contains("same file system")
    );
    assert_eq!(host.directory("a").read_dir().unwrap().count(), 0);
    host.add("a").unwrap();
    host.assert_refused("a", "already added");
    for nested in ["a/inner", "data", "data/inner", "."] {
        host.assert_refused(nested, "nested");
    }
    host.directory("photos/2027");
    host.assert_refused("photos", "not empty");
    host.assert_refused("two\nlines", "plain text");
    register(&host.directory("other"), &host.directory("theirs"), true).unwrap();
    host.assert_refused("theirs", "another node");
    assert_eq!(list(&host.directory("data")).unwrap().len(), 1);
}

#[test]
fn empty_swapped_and_foreign_mount_points_are_detected() {
    let host = Host::new();
    let (a, _) = (host.add("a").unwrap(), host.add("b").unwrap());
    assert_eq!(host.problem(&a), "");
    host.rename("a", "aside");
    host.assert_refused("a", "mount point of a missing disk");
    assert_eq!(host.problem(&a), "it is not mounted");
    host.rename("b", "a");
    assert!(host.problem(&a).contains("instead of"));
    host.rename("a", "b");
    register(&host.directory("other"), &host.directory("a"), true).unwrap();
    assert!(host.problem(&a).contains("another node"));
}

#[test]
fn moved_or_removed_disk_keeps_its_identity() {
    let host = Host::new();
    let (data, disk) = (host.directory("data"), host.add("a").unwrap());
    host.rename("a", "moved");
    let moved = host.add("moved").unwrap();
    assert_eq!((moved.id, list(&data).unwrap()), (disk.id, vec![moved]));
    // The same state as after an `add` that was interrupted before it created the directory.
    remove(&data, disk.id).unwrap();
    fs::remove_dir(host.directory("moved").join(disk.id.directory())).unwrap();
    let again = host.add("moved").unwrap();
    assert!(again.id == disk.id && Path::new(&again.directory()).is_dir());
}

#[test]
fn earlier_releases_cannot_parse_the_identity() {
    let host = Host::new();
    let (data, identity) = (host.directory("data"), "name=a\nzone=b\ncapacity=5\n");
    fs::write(data.join("node"), identity).unwrap();
    let disk = host.add("a").unwrap();
    let text = fs::read_to_string(data.join("node")).unwrap();
    let first = text.lines().find_map(|line| line.strip_prefix("capacity="));
    assert!(first.unwrap().parse::<u64>().is_err());
    assert_eq!(
        crate::DataDir::open(&data).unwrap().node_name().unwrap(),
        "a"
    );
    remove(&data, disk.id).unwrap();
    assert_eq!(fs::read_to_string(data.join("node")).unwrap(), identity);
}

proptest::proptest! {
    #[test]
    fn parsed_lines_have_absolute_paths(line in "[0-9a-f+]{7,9} [0-9]{0,21} (active|x) /?.{0,9}") {
        proptest::prop_assert!(parse_line(&line).is_none_or(|disk| disk.path.starts_with('/')));
    }
}

#[test]
fn only_an_io_error_ends_the_attempts_to_use_a_disk() {
    assert!(!Problem::new("it is not mounted").ends_attempts());
    assert!(!Problem::of_call("/mnt/a", Errno::ACCESS).ends_attempts());
    assert!(Problem::of_call("/mnt/a", Errno::IO).ends_attempts());
}
