//! Data keys of encrypted objects: in plaintext in calls and responses, wrapped on disk.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    missing_docs,
    unreachable_pub,
    reason = "tests: a panic is the failure"
)]

#[allow(dead_code, reason = "the harness serves other tests, too")]
mod harness;

use harness::{Client, TestNode};

use protocol::metadata::{
    Attributes, BucketId, Change, Content, DataKey, Encryption, EventKind, KeySource,
    MetadataError, NewObject, Object, Precondition, Salt, Upload, request,
};
use std::path::Path;

/// A distinctive value that is easy to search for in files.
const KEY: [u8; 32] = *b"the data key that is never seen.";

fn managed_encryption() -> Encryption {
    Encryption {
        salt: Salt([8; 32]),
        source: KeySource::Managed(DataKey(KEY)),
    }
}

/// A three-byte object plus its 16-byte authentication tag.
fn put(bucket: BucketId, encryption: Encryption) -> Change {
    Change::PutObject {
        bucket,
        key: "k".into(),
        object: NewObject {
            size: 3,
            etag: "0".repeat(32),
            headers: Vec::new(),
            checksum: None,
            attributes: Attributes::default(),
            encryption: Some(encryption),
            content: Content::Inline(vec![1; 3 + 16]),
        },
        precondition: Precondition::None,
        copied: false,
        event: EventKind::Put,
    }
}

fn object(client: &mut Client, bucket: BucketId) -> Result<Object, MetadataError> {
    let get = request::GetObject {
        bucket,
        key: "k".into(),
        version: None,
    };
    client.get(get)
}

/// Whether any file below `directory` contains the bytes.
fn is_in_a_file(directory: &Path, wanted: &[u8]) -> bool {
    std::fs::read_dir(directory).unwrap().any(|entry| {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => is_in_a_file(&path, wanted),
            false => {
                let bytes = std::fs::read(&path).unwrap();
                bytes.windows(wanted.len()).any(|window| window == wanted)
            }
        }
    })
}

#[test]
fn data_keys_are_returned_but_never_on_disk() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let bucket = client.create_bucket("home", "");
    client.call(put(bucket, managed_encryption())).unwrap();
    let upload = Upload {
        upload: "u".into(),
        key: "k".into(),
        headers: Vec::new(),
        checksum: None,
        attributes: Attributes::default(),
        encryption: Some(managed_encryption()),
        initiated_ms: 0,
    };
    client
        .call(Change::CreateUpload { bucket, upload })
        .unwrap();
    assert_eq!(
        object(&mut client, bucket).unwrap().encryption,
        Some(managed_encryption())
    );
    test_node.stop();
    assert!(
        is_in_a_file(directory.path(), &[8; 32]),
        "the salt is stored"
    );
    assert!(!is_in_a_file(directory.path(), &KEY));

    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    assert_eq!(
        object(&mut client, bucket).unwrap().encryption,
        Some(managed_encryption())
    );
    let get = request::GetUpload {
        bucket,
        key: "k".into(),
        upload: "u".into(),
    };
    assert_eq!(
        client.get(get).unwrap().encryption,
        Some(managed_encryption())
    );
    test_node.stop();
}

#[test]
fn object_without_its_master_key_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let bucket = client.create_bucket("home", "");
    client.call(put(bucket, managed_encryption())).unwrap();
    test_node.stop();
    std::fs::remove_file(directory.path().join("encryption-keys")).unwrap();

    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let refused = object(&mut client, bucket).unwrap_err();
    assert!(
        matches!(&refused, MetadataError::Refused(why) if why.contains("encryption-keys")),
        "{refused}"
    );
    client.call(put(bucket, managed_encryption())).unwrap();
    assert_eq!(
        object(&mut client, bucket).unwrap().encryption,
        Some(managed_encryption())
    );
    test_node.stop();
}

#[test]
fn wrapped_key_or_wrong_length_from_a_caller_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let bucket = client.create_bucket("home", "");
    let wrapped = Encryption {
        salt: Salt([8; 32]),
        source: KeySource::Wrapped {
            master: 1,
            key: ([1; 32], [2; 16]),
        },
    };
    let is_refused = |outcome| matches!(outcome, Err(MetadataError::Refused(_)));
    assert!(is_refused(client.call(put(bucket, wrapped))));
    let mut shorter = put(bucket, managed_encryption());
    if let Change::PutObject { object, .. } = &mut shorter {
        object.size = 4;
    }
    assert!(is_refused(client.call(shorter)));
    client.call(put(bucket, managed_encryption())).unwrap();
    test_node.stop();
}
