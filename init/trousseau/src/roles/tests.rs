//! Tests the built-in manifests as a whole.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::{ROLES, manifests};
use manifests::{ELSEWHERE, Manifest, Policy, Reach, STRANGER};

fn built_in() -> Policy {
    Policy::parse(manifests()).unwrap()
}

#[test]
fn each_role_has_the_name_in_its_manifest() {
    for (name, text) in manifests() {
        assert_eq!(Manifest::parse(name, text).unwrap().name, name);
    }
    let without_manifest = ROLES.iter().filter(|role| role.manifest.is_none());
    assert!(
        without_manifest
            .map(|role| role.name)
            .eq(["server-init", "script-init"])
    );
}

#[test]
fn built_in_manifests_are_consistent() {
    let policy = built_in();
    assert_eq!(policy.services().len(), 25);
    assert!(policy.allows("s3-frontend", "metadata", "objects"));
    assert!(!policy.allows("metadata", "s3-frontend", "objects"));
    assert!(!policy.allows("s3-frontend", "metadata", "blocks"));
    assert!(!policy.allows("nobody", "metadata", "objects"));
}

#[test]
fn new_services_cannot_collide_with_a_guest() {
    const IN_RELEASE_0_3: &str = "accounts app-spawner backup backup-writer block-store bus \
        certificates clock console debug-ssh function functions http3 https importer init \
        membership metadata names netfilter network notifier orchestrator pages portmap reach \
        relay resolver s3-frontend setup volume volume-mount web";
    let is_new = |one: &&Manifest| IN_RELEASE_0_3.split(' ').all(|old| old != one.name);
    let policy = built_in();
    for service in policy.all().into_iter().filter(is_new) {
        let with_guest = |name: &str| {
            let text = format!(
                "name = {name:?}\nabout = 'x'\nrank = 99\nuser = {}\nprofile = 'guest'\n\
                 program = 'x'\nlimits = {{ memory_mb = 1, processes = 1, open_files = 16 }}",
                service.user.unwrap()
            );
            Policy::with_extra(&manifests(), &[("guest".into(), text)])
        };
        let error = with_guest(&service.name).unwrap_err().to_string();
        assert!(error.contains("invalid name"), "{error}");
        let plain = service.name.trim_start_matches('_');
        let both = with_guest(plain).unwrap();
        assert_eq!(both.get(&service.name), Some(service));
        assert_eq!(both.full_name(plain), plain);
        assert_eq!(policy.full_name(plain), service.name);
        assert!(policy.jobs().all(|job| job.user != service.user));
    }
}

#[test]
fn reachability_is_proved_or_disproved() {
    let policy = built_in();
    let Reach::Path(path) = policy.can("s3-frontend", "directory:metadata") else {
        panic!("the frontend reaches metadata's disk through metadata");
    };
    assert_eq!(path.len(), 2, "{path:?}");
    let Reach::Never(all) = policy.can("block-store", "network") else {
        panic!("the block-store must never reach the network");
    };
    assert!(!all.contains("metadata"));
    for service in ["s3-frontend", "metadata", "_self-service"] {
        let Reach::Never(all) = policy.can(service, "spawn") else {
            panic!("{service} must never start a process");
        };
        assert!(!all.contains("orchestrator"));
        assert!(
            all.contains("orchestrator:schedule"),
            "the reachable services must be listed"
        );
    }
    std::assert_matches!(policy.can("console", "spawn"), Reach::Path(_));
    assert_eq!(
        policy.can("s3-frontend", "nowhere"),
        Reach::Unknown("nowhere".into())
    );
    for target in manifests::OUTSIDE {
        std::assert_matches!(policy.can("pages", target), Reach::Never(_));
    }
}

