#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]
use super::*;
use proptest::prelude::*;
use protocol::cluster::{ClusterId, NodeKey};
use protocol::token::Token;
use std::time::{Duration, Instant};

const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGpcA0FYGbLPsyM8dSNjYvzvhhcqJpyFHoc4YlxsTz8J me@laptop";
const GOOD: &str = r#"name = "attic"
zone = "home"
[network]
addresses = ["192.168.1.20/24", "2001:db8::20/64"]
gateways = ["192.168.1.1"]
[clock]
servers = ["192.168.1.1", "[2001:db8::1]:1123"]
[s3]
region = "eu-north-1"
access_key = "ACCESS"
secret_key = "a-long-secret!"
[ssh]
admin = ["KEY"]
"#;

fn good() -> String {
    GOOD.replace("[\"KEY\"]", &format!("[\"{KEY}\"]"))
}

fn check(from: &str, to: &str, expected: &str) {
    let text = good();
    assert!(text.contains(from), "the case changes nothing: {from}");
    let error = NodeConfig::parse(&text.replace(from, to))
        .unwrap_err()
        .to_string();
    assert!(error.starts_with(expected), "{error}");
}

#[test]
fn an_empty_file_leaves_the_defaults_of_the_platform() {
    assert_eq!(NodeConfig::parse("").unwrap(), NodeConfig::default());
    let machine = NodeConfig::defaults(Platform::Appliance);
    assert_eq!(machine.s3.listen, Some("[::]:3900".parse().unwrap()));
    assert_eq!(machine.ssh.listen, Some("[::]:22".parse().unwrap()));
    assert_eq!(machine.clock.servers.unwrap().len(), 4);
    let host = NodeConfig::defaults(Platform::Host);
    assert_eq!(host.s3.listen, Some("127.0.0.1:3900".parse().unwrap()));
    assert_eq!((host.ssh.listen, host.clock.servers), (None, None));
    for s3 in [machine.s3, host.s3] {
        assert_eq!(s3.region.as_deref(), Some("us-east-1"));
    }
}

#[test]
fn each_error_is_reported_with_its_line() {
    let node = NodeConfig::parse(&good()).unwrap();
    assert_eq!(node.name.unwrap().as_str(), "attic");
    assert_eq!(node.clock.servers.unwrap()[1].0.port(), 1123);
    assert_eq!(node.ssh.admin[0].as_str(), KEY);
    check(
        "zone = \"home\"",
        "zoen = \"home\"",
        "node.toml:2: unknown field `zoen`",
    );
    check(
        "zone = \"home\"",
        "token = \"x\"",
        "node.toml:2: unknown field `token`",
    );
    check(
        "\"attic\"",
        "\"Attic\"",
        "node.toml:1: \"Attic\" is not a valid name",
    );
    check("\"attic\"", "\"attic", "node.toml:1");
    check(
        ".20/24",
        ".20",
        "node.toml:4: \"192.168.1.20\" is not an address with a prefix length",
    );
    check(".20/24", ".20/33", "node.toml:4");
    check(
        "[\"192.168.1.1\"]",
        "[\"10.0.0.1\"]",
        "node.toml:5: gateway 10.0.0.1 is outside the networks",
    );
    check(
        "gateways = [",
        "gateways = [\"192.168.1.2\", ",
        "node.toml:5: gateways: at most one",
    );
    check(
        "\"192.168.1.1\", \"[",
        "\"pool.ntp.org\", \"[",
        "node.toml:7: \"pool.ntp.org\" is not an IP address",
    );
    check("eu-north-1", "eu north", "node.toml:9: region");
    check(
        "secret_key = \"a-long-secret!\"\n",
        "",
        "node.toml:10: access_key needs secret_key",
    );
    check(
        "[ssh]",
        "[web]\ndomains = [\"w.org\"]\n[ssh]",
        "node.toml:13: web domains need an address to listen on",
    );
    check(
        "[ssh]",
        "[web]\nlisten = \"[::]:80\"\ndomains = [\"a b\"]\n[ssh]",
        "node.toml:14: \"a b\" is not a host name",
    );
    for (line, expected) in [
        ("join = \"AQ\"", "node.toml:13: invalid token"),
        (
            "mesh = \"224.0.0.1:3901\"",
            "node.toml:13: \"224.0.0.1:3901\" is not an address that other",
        ),
        (
            "mesh = \"10.0.0.5\"",
            "node.toml:13: \"10.0.0.5\" is not an address that other",
        ),
        (
            "gossip = \"10.0.0.5:1\"",
            "node.toml:13: gossip needs the address of this node",
        ),
        (
            "capacity = \"much\"",
            "node.toml:13: \"much\" is not a size",
        ),
        ("zone = \"a\"", "node.toml:13: unknown field `zone`"),
        (
            "copies = 4",
            "node.toml:13: 4 copies: expected 1, 2, 3 or 5",
        ),
    ] {
        check("[ssh]", &format!("[cluster]\n{line}\n[ssh]"), expected);
    }
    for (url, expected) in [
        ("ftp://10.0.0.5/", "expected https://"),
        ("http://-hooks/", "\"-hooks\" is neither a host name"),
    ] {
        check(
            "[ssh]",
            &format!("[webhooks]\nfine = \"http://10.0.0.5/\"\nhook = \"{url}\"\n[ssh]"),
            &format!("node.toml:14: {expected}"),
        );
    }
    check(
        "[ssh]",
        "[webhooks]\n\"a b\" = \"http://10.0.0.5/\"\n[ssh]",
        "node.toml:13: \"a b\" is not a valid webhook name",
    );
    let many: String = (0..17)
        .map(|number| format!("hook-{number} = \"http://10.0.0.5/\"\n"))
        .collect();
    check(
        "[ssh]",
        &format!("[webhooks]\n{many}[ssh]"),
        "node.toml:12: webhooks: at most 16, not 17",
    );
    check(
        "\"ACCESS\"",
        "\"A\"",
        "node.toml:10: access_key: expected 3 to",
    );
    check(
        "a-long-secret!",
        "short",
        "node.toml:11: secret_key: expected 8 to",
    );
    check(
        "\"ssh-ed25519 ",
        "\"ssh-dss ",
        "node.toml:13: not a public key: it must begin with",
    );
    check(
        "\"ssh-ed25519 ",
        "\"ssh-rsa ",
        "node.toml:13: not a public key: its data is truncated",
    );
    check(
        "admin = [",
        "root = [",
        "node.toml:13: unknown field `root`",
    );
}

