//! Access control: a request never uses a right that has been revoked.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test that fails may panic"
)]

mod harness;

use harness::client::{Client, Response, now_s};
use harness::{Harness, REGION, ROOT_KEY, ROOT_SECRET};
use protocol::metadata::Rights;
use s3_wire::headers::RequestView;
use s3_wire::sigv4::PayloadHash;
use s3_wire::sigv4::client::{Credentials, presign};

const READ: Rights = Rights {
    read: true,
    write: false,
    owner: false,
};
const WRITE: Rights = Rights {
    read: false,
    write: true,
    owner: false,
};

fn start() -> (Harness, Client) {
    let harness = Harness::start();
    let mut client = harness.client();
    client.put("/bucket", b"").expect(200);
    client.put("/bucket/k", b"data").expect(200);
    (harness, client)
}

#[test]
fn invalid_signatures_are_refused() {
    let (harness, mut client) = start();
    client.send(b"GET /bucket/k HTTP/1.1\r\nhost: x\r\n\r\n");
    client.receive(false).refused(403, "AccessDenied");
    let check = |access_key: &str, secret: &str, code: &str| {
        let mut other = Client::new(harness.address, access_key, secret);
        other.get("/bucket/k").refused(403, code);
        other.get("/nowhere/k").refused(403, code);
        other
            .call("PUT", "/bucket/k", &[], b"mine")
            .refused(403, code);
        other.get("/bucket?acl").refused(403, code);
        assert!(
            other
                .call("HEAD", "/bucket/k", &[], b"")
                .expect(403)
                .body
                .is_empty()
        );
    };
    check("AKNOBODY", ROOT_SECRET, "InvalidAccessKeyId");
    check(ROOT_KEY, "wrong", "SignatureDoesNotMatch");
    assert_eq!(client.get("/bucket/k").expect(200).body, b"data");
}

#[test]
fn call_outlasts_concurrent_changes_but_not_endless_ones() {
    let (harness, mut client) = start();
    harness.metadata.lock().unwrap().races_to_lose = 20;
    client.put("/bucket/k", b"new").expect(200);
    assert_eq!(harness.metadata.lock().unwrap().races_to_lose, 0);

    harness.metadata.lock().unwrap().races_to_lose = u32::MAX;
    let refused = client.put("/bucket/k", b"refused");
    refused.refused(503, "ServiceUnavailable");
    harness.metadata.lock().unwrap().races_to_lose = 0;
    assert_eq!(client.get("/bucket/k").expect(200).body, b"new");
}

#[test]
fn key_has_exactly_its_rights() {
    let (harness, mut root) = start();
    root.put("/other", b"").expect(200);
    harness
        .metadata
        .lock()
        .unwrap()
        .add_key("AKGUEST", "guest", false);
    let mut guest = Client::new(harness.address, "AKGUEST", "guest");
    guest.get("/bucket/k").refused(403, "AccessDenied");
    guest.put("/mine", b"").refused(403, "AccessDenied");
    assert!(!guest.get("/").expect(200).text().contains("<Bucket>"));
    guest.call("HEAD", "/bucket", &[], b"").expect(403);

    harness
        .metadata
        .lock()
        .unwrap()
        .allow("AKGUEST", "bucket", READ);
    guest.get("/bucket/k").expect(200);
    guest.get("/bucket?list-type=2").expect(200);
    guest.call("HEAD", "/bucket", &[], b"").expect(200);
    guest.put("/bucket/k", b"x").refused(403, "AccessDenied");
    guest
        .call("DELETE", "/bucket/k", &[], b"")
        .refused(403, "AccessDenied");
    guest
        .call("POST", "/bucket/k?uploads", &[], b"")
        .refused(403, "AccessDenied");
    assert!(
        guest
            .get("/")
            .expect(200)
            .text()
            .contains("<Name>bucket</Name>")
    );

    harness
        .metadata
        .lock()
        .unwrap()
        .allow("AKGUEST", "bucket", WRITE);
    guest.get("/bucket/k").refused(403, "AccessDenied");
    guest.put("/bucket/k", b"x").expect(200);
    let copy = [("x-amz-copy-source", "bucket/k")];
    guest
        .call("PUT", "/bucket/copy", &copy, b"")
        .refused(403, "AccessDenied");
    guest
        .call("DELETE", "/bucket", &[], b"")
        .refused(403, "AccessDenied");
    guest.put("/other/k", b"x").refused(403, "AccessDenied");
}

