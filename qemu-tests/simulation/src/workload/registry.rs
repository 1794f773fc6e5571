//! Changes of the registry: keys that are used and then revoked, series of unrelated changes, and
//! concurrent creations of buckets.

use crate::checks::{SERVICE_TIMEOUT, eventually};
use crate::node::Node;
use crate::random::{self, chance, number};
use crate::s3::{self, CREDENTIALS, Request};
use crate::setup::new_bucket;
use crate::world::{fail, world};
use crate::{event, other_buckets};
use futures_util::future::join_all;
use protocol::metadata::request::{CreateKey, DeleteKey, SetRights};
use protocol::metadata::{AccessKey, BucketId, MetadataError, Rights};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

const GUARDED: &str = "guarded";
const UNRELATED: &str = "unrelated";
/// No more buckets are created after this many attempts.
const CREATIONS_MAX: u64 = 16;

/// The registry's changes in a run.
#[derive(Default)]
pub struct Changes {
    keys: Cell<u64>,
    creations: Cell<u64>,
    created: RefCell<BTreeMap<BucketId, String>>,
}

impl Changes {
    /// Creates the buckets, if this run has such changes.
    pub async fn prepare() -> Option<&'static Self> {
        if !other_buckets::is_chosen(0) {
            return None;
        }
        for name in [GUARDED, UNRELATED] {
            other_buckets::create(name.into(), CREDENTIALS.access_key).await;
        }
        Some(Box::leak(Box::default()))
    }

    /// Grants a new key its rights, and revokes them. Each acknowledgement holds on every node.
    pub async fn grant_and_revoke(&self) {
        random::sleep(1..=3_000).await;
        let access_key = format!("TRGUEST{:013}", self.keys.replace(self.keys.get() + 1));
        let key = AccessKey {
            access_key: access_key.clone(),
            secret_key: CREDENTIALS.secret_key.into(),
            name: access_key.clone(),
            root: false,
            create_buckets: false,
            created_ms: 0,
        };
        // A grant with an unknown outcome could take effect after the revocation.
        if world().any_node().ask(CreateKey { key }).await.is_err()
            || set_rights(&access_key, GUARDED, Rights::ALL).await.is_err()
        {
            return;
        }
        check_access(&access_key, true).await;
        random::sleep(1..=2_000).await;
        let revoked = match chance(70) {
            true => set_rights(&access_key, GUARDED, Rights::default()).await,
            false => {
                let access_key = access_key.clone();
                world().any_node().ask(DeleteKey { access_key }).await
            }
        };
        event!("revocation of {access_key}: {revoked:?}");
        if revoked.is_ok() {
            check_access(&access_key, false).await;
        }
    }

    /// Changes other buckets from several clients at once, as a restore does.
    pub async fn run_series(&self) {
        random::sleep(1..=8_000).await;
        let clients = (0..number(1..=4)).map(async |_| {
            self.create_bucket().await;
            for _ in 0..number(1..=15) {
                let change = set_rights(CREDENTIALS.access_key, UNRELATED, Rights::ALL);
                if change.await.is_err() {
                    return;
                }
            }
        });
        join_all(clients).await;
    }

    async fn create_bucket(&self) {
        let number = self.creations.replace(self.creations.get() + 1);
        if number >= CREATIONS_MAX {
            return;
        }
        let create = new_bucket(format!("new{number}"), CREDENTIALS.access_key);
        if let Ok(bucket) = world().any_node().ask(create).await
            && let Some(other) = self.created.borrow_mut().insert(bucket.id, bucket.name)
        {
            fail("buckets have distinct IDs", other);
        }
    }

    /// After the faults, each acknowledged bucket accepts objects.
    pub async fn check(&self) {
        for name in self.created.take().into_values() {
            let put = async || match send(world().any_node(), "PUT", &name, None).await {
                Some(200) => Ok(()),
                status => Err(format!("{name}: {status:?}")),
            };
            eventually("created buckets exist", SERVICE_TIMEOUT, put).await;
        }
    }
}

async fn set_rights(access_key: &str, bucket: &str, rights: Rights) -> Result<(), MetadataError> {
    let change = SetRights {
        access_key: access_key.into(),
        bucket: bucket.into(),
        rights,
    };
    world().any_node().ask(change).await
}

/// Uses the key on all nodes at once. Those that respond agree on whether it `is_allowed`.
async fn check_access(access_key: &str, is_allowed: bool) {
    let uses = world().members().into_iter().map(async |node| {
        let method = if chance(50) { "PUT" } else { "GET" };
        match send(node, method, GUARDED, Some(access_key)).await {
            None => {}
            Some(200 | 404) if is_allowed => {}
            Some(403) if !is_allowed => {}
            Some(status) => fail(
                "acknowledged rights apply on every node",
                format_args!("{method} with {access_key} on {node}: {status}"),
            ),
        }
    });
    join_all(uses).await;
}

/// The status of a request for an empty object; `None` after a temporary failure.
async fn send(
    node: &'static Node,
    method: &str,
    bucket: &str,
    access_key: Option<&str>,
) -> Option<u16> {
    let request = Request {
        method,
        target: format!("/{bucket}/empty"),
        access_key,
        ..Request::default()
    };
    let response = s3::send(node, &request, random::duration(1_000..=6_000)).await;
    let response = response.ok().filter(|response| !response.is_temporary());
    response.map(|response| response.status)
}