#[test]
fn a_cluster_member_has_an_address_and_a_capacity() {
    let token = Token {
        cluster: ClusterId([1; 16]),
        secret: [2; 32],
        key: NodeKey([3; 32]),
        mesh: "192.168.1.1:3901".parse().unwrap(),
        others: Vec::new(),
    };
    let text = format!(
        "[cluster]\nmesh = \"192.168.1.20:3901\"\njoin = \"{}\"\ncapacity = \"500GB\"\n",
        token.to_text()
    );
    let both = NodeConfig::parse(&format!("{text}copies = 3\n"));
    let why = both.unwrap_err().to_string();
    assert!(
        why.contains("copies applies only to a new cluster"),
        "{why}"
    );
    let cluster = NodeConfig::parse(&text).unwrap().cluster;
    assert_eq!(cluster.join, Some(Invitation(token)));
    assert_eq!(cluster.capacity, Some(Capacity(500_000_000_000)));
    assert_eq!(cluster.copies, None);
    let founder = "[cluster]\nmesh = \"192.168.1.20:3901\"\ncopies = 3\n";
    let founder = NodeConfig::parse(founder).unwrap().cluster;
    assert_eq!(founder.copies, Some(Copies(3)));
    assert_eq!(cluster.gossip(), Some("192.168.1.20:3901".parse().unwrap()));
    let text = text.replace("[cluster]", "[cluster]\ngossip = \"192.168.1.20:3902\"");
    let cluster = NodeConfig::parse(&text).unwrap().cluster;
    assert_eq!(cluster.gossip(), Some("192.168.1.20:3902".parse().unwrap()));
    let alone = text.replace("mesh = \"192.168.1.20:3901\"\n", "");
    let joining = NodeConfig::parse(&alone).unwrap().cluster;
    assert_eq!(joining.mesh(), Some("[::]:3901".parse().unwrap()));
    let salvaged = NodeConfig::salvage(&format!("name = 1\n{text}"));
    assert_eq!(salvaged.cluster, cluster);
}

#[test]
fn flags_override_the_file_and_the_file_overrides_defaults() {
    let file = "zone = \"lille\"\n[s3]\nlisten = \"[::]:80\"\nregion = \"eu-west-1\"\n\
                [web]\nlisten = \"[::]:81\"\ndomains = [\"a.org\", \"b.org\"]\n\
                [webhooks]\none = \"http://10.0.0.1/\"\ntwo = \"http://10.0.0.2/\"\n";
    let mut flags = NodeConfig {
        name: Some(Name::try_from("attic".to_owned()).unwrap()),
        ..NodeConfig::default()
    };
    flags.s3.listen = Some("127.0.0.1:4000".parse().unwrap());
    flags.web.domains = vec!["c.org".into()];
    flags.webhooks.add("two=http://10.0.0.3/").unwrap();
    let config = NodeConfig::parse_with(file, flags).unwrap();
    let config = NodeConfig::defaults(Platform::Host).overridden_by(config);
    assert_eq!(config.name.unwrap().as_str(), "attic");
    assert_eq!(config.zone.unwrap().as_str(), "lille");
    assert_eq!(config.s3.listen, Some("127.0.0.1:4000".parse().unwrap()));
    assert_eq!(config.s3.region.as_deref(), Some("eu-west-1"));
    assert_eq!(config.s3.hosts.unwrap(), ["localhost", "s3.localhost"]);
    assert_eq!(config.web.domains, ["c.org"]);
    let webhooks = config.webhooks.addresses();
    assert_eq!(webhooks, "one=10.0.0.1:80 two=10.0.0.3:80");
}

