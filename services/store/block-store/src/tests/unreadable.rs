//! The list of blocks that a single node has lost.

use super::*;
use crate::check::Unthrottled;
use crate::pack_format::{HEAD_PAGES, HEADER_BYTES, PAGE_BYTES};

#[test]
fn blocks_that_the_scrub_finds_are_listed_until_forgotten() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), Blocking::default()).await;
        let (client, replication) = (node.connect(), &node.store.replication);
        let large = put_file(&client, &bytes_of(1, 100_000)).await.unwrap();
        let small = put_small(&client, &bytes_of(2, 10_000)).await.unwrap();
        assert_eq!(replication.missing(vec![large, small]).await, Ok(vec![]));
        flip(&only_file(data.path(), "files"), 5);
        let record = HEAD_PAGES as usize * PAGE_BYTES + HEADER_BYTES;
        flip(&only_file(data.path(), "packs"), record as u64 + 5);
        let scrub = crate::store::scrub::round(&node.store, 0, &Unthrottled);
        scrub.await.unwrap();
        let listed = replication.unreadable().await;
        assert_eq!(listed.len(), 2);
        assert!(listed.contains(&small) && listed.iter().any(|one| one.id == large.id));
        assert_eq!(
            replication.missing(vec![large, small]).await,
            Ok(vec![large])
        );
        replication.forget_damage(&listed);
        assert_eq!(replication.unreadable().await, []);
        assert_eq!(usage(&client).await.damaged, 0);
    });
}
