//! Event notifications: setting, reading and refusing a configuration, and the event kind of each
//! way to write an object.
#![allow(clippy::unwrap_used, reason = "a test that fails may panic")]

mod harness;

use harness::Harness;
use harness::client::{Client, Response};
use protocol::metadata::{EventKind, Rights};

const PATH: &str = "/bucket?notification";
const SKIP: &str = "x-amz-skip-destination-validation";

/// A harness with `/bucket`.
fn start() -> (Harness, Client) {
    let harness = Harness::start();
    let mut client = harness.client();
    client.put("/bucket", b"").expect(200);
    (harness, client)
}

/// A configuration that notifies `webhook` of new objects below `a/`.
fn configuration(webhook: &str) -> String {
    format!(
        "<NotificationConfiguration><QueueConfiguration><Id>mine</Id><Queue>arn:trousseau:sqs::{webhook}:webhook</Queue>\
         <Event>s3:ObjectCreated:*</Event><Filter><S3Key><FilterRule><Name>Prefix</Name><Value>a/</Value></FilterRule>\
         </S3Key></Filter></QueueConfiguration></NotificationConfiguration>"
    )
}

const NO_RULES: &str = "<NotificationConfiguration/>";

fn put(client: &mut Client, document: &str) -> Response {
    client.call("PUT", PATH, &[], document.as_bytes())
}

fn get(client: &mut Client) -> String {
    let document = client.get(PATH).expect(200).text();
    let start = document.find("<NotificationConfiguration").unwrap();
    let (root, rest) = document[start..].split_once('>').unwrap();
    assert!(root.contains("xmlns="));
    format!("<NotificationConfiguration>{rest}")
}

#[test]
fn notification_configuration_round_trips() {
    let (_harness, mut client) = start();
    let no_rules = "<NotificationConfiguration></NotificationConfiguration>";
    assert_eq!(get(&mut client), no_rules);
    // The last webhook is registered on another node.
    for webhook in ["hook", "other.hook", "far"] {
        put(&mut client, &configuration(webhook)).expect(200);
        assert_eq!(get(&mut client), configuration(webhook));
    }
    put(&mut client, NO_RULES).expect(200);
    assert_eq!(get(&mut client), no_rules);
    put(&mut client, &configuration("hook")).expect(200);
    client.call("DELETE", "/bucket", &[], b"").expect(204);
    client.get(PATH).refused(404, "NoSuchBucket");
    client.put("/bucket", b"").expect(200);
    assert_eq!(get(&mut client), no_rules);
}

#[test]
fn unregistered_webhook_needs_skip_validation() {
    let (_harness, mut client) = start();
    let unknown = configuration("unknown");
    let refused = put(&mut client, &unknown);
    assert_eq!(refused.status, 400);
    assert_eq!(refused.element("Code").unwrap(), "InvalidArgument");
    assert_eq!(
        refused.element("Message").unwrap(),
        "Unable to validate the following destination configurations"
    );
    assert_eq!(
        refused.element("ArgumentName").unwrap(),
        "arn:trousseau:sqs::unknown:webhook"
    );
    let skipping =
        |client: &mut Client, value| client.call("PUT", PATH, &[(SKIP, value)], unknown.as_bytes());
    skipping(&mut client, "false").refused(400, "InvalidArgument");
    skipping(&mut client, "true").expect(200);
    assert_eq!(get(&mut client), unknown);
    // An invalid destination is refused even if validation is skipped.
    let elsewhere = unknown.replace("trousseau", "aws");
    client
        .call("PUT", PATH, &[(SKIP, "true")], elsewhere.as_bytes())
        .refused(400, "InvalidArgument");
}

#[test]
fn refused_configuration_keeps_the_previous_one() {
    let (harness, mut client) = start();
    put(&mut client, &configuration("hook")).expect(200);
    put(&mut client, "").refused(400, "MissingRequestBodyError");
    put(&mut client, "<NotificationConfiguration>").refused(400, "MalformedXML");
    let other = configuration("hook").replace("ObjectCreated:*", "Replication:*");
    put(&mut client, &other).refused(400, "InvalidArgument");
    let bridge =
        "<NotificationConfiguration><EventBridgeConfiguration/></NotificationConfiguration>";
    put(&mut client, bridge).refused(501, "NotImplemented");
    harness.metadata.lock().unwrap().refuse_webhooks = true;
    put(&mut client, &configuration("other.hook")).refused(400, "InvalidArgument");
    assert_eq!(get(&mut client), configuration("hook"));
}

#[test]
fn only_owners_change_notifications() {
    let (harness, mut root) = start();
    put(&mut root, &configuration("hook")).expect(200);
    let allow = |owner| {
        let mut metadata = harness.metadata.lock().unwrap();
        let rights = Rights {
            read: true,
            write: true,
            owner,
        };
        metadata.add_key("AKGUEST", "guest", false);
        metadata.allow("AKGUEST", "bucket", rights);
    };
    allow(false);
    let mut guest = Client::new(harness.address, "AKGUEST", "guest");
    assert_eq!(get(&mut guest), configuration("hook"));
    put(&mut guest, NO_RULES).refused(403, "AccessDenied");
    allow(true);
    put(&mut guest, NO_RULES).expect(200);
}

#[test]
fn each_kind_of_write_has_its_event_kind() {
    let (harness, mut client) = start();
    client.put("/bucket/k", b"data").expect(200);
    for target in ["/bucket/copy", "/bucket/copy"] {
        let source = [("x-amz-copy-source", "/bucket/k")];
        client.call("PUT", target, &source, b"").expect(200);
    }
    let events = harness.metadata.lock().unwrap().events.clone();
    let expected = [
        (EventKind::Put, "k"),
        (EventKind::Copy, "copy"),
        (EventKind::Copy, "copy"),
    ];
    assert_eq!(events, expected.map(|(kind, key)| (kind, key.to_owned())));
}
