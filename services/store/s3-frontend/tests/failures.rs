//! Failures of services, full disks and damaged blocks: the client sees an error or a closed
//! connection, but never wrong bytes or a partial object.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test that fails may panic"
)]

mod harness;

use harness::Harness;
use harness::client::{Client, noise};
use object_http::limits::CACHE_TTL_S;
use protocol::block::BlockRef;
use std::sync::atomic::Ordering;
use std::time::Duration;

const MIB: usize = 1024 * 1024;

fn start() -> (Harness, Client) {
    let harness = Harness::start();
    let mut client = harness.client();
    client.put("/bucket", b"").expect(200);
    (harness, client)
}

/// The blocks of the only object, in order.
fn blocks_of(harness: &Harness) -> Vec<BlockRef> {
    use protocol::metadata::Content;
    let metadata = harness.metadata.lock().unwrap();
    match &metadata.objects.values().next().unwrap().content {
        Content::Blocks(blocks) => blocks.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn lost_reply_to_a_write_is_503() {
    let (harness, mut client) = start();
    for size in [10, 50_000, 5 * MIB] {
        let body = noise(size, 1);
        harness
            .faults
            .lose_metadata_write
            .store(true, Ordering::SeqCst);
        client
            .put("/bucket/k", &body)
            .refused(503, "ServiceUnavailable");
        client.put("/bucket/k", &body).expect(200);
        assert!(client.get("/bucket/k").expect(200).body == body);
    }
    harness
        .faults
        .lose_metadata_write
        .store(true, Ordering::SeqCst);
    client
        .call("DELETE", "/bucket/k", &[], b"")
        .refused(503, "ServiceUnavailable");
}

#[test]
fn service_restart_is_invisible_to_reads_and_new_writes() {
    let (harness, mut client) = start();
    for size in [10, 50_000, 5 * MIB] {
        let body = noise(size, 2);
        harness
            .faults
            .lose_create
            .store(size > 8192, Ordering::SeqCst);
        client.put("/bucket/k", &body).expect(200);
        assert!(!harness.faults.lose_create.load(Ordering::SeqCst));
        harness
            .faults
            .lose_metadata_read
            .store(true, Ordering::SeqCst);
        assert!(client.get("/bucket/k").expect(200).body == body);
        assert!(!harness.faults.lose_metadata_read.load(Ordering::SeqCst));
    }
}

#[test]
fn write_with_lost_pins_is_not_acknowledged() {
    let (harness, mut client) = start();
    let body = noise(9 * MIB, 3);
    harness.faults.lose_commit.store(true, Ordering::SeqCst);
    client
        .put("/bucket/k", &body)
        .refused(503, "ServiceUnavailable");
    client.get("/bucket/k").refused(404, "NoSuchKey");
    client.put("/bucket/k", &body).expect(200);
    assert!(client.get("/bucket/k").expect(200).body == body);
}

#[test]
fn full_disk_allows_reads_deletes_and_small_objects() {
    let (harness, mut client) = start();
    let body = noise(5 * MIB, 4);
    client.put("/bucket/k", &body).expect(200);
    harness.faults.full.store(true, Ordering::SeqCst);
    for size in [50_000, 5 * MIB] {
        client
            .put("/bucket/new", &body[..size])
            .refused(507, "InsufficientStorage");
    }
    client.put("/bucket/tiny", b"inline").expect(200);
    assert!(client.get("/bucket/k").expect(200).body == body);
    // The blocks are on other nodes only, and this node has no disk space to buffer them. The
    // client may try again; deleting objects would not help.
    harness.faults.relay_full.store(true, Ordering::SeqCst);
    client.get("/bucket/k").refused(503, "ServiceUnavailable");
    harness.faults.relay_full.store(false, Ordering::SeqCst);
    assert!(client.get("/bucket/k").expect(200).body == body);
    client.call("DELETE", "/bucket/k", &[], b"").expect(204);
}

#[test]
fn damaged_block_is_an_error_or_closes_the_connection() {
    let (harness, mut client) = start();
    let body = noise(13 * MIB, 5);
    client.put("/bucket/k", &body).expect(200);
    let blocks = blocks_of(&harness);
    harness.blocks.lock().unwrap().damage(&blocks[2]);
    let request = client.request("GET", "/bucket/k", &[], b"");
    client.send(&request);
    assert!(
        client.try_receive(false).is_none(),
        "the body must be truncated"
    );
    client.hang_up();
    // Undamaged objects remain readable.
    let range = [("range", "bytes=0-8388607")];
    assert!(
        client
            .call("GET", "/bucket/k", &range, b"")
            .expect(206)
            .body
            == body[..8 * MIB]
    );
    harness.blocks.lock().unwrap().damage(&blocks[0]);
    // The block was opened twice, so it is cached briefly.
    std::thread::sleep(Duration::from_secs(CACHE_TTL_S + 1));
    client.get("/bucket/k").refused(500, "InternalError");
}

#[test]
fn truncated_block_file_closes_the_connection() {
    let (harness, mut client) = start();
    client.put("/bucket/k", &noise(3 * MIB, 6)).expect(200);
    harness
        .blocks
        .lock()
        .unwrap()
        .truncate(&blocks_of(&harness)[0], MIB as u64);
    let request = client.request("GET", "/bucket/k", &[], b"");
    client.send(&request);
    assert!(
        client.try_receive(false).is_none(),
        "the body must be truncated"
    );
    client.hang_up();
    client.put("/bucket/other", b"fine").expect(200);
}

#[test]
fn read_retries_if_the_object_is_replaced() {
    let (harness, mut client) = start();
    let body = noise(100_000, 7);
    client.put("/bucket/k", &body).expect(200);
    let block = blocks_of(&harness)[0];
    harness.blocks.lock().unwrap().remove(&block);
    // The fake metadata service still names the block, so every retry fails the same way until the
    // request fails.
    client.get("/bucket/k").refused(503, "ServiceUnavailable");
    assert!(harness.metadata.lock().unwrap().calls["get"] > 1);
}

const MANAGED: (&str, &str) = ("x-amz-server-side-encryption", "AES256");

#[test]
fn swapped_encrypted_blocks_are_not_served() {
    use protocol::metadata::Content;
    let (harness, mut client) = start();
    let body = noise(13 * MIB, 8);
    client
        .call("PUT", "/bucket/k", &[MANAGED], &body)
        .expect(200);
    assert!(client.get("/bucket/k").expect(200).body == body);
    // Each block still matches its name. Only the encryption detects that they are in the wrong
    // order.
    let mut metadata = harness.metadata.lock().unwrap();
    match &mut metadata.objects.values_mut().next().unwrap().content {
        Content::Blocks(blocks) => blocks.swap(0, 1),
        other => panic!("{other:?}"),
    }
    drop(metadata);
    client.get("/bucket/k").refused(500, "InternalError");
    let range = [("range", "bytes=12582912-12582999")];
    let part = client.call("GET", "/bucket/k", &range, b"").expect(206);
    assert!(
        part.body == body[12 * MIB..12 * MIB + 88],
        "the block that was not moved is still readable"
    );
}

#[test]
fn put_in_flight_when_encryption_is_enabled_is_refused() {
    let (harness, mut client) = start();
    let body = noise(5 * MIB, 9);
    let request = client.request("PUT", "/bucket/k", &[], &body);
    let (begin, rest) = request.split_at(request.len() - MIB);
    client.send(begin);
    harness.eventually("the upload has begun", |harness| {
        let blocks = harness.blocks.lock().unwrap();
        !blocks.writers.is_empty() || !blocks.pinned.is_empty()
    });
    harness.metadata.lock().unwrap().encrypt_by_default();
    client.send(rest);
    client.receive(false).refused(503, "ServiceUnavailable");
    assert!(harness.metadata.lock().unwrap().objects.is_empty());
    let put = client.put("/bucket/k", &body).expect(200);
    assert_eq!(put.header(MANAGED.0), Some(MANAGED.1));
    assert!(client.get("/bucket/k").expect(200).body == body);
}
