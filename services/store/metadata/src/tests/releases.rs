//! A member whose release is not known yet counts as neither old nor new.

use super::*;
use crate::releases::REPORT_TIMEOUT;

const GOSSIP_DELAY: Duration = Duration::from_secs(2);

/// Sends a call of release 0.3 to a node that learns the release of the others after
/// [`GOSSIP_DELAY`]. With [`release::FIRST`], it learns nothing.
fn check(reported: u32, expected: Result<(), &str>, expected_wait: Duration) {
    World::run(4, 1, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let links = world.node("n3").parts.service.proposer.peer_links().clone();
        links.assume_release(release::FIRST);
        let gossip = async {
            tokio::time::sleep(GOSSIP_DELAY).await;
            links.assume_release(reported);
        };
        let expected = expected.map_err(crate::error::unavailable);
        let calls = async {
            // Only the first call waits.
            for wait in [expected_wait, Duration::ZERO] {
                let began = Instant::now();
                let result = world.call("n3", Operation::GetUploadUsage { bucket }).await;
                assert_eq!(result.map(drop), expected);
                assert_eq!(began.elapsed().as_secs(), wait.as_secs());
            }
        };
        tokio::join!(gossip, calls);
    });
}

#[test]
fn call_waits_for_the_releases_of_the_members() {
    check(release::CURRENT, Ok(()), GOSSIP_DELAY);
}

#[test]
fn call_is_refused_once_a_member_reports_an_old_release() {
    let why = "nodes before release 0.3 do not support this request: upgrade them first";
    check(release::V0_2, Err(why), GOSSIP_DELAY);
}

#[test]
fn silent_member_is_named_and_delays_calls_only_at_first() {
    let why = "node n1 has not reported its release yet";
    check(release::FIRST, Err(why), REPORT_TIMEOUT);
}
