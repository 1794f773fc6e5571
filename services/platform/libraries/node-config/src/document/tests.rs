#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
use super::*;
use proptest::prelude::*;

const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGpcA0FYGbLPsyM8dSNjYvzvhhcqJpyFHoc4YlxsTz8J";

fn assigned(text: &str, assignment: &str) -> Result<String, String> {
    let mut document = Document::parse(text).unwrap();
    document.assign(assignment).map(|()| document.to_string())
}

fn changes(old: &str, new: &str) -> Vec<Change> {
    let (old, new) = (Document::parse(old), Document::parse(new));
    old.unwrap().changes_to(&new.unwrap())
}

#[test]
fn value_gets_the_type_of_its_key() {
    for (assignment, line) in [
        ("zone=7", "zone = \"7\""),
        ("zone='a'", "zone = 'a'"),
        ("s3.listen=[::]:80", "listen = \"[::]:80\""),
        ("https.http3=true", "http3 = true"),
        ("dns.propagation_seconds=9", "propagation_seconds = 9"),
        ("dns.password=a,b=c", "password = \"a,b=c\""),
        ("s3.hosts=a, b", "hosts = [\"a\", \"b\"]"),
        ("s3.hosts=1.5", "hosts = [\"1.5\"]"),
        ("s3.hosts=\"a\"", "hosts = [\"a\"]"),
        ("clock.servers=[]", "servers = []"),
        ("alerts+=a", "alerts = [\"a\"]"),
        ("webhooks.a.b=http://h/", "\"a.b\" = \"http://h/\""),
    ] {
        assert_eq!(assigned("", assignment).unwrap().lines().last(), Some(line));
    }
}

#[test]
fn mistakes_name_the_key() {
    for (assignment, error) in [
        ("zone", "expected KEY=VALUE"),
        ("zone=", "zone: the value is empty"),
        ("zone+=b", "zone is not a list"),
        ("alerts-=b", "alerts: the list has no such item"),
        ("s3.lisen=x", "s3.lisen: unknown field `lisen`"),
        ("s3.listen=x", "s3.listen: invalid socket address"),
        ("https.http3=yes", "https.http3: invalid type"),
    ] {
        let found = assigned("zone = 'a'", assignment).unwrap_err();
        assert!(found.starts_with(error), "{assignment}: {found}");
    }
}

#[test]
fn comments_and_line_ends_are_kept() {
    let text = "# a\r\n[s3] # b\r\n# c\r\nregion = 'x' # d\r\n# e\r\n";
    let expected = text.replace("'x'", "\"y\"");
    assert_eq!(
        assigned(&format!("\u{feff}{text}"), "s3.region=y"),
        Ok(expected)
    );
    for list in [
        "alerts = [\n  'a', # first\n]\n",
        "alerts = [\n  'a' # first\n]\n",
    ] {
        let expected = "alerts = [\n  'a', # first\n  \"b\",\n]\n";
        assert_eq!(assigned(list, "alerts+=b").unwrap(), expected);
        assert_eq!(assigned(list, "alerts+=a").unwrap(), list);
    }
}

#[test]
fn new_keys_and_sections_go_below_the_comments() {
    let expected = "# a\nzone = \"z\"\n\n# b\n[s3]\n";
    assert_eq!(assigned("# a\n\n# b\n[s3]\n", "zone=z").unwrap(), expected);
    let expected = "[ssh]\n#admin = []\n\n[s3]\nregion = \"a\"\n";
    assert_eq!(
        assigned("[ssh]\n#admin = []\n", "s3.region=a").unwrap(),
        expected
    );
}

#[test]
fn ssh_key_is_removed_by_its_comment() {
    let text = format!("ssh.admin = ['{KEY} a', '{KEY} b']\n");
    let expected = format!("ssh.admin = ['{KEY} a']\n");
    assert_eq!(assigned(&text, "ssh.admin-=b"), Ok(expected));
    assert!(assigned(&text, "ssh.admin-=ssh-ed25519").is_err());
}

#[test]
fn unset_is_repeatable_and_refuses_unknown_keys() {
    let mut document = Document::parse(
        "[s3]\n# a\nregion = 'x' # b\n# c\n[dns]\ntoken = 't'\n[web]\ndomains = [\n'a',\n]\n",
    )
    .unwrap();
    for name in ["s3.region", "s3.region", "dns.token", "webhooks.a", "web"] {
        assert_eq!(document.unset(name), Ok(()));
    }
    assert_eq!(document.to_string(), "[s3]\n# a\n# c\n[web]\n");
    assert!(document.unset("s3.regoin").is_err());
}

#[test]
fn secrets_are_hidden_and_restored() {
    let text = "'a.b' = 'SECRET'\ns3 = { secret_key = 'SECRET' }\ncluster.join = 'SECRET'\n\
        [dns]\ntoken = 'SECRET' # a\n[webhooks]\na = 'SECRET'\n[new.inner]\nkey = 'SECRET'\n";
    let original = Document::parse(text).unwrap();
    let mut shown = original.without_secrets();
    assert!(!shown.to_string().contains("SECRET"), "{shown}");
    for change in changes("", text) {
        assert!(!change.to_string().contains("SECRET"), "{change}");
    }
    assert!(shown.clone().restore_secrets(&Document::default()).is_err());
    shown.restore_secrets(&original).unwrap();
    assert!(original.changes_to(&shown).is_empty());
}

#[test]
fn changes_are_described_and_compared_with_flags() {
    let old = "zone = 'a'\nalerts = ['a']\n[s3]\nregion = 'x'\nlisten = '[::]:1'";
    let all = changes(old, "zone = 'b'\nalerts = ['a', 'b']\ns3.region = \"x\"");
    let flags = NodeConfig::parse("s3.listen = '[::]:2'").unwrap();
    let describe = |one: &Change| format!("{one} {}", one.is_overridden_by(&flags));
    assert_eq!(
        Vec::from_iter(all.iter().map(describe)),
        [
            "alerts: added \"b\" false",
            "s3.listen: removed true",
            "zone: \"a\" -> \"b\" false"
        ]
    );
}

proptest! {
    #[test]
    fn any_assignment_changes_only_its_own_key(
        name in "(zone|alerts|s3|s3[.]hosts|dns[.]token|webhooks[.]a)[+-]?",
        value in "(\\PC|[\\[\\]'\",#=\n]){0,12}",
    ) {
        let old = "alerts = [\n 'x' # a\n]\n[s3]\nregion = 'x' # b\n";
        if let Ok(new) = assigned(old, &format!("{name}={value}")) {
            prop_assert!(changes(old, &new).iter().all(|one| one.name.starts_with(name.trim_end_matches(['+', '-']))));
        }
    }
}
