//! Uploads count towards quotas only when every member supports the necessary commands.

use super::*;
use protocol::metadata::Quota;

#[test]
fn uploads_are_counted_once_all_members_are_upgraded() {
    World::run(1, 1, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "limited").await;
        let quota = Quota {
            objects_max: None,
            bytes_max: Some(1_000),
        };
        let upload = new_upload();
        for change in [
            Change::SetQuota { bucket, quota },
            Change::CreateUpload { bucket, upload },
        ] {
            world.call("n1", change).await.unwrap();
        }
        let leader = world.leader(0).unwrap();
        let proposer = world.node(&leader).parts.service.proposer.clone();
        let write_is_counted = async || {
            let write = put(bucket, "k", 1, Precondition::None);
            world.call(&leader, write).await.unwrap();
            let version = proposer.roster().borrow().as_ref().unwrap().version;
            metadata_state::has_upload_count(proposer.registry().rows(), bucket, version).unwrap()
        };
        proposer.peer_links().assume_release(release::V0_2);
        assert!(!write_is_counted().await);
        let usage = Operation::GetUploadUsage { bucket };
        assert!(world.call(&leader, usage.clone()).await.is_err());

        proposer.peer_links().assume_release(release::V0_3);
        proposer.save_releases().await;
        // Gossip reports nothing about members that are down.
        proposer.peer_links().assume_release(release::FIRST);
        assert!(write_is_counted().await);
        let (uploads, bytes) = (1, 0);
        let expected = Reply::UploadUsage { uploads, bytes };
        assert_eq!(world.call(&leader, usage).await, Ok(expected));
    });
}
