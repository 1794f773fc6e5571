#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
use super::*;
use system_files::slots::install;
use system_files::system_file;
use system_files::testing::{key, signed_system, system};

fn with_kernel(seed: u8) -> Vec<u8> {
    system(seed, b"program")
}

fn partition() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("a.efi"), with_kernel(1)).unwrap();
    root
}

/// The systems of a machine that has booted from elsewhere, so that nothing is mounted.
fn running(system: &[u8]) -> Systems {
    Systems {
        device: String::new(),
        running: None,
        upgrade: None,
        has_secure_boot: false,
        signed_running: system_file::describe(system),
        signed_newest: None,
        read_error: None,
    }
}

#[test]
fn with_a_trusted_key_only_its_systems_are_installed() {
    let accepted = "accepted";
    let (unsigned, first, second) = (with_kernel(1), signed_system(1), signed_system(2));
    for (own, configured, new, result) in [
        (&unsigned, None, &unsigned, accepted),
        (&unsigned, None, &first, accepted),
        (&unsigned, Some(key(1)), &first, accepted),
        (&unsigned, Some(key(1)), &unsigned, "is not signed"),
        (
            &unsigned,
            Some(key(1)),
            &second,
            "is signed with the key SHA256:",
        ),
        (&first, None, &first, accepted),
        (&first, None, &unsigned, "is not signed"),
        (&first, None, &second, "is signed with the key SHA256:"),
        (&first, Some(key(2)), &second, accepted),
    ] {
        let systems = running(own);
        let trusted = trusted_keys(configured, systems.signer());
        let verified = system_file::verify(new, &trusted);
        let error = verified.map_or_else(|why| why.to_string(), |()| accepted.into());
        assert!(error.contains(result), "{result}: {error}");
    }
}

#[test]
fn unreadable_system_does_not_count_as_unsigned() {
    let partition = partition();
    assert_eq!(
        describe_file(&partition.path().join("a.efi")).unwrap(),
        None
    );
    assert!(describe_file(&partition.path().join("b.efi")).is_err());
    let systems = Systems {
        read_error: Some("I/O error".into()),
        ..running(&with_kernel(1))
    };
    let error = systems.running().unwrap_err().to_string();
    assert!(error.contains("its signing key is unknown"), "{error}");
}

#[test]
fn pending_system_takes_the_place_of_the_running_one() {
    let partition = partition();
    let root = partition.path();
    let (old, new) = (signed_system(1), signed_system(2));
    install(root, Location::Slot('a'), &new, b"loader").unwrap();
    let mut systems = Systems {
        signed_newest: signed_newest(root),
        ..running(&old)
    };
    let [old, new] = [old, new].map(|file| system_file::describe(&file).unwrap());
    for (state, next, other) in [
        (Upgrade::Pending, &new, &old),
        (Upgrade::Failed, &old, &new),
    ] {
        systems.upgrade = Some(state);
        assert!(systems.boots_next(next) && !systems.boots_next(other));
    }
}

#[test]
fn only_the_named_pending_system_is_withdrawn() {
    let partition = partition();
    let (root, new) = (partition.path(), signed_system(2));
    install(root, Location::Slot('a'), &new, b"loader").unwrap();
    let digest = system_file::describe(&new).unwrap().digest;
    let mut systems = Systems {
        signed_newest: signed_newest(root),
        upgrade: Some(Upgrade::Unconfirmed),
        ..running(&signed_system(1))
    };
    assert_eq!(systems.slot_of_pending(&digest), None);
    systems.upgrade = Some(Upgrade::Pending);
    assert_eq!(systems.slot_of_pending(&[0; 32]), None);
    assert_eq!(systems.slot_of_pending(&digest), Some('b'));
}
