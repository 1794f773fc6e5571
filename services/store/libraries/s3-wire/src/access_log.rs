//! Formats server access log lines.
//!
//! The fields are separated by spaces, and `-` means that a field is not known or does not apply.
//! Clients cannot inject a field or a line, because delimiters are escaped as `%XX`.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/LogFormat.html>

use crate::dates::LogDate;
use crate::query::encode;
use crate::routing::Operation;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode, utf8_percent_encode};
use std::net::IpAddr;

/// The operation logged for each key of a DeleteObjects request.
pub const BATCH_DELETE: &str = "BATCH.DELETE.OBJECT";

/// A request and its response.
#[derive(Clone, Copy, Debug)]
pub struct LogEntry<'a> {
    /// The owner's ID.
    pub owner: &'a str,
    /// The name of the bucket.
    pub bucket: &'a str,
    /// The time of the request.
    pub at_s: u64,
    /// The address of the client.
    pub client: IpAddr,
    /// The caller; `None` if anonymous.
    pub requester: Option<&'a str>,
    /// The request ID of the response.
    pub request_id: &'a str,
    /// See [`operation_name`].
    pub operation: &'a str,
    /// The key.
    pub key: Option<&'a str>,
    /// The first line of the request.
    pub request_line: &'a str,
    /// The status of the response.
    pub status: u16,
    /// The S3 error code.
    pub error: Option<&'a str>,
    /// The size of the object in bytes.
    pub object_bytes: Option<u64>,
    /// The time to first response byte, in milliseconds.
    pub turn_around_ms: Option<u64>,
    /// The `Referer` header.
    pub referer: Option<&'a [u8]>,
    /// The `User-Agent` header.
    pub user_agent: Option<&'a [u8]>,
    /// The version of the object.
    pub version: Option<&'a str>,
    /// The signature version and the authentication type: `("SigV4", "AuthHeader")`.
    pub signature: Option<(&'static str, &'static str)>,
    /// The host in the request.
    pub host: Option<&'a str>,
}

/// A partial log line, completed once the response has been sent.
#[derive(Clone, Debug)]
pub struct StartedLine {
    /// The fields before the number of sent bytes.
    start: String,
    object_bytes: Option<u64>,
    /// The fields after the total time.
    end: String,
}

impl LogEntry<'_> {
    /// Writes the fields that are known when the response begins.
    pub fn begin(&self) -> StartedLine {
        let mut start = format!(
            "{} {} [{}] {} ",
            unquoted(self.owner),
            unquoted(self.bucket),
            LogDate::of(self.at_s).in_line(),
            self.client
        );
        let fields = [
            self.requester.map(unquoted),
            Some(unquoted(self.request_id)),
            Some(unquoted(self.operation)),
            // Encoded twice, as S3 does, so that a decoded line still has no spaces in it.
            self.key.map(|key| encode(&encode(key))),
            Some(quoted(Some(self.request_line.as_bytes()))),
            Some(self.status.to_string()),
            self.error.map(unquoted),
        ];
        start.push_str(&join_fields(fields));
        let (version, auth_type) = self.signature.unzip();
        let end = join_fields([
            number(self.turn_around_ms),
            Some(quoted(self.referer)),
            Some(quoted(self.user_agent)),
            self.version.map(unquoted),
            None, // host id
            version.map(unquoted),
            None, // cipher suite
            auth_type.map(unquoted),
            self.host.map(unquoted),
            None, // TLS version
            None, // access point
            None, // whether an access control list was needed
            None, // client region
        ]);
        StartedLine {
            start,
            object_bytes: self.object_bytes,
            end,
        }
    }
}

impl StartedLine {
    /// The whole line, with its line feed. `total_ms`: the time from the request to the end of the
    /// response.
    pub fn finish(&self, sent_bytes: u64, total_ms: u64) -> String {
        let numbers = join_fields([
            number(Some(sent_bytes).filter(|bytes| *bytes > 0)),
            number(self.object_bytes),
            number(Some(total_ms)),
        ]);
        format!("{} {numbers} {}\n", self.start, self.end)
    }
}

fn join_fields<const COUNT: usize>(fields: [Option<String>; COUNT]) -> String {
    fields
        .map(|field| field.unwrap_or_else(|| "-".into()))
        .join(" ")
}

fn number(value: Option<u64>) -> Option<String> {
    value.map(|value| value.to_string())
}

/// The characters that would end a quoted field or the line.
const QUOTED_ESCAPES: &AsciiSet = &CONTROLS.add(b'"');
/// The characters that would end an unquoted field or the line.
const UNQUOTED_ESCAPES: &AsciiSet = &QUOTED_ESCAPES.add(b' ');

/// Formats an unquoted field.
fn unquoted(text: &str) -> String {
    match text {
        "" => "-".into(),
        text => utf8_percent_encode(text, UNQUOTED_ESCAPES).to_string(),
    }
}

/// Formats a quoted field.
fn quoted(text: Option<&[u8]>) -> String {
    let text = percent_encode(text.unwrap_or(b"-"), QUOTED_ESCAPES);
    format!("\"{text}\"")
}