#[test]
fn changes_of_rights_apply_immediately() {
    let (harness, _root) = start();
    harness
        .metadata
        .lock()
        .unwrap()
        .add_key("AKGUEST", "guest", false);
    let mut guest = Client::new(harness.address, "AKGUEST", "guest");
    for _ in 0..20 {
        harness
            .metadata
            .lock()
            .unwrap()
            .allow("AKGUEST", "bucket", READ);
        for _ in 0..3 {
            guest.get("/bucket/k").expect(200);
        }
        harness
            .metadata
            .lock()
            .unwrap()
            .allow("AKGUEST", "bucket", WRITE);
        guest.get("/bucket/k").refused(403, "AccessDenied");
        guest.put("/bucket/k", b"data").expect(200);
    }
    harness.metadata.lock().unwrap().keys.remove("AKGUEST");
    harness
        .metadata
        .lock()
        .unwrap()
        .add_key("AKGUEST", "another secret", false);
    guest
        .put("/bucket/k", b"data")
        .refused(403, "SignatureDoesNotMatch");
}

#[test]
fn stale_revision_is_renewed_transparently() {
    let (harness, mut client) = start();
    let count = |harness: &Harness| harness.metadata.lock().unwrap().calls["authorize"];
    client.get("/bucket/k").expect(200);
    let before = count(&harness);
    for _ in 0..10 {
        client.get("/bucket/k").expect(200);
    }
    // Each thread has its own cache, and one connection belongs to one thread.
    assert_eq!(count(&harness), before);
    harness
        .metadata
        .lock()
        .unwrap()
        .add_key("AKGUEST", "guest", false);
    client.put("/bucket/k", b"more").expect(200);
    assert_eq!(count(&harness), before + 1);
}

#[test]
fn bucket_can_be_recreated_while_a_client_has_it_cached() {
    let (harness, mut client) = start();
    client.call("DELETE", "/bucket/k", &[], b"").expect(204);
    let mut other = harness.client();
    other.get("/bucket/k").refused(404, "NoSuchKey");
    client.call("DELETE", "/bucket", &[], b"").expect(204);
    other.put("/bucket/k", b"x").refused(404, "NoSuchBucket");
    client.put("/bucket", b"").expect(200);
    other.put("/bucket/k", b"x").expect(200);
    assert_eq!(client.get("/bucket/k").expect(200).body, b"x");
}

/// The path and query of a URL that is valid for a minute.
fn presigned(method: &str, target: &str, signed_s: u64) -> String {
    let credentials = Credentials {
        access_key: ROOT_KEY,
        secret_key: ROOT_SECRET,
        region: REGION,
    };
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let view = RequestView {
        method,
        path,
        query,
        headers: &vec![("host", "127.0.0.1")],
    };
    let query = presign(&credentials, &view, 60, signed_s).unwrap();
    format!("{path}?{query}")
}

/// Sends a request without further headers, as a browser does.
fn send_plain(client: &mut Client, method: &str, target: &str, body: &[u8]) -> Response {
    let length = body.len();
    let head = format!(
        "{method} {target} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: {length}\r\n\r\n"
    );
    client.send(head.as_bytes());
    client.send(body);
    client.receive(false)
}

