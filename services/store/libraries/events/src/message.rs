//! The request body: S3's event message in MinIO's envelope, so that receivers written for either
//! can parse it.
//!
//! Fields that a node does not store (the caller, its address, the request ID) are empty strings,
//! because receivers expect them to exist. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/notification-content-structure.html>.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use protocol::metadata::{Event, EventId};
use s3_wire::dates::iso8601;
use serde_json::{Map, Value, json};

/// The versions of the message structure and of its `s3` part.
const VERSION: &str = "2.1";
const S3_VERSION: &str = "1.0";

/// The characters that are not percent-encoded in a key: AWS uses HTML form encoding, but leaves
/// slashes as they are.
const KEY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'*')
    .remove(b'/')
    .remove(b' ');

/// The request body for one event.
pub fn message(region: &str, id: EventId, event: &Event) -> String {
    let mut object = Map::new();
    object.insert("key".into(), key(&event.key).into());
    if let Some((size, etag)) = &event.created {
        object.insert("size".into(), (*size).into());
        object.insert("eTag".into(), etag.trim_matches('"').into());
    }
    if let Some(version) = event.version {
        object.insert("versionId".into(), version.to_string().into());
    }
    object.insert("sequencer".into(), sequencer(id).into());
    let empty_identity = json!({"principalId": ""});
    let name = event.kind.as_str();
    json!({
        "EventName": format!("s3:{name}"),
        "Key": format!("{}/{}", event.bucket, event.key),
        "Records": [{
            "eventVersion": VERSION,
            "eventSource": "aws:s3",
            "awsRegion": region,
            "eventTime": iso8601(event.at_ms),
            "eventName": name,
            "userIdentity": empty_identity,
            "requestParameters": {"sourceIPAddress": ""},
            "responseElements": {"x-amz-request-id": "", "x-amz-id-2": ""},
            "s3": {
                "s3SchemaVersion": S3_VERSION,
                "configurationId": event.rule,
                "bucket": {
                    "name": event.bucket,
                    "ownerIdentity": empty_identity,
                    "arn": format!("arn:aws:s3:::{}", event.bucket),
                },
                "object": Value::Object(object),
            },
        }],
    })
    .to_string()
}

/// Encodes a key as AWS does in event messages: a space becomes `+`; everything except letters,
/// digits and `-_.*/` becomes `%XX`.
fn key(key: &str) -> String {
    utf8_percent_encode(key, KEY).to_string().replace(' ', "+")
}

/// A hexadecimal number that orders the events of one key: a later event sorts higher as a string.
fn sequencer(id: EventId) -> String {
    format!("{:016X}", id.number)
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;
    use proptest::prelude::*;
    use protocol::metadata::{EventKind, VersionId};

    fn event() -> Event {
        Event {
            kind: EventKind::Put,
            rule: "rule".into(),
            bucket: "photos".into(),
            key: "red flower+ü/(1).jpg".into(),
            version: Some(VersionId::Number(0xabc)),
            created: Some((1024, "d41d8cd98f00b204e9800998ecf8427e".into())),
            at_ms: 1_700_000_000_123,
        }
    }

    fn parsed(event: &Event) -> Value {
        let id = EventId {
            shard: 3,
            number: 0x1f,
        };
        serde_json::from_str(&message("eu-north-1", id, event)).unwrap()
    }

    #[test]
    fn event_message_matches_the_aws_format() {
        let parsed = parsed(&event());
        assert_eq!(parsed["EventName"], "s3:ObjectCreated:Put");
        assert_eq!(parsed["Key"], "photos/red flower+ü/(1).jpg");
        assert_eq!(parsed["Records"].as_array().unwrap().len(), 1);
        let expected = json!({
            "eventVersion": "2.1",
            "eventSource": "aws:s3",
            "awsRegion": "eu-north-1",
            "eventTime": "2023-11-14T22:13:20.123Z",
            "eventName": "ObjectCreated:Put",
            "userIdentity": {"principalId": ""},
            "requestParameters": {"sourceIPAddress": ""},
            "responseElements": {"x-amz-request-id": "", "x-amz-id-2": ""},
            "s3": {
                "s3SchemaVersion": "1.0",
                "configurationId": "rule",
                "bucket": {
                    "name": "photos",
                    "ownerIdentity": {"principalId": ""},
                    "arn": "arn:aws:s3:::photos",
                },
                "object": {
                    "key": "red+flower%2B%C3%BC/%281%29.jpg",
                    "size": 1024,
                    "eTag": "d41d8cd98f00b204e9800998ecf8427e",
                    "versionId": "0000000000000abc",
                    "sequencer": "000000000000001F",
                },
            },
        });
        assert_eq!(parsed["Records"][0], expected);
    }

    #[test]
    fn a_deletion_event_has_neither_size_nor_etag() {
        let gone = Event {
            kind: EventKind::Delete,
            version: None,
            created: None,
            ..event()
        };
        let parsed = parsed(&gone);
        let object = parsed["Records"][0]["s3"]["object"].as_object().unwrap();
        assert_eq!(object.keys().collect::<Vec<_>>(), ["key", "sequencer"]);
        assert_eq!(parsed["Records"][0]["eventName"], "ObjectRemoved:Delete");
    }

    proptest! {
        #[test]
        fn an_encoded_key_decodes_to_the_same_key(text in "\\PC{0,100}") {
            let encoded = key(&text);
            prop_assert!(encoded.bytes().all(|byte| byte.is_ascii_graphic()));
            let spaces = encoded.replace('+', " ");
            let decoded = percent_encoding::percent_decode_str(&spaces).decode_utf8().unwrap();
            prop_assert_eq!(decoded, text);
        }

        #[test]
        fn sequencers_order_events(one in any::<u64>(), other in any::<u64>()) {
            let text = |number| sequencer(EventId { shard: 0, number });
            prop_assert_eq!(text(one).cmp(&text(other)), one.cmp(&other));
        }
    }
}
