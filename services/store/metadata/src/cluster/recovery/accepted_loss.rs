//! Recovers the shards that this node has lost as their only voter, after `--accept-loss`. All
//! members take part, and none is excluded.

use super::{Coordinator, plan, stored_roster};
use crate::serving::service::Service;
use metadata_raft::Group;
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

/// The delay before each attempt. The first one needs gossip from all members.
const ATTEMPT_DELAY: Duration = Duration::from_secs(2);

/// Returns when no shard waits for a recovery.
pub(crate) async fn run(service: &Service) {
    let mut groups = service.proposer.groups().to_vec();
    groups.retain(|group| group.is_loss_accepted());
    if groups.is_empty() {
        return;
    }
    let mut last_error = String::new();
    loop {
        tokio::time::sleep(ATTEMPT_DELAY).await;
        match Box::pin(recover(service, &groups)).await {
            Ok(()) => break,
            Err(error) if error.to_string() == last_error => {}
            Err(error) => {
                runtime::warn!("recovery after the accepted loss: {error}");
                last_error = error.to_string();
            }
        }
    }
    runtime::info!("recovery: complete");
}

async fn recover(service: &Service, groups: &[Rc<Group>]) -> Result<(), Box<dyn Error>> {
    let roster = stored_roster(service).await?;
    let coordinator = Coordinator {
        service,
        survivors: roster.members().cloned().collect(),
        lost: Vec::new(),
    };
    coordinator.check_releases().await?;
    let surveys = coordinator.survey(&[]).await?;
    plan::check(&roster, &[], &coordinator.survivors, &surveys)?;
    for group in groups.iter().filter(|group| group.is_loss_accepted()) {
        let shard = group.number();
        let replicas = plan::replicas(shard.into(), &surveys);
        coordinator.restore_quorum(shard, &replicas).await?;
        group.end_accepted_loss()?;
    }
    // Deleted objects may have reappeared without their blocks.
    service.health.damage.check_after_recovery();
    Ok(coordinator.finish().await?)
}
