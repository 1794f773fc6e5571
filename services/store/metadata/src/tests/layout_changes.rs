//! Changes of the layout that commit between the read and the write of `layout apply`.

use super::*;
use crate::serving::service::Service;
use metadata_state::{AnyChange, LayoutChange, Outcome};
use protocol::metadata::{LayoutEdit, Role};

fn role(capacity_gib: u64) -> Role {
    Role {
        key: key_of("n1"),
        zone: "zone-1".into(),
        capacity_bytes: capacity_gib << 30,
    }
}

fn stage(capacity_gib: u64) -> LayoutChange {
    LayoutChange::Stage(LayoutEdit::Assign(role(capacity_gib)))
}

async fn commit(service: &Service, change: LayoutChange) {
    let (proposer, change) = (&service.proposer, AnyChange::Layout(change));
    proposer.propose(proposer.registry(), change).await.unwrap();
}

async fn shown_version(service: &Service) -> u64 {
    let reply = service.block_layout.report().await.unwrap();
    request::Layout::unpack(reply).unwrap().version
}

/// A lone voter reads without waiting, so the first attempt reads the layout while `change` is
/// still in Raft's queue.
async fn apply_behind(service: &Service, change: LayoutChange) -> Outcome {
    let apply = service.block_layout.apply(shown_version(service).await);
    let ((), applied) = futures_util::future::join(commit(service, change), apply).await;
    applied.map_err(MetadataError::from)
}

#[test]
fn apply_retries_after_a_move_but_not_after_an_edit() {
    World::run(46, 1, |world| async move {
        world.create_cluster(1).await;
        let node = world.node("n1");
        let service = node.parts.service.clone();
        let test = async move {
            let rows = service.proposer.registry().rows();
            let stored = || metadata_state::layout(rows).unwrap().unwrap();
            commit(&service, LayoutChange::Begin { role: role(10) }).await;
            commit(&service, stage(20)).await;
            let version = shown_version(&service).await;
            service.block_layout.apply(version).await.unwrap();

            commit(&service, stage(30)).await;
            let outcome = apply_behind(&service, stage(40)).await;
            assert_eq!(outcome, Err(MetadataError::LayoutChanged));
            assert_eq!(stored().newest().roles, [role(20)]);

            let (key, placed) = (key_of("n1"), stored().placed);
            let settled = LayoutChange::Settled { key, placed };
            apply_behind(&service, settled).await.unwrap();
            assert_eq!(stored().present.roles, [role(20)], "the move ended first");
            assert_eq!(stored().newest().roles, [role(40)]);
        };
        node.set.spawn_local(test).await.unwrap();
    });
}
