//! Builds the cluster as an operator does, without faults.

use crate::checks::{eventually, has_settled, wait_for_replicas};
use crate::node::Node;
use crate::s3::CREDENTIALS;
use crate::workload::{Client, Precondition, any_value};
use crate::world::world;
use crate::{bus, event, random};
use protocol::Conversation;
use protocol::block::HashKey;
use protocol::cluster::{Admission, AdmissionCall};
use protocol::metadata::request::{
    ApplyLayout, CreateBucket, CreateKey, EditLayout, Invite, Layout,
};
use protocol::metadata::{AccessKey, INVITATION_MS_MAX, LayoutEdit, Role};
use protocol::token::Token;
use runtime::AsyncChannel;
use std::time::Duration;

/// The time limit of each step.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);

/// Starts the nodes of the shape, creates the key and the buckets, and waits until the cluster has
/// its layout and its voters.
pub async fn create_cluster() {
    let shape = &world().shape;
    let founder = world().add_node(&shape.nodes[0]);
    eventually("setup: buckets", TIMEOUT, async || {
        create_buckets(founder).await
    })
    .await;
    if shape.starts_standalone {
        for bucket in world().history.buckets() {
            let client = Client::new(founder, &bucket, TIMEOUT);
            for key in 0..shape.keys {
                let put = async || client.put(key, &any_value(), Precondition::None).await;
                eventually("setup: objects", TIMEOUT, put).await;
            }
        }
    }
    for node in &shape.nodes[1..] {
        let node = world().add_node(node);
        eventually("setup: joining", TIMEOUT, async || {
            join(node, founder).await
        })
        .await;
    }
    if shape.nodes.len() > 1 {
        let roles = world()
            .nodes()
            .into_iter()
            .map(|node| LayoutEdit::Assign(role_of(node)));
        let edits = Vec::from_iter(roles.chain([LayoutEdit::Copies(shape.copies)]));
        eventually("setup: layout", TIMEOUT, async || {
            change_layout(founder, &edits).await
        })
        .await;
    }
    eventually("setup: settling", TIMEOUT, async || {
        has_settled(founder).await
    })
    .await;
    if shape.nodes.len() > 1 {
        // A node stores the commit of an entry with the next one.
        let invite = async || {
            founder
                .ask(Invite {
                    for_ms: INVITATION_MS_MAX,
                })
                .await
                .map_err(text)
        };
        eventually("setup: last entry", TIMEOUT, invite).await;
        wait_for_replicas().await;
    }
    event!("the cluster is ready");
}

/// The role that matches a node's configuration.
pub fn role_of(node: &Node) -> Role {
    Role {
        key: node.key,
        zone: node.zone(),
        capacity_bytes: node.shape.capacity_bytes,
    }
}

/// Admits `node` with an invitation from `member`.
pub async fn join(node: &'static Node, member: &'static Node) -> Result<(), String> {
    let invited = member
        .ask(Invite {
            for_ms: INVITATION_MS_MAX,
        })
        .await
        .map_err(text)?;
    let Token {
        cluster, secret, ..
    } = invited.token.parse().map_err(text)?;
    let socket = bus::connect_across((node, "membership"), (member, "metadata"), Admission::NAME);
    let channel = AsyncChannel::on_stream(socket.await.map_err(text)?).map_err(text)?;
    let call = AdmissionCall::Join {
        cluster,
        secret,
        node: node.entry(),
    };
    let (roster, _) = runtime::Client::<Admission>::over(channel)
        .call(&call, &[])
        .await
        .map_err(text)?;
    node.roster.replace(Some(roster.map_err(text)?));
    Ok(())
}

/// Stages and applies changes of the layout through `node`. Does not wait for the move.
pub async fn change_layout(node: &'static Node, edits: &[LayoutEdit]) -> Result<(), String> {
    for edit in edits {
        node.ask(EditLayout(edit.clone())).await.map_err(text)?;
    }
    let version = node.ask(Layout).await.map_err(text)?.version;
    node.ask(ApplyLayout { version })
        .await
        .map(drop)
        .map_err(text)
}

async fn create_buckets(node: &'static Node) -> Result<(), String> {
    let key = AccessKey {
        access_key: CREDENTIALS.access_key.into(),
        secret_key: CREDENTIALS.secret_key.into(),
        name: "root".into(),
        root: true,
        create_buckets: true,
        created_ms: 0,
    };
    node.ask(CreateKey { key }).await.map_err(text)?;
    for number in 0..world().shape.buckets {
        let create = new_bucket(format!("bucket{number}"), CREDENTIALS.access_key);
        world()
            .history
            .add_bucket(node.ask(create).await.map_err(text)?);
    }
    Ok(())
}

/// The request for a bucket that belongs to the access key `owner`.
pub(crate) fn new_bucket(name: String, owner: &str) -> CreateBucket {
    CreateBucket {
        name,
        owner: owner.into(),
        hash_key: HashKey(std::array::from_fn(|_| random::index(256) as u8)),
        locked: false,
    }
}

/// An error as text.
pub fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