#[test]
fn a_flag_can_complete_a_file() {
    let file = "[cluster]\ngossip = \"192.168.1.20:3902\"\n";
    let error = NodeConfig::parse(file).unwrap_err();
    assert_eq!(error.line, 2);
    let mut flags = NodeConfig::default();
    flags.cluster.mesh = Some(PeerAddress("192.168.1.20:3901".parse().unwrap()));
    assert!(NodeConfig::parse_with(file, flags).is_ok());
    // An error in the flags has no line number.
    let mut flags = NodeConfig::default();
    flags.web.domains = vec!["a.org".into()];
    assert_eq!(NodeConfig::parse_with(file, flags).unwrap_err().line, 0);
}

#[test]
fn a_byte_order_mark_and_crlf_change_nothing() {
    let text = format!("\u{feff}{}", good().replace('\n', "\r\n"));
    let expected = NodeConfig::parse(&good()).unwrap();
    assert_eq!(NodeConfig::parse(&text).unwrap(), expected);
    assert_eq!(NodeConfig::salvage(&text), expected);
    let error = NodeConfig::parse(&text.replace("eu-north-1", "eu north"));
    assert_eq!(error.unwrap_err().line, 9);
}

#[test]
fn error_is_located_in_its_own_section() {
    let text = "[s3]\nlisten = \"[::]:3900\"\n[web]\n# listen\nlisten = \"[::]:0\"\n";
    let error = NodeConfig::parse(text).unwrap_err();
    assert_eq!(
        error.in_file(Path::new("my.toml")),
        "my.toml:5: listen: expected a port from 1 to 65535"
    );
}

#[test]
fn valid_parts_of_an_invalid_file_are_used() {
    let text = good()
        .replace(".20/24", ".20")
        .replace("admin = [", "root = 1\nadmin = [\"no key\", ")
        + "[webhooks]\nhook = \"http://u:p@10.0.0.5/events\"\n";
    assert!(NodeConfig::parse(&text).is_err());
    let node = NodeConfig::salvage(&text);
    assert_eq!(node.name.unwrap().as_str(), "attic");
    assert_eq!(node.network, Network::default());
    assert_eq!(node.s3.region.as_deref(), Some("eu-north-1"));
    assert_eq!(node.webhooks.addresses(), "hook=10.0.0.5:80");
    assert_eq!(node.ssh.admin.len(), 1);
}

#[test]
fn keys_in_text_that_is_not_toml_get_the_lesser_role() {
    let text = good().replace("[clock]", "[clock");
    let node = NodeConfig::salvage(&text);
    assert_eq!((node.ssh.admin.len(), node.ssh.inspect.len()), (0, 1));
    assert_eq!(node.name, None);
}

proptest! {
    #[test]
    fn any_text_is_parsed_or_refused_in_bounded_time(text in "\\PC{0,2000}") {
        let started = Instant::now();
        let _ = NodeConfig::parse(&text);
        let _ = NodeConfig::salvage(&text);
        prop_assert!(started.elapsed() < Duration::from_secs(5));
    }

    #[test]
    fn a_damaged_file_never_adds_an_admin_key(at in 0usize..400, byte in any::<u8>()) {
        let mut bytes = good().into_bytes();
        let at = at % bytes.len();
        bytes[at] = byte;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let node = NodeConfig::parse(&text).unwrap_or_else(|_| NodeConfig::salvage(&text));
        prop_assert!(node.ssh.admin.len() <= 1);
    }
}

#[test]
fn packaged_file_is_valid_with_and_without_its_examples() {
    let file = include_str!("../../../../../packaging/node.toml");
    assert_eq!(NodeConfig::parse(file).unwrap(), NodeConfig::default());
    let example = |line: &'static str| {
        let text = line.strip_prefix('#');
        text.filter(|text| !text.starts_with(' ')).unwrap_or(line)
    };
    let examples: Vec<&str> = file.lines().map(example).collect();
    let config = NodeConfig::parse(&examples.join("\n")).unwrap();
    assert!(config.cluster.mesh.is_some() && !config.ssh.admin.is_empty());
}
