//! Changes of the layout that commit between the read and the write of `layout apply`.

use super::registry::role;
use super::*;
use crate::serving::service::Service;
use metadata_state::{LayoutChange, Outcome};
use protocol::metadata::LayoutEdit;

fn stage(capacity_gib: u64) -> LayoutChange {
    LayoutChange::Stage(LayoutEdit::Assign(role(1, capacity_gib)))
}

async fn shown_version(service: &Service) -> u64 {
    let reply = service.block_layout.report().await.unwrap();
    request::Layout::unpack(reply).unwrap().version
}

/// A lone voter reads without waiting, so the first attempt reads the layout while `change` is
/// still in Raft's queue.
async fn apply_behind(world: &World, change: LayoutChange) -> Outcome {
    let service = world.node("n1").parts.service.clone();
    let apply = service.block_layout.apply(shown_version(&service).await);
    let ((), applied) = futures_util::future::join(world.change_layout(change), apply).await;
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
            world
                .change_layout(LayoutChange::Begin { role: role(1, 10) })
                .await;
            world.change_layout(stage(20)).await;
            let version = shown_version(&service).await;
            service.block_layout.apply(version).await.unwrap();

            world.change_layout(stage(30)).await;
            let outcome = apply_behind(&world, stage(40)).await;
            assert_eq!(outcome, Err(MetadataError::LayoutChanged));
            assert_eq!(stored().newest().roles, [role(1, 20)]);

            let (key, placed) = (key_of("n1"), stored().placed);
            let settled = LayoutChange::Settled { key, placed };
            apply_behind(&world, settled).await.unwrap();
            assert_eq!(
                stored().present.roles,
                [role(1, 20)],
                "the move ended first"
            );
            assert_eq!(stored().newest().roles, [role(1, 40)]);
        };
        node.set.spawn_local(test).await.unwrap();
    });
}