#[test]
fn each_client_gets_only_its_own_store_scopes() {
    let policy = built_in();
    let conversations_of = |client: &str, service: &str| -> Vec<&str> {
        let manifest = policy.get(client).unwrap();
        let calls = manifest.calls.iter().filter(|call| call.service == service);
        calls.map(|call| call.conversation.as_str()).collect()
    };
    for (client, metadata_calls, block_calls) in [
        ("web", &["public-objects"][..], &["public-blocks"][..]),
        ("s3-frontend", &["objects"], &["object-blocks"]),
        ("notifier", &["events"], &[]),
        (
            "console",
            &["keys", "buckets", "cluster", "vault", "public-objects"],
            &["room"],
        ),
        ("certificates", &["vault", "public-objects"], &[]),
        ("https", &[], &[]),
        ("http3", &[], &[]),
        ("metadata", &["peers"], &["upkeep"]),
        ("backup", &["backup"], &["object-blocks"]),
        ("backup-writer", &["backup"], &["object-blocks"]),
        ("importer", &["import"], &["object-blocks"]),
        ("accounts", &["accounts"], &[]),
        ("_identity", &["identity"], &[]),
        ("_ldap", &["directory"], &[]),
        ("_self-service", &["self-service", "public-objects"], &[]),
    ] {
        assert_eq!(
            conversations_of(client, "metadata"),
            metadata_calls,
            "{client}"
        );
        assert_eq!(
            conversations_of(client, "block-store"),
            block_calls,
            "{client}"
        );
    }
    for (client, target, possible) in [
        ("web", "metadata:public-objects", true),
        ("web", "metadata:objects", false),
        ("web", "metadata:keys", false),
        ("web", "metadata:cluster", false),
        ("s3-frontend", "metadata:keys", false),
        ("notifier", "metadata:objects", false),
        ("console", "metadata:keys", true),
        ("console", "metadata:objects", false),
        ("console", "metadata:backup", false),
        ("console", "host-directory:backup-directory", false),
        ("backup-writer", "host-directory:backup-directory", true),
        ("debug-ssh", "metadata:backup", false),
        ("debug-ssh", "metadata:keys", true),
        ("web", "block-store:object-blocks", false),
        ("installer", "metadata:backup", true),
        ("installer", "console:operator", true),
        ("installer", "network", true),
        ("installer", "spawn", true),
        ("console", "installer", true),
        ("console", "host-directory:/", true),
        ("metadata", "installer", false),
        ("console", "_config", true),
        ("_monitor", "_config", false),
        ("_disks", "tpm", true),
        ("_config", "directory:metadata", true),
        ("config-reader", "directory:metadata", false),
        ("_apps", "tpm", false),
        ("_disks", "network", false),
        ("unpacker", "host-directory:/", false),
        ("pages", "console:signed", true),
        ("pages", "console:operator", false),
        ("pages", "metadata", false),
        ("s3-frontend", "metadata:accounts", false),
        ("accounts", "metadata:objects", false),
        ("accounts", "metadata:keys", false),
        ("_identity", "metadata:accounts", false),
        ("_identity", "accounts:logins", false),
        ("_ldap", "metadata:accounts", false),
        ("_ldap", "metadata:identity", false),
        ("_ldap", "accounts:logins", false),
        ("https", "metadata:vault", false),
        ("https", "metadata:objects", false),
        ("https", "outside:authority", false),
        ("https", "firewall", false),
        ("https", "netfilter:bans", false),
        ("http3", "web:clients", true),
        ("http3", "s3-frontend", false),
        ("http3", "pages", false),
        ("http3", "metadata", false),
        ("http3", "listener:https", false),
        ("reach", "names:proofs", false),
        ("reach", "metadata", false),
        ("certificates", "names:addresses", false),
        ("certificates", "listener:https", false),
        ("certificates", "metadata:objects", false),
    ] {
        let found = matches!(policy.can(client, target), Reach::Path(_));
        assert_eq!(found, possible, "{client} {target}");
    }
}

#[test]
fn only_one_service_may_dial_each_kind_of_destination() {
    let policy = built_in();
    let kinds = [
        ("webhook", "notifier"),
        ("mail-relay", "_mailer"),
        ("nameserver", "resolver"),
        ("authority", "certificates"),
        ("router", "portmap"),
        ("dns-provider", "names"),
        ("public-web", "reach"),
        ("backup-store", "backup-writer"),
        ("identity-provider", "accounts"),
    ];
    for (manifest, (kind, client)) in policy
        .all()
        .into_iter()
        .flat_map(|manifest| kinds.map(|kind| (manifest, kind)))
    {
        let (name, outside) = (manifest.name.as_str(), format!("outside:{kind}"));
        match policy.can(name, &outside) {
            Reach::Path(path) => assert_eq!((name, path.len()), (client, 1), "{path:?}"),
            Reach::Never(all) => assert!(name != client && !all.contains(&outside)),
            Reach::Unknown(what) => panic!("no manifest mentions {what}"),
        }
        assert_eq!(manifest.dials(kind).is_some(), name == client);
        assert_eq!(manifest.dials("listener"), None);
    }
    let Reach::Never(all) = policy.can("notifier", "network") else {
        panic!("the notifier must never make a socket of its own");
    };
    assert!(!all.contains("s3-frontend") && !all.contains("interfaces"));
}

