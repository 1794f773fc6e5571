#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
use super::*;
use crate::system_file::tests::{system, system_of_0_2};
use crate::tag::Tag;

/// An EFI partition as `trousseau image` writes it. All systems of these tests have the same
/// program, and differ in their kernel.
fn partition() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir_all(root.path().join(ENTRIES)).unwrap();
    fs::create_dir_all(root.path().join("EFI/BOOT")).unwrap();
    fs::write(root.path().join(BOOT), b"loader").unwrap();
    fs::write(root.path().join("a.efi"), with_kernel(1)).unwrap();
    fs::write(root.path().join(ENTRIES).join("a.conf"), entry('a', 1)).unwrap();
    root
}

fn with_kernel(seed: u8) -> Vec<u8> {
    system(seed, b"program")
}

fn install_kernel(root: &Path, running: char, seed: u8) {
    install(root, Location::Slot(running), &with_kernel(seed), b"loader").unwrap();
}

fn content(root: &Path, slot: char) -> Vec<u8> {
    fs::read(Location::Slot(slot).file(root)).unwrap()
}

fn names(root: &Path) -> Vec<String> {
    let files = fs::read_dir(root.join(ENTRIES)).unwrap();
    let mut names: Vec<String> = files
        .map(|file| file.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// Boots the newest entry that has attempts left, and decrements its counter, as systemd-boot does.
/// Returns its slot and the state that init finds.
fn start(root: &Path) -> (char, Option<Upgrade>) {
    let entries = entries(root);
    let chosen = entries.iter().find(|entry| entry.attempts_left != Some(0));
    let chosen = chosen.unwrap();
    if let Some(attempts_left) = chosen.attempts_left {
        let done = BOOT_ATTEMPTS - attempts_left + 1;
        let name = format!("{}+{}-{done}.conf", chosen.slot, attempts_left - 1);
        fs::rename(&chosen.file, root.join(ENTRIES).join(name)).unwrap();
    }
    (chosen.slot, state(root, chosen.slot))
}

#[test]
fn new_system_stays_once_confirmed() {
    let partition = partition();
    let root = partition.path();
    assert_eq!(start(root), ('a', None));
    install_kernel(root, 'a', 2);
    assert_eq!(names(root), ["a.conf", "b+2.conf"]);
    assert_eq!(state(root, 'a'), Some(Upgrade::Pending));
    assert_eq!(start(root), ('b', Some(Upgrade::Unconfirmed)));
    confirm(root, 'b').unwrap();
    assert_eq!(names(root), ["a.conf", "b.conf"]);
    assert_eq!(start(root), ('b', None));
    // The next installation replaces the older of the two.
    install_kernel(root, 'b', 3);
    assert_eq!(names(root), ["a+2.conf", "b.conf"]);
    assert_eq!(start(root), ('a', Some(Upgrade::Unconfirmed)));
}

#[test]
fn previous_system_boots_if_new_one_is_never_ready() {
    let partition = partition();
    let root = partition.path();
    install_kernel(root, 'a', 2);
    for _ in 0..BOOT_ATTEMPTS {
        assert_eq!(start(root), ('b', Some(Upgrade::Unconfirmed)));
    }
    assert_eq!(start(root), ('a', Some(Upgrade::Failed)));
    confirm(root, 'a').unwrap();
    assert_eq!(start(root), ('a', Some(Upgrade::Failed)));
    install_kernel(root, 'a', 3);
    assert_eq!(names(root), ["a.conf", "b+2.conf"]);
}

#[test]
fn second_install_keeps_the_confirmed_system() {
    let partition = partition();
    let root = partition.path();
    let check = |seed| {
        assert_eq!(names(root), ["a.conf", "b+2.conf"]);
        assert_eq!(content(root, 'a'), with_kernel(1));
        assert_eq!(content(root, 'b'), with_kernel(seed));
    };
    install_kernel(root, 'a', 2);
    install_kernel(root, 'a', 3);
    check(3);
    // This also holds if the new system is running but has not been confirmed yet.
    assert_eq!(start(root), ('b', Some(Upgrade::Unconfirmed)));
    install_kernel(root, 'b', 4);
    install_kernel(root, 'b', 5);
    check(5);
}

#[test]
fn each_system_gets_a_new_tag_except_on_release_0_2() {
    let partition = partition();
    let root = partition.path();
    let tag = || Tag::of(&root.join("b.efi"));
    install_kernel(root, 'a', 2);
    let first = tag().unwrap();
    install_kernel(root, 'a', 2);
    assert_ne!(tag().unwrap(), first);
    install(root, Location::Slot('a'), &system_of_0_2(b"old"), b"loader").unwrap();
    assert_eq!(tag(), None);
}

#[test]
fn system_at_the_loader_path_moves_to_a_slot() {
    let partition = partition();
    let root = partition.path();
    install_kernel(root, 'a', 2);
    fs::write(root.join(BOOT), with_kernel(3)).unwrap();
    for seed in [4, 5] {
        install(root, Location::Loader, &with_kernel(seed), b"loader").unwrap();
        assert_eq!(fs::read(root.join(BOOT)).unwrap(), b"loader");
        assert_eq!(content(root, 'a'), with_kernel(3));
        assert_eq!(names(root), ["a.conf", "b+2.conf"]);
    }
    assert_eq!(start(root), ('b', Some(Upgrade::Unconfirmed)));
}
