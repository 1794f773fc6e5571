//! Tests the client against a server with scripted responses.
#![allow(clippy::unwrap_used, reason = "tests: a panic is the failure")]

use super::*;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

const UNAVAILABLE: &str = "HTTP/1.1 503 Busy\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
const HELLO: &str = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 5\r\n\r\nhello";
/// Longer than a busy machine delays the server's thread.
const TEST_STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A bucket whose server reads only the headers of each request, sends the next of `responses`, and
/// keeps the connection open.
fn scripted_bucket(responses: &'static [&'static str]) -> Bucket {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut connections = Vec::new();
        for response in responses {
            let (mut connection, _) = listener.accept().unwrap();
            let mut lines = BufReader::new(&connection).lines();
            while !lines.next().unwrap().unwrap().is_empty() {}
            connection.write_all(response.as_bytes()).unwrap();
            connections.push(connection);
        }
        std::thread::park();
    });
    let bucket = Bucket::with("bucket", |name| match name {
        "AWS_ENDPOINT_URL" => Some(endpoint.clone()),
        "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => Some("key".into()),
        _ => None,
    });
    Bucket {
        agent: agent::new(None, true, TEST_STALL_TIMEOUT).unwrap(),
        retry_delay: RETRY_DELAY / 100,
        retry_timeout: RETRY_TIMEOUT / 100,
        ..bucket.unwrap()
    }
}

#[test]
fn stalled_upload_fails() {
    let bucket = scripted_bucket(&[""]).with_retry_timeout(Duration::ZERO);
    let error = bucket.put("pack", &vec![0; 32 << 20]).unwrap_err();
    assert!(error.0.contains("timeout"), "{error}");
}

/// Like [`scripted_bucket`], with the sockets of a confined service.
fn dialled_bucket(responses: &'static [&'static str]) -> Bucket {
    let bucket = scripted_bucket(responses);
    let address = bucket.host.to_str().unwrap().to_owned();
    let dial: Dial = std::sync::Arc::new(move || {
        let socket = std::net::TcpStream::connect(&address).unwrap();
        socket.set_nonblocking(true).unwrap();
        Ok(socket.into())
    });
    Bucket {
        agent: agent::dialled(dial, "", TEST_STALL_TIMEOUT).unwrap(),
        ..bucket
    }
}

#[test]
fn dialled_connections_time_out_and_are_replaced() {
    let bucket = dialled_bucket(&[""]).with_retry_timeout(Duration::ZERO);
    let error = bucket.put("pack", &vec![0; 32 << 20]).unwrap_err();
    assert!(error.0.contains("timeout"), "{error}");
    let bucket = dialled_bucket(&["HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhe", HELLO]);
    assert_eq!(bucket.get("pack", None).unwrap().unwrap(), b"hello");
}

#[test]
fn stalled_download_is_retried() {
    let bucket = scripted_bucket(&["HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhe", HELLO]);
    assert_eq!(bucket.get("pack", None).unwrap().unwrap(), b"hello");
}

#[test]
fn retries_continue_for_the_given_time() {
    const BUSY: &str = UNAVAILABLE;
    let bucket = || scripted_bucket(&[BUSY, BUSY, BUSY, BUSY, BUSY, HELLO]);
    assert!(bucket().get("pack", None).unwrap_err().0.contains("503"));
    let bucket = bucket().with_retry_timeout(Duration::from_secs(300));
    assert_eq!(bucket.get("pack", None).unwrap().unwrap(), b"hello");
}

#[test]
fn unimplemented_request_is_not_retried() {
    let bucket = scripted_bucket(&["HTTP/1.1 501 No\r\ncontent-length: 0\r\n\r\n", HELLO]);
    assert!(bucket.get("pack", None).unwrap_err().0.contains("501"));
}

#[test]
fn range_is_applied_if_the_server_ignores_it() {
    let bucket = scripted_bucket(&[HELLO, HELLO]);
    assert_eq!(bucket.get("pack", Some(1..3)).unwrap().unwrap(), b"el");
    assert_eq!(bucket.get("pack", Some(7..9)).unwrap().unwrap(), b"");
}

#[test]
fn listing_is_parsed_with_escaped_names() {
    let xml = b"<?xml version=\"1.0\"?><ListBucketResult><IsTruncated>true</IsTruncated>\
        <Contents><Key>a&amp;b/&#100;</Key><Size>3</Size>\
        <LastModified>1970-01-01T00:01:00.000Z</LastModified></Contents>\
        <Contents><Size>0</Size><Key>c</Key></Contents>\
        <NextContinuationToken>x=</NextContinuationToken></ListBucketResult>";
    let page = Page::parse(xml).unwrap();
    let listed = |name: &str, bytes, modified_s| ListedObject {
        name: name.into(),
        bytes,
        modified_s,
    };
    assert_eq!(page.objects, [listed("a&b/d", 3, 60), listed("c", 0, 0)]);
    assert_eq!(page.next.as_deref(), Some("x="));
    assert!(Page::parse(b"<a></b>").is_err());
    assert!(Page::parse(b"<Contents><Key>c</Key></Contents>").is_err());
    let error = b"<Error><Code>X</Code><Message>no &lt;right&gt;</Message></Error>";
    assert_eq!(text_of(error, "Message").as_deref(), Some("no <right>"));
}

proptest::proptest! {
    #[test]
    fn any_listing_is_parsed_or_refused(xml in "(</?(Contents|Key|Size|LastModified)>|[0-9&;]){0,40}") {
        if let Ok(page) = Page::parse(xml.as_bytes()) {
            assert_eq!(page.objects.len(), xml.matches("</Contents>").count());
        }
    }
}

#[test]
fn hint_follows_only_a_missing_right() {
    let bucket = scripted_bucket(&[]).with_denial_hint("Ask for it");
    for (code, has_hint) in [("AccessDenied", true), ("SignatureDoesNotMatch", false)] {
        let body = format!("<Error><Code>{code}</Code><Message>No</Message></Error>");
        let response = Response::builder().status(403).body(body.into_bytes());
        let Failure(text) = bucket.error_of("key", &response.unwrap());
        assert_eq!(
            text.ends_with("403 Forbidden No. Ask for it"),
            has_hint,
            "{text}"
        );
    }
}
