//! Tests of the list of unreadable blocks on a standalone node.

use super::*;
use crate::check::Unthrottled;
use crate::pack_format::{HEAD_PAGES, HEADER_BYTES, PAGE_BYTES};

#[test]
fn scrub_damage_is_listed_until_cleared() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let (client, replication) = (node.connect(), &node.store.replication);
        let large = put_file(&client, &test_bytes(1, 100_000)).await.unwrap();
        let small = put_small(&client, &test_bytes(2, 10_000)).await.unwrap();
        assert_eq!(
            replication.find_missing(vec![large, small]).await,
            Ok(vec![])
        );
        flip_bit(&only_file(data.path(), "files"), 5);
        let record = HEAD_PAGES as usize * PAGE_BYTES + HEADER_BYTES;
        flip_bit(&only_file(data.path(), "packs"), record as u64 + 5);
        let scrub = crate::store::scrub::scrub_all(&node.store, 0, &Unthrottled);
        scrub.await.unwrap();
        let listed = replication.list_unreadable().await;
        assert_eq!(listed.len(), 2);
        assert!(listed.contains(&small) && listed.iter().any(|one| one.id == large.id));
        assert_eq!(
            replication.find_missing(vec![large, small]).await,
            Ok(vec![large])
        );
        replication.forget_damage(&listed);
        assert_eq!(replication.list_unreadable().await, []);
        assert_eq!(usage(&client).await.damaged, 0);
    });
}
