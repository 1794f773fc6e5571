//! Plans for buckets, keys and groups, and the format. Applications need a node's jobs, so
//! `qemu-tests/operations/test_directory.py` has them.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use crate::directory::Directory;
use crate::observed::Observed;
use crate::plan::{Plan, Step, Steps};
use crate::secrets::Secrets;
use crate::{Result, export, store};
use proptest::prelude::*;

const EXAMPLE: &str = r#"
[bucket.photos]
max_size = "50GB"
public = true
domains = ["www.example.net"]
website.index = "index.html"
groups.board = ["read"]

[bucket.plain]

[key.laptop]
buckets.photos = ["read", "write"]

[group.board]
members = ["ana"]
"#;

fn parse(text: &str) -> Result<Directory> {
    Directory::parse("d".as_ref(), text.into())
}

fn commands(current: &str, declared: &str, prunes: bool) -> Result<Vec<String>> {
    let observed = Observed {
        cluster: parse(current)?.cluster,
        users: ["ana".into(), "ben".into()].into(),
        other_buckets: ["anas".into()].into(),
        buckets_with_data: ["photos".into()].into(),
        groups_in_use: ["choir".into()].into(),
        ..Observed::default()
    };
    let (mut directory, mut plan) = (parse(declared)?, Plan::default());
    directory.prunes = prunes;
    store::plan(&directory, &observed, &mut plan)?;
    assert_eq!(plan.steps.is_empty(), plan.changes.is_empty());
    Ok(words_of(plan.steps))
}

fn words_of(steps: Steps) -> Vec<String> {
    let words = steps.into_iter().flat_map(|(_, step)| match step {
        Step::Command(words, _) => vec![words.join(" ")],
        Step::Concurrent(sequences) => sequences.into_iter().flat_map(words_of).collect(),
        _ => Vec::new(),
    });
    words.collect()
}

#[test]
fn export_writes_what_was_read() {
    let text = export::to_toml(&parse(EXAMPLE).unwrap().cluster).unwrap();
    assert_eq!(text.split_once('\n').unwrap().1, EXAMPLE);
    assert!(commands(EXAMPLE, &text, true).unwrap().is_empty());
}

#[test]
fn only_prune_removes_and_it_spares_data_and_users() {
    let current = format!("{EXAMPLE}[group.choir]");
    assert!(commands(&current, "", false).unwrap().is_empty());
    assert_eq!(
        commands(&current, "", true).unwrap(),
        [
            "key delete laptop",
            "group delete board",
            "bucket delete plain"
        ]
    );
}

#[test]
fn share_that_a_user_may_have_made_stays() {
    let owned = "[bucket.abc]\nusers.ana = ['owner']\n";
    let shared = format!("{owned}users.ben = ['read']");
    assert!(commands(&shared, owned, true).unwrap().is_empty());
    assert_eq!(
        commands(&shared, &format!("{owned}users.ben = []"), false).unwrap(),
        ["bucket unshare abc --user ben"]
    );
}

#[test]
fn domain_is_freed_before_it_moves() {
    let at = |name, other| format!("[bucket.{other}]\n[bucket.{name}]\ndomains = ['example.net']");
    assert_eq!(
        commands(&at("zzz", "aaa"), &at("aaa", "zzz"), false).unwrap(),
        [
            "bucket alias remove zzz example.net",
            "bucket alias add aaa example.net"
        ]
    );
}

#[test]
fn protected_site_is_open_after_no_step() {
    let site = "[bucket.abc]\npublic = true\nlogin = []";
    assert_eq!(
        commands("", site, false).unwrap(),
        [
            "bucket create abc",
            "bucket set-protection abc login",
            "bucket set-policy abc"
        ]
    );
    assert_eq!(
        commands(site, "[bucket.abc]\nunprotected = true", false).unwrap(),
        ["bucket set-policy abc", "bucket set-protection abc none"]
    );
}

#[test]
fn prune_keeps_a_login_with_its_bucket_and_group() {
    let current = "[bucket.abc]\nlogin = ['board']\n[group.board]";
    for declared in ["", "[bucket.abc]"] {
        assert!(commands(current, declared, true).unwrap().is_empty());
    }
}

#[test]
fn mistake_has_its_line() {
    for text in [
        "[bucket.abc]\n\nmax_sise = 1",
        "[bucket.abc]\r\n\r\nmax_size = 'much'",
        "[bucket.abc]\n\ngroups.nobody = ['read']",
        "[bucket.abc]\n\npolicy = '{'",
        "[bucket.abc]\n\nlogin = ['nobody']",
        "[bucket.abc]\n\nlogin_exempt = ['/a']",
        "[bucket.abc]\nlogin_exempt = ['/']\nlogin = []",
        "[bucket.abc]\nlogin = []\nunprotected = true",
        "[bucket.abc]\npassword = { secret = 'a' }\nlogin = []",
        "[bucket.abc]\n\npassword = { secret = 'a' }",
        "[bucket.abc]\n\n[bucket.anas]",
        "[bucket.abc]\n\n[bucket.A]",
        "[key.a]\n\n[key.root]",
        "[key.a]\n\nrole = 'king'",
        "[key.a]\naccess_key = 'GK1'\nsecret_key = { secret = 'a' }",
        "[app.a]\n\nenv.A = 1",
    ] {
        let error = commands("", text, false).unwrap_err().to_string();
        assert!(error.starts_with("d/cluster.toml:3: "), "{text}: {error}");
    }
}

proptest! {
    #[test]
    fn damaged_file_gives_a_plan_or_a_line(at in 0..EXAMPLE.len(), insert in ".{0,6}") {
        let mut text = EXAMPLE.to_owned();
        text.replace_range(at..=at, &insert);
        prop_assert!(matches!(commands(EXAMPLE, &text, true), Ok(_) | Err(crate::Error::Mistake(..))));
    }

    #[test]
    fn any_secret_survives_its_file(name in ".*", value in prop_oneof![any::<Vec<u8>>(), "(?s).*".prop_map(Vec::from)]) {
        let (mut secrets, file) = (Secrets::default(), tempfile::NamedTempFile::new().unwrap());
        let name = secrets.add(&["key", &name], Some(value.clone()));
        std::fs::write(&file, secrets.to_toml()).unwrap();
        prop_assert_eq!(Secrets::read(file.path()).unwrap().bytes(&name), Some(value));
    }
}
