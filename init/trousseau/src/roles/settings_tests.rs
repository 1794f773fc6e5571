//! Tests the settings that each process gets.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::{ROLES, manifests, settings, settings_of, variables};
use config::Facts;
use manifests::Policy;
use node_config::{NodeConfig, Platform};
use node_data::Identity;
use protocol::cluster::NodeKey;
use system_service::UpgradeOutcome;

const NODE: &str = r#"
trusted_proxies = ["10.0.0.0/8", "::1"]
alerts = ["hook", "mail"]
nameservers = ["10.0.0.53"]
s3 = { access_key = "root", secret_key = "secret-of-root" }
cluster = { mesh = "10.0.0.1:3901", copies = 3 }
dns = { server = "ns.a.org", key = "hmac-sha256:home:secretOfDns0" }

[https]
listen = "[::]:8443"
http = "[::]:8080"
domains = ["A.org"]
open_ports = true

[backup]
target = "s3://backups"
endpoint = "https://c.org"
access_key = "backups"
secret_key = "secret-of-backups"
passphrase = "passphrase-of-backups"

[oidc]
issuer = "https://id.a.org"
client_id = "store"
client_secret = "secret-of-logins"

[webhooks]
hook = "https://b.org/secret-of-hook"
mail = "smtps://u:p@10.0.0.25/me@a.org"
"#;

/// Runs `test` on a node with this node.toml and these additional manifests.
fn on_node(text: &str, extra: &[(&str, &str)], test: impl FnOnce(&Facts<'_>)) {
    let platform = Platform::Host;
    test(&Facts {
        challenges: None,
        node: &NodeConfig::defaults(platform).overridden_by(NodeConfig::parse(text).unwrap()),
        platform,
        policy: &Policy::parse(manifests().into_iter().chain(extra.iter().copied())).unwrap(),
        is_in_setup: false,
        pending_sites: &[],
        hosts: &[],
        identity: &Identity {
            name: "attic".into(),
            zone: "home".into(),
            capacity_bytes: None,
            founder: true,
        },
        node_key: NodeKey([1; 32]),
        disk_bytes: 1 << 40,
        disks: &[],
        disk: None,
        ids: Default::default(),
        renewal: &UpgradeOutcome::default(),
    });
}

#[test]
fn each_secret_goes_to_one_service() {
    let account =
        "[https]\nacme = 'https://b.org/'\nacme_eab_key_id = 'k'\nacme_eab_hmac_key = 'AQIDBAUG'";
    on_node(&NODE.replace("[https]", account), &[], |facts| {
        for (secret, service) in [
            ("secret-of-root", "console"),
            ("secret-of-hook", "notifier"),
            ("secretOfDns0", "names"),
            ("secret-of-backups", "backup-writer"),
            ("passphrase-of-backups", "backup-writer"),
            ("secret-of-logins", "accounts"),
            ("[1,2,3,4,5,6]", "certificates"),
        ] {
            let has_secret =
                |name: &&str| settings_of(name, facts).is_some_and(|text| text.contains(secret));
            let holders = Vec::from_iter(ROLES.iter().map(|role| role.name).filter(has_secret));
            assert_eq!(holders, ["orchestrator", service]);
        }
    });
}

#[test]
fn login_services_run_only_where_they_are_used() {
    for (text, expected) in [
        ("", [false; 3]),
        ("[console]\nurl = 'https://c.org'", [true, true, false]),
    ] {
        on_node(text, &[], |facts| {
            let services = settings::orchestrator(facts).services;
            let runs = ["accounts", "_identity", "_ldap"].map(|name| services.contains_key(name));
            assert_eq!(runs, expected, "{text}");
        });
    }
}

#[test]
fn replacement_of_a_built_in_service_gets_no_settings() {
    let own = r#"
name = "names"
about = "x"
rank = 99
profile = "guest"
program = "x"
limits = { memory_mb = 1, processes = 1, open_files = 16 }
settings = { place = "$zone", other = "$unknown" }
"#;
    on_node(NODE, &[("own.toml", own)], |facts| {
        let settings = settings::orchestrator(facts);
        assert_eq!(settings.services.get("names"), Some(&None));
        assert!(
            settings
                .variables
                .keys()
                .eq(["authorities", "backup-directory", "zone"])
        );
    });
}

#[test]
fn services_run_only_if_they_are_configured() {
    on_node("", &[], |facts| {
        let services = settings::membership(facts).services;
        assert_eq!(
            services,
            [
                "block-store",
                "metadata",
                "s3-frontend",
                "console",
                "backup"
            ]
        );
    });
}

#[test]
fn mesh_port_is_forwarded_without_https() {
    for (mesh, open_ports, expected) in [
        ("10.0.0.1:3901", true, true),
        ("10.0.0.1:3901", false, false),
        ("127.0.0.1:3901", true, false),
    ] {
        let text = format!("cluster.mesh = {mesh:?}\nhttps.open_ports = {open_ports}");
        on_node(&text, &[], |facts| {
            let services = settings::membership(facts).services;
            let runs = |name: &str| services.iter().any(|one| one == name);
            assert_eq!(runs("portmap"), expected, "{text}");
            assert!(!runs("reach") && !runs("resolver"));
        });
    }
}

#[test]
fn http3_runs_and_is_forwarded_only_if_it_is_enabled() {
    for is_enabled in [false, true] {
        let text = NODE.replace("[https]", &format!("[https]\nhttp3 = {is_enabled}"));
        on_node(&text, &[], |facts| {
            let services = settings::membership(facts).services;
            assert_eq!(services.contains(&"http3".into()), is_enabled);
            let forwarded = is_enabled.then(|| (443, "[::]:8443".parse().unwrap()));
            assert_eq!(settings::portmap(facts).http3, forwarded);
        });
    }
    let why = NodeConfig::parse("https.http3 = true").unwrap_err();
    assert!(why.to_string().contains("needs an https address"), "{why}");
}

#[test]
fn manifest_variables_keep_their_formats() {
    on_node(NODE, &[], |facts| {
        for (name, expected) in [
            ("founder", "yes"),
            ("copies", "3"),
            ("netfilter", ""),
            ("proxies", "10.0.0.0/8 ::1/128"),
            ("gossip", "10.0.0.1:3901"),
            ("host", "localhost,s3.localhost,s3.A.org"),
            ("ownership", "BucketOwnerEnforced"),
            ("sites", "yes"),
            ("web_domain", "A.org,web.localhost,localhost"),
            ("domains", "s3.a.org"),
            ("site_domains", "a.org"),
            ("wildcards", "*.a.org *.s3.a.org"),
            ("open_ports", "443=[::]:8443 80=[::]:8080"),
            ("authority", "acme=acme-v02.api.letsencrypt.org:443"),
            ("challenges", "http tls"),
            ("nameservers", "0=10.0.0.53:53"),
            ("dns_provider", "dns=ns.a.org:53"),
            ("webhooks", "hook=b.org:443 mail=10.0.0.25:465"),
            ("webhook_names", "hook"),
            ("alerts", "hook mail"),
        ] {
            assert_eq!(variables::value(name, facts).unwrap(), expected, "{name}");
        }
    });
}