#[test]
fn presigned_parameters_count_as_headers() {
    let (_harness, mut client) = start();
    let mut put = |target: &str, body: &[u8]| {
        let url = presigned("PUT", target, now_s());
        send_plain(&mut client, "PUT", &url, body)
    };
    // The SDK for JavaScript signs the checksum of an empty body.
    put(
        "/bucket/new?x-amz-meta-who=me&x-amz-tagging=a%3Db&x-amz-checksum-crc32=AAAAAA%3D%3D\
         &x-amz-sdk-checksum-algorithm=CRC32&x-id=PutObject",
        b"by url",
    )
    .expect(200);
    put("/bucket/copy?x-amz-copy-source=%2Fbucket%2Fk", b"").expect(200);
    put("/bucket/k?x-amz-checksum-crc32=y%2FQ5Jg%3D%3D", b"x").refused(400, "BadDigest");
    put("/bucket/k?x-amz-storage-class=GLACIER", b"x").refused(501, "NotImplemented");
    let new = client.get("/bucket/new").expect(200);
    assert_eq!(new.header("x-amz-meta-who"), Some("me"));
    assert_eq!(new.header("x-amz-tagging-count"), Some("1"));
    assert_eq!(client.get("/bucket/copy").expect(200).body, b"data");
}

#[test]
fn presigned_urls_work_until_they_expire() {
    let (harness, mut client) = start();
    let url = presigned;
    let mut plain =
        |method: &str, target: &str, body: &[u8]| send_plain(&mut client, method, target, body);
    assert_eq!(
        plain("GET", &url("GET", "/bucket/k", now_s()), b"")
            .expect(200)
            .body,
        b"data"
    );
    plain("PUT", &url("PUT", "/bucket/new", now_s()), b"by url").expect(200);
    plain("PUT", &url("GET", "/bucket/new", now_s()), b"x").refused(403, "SignatureDoesNotMatch");
    plain("GET", &url("GET", "/bucket/k", now_s() - 61), b"").refused(403, "AccessDenied");
    assert_eq!(
        harness.client().get("/bucket/new").expect(200).body,
        b"by url"
    );
}

#[test]
fn bucket_can_be_in_the_host_name() {
    let (_harness, mut client) = start();
    for host in [
        "bucket.localhost",
        "bucket.s3.localhost:3900",
        "BUCKET.localhost",
    ] {
        assert_eq!(
            client
                .call("GET", "/k", &[("host", host)], b"")
                .expect(200)
                .body,
            b"data"
        );
    }
    client
        .call("GET", "/k", &[("host", "other.localhost")], b"")
        .refused(404, "NoSuchBucket");
    client
        .call("GET", "/bucket/k", &[("host", "s3.localhost")], b"")
        .expect(200);
}

#[test]
fn unsupported_features_are_refused_by_name() {
    let (_harness, mut client) = start();
    let mut check = |method: &str, target: &str, headers: &[(&str, &str)], name: &str| {
        let refused = client
            .call(method, target, headers, b"")
            .refused(501, "NotImplemented");
        assert!(refused.text().contains(name), "{}", refused.text());
    };
    check("GET", "/bucket/k?torrent", &[], "GetObjectTorrent");
    check("POST", "/bucket/k?restore", &[], "RestoreObject");
    check(
        "GET",
        "/bucket?inventory",
        &[],
        "ListBucketInventoryConfigurations",
    );
    check("PUT", "/bucket/k?frobnicate", &[], "frobnicate");
    check(
        "PUT",
        "/bucket/k",
        &[("x-amz-server-side-encryption", "aws:kms:dsse")],
        "x-amz-server-side-encryption",
    );
    check("PUT", "/bucket/k", &[("x-amz-mfa", "1 2")], "x-amz-mfa");
    client
        .call(
            "GET",
            "/bucket/k",
            &[("x-amz-expected-bucket-owner", "1")],
            b"",
        )
        .refused(403, "AccessDenied");
    client
        .call("PATCH", "/bucket/k", &[], b"")
        .refused(405, "MethodNotAllowed");
    client
        .get("/bucket/k?versionId=abc")
        .refused(400, "InvalidArgument");
    client.get("/bucket/k?versionId=null").expect(200);
    // A signature for the wrong region.
    let (mut headers, _) = client.sign("GET", "/bucket/k", &[], PayloadHash::Unsigned);
    for (_, value) in &mut headers {
        *value = value.replace("us-east-1", "eu-west-1");
    }
    client.send(&Client::head("GET", "/bucket/k", &headers));
    let refused = client
        .receive(false)
        .refused(400, "AuthorizationHeaderMalformed");
    assert_eq!(refused.element("Region").unwrap(), "us-east-1");
}
