//! Random operations with crashes in between, compared with a map as the model.

use super::*;
use crate::disk::testing::TestDisk;
use crate::pins::LocalId;
use proptest::prelude::*;
use std::collections::BTreeMap;

#[derive(Debug, Clone)]
enum Step {
    Put {
        seed: u64,
        length: usize,
        file: bool,
    },
    Get {
        index: usize,
    },
    Unpin {
        index: usize,
    },
    Sweep {
        index: usize,
        rewrite: bool,
    },
    Reconnect,
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..6_u64, 1..9_000_usize, any::<bool>())
            .prop_map(|(seed, length, file)| Step::Put { seed, length, file }),
        4 => any::<usize>().prop_map(|index| Step::Get { index }),
        3 => any::<usize>().prop_map(|index| Step::Unpin { index }),
        3 => (any::<usize>(), any::<bool>()).prop_map(|(index, rewrite)| Step::Sweep { index, rewrite }),
        1 => Just(Step::Reconnect),
        1 => Just(Step::Crash),
    ]
}

/// The expected contents of a block, and its number of pins.
struct Expected {
    bytes: Vec<u8>,
    pins: u32,
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn random_operations_match_the_model(steps in proptest::collection::vec(step(), 1..60), is_clustered: bool) {
        run(async move {
            let data = tempfile::tempdir().unwrap();
            let mut node = Node::start(data.path(), TestDisk::default()).await;
            if is_clustered {
                node.store.replication.set_placement(single_node_placement()).await.unwrap();
            }
            let mut client = node.connect();
            let mut model: BTreeMap<BlockRef, Expected> = BTreeMap::new();
            let mut gone: Vec<BlockRef> = Vec::new();
            for step in steps {
                let pick = |index: usize| model.keys().nth(index % model.len().max(1)).copied();
                match step {
                    Step::Put { seed, length, file } => {
                        let bytes = test_bytes(seed, length);
                        let put = if file {
                            put_file(&client, &bytes).await
                        } else {
                            put_small(&client, &bytes).await
                        };
                        let block = put.unwrap();
                        gone.retain(|old| *old != block);
                        model.entry(block).or_insert(Expected { bytes, pins: 0 }).pins += 1;
                    }
                    Step::Get { index } => {
                        if let Some(block) = pick(index) {
                            assert_eq!(get(&client, block).await.unwrap(), model[&block].bytes);
                        }
                        if let Some(block) = gone.get(index % gone.len().max(1)) {
                            assert_eq!(get(&client, *block).await, Err(BlockError::NoSuchBlock));
                        }
                    }
                    Step::Unpin { index } => {
                        if let Some(block) = pick(index) {
                            unpin(&client, &[block]).await;
                            let expected = model.get_mut(&block).unwrap();
                            expected.pins = expected.pins.saturating_sub(1);
                        }
                    }
                    Step::Sweep { index, rewrite } => {
                        let Some(block) = pick(index) else { continue };
                        let marked = condemn(&client, &[block]).await;
                        assert_eq!(marked.is_empty(), model[&block].pins > 0);
                        if rewrite && block.place == protocol::block::BlockLocation::File {
                            put_file(&client, &model[&block].bytes).await.unwrap();
                            model.get_mut(&block).unwrap().pins += 1;
                        }
                        let removed = delete(&client, &[block]).await;
                        assert_eq!(removed.is_empty(), model[&block].pins > 0);
                        if !removed.is_empty() {
                            model.remove(&block);
                            gone.push(block);
                        }
                    }
                    Step::Reconnect => {
                        drop(client);
                        // The store removes the old connection's pins when it notices that it has
                        // closed.
                        let is_pinned = |block: &BlockRef| {
                            let pins = node.store.shared.pins.borrow();
                            pins.is_pinned(LocalId::from(block))
                        };
                        while model.keys().any(is_pinned) {
                            tokio::task::yield_now().await;
                        }
                        client = node.connect();
                        model.values_mut().for_each(|expected| expected.pins = 0);
                    }
                    Step::Crash => {
                        node.crash().await;
                        node = Node::start(data.path(), TestDisk::default()).await;
                        client = node.connect();
                        model.values_mut().for_each(|expected| expected.pins = 0);
                        if is_clustered {
                            // The crash has undone removals that were not flushed yet. Such blocks
                            // are garbage again.
                            gone.clear();
                        }
                    }
                }
            }
            for (block, expected) in &model {
                assert_eq!(get(&client, *block).await.unwrap(), expected.bytes);
            }
        });
    }

    #[test]
    fn random_damage_gives_an_error_or_the_right_bytes(
        changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<prop::sample::Index>(), 1..5_000_usize, any::<u64>()), 1..12),
        truncate: bool,
    ) {
        run(async move {
            use std::os::unix::fs::FileExt;
            let data = tempfile::tempdir().unwrap();
            let node = Node::start(data.path(), TestDisk::default()).await;
            let client = node.connect();
            let mut blocks = Vec::new();
            for seed in 0..8 {
                let (large, small) = (test_bytes(seed, 9_000), test_bytes(seed, 5_000));
                blocks.push((put_file(&client, &large).await.unwrap(), large));
                blocks.push((put_small(&client, &small).await.unwrap(), small));
            }
            node.crash().await;
            let mut paths = files_below(&data.path().join("files"));
            // The pack is damaged as often as all files together, and near its beginning, where its
            // records are.
            let pack = only_file(data.path(), "packs");
            paths.extend(vec![pack; 8]);
            for (index, at, length, seed) in changes {
                let path = &paths[index.index(paths.len())];
                let size = path.metadata().unwrap().len().min(80_000);
                let file = File::options().write(true).open(path).unwrap();
                let at = at.index(size as usize + 1) as u64;
                file.write_all_at(&test_bytes(seed, length), at).unwrap();
                if truncate {
                    file.set_len(at).unwrap();
                }
            }
            let node = Node::start(data.path(), TestDisk::default()).await;
            let client = node.connect();
            crate::store::scrub::scrub_all(&node.store, 0, &crate::check::Unthrottled).await.unwrap();
            for (block, bytes) in &blocks {
                match get(&client, *block).await {
                    Ok(found) => assert_eq!(found, *bytes),
                    Err(BlockError::Damaged | BlockError::NoSuchBlock) => {}
                    Err(other) => panic!("{other}"),
                }
            }
            let all: Vec<BlockRef> = blocks.iter().map(|(block, _)| *block).collect();
            let marked = condemn(&client, &all).await;
            assert_eq!(delete(&client, &marked).await, marked);
            let next = BlockCall::CondemnNext { after: None, limit: 1_000 };
            call(&client, next).await.unwrap();
            let rewrite = put_small(&client, b"the store still accepts writes").await.unwrap();
            assert_eq!(get(&client, rewrite).await.unwrap(), b"the store still accepts writes");
        });
    }
}
