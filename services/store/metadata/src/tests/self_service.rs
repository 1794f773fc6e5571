//! The scopes `self-service` and `monitor` neither read nor choose a stored secret.

use super::*;
use protocol::Conversation;
use protocol::metadata::{AccessKey, Metadata, VaultEntry, VaultSecret, scope, user_id};
use runtime::Serve;

async fn ask<R: Request>(world: &World, request: R) -> R::Reply {
    ask_in(scope::SELF_SERVICE, world, request).await
}

/// Sends a request through a node that has joined the founder.
async fn ask_in<R: Request>(scope: &str, world: &World, request: R) -> R::Reply {
    let (node, call) = (world.node("n1"), Call::from(request));
    assert!(Metadata::is_in_scope(scope, &call));
    let session = (scope.to_owned(), None);
    let (answer, _) =
        Serve::<Metadata>::answer(&*node.parts.service, &session, call, Vec::new()).await;
    answer.result.and_then(R::unpack).unwrap()
}

fn key(root: bool) -> AccessKey {
    AccessKey {
        access_key: "GKchosen".into(),
        secret_key: "chosen".into(),
        name: "friend".into(),
        root,
        create_buckets: false,
        created_ms: 0,
    }
}

fn entry(name: &str, revision: u64, secret: &str) -> request::PutVaultEntry {
    request::PutVaultEntry(VaultEntry {
        name: name.into(),
        revision,
        value: Vec::new(),
        due_ms: None,
        secret: VaultSecret::Plain(secret.into()),
    })
}

#[test]
fn scope_has_no_way_to_a_role() {
    let (user, role) = ("ana".into(), None);
    let name = "local-authority".into();
    for call in [
        Call::from(request::CreateKey { key: key(true) }),
        Call::from(entry("role/GKchosen", 0, "")),
        Call::from(request::SetUserRole { user, role }),
        Call::from(request::Invite { for_ms: 1 }),
        Call::from(request::VaultEntry { name }),
    ] {
        assert!(
            !Metadata::is_in_scope(scope::SELF_SERVICE, &call),
            "{call:?}"
        );
    }
}

#[test]
fn secrets_are_neither_read_nor_chosen() {
    World::run(1, 1, |world| async move {
        world.join("n1", "zone-1", 1).await;
        let created = ask(&world, request::CreateKey { key: key(false) }).await;
        assert!(created.access_key != "GKchosen" && created.secret_key != "chosen");
        let user = request::CreateUser {
            user: "ana".into(),
            quota_bytes: None,
            role: None,
        };
        world.get("n1", user).await;
        for id in [created.access_key, user_id("ana")] {
            let read = || request::Authorize {
                access_key: Some(id.clone()),
                bucket: None,
            };
            assert_ne!(world.get("n1", read()).await.key.unwrap().secret_key, "");
            assert_eq!(ask(&world, read()).await.key.unwrap().secret_key, "");
        }

        let name = "certificate/a.org";
        let read = || request::VaultEntry { name: name.into() };
        world.get("n1", entry(name, 0, "private")).await;
        let shown = ask(&world, read()).await.unwrap();
        assert_eq!(shown.secret, VaultSecret::Plain(Vec::new()));
        ask(&world, entry(name, shown.revision, "chosen")).await;
        let stored = world.get("n1", read()).await.unwrap();
        assert_eq!(stored.revision, shown.revision + 1);
        assert_eq!(stored.secret, VaultSecret::Plain("private".into()));
    });
}

#[test]
fn monitor_reads_a_certificate_without_its_key() {
    World::run(1, 1, |world| async move {
        world.join("n1", "zone-1", 1).await;
        world.get("n1", entry("certificate/a", 0, "private")).await;
        let name = "certificate/a".into();
        let found = ask_in(scope::MONITOR, &world, request::VaultEntry { name }).await;
        assert_eq!(found.unwrap().secret, VaultSecret::Plain(Vec::new()));
    });
}

#[test]
fn monitor_cannot_change_what_it_reads() {
    let name = "local-authority".into();
    for call in [
        Call::from(entry("certificate/a", 0, "")),
        Call::from(entry("alerts/test", 0, "")),
        Call::from(request::AcceptClock { is_downtime: true }),
        Call::from(request::RestartRolling),
        Call::from(request::VaultEntry { name }),
    ] {
        assert!(!Metadata::is_in_scope(scope::MONITOR, &call), "{call:?}");
    }
}
