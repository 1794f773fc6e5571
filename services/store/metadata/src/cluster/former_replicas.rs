//! Discards this node's replicas of the shards from which it was removed.
//!
//! A removed node receives no further entries, and may have been offline at the time. So it asks
//! the leader when no leader has contacted it for a while.

use crate::proposer::{Leader, Proposer, search_deadline};
use crate::serving::service::Service;
use metadata_raft::{Error, Group};
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use std::rc::Rc;
use std::time::Duration;

/// The interval of the checks, and how long a replica stays unused on a full disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a replica stays unused otherwise. The node may be added again, for example while the
/// operator changes the layout in several steps.
const RETENTION: Duration = Duration::from_secs(60);

/// Runs until the service ends.
pub(crate) async fn run(service: &Service) {
    service.proposer.store().wait_for_other_members().await;
    loop {
        service.proposer.tick(CHECK_INTERVAL).await;
        // Release 0.3 would take a discarded replica for a complete one.
        if service.proposer.all_support(release::V0_4)
            && let Err(error) = discard_all(service).await
        {
            runtime::warn!("cannot discard a former replica: {error}");
        }
    }
}

async fn discard_all(service: &Service) -> Result<(), Error> {
    let (proposer, space) = (&service.proposer, &service.space);
    let retention = if space.is_full() {
        CHECK_INTERVAL
    } else {
        RETENTION
    };
    let mut has_discarded = false;
    for group in proposer.groups() {
        if let Some(since) = group.unused_since()
            && since.elapsed() >= retention
            && space.can_flush()
            && let Some(confirmation) = confirm_removal(proposer, group).await
            && group.discard(&confirmation, since).await?
        {
            runtime::info!(
                "shard {}: discarded this node's former replica",
                group.number()
            );
            has_discarded = true;
        }
    }
    if has_discarded {
        space.merge_after_discard(proposer).await?;
    }
    Ok(())
}

async fn confirm_removal(proposer: &Proposer, group: &Rc<Group>) -> Option<Vec<u8>> {
    let call = PeersCall::ConfirmRemoval {
        shard: group.number(),
    };
    match proposer
        .ask_leader(group, &call, true, search_deadline())
        .await
    {
        Ok(Leader::Answer(PeersAnswer::Parted(confirmation))) => Some(confirmation),
        _ => None,
    }
}
