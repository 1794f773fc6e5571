#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::*;
use proptest::prelude::*;
use serde_json::json;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use tempfile::NamedTempFile;

const SECOND_COPY: u64 = 256 << 10;

fn volume() -> (NamedTempFile, Header, VolumeKey) {
    let file = NamedTempFile::new().unwrap();
    file.as_file().set_len(2 * DATA_OFFSET).unwrap();
    let key = VolumeKey::generate();
    let mut header = Header::new("test", &key).unwrap();
    header.set_token("test", json!(1)).unwrap();
    header.create(file.as_file(), &key, b"first").unwrap();
    (file, header, key)
}

fn unlock(file: &NamedTempFile, passphrase: &[u8]) -> Option<[u8; KEY_BYTES]> {
    let header = Header::read(file.as_file()).unwrap();
    let key = header.unlock(file.as_file(), passphrase).unwrap();
    key.map(|key| *key.0)
}

#[test]
fn only_the_current_passphrase_unlocks() {
    let (file, mut header, key) = volume();
    assert_eq!(unlock(&file, b"first"), Some(*key.0));
    assert_eq!(unlock(&file, b"second"), None);
    header
        .replace_passphrase(file.as_file(), &key, b"second")
        .unwrap();
    assert_eq!(unlock(&file, b"first"), None);
    assert_eq!(unlock(&file, b"second"), Some(*key.0));
}

#[test]
fn either_copy_of_the_header_is_enough() {
    for (damaged, other) in [(0, SECOND_COPY), (SECOND_COPY, 0)] {
        let (file, _, _) = volume();
        let damage = |at| file.as_file().write_all_at(&[0xA5; 512], at).unwrap();
        damage(damaged);
        assert!(is_luks(&std::fs::read(file.path()).unwrap()));
        let mut header = Header::read(file.as_file()).unwrap();
        header.set_token("test", json!(2)).unwrap();
        header.write(file.as_file()).unwrap();
        damage(other + 4_096);
        let header = Header::read(file.as_file()).unwrap();
        assert_eq!(
            (header.token("test"), &*header.label),
            (Some(&json!(2)), "test")
        );
        damage(damaged + 8_192);
        assert!(Header::read(file.as_file()).is_err());
    }
}

#[test]
fn token_keeps_its_stored_form() {
    let (_, mut header, _) = volume();
    let stored = json!({
        "helpers": [], "files": {"node": "UGF0dGlj"}, "tpm": {"private": "01", "public": "02"},
    });
    header
        .set_token("trousseau-unlock", stored.clone())
        .unwrap();
    let token = token::Token::of(&header);
    assert_eq!(token.files["node"], b"attic");
    let (_, mut other, _) = volume();
    token.put_into(&mut other).unwrap();
    assert_eq!(other.token("trousseau-unlock"), Some(&stored));
}

#[test]
fn state_survives_a_failed_job_and_repairs_the_header() {
    use header_job::{Action, Task};
    let (file, _, key) = volume();
    let perform = |state, action, opened| {
        let device = file.path().into();
        Task {
            device,
            state,
            action,
        }
        .perform(opened)
    };
    let store = || Action::Store(token::Token::default());
    let (state, refused) = perform(Vec::new(), store(), std::fs::File::open(file.path()));
    assert!(refused.is_err());
    for at in [0, SECOND_COPY] {
        file.as_file().write_all_at(&[0xA5; 512], at).unwrap();
    }
    assert!(perform(Vec::new(), store(), file.reopen()).1.is_err());
    assert!(perform(state, store(), file.reopen()).1.is_ok());
    assert_eq!(unlock(&file, b"first"), Some(*key.0));
}

#[test]
fn cryptsetup_derives_the_same_volume_key() {
    let (file, mut header, key) = volume();
    header
        .replace_passphrase(file.as_file(), &key, b"second")
        .unwrap();
    let mut command = Command::new("/sbin/cryptsetup");
    command.args(["luksDump", "-q", "--dump-volume-key", "--key-file=-"]);
    command.arg(file.path());
    // Only where cryptsetup is installed.
    let Ok(mut child) = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn() else {
        return;
    };
    child.stdin.take().unwrap().write_all(b"second").unwrap();
    let dump = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
    let digits = String::from_iter(dump.split_whitespace());
    assert!(digits.ends_with(&hex::encode(*key.0)), "{dump}");
}

#[test]
fn recovery_key_ignores_case_spaces_and_dashes() {
    let key = RecoveryKey::generate().to_string();
    assert_eq!(key.len(), 39);
    for typed in [
        key.replace('-', ""),
        key.replace('-', " ").to_uppercase(),
        format!("\u{feff}{key}\r\n"),
    ] {
        assert_eq!(typed.parse::<RecoveryKey>().unwrap().to_string(), key);
    }
    for wrong in [String::new(), format!("{key}c"), "a".repeat(32)] {
        assert!(wrong.parse::<RecoveryKey>().is_err());
    }
}

proptest! {
    #[test]
    fn parsed_recovery_key_has_the_displayed_form(text in "[c-gC-G]{30,33}[ éa-]{0,2}") {
        if let Ok(key) = text.parse::<RecoveryKey>() {
            prop_assert_eq!(key.passphrase().len(), 39);
        }
    }
}