#[test]
fn only_holders_of_udp_sockets_send_to_any_address() {
    let policy = built_in();
    for name in ["bus", "membership", "http3", "clock", "network", "setup"] {
        let reach = policy.can(name, "outside:any-udp");
        assert!(
            matches!(reach, Reach::Path(path) if path.len() == 1),
            "{name}"
        );
    }
    for name in ["resolver", "portmap", "reach", "names"] {
        let reach = policy.can(name, "outside:any-udp");
        assert!(matches!(reach, Reach::Never(_)), "{name}: {reach}");
    }
}

#[test]
fn importer_reaches_only_explicitly_allowed_addresses() {
    let hosts = |policy: &Policy| {
        let hosts = policy.get("importer").unwrap().hosts(false);
        Vec::from_iter(hosts.map(|host| host.to_string()))
    };
    assert_eq!(hosts(&built_in()), [""; 0]);
    let addresses = ["old.example.org:3900".to_owned(), "[::1]:9000".to_owned()];
    let with = |text: &str| Policy::with_guests(&manifests(), [("old-stores", text)].into_iter());
    let text = importer::manifest_for(&addresses);
    assert_eq!(hosts(&with(&text).unwrap()), addresses);
    assert!(with(&text.replace("\"import\"", "\"backup\"")).is_err());
}

#[test]
fn calls_across_nodes_need_both_manifests() {
    let policy = built_in();
    assert!(policy.allows_across("metadata", "metadata", "peers"));
    assert!(!policy.allows("metadata", "metadata", "peers"), "not here");
    for (client, service, conversation) in [
        ("s3-frontend", "metadata", "objects"),
        ("s3-frontend", "metadata", "peers"),
        ("metadata", "metadata", "admission"),
        ("metadata", "metadata", "objects"),
        ("metadata", "membership", "roster"),
        ("nobody", "metadata", "peers"),
    ] {
        let allowed = policy.allows_across(client, service, conversation);
        assert!(!allowed, "{client} {service} {conversation}");
    }
    let Reach::Path(path) = policy.can("metadata", "elsewhere:metadata") else {
        panic!("metadata talks to itself on other nodes");
    };
    assert_eq!(path.len(), 1, "{path:?}");
    let Reach::Never(all) = policy.can("block-store", "elsewhere:metadata") else {
        panic!("the block-store reaches no other node's metadata");
    };
    let elsewhere = all.iter().filter(|reached| reached.starts_with(ELSEWHERE));
    assert_eq!(
        elsewhere.collect::<Vec<_>>(),
        ["elsewhere:block-store", "elsewhere:block-store:copies"]
    );
}

#[test]
fn nodes_outside_the_cluster_can_only_ask_for_admission() {
    let policy = built_in();
    let may: Vec<_> = policy
        .public_conversations()
        .map(|(service, serve)| (service, serve.conversation.as_str()))
        .collect();
    assert_eq!(may, [("metadata", "admission")]);
    std::assert_matches!(policy.can(STRANGER, "metadata"), Reach::Path(path) if path.len() == 1);
    let Reach::Never(_) = policy.can(STRANGER, "spawn") else {
        panic!("an unknown node never starts a process");
    };
}

#[test]
fn ranks_free_in_earlier_releases_stay_usable() {
    for rank in
        (0..=255_u8).filter(|rank| ![0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12, 13, 14].contains(rank))
    {
        let text = format!(
            "name = \"front\"\nabout = \"x\"\nrank = {rank}\nprofile = \"console\"\n\
             limits = {{ memory_mb = 1, processes = 1, open_files = 16 }}\n"
        );
        let all = manifests()
            .into_iter()
            .chain([("front.toml", text.as_str())]);
        assert_eq!(Policy::parse(all).map(drop), Ok(()), "rank {rank}");
    }
}
