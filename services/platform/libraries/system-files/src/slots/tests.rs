#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
use super::*;
use crate::tag::Tag;
use crate::testing::{key, signed_system, system, system_of_0_2};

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

#[test]
fn other_nodes_need_a_trusted_key_and_a_current_version() {
    let system = system_file::describe(&signed_system(1)).unwrap();
    let of_version = |version: &str| SignedSystem {
        version: version.into(),
        ..system.clone()
    };
    let large = SignedSystem {
        bytes: SYSTEM_BYTES_MAX + 1,
        ..system.clone()
    };
    for (offer, trusted, is_accepted) in [
        (system.clone(), vec![key(2), key(1)], true),
        (of_version("10.0.0-rc1"), vec![key(1)], true),
        (system.clone(), vec![], false),
        (system.clone(), vec![key(2)], false),
        (of_version("0.2.10"), vec![key(1)], false),
        (of_version("x"), vec![key(1)], false),
        (large, vec![key(1)], false),
    ] {
        assert_eq!(
            check_offer(&offer, &trusted).is_ok(),
            is_accepted,
            "{offer:?}"
        );
    }
}

#[test]
fn prerelease_is_earlier_and_build_metadata_is_ignored() {
    for (earlier, later) in [
        ("0.3.1-rc1", "0.3.1"),
        ("0.3.1-rc.2", "0.3.1-rc.10"),
        ("0.3.0", "0.3.1+deb1"),
    ] {
        assert!(is_at_least(later, earlier), "{later}");
        assert!(!is_at_least(earlier, later), "{earlier}");
    }
    assert!(is_at_least("0.3.1", "0.3.1+deb1"));
}

#[test]
fn system_of_several_chunks_is_written_whole() {
    let partition = partition();
    let system = vec![7; 2 * CHUNK_BYTES + 1];
    write_slot(partition.path(), 'b', &system).unwrap();
    assert_eq!(content(partition.path(), 'b'), system);
}

#[test]
fn previous_system_boots_after_a_withdrawal() {
    let partition = partition();
    install_kernel(partition.path(), 'a', 2);
    assert!(has_new_system(partition.path()));
    clear_slot(partition.path(), 'b').unwrap();
    assert!(!has_new_system(partition.path()));
    assert_eq!(start(partition.path()), ('a', None));
}