/// The operation's name in the log format: `REST.GET.OBJECT`.
pub fn operation_name(operation: Operation, method: &str) -> String {
    use Operation as O;
    let method = match operation {
        O::CopyObject | O::UploadPartCopy => "COPY",
        _ => method,
    };
    let resource = match operation {
        O::GetObject | O::HeadObject | O::PutObject | O::PostObject | O::DeleteObject => "OBJECT",
        O::CopyObject => "OBJECT",
        O::DeleteObjects => "MULTI_OBJECT_DELETE",
        O::CreateMultipartUpload | O::ListMultipartUploads => "UPLOADS",
        O::CompleteMultipartUpload | O::AbortMultipartUpload | O::ListParts => "UPLOAD",
        O::UploadPart | O::UploadPartCopy => "PART",
        O::CreateBucket | O::HeadBucket | O::DeleteBucket | O::ListObjects | O::ListObjectsV2 => {
            "BUCKET"
        }
        O::ListObjectVersions => "BUCKETVERSIONS",
        O::GetBucketAcl | O::PutBucketAcl | O::GetObjectAcl | O::PutObjectAcl => "ACL",
        O::GetBucketPolicy | O::PutBucketPolicy | O::DeleteBucketPolicy => "BUCKETPOLICY",
        O::GetBucketLogging | O::PutBucketLogging => "LOGGING_STATUS",
        O::GetObjectTagging | O::PutObjectTagging | O::DeleteObjectTagging => "OBJECT_TAGGING",
        O::CorsPreflight => "PREFLIGHT",
        other => return format!("REST.{method}.{}", setting_resource(other.name())),
    };
    format!("REST.{method}.{resource}")
}

/// `GetBucketVersioning` → `VERSIONING`, `PutBucketLifecycleConfiguration` → `LIFECYCLE`.
fn setting_resource(name: &str) -> String {
    let start = [
        "GetBucket",
        "PutBucket",
        "DeleteBucket",
        "Get",
        "Put",
        "Delete",
    ];
    let bare = start.iter().find_map(|start| name.strip_prefix(start));
    let bare = bare.unwrap_or(name);
    let bare = bare.trim_suffix("Configuration");
    let mut resource = String::new();
    for character in bare.chars() {
        if character.is_ascii_uppercase() && !resource.is_empty() {
            resource.push('_');
        }
        resource.push(character.to_ascii_uppercase());
    }
    resource
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use proptest::prelude::*;

    const ENTRY: LogEntry<'_> = LogEntry {
        owner: "trousseau",
        bucket: "photos",
        at_s: 1_549_411_238,
        client: IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 3)),
        requester: Some("arn:aws:iam:::user/laptop"),
        request_id: "3E57427F3E000000",
        operation: "REST.GET.OBJECT",
        key: Some("red cat.jpg"),
        request_line: "GET /photos/red%20cat.jpg HTTP/1.1",
        status: 200,
        error: None,
        object_bytes: Some(3_462_992),
        turn_around_ms: Some(7),
        referer: None,
        user_agent: Some(b"aws-cli/2"),
        version: None,
        signature: Some(("SigV4", "AuthHeader")),
        host: Some("127.0.0.1:3900"),
    };

    #[test]
    fn line_matches_aws_format() {
        assert_eq!(
            ENTRY.begin().finish(3_462_992, 70),
            "trousseau photos [06/Feb/2019:00:00:38 +0000] 192.0.2.3 arn:aws:iam:::user/laptop \
             3E57427F3E000000 REST.GET.OBJECT red%2520cat.jpg \"GET /photos/red%20cat.jpg HTTP/1.1\" \
             200 - 3462992 3462992 70 7 \"-\" \"aws-cli/2\" - - SigV4 - AuthHeader 127.0.0.1:3900 \
             - - - -\n"
        );
        let refused = LogEntry {
            requester: None,
            status: 403,
            error: Some("AccessDenied"),
            object_bytes: None,
            signature: None,
            ..ENTRY
        };
        let line = refused.begin().finish(0, 1);
        assert!(line.contains("192.0.2.3 - 3E57427F3E000000 "), "{line}");
        assert!(line.contains("\" 403 AccessDenied - - 1 7 \"-\""), "{line}");
    }

    #[test]
    fn operation_names_match_aws() {
        use Operation as O;
        for (operation, method, expected) in [
            (O::GetObject, "GET", "REST.GET.OBJECT"),
            (O::CopyObject, "PUT", "REST.COPY.OBJECT"),
            (O::DeleteObjects, "POST", "REST.POST.MULTI_OBJECT_DELETE"),
            (O::GetBucketVersioning, "GET", "REST.GET.VERSIONING"),
            (
                O::PutBucketLifecycleConfiguration,
                "PUT",
                "REST.PUT.LIFECYCLE",
            ),
            (O::GetObjectLockConfiguration, "GET", "REST.GET.OBJECT_LOCK"),
            (
                O::GetPublicAccessBlock,
                "GET",
                "REST.GET.PUBLIC_ACCESS_BLOCK",
            ),
            (O::ListObjectVersions, "GET", "REST.GET.BUCKETVERSIONS"),
        ] {
            assert_eq!(operation_name(operation, method), expected);
        }
        for operation in O::ALL {
            assert!(unquoted(&operation_name(*operation, "GET")).starts_with("REST."));
        }
    }

    /// The number of spaces outside of quotes.
    fn spaces(line: &str) -> usize {
        let outside = line.split('"').step_by(2);
        outside.map(|text| text.matches(' ').count()).sum()
    }

    proptest! {
        #[test]
        fn clients_cannot_inject_fields_or_lines(
            key in "\\PC{0,30}",
            line in "\\PC{0,30}",
            agent in proptest::collection::vec(any::<u8>(), 0..30),
        ) {
            let entry = LogEntry {
                key: Some(&key),
                request_line: &line,
                user_agent: Some(&agent),
                host: Some(&line),
                requester: Some(&key),
                ..ENTRY
            };
            let written = entry.begin().finish(1, 1);
            prop_assert_eq!(written.matches('\n').count(), 1);
            prop_assert!(written.trim_end_matches('\n').bytes().all(|byte| (b' '..=b'~').contains(&byte)));
            prop_assert_eq!(spaces(&written), spaces(&ENTRY.begin().finish(1, 1)));
        }
    }
}
