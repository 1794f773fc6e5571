//! Tests that translate Garage 2.2 and MinIO 2025-01 exports and check what the imported keys may
//! do.

use super::*;
use proptest::prelude::*;
use s3_wire::policy::{AccessRequest, Context, Verdict};
use std::io::Write;

/// 2027-01-15.
const NOW_S: u64 = 1_800_000_000;

struct Values<'a>(&'a [(&'a str, &'a str)]);

impl Context for Values<'_> {
    fn values(&self, key: &str) -> Vec<String> {
        let found = self.0.iter().filter(|(name, _)| *name == key);
        found.map(|(_, value)| (*value).to_owned()).collect()
    }
}

/// Whether the key's policy allows `ACTION BUCKET[/KEY]`.
fn allows(plan: &Plan, access_key: &str, request: &str, values: &[(&str, &str)]) -> bool {
    let key = plan
        .keys
        .iter()
        .find(|key| key.access_key == access_key)
        .unwrap();
    let Some(policy) = &key.policy else {
        return false;
    };
    let (action, path) = request.split_once(' ').unwrap();
    let (bucket, object) = path.split_once('/').unzip();
    let request = AccessRequest {
        principal: None,
        action: &format!("s3:{action}"),
        resource: (bucket.unwrap_or(path), object),
        context: &Values(values),
    };
    Policy::parse(policy.as_bytes(), PolicyOwner::Key)
        .unwrap()
        .evaluate(&request)
        == Verdict::Allow
}

fn has_note(plan: &Plan, part: &str) -> bool {
    plan.notes.iter().any(|note| note.contains(part))
}

fn statement(effect: &str, action: &str, resource: &str) -> Value {
    json!({"Effect": effect, "Action": [action], "Resource": [format!("{ARN}{resource}")]})
}

fn with(mut object: Value, name: &str, value: Value) -> Value {
    object[name] = value;
    object
}

/// An export with the user `ann`, her one policy, and her service account `app`. `account` adds
/// fields to `app`.
fn minio_export(statements: &[Value], account: Value) -> Vec<u8> {
    let mut app = json!({"parent": "ann", "secretKey": "12345678", "status": "on"});
    app.as_object_mut()
        .unwrap()
        .extend(account.as_object().cloned().unwrap());
    let mut archive = rawzip::ZipArchiveWriter::new(Vec::new());
    for (name, content) in [
        ("policies", json!({"own": {"Statement": statements}})),
        (
            "users",
            json!({"ann": {"secretKey": "12345678", "status": "enabled"}}),
        ),
        ("groups", json!({})),
        ("svcaccts", json!({"app": app})),
        ("user_mappings", json!({"ann": {"policy": "own"}})),
        ("group_mappings", json!({})),
    ] {
        let path = format!("iam-assets/{name}.json");
        let file = archive
            .new_file(path.as_str())
            .compression_method(rawzip::CompressionMethod::DEFLATE);
        let (mut entry, config) = file.start().unwrap();
        let encoder = flate2::write::DeflateEncoder::new(&mut entry, Default::default());
        let mut writer = config.wrap(encoder);
        writer.write_all(content.to_string().as_bytes()).unwrap();
        let (encoder, descriptor) = writer.finish().unwrap();
        encoder.finish().unwrap();
        entry.finish(descriptor).unwrap();
    }
    archive.finish().unwrap()
}

fn minio(statements: &[Value], account: Value) -> Plan {
    Plan::parse(&minio_export(statements, account), None, NOW_S).unwrap()
}

#[test]
fn minio_resources_keep_their_meaning() {
    for (resource, request, expected) in [
        ("photos/*", "ListBucket photos", true),
        ("photos/*", "ListAllMyBuckets ", false),
        ("photos", "GetObject photos/a", false),
        ("photos/a/*", "DeleteBucket photos", false),
        ("*", "ListAllMyBuckets ", true),
        ("team-*", "PutObject team-a/b", true),
        ("*-logs/*", "ListBucket web-logs", true),
        ("*-logs/*", "GetObject photos/web-logs", false),
        ("homes/${aws:username}/*", "GetObject homes/ann/a", true),
        ("homes/${aws:username}/*", "GetObject homes/app/a", false),
        ("homes/${jwt:name}/*", "GetObject homes/ann/a", false),
        ("No_Bucket/*", "GetObject photos/a", false),
    ] {
        let plan = minio(&[statement("Allow", "s3:*", resource)], json!({}));
        for key in ["ann", "app"] {
            assert_eq!(
                allows(&plan, key, request, &[]),
                expected,
                "{resource} {request}"
            );
        }
    }
}

#[test]
fn minio_denials_still_apply() {
    let deny = |action, resource| statement("Deny", action, resource);
    let unknown = json!({"StringEquals": {"jwt:groups": ["guests"]}});
    let all_but =
        json!({"Effect": "Deny", "Action": "s3:*", "NotResource": format!("{ARN}open/*")});
    for (denial, request) in [
        (
            deny("s3:GetObject", "photos/*"),
            "GetObjectVersion photos/a",
        ),
        (
            deny("s3:DeleteObject", "photos/*"),
            "DeleteObjectVersion photos/a",
        ),
        (
            deny("s3:ListBucket", "photos/*"),
            "ListBucketVersions photos",
        ),
        (deny("s3:PutBucketPolicy", "photos"), "PutBucketAcl photos"),
        (deny("s3:ListAllMyBuckets", "*"), "ListAllMyBuckets "),
        (
            deny("s3:*", "homes/${ldap:user}/*"),
            "GetObject homes/ann/a",
        ),
        (
            with(deny("s3:*", "*"), "Condition", unknown),
            "GetObject photos/a",
        ),
        (all_but, "GetObject photos/a"),
    ] {
        let all = statement("Allow", "s3:*", "*");
        assert!(allows(
            &minio(std::slice::from_ref(&all), json!({})),
            "app",
            request,
            &[]
        ));
        assert!(
            !allows(&minio(&[all, denial], json!({})), "app", request, &[]),
            "{request}"
        );
    }
}

#[test]
fn minio_allow_keeps_its_conditions_or_is_dropped() {
    let allow_if = |condition| with(statement("Allow", "s3:*", "*"), "Condition", condition);
    let plan = minio(
        &[allow_if(
            json!({"IpAddress": {"aws:SourceIp": ["10.0.0.0/8"]}}),
        )],
        json!({}),
    );
    let from = |address| {
        allows(
            &plan,
            "ann",
            "GetObject photos/a",
            &[("aws:sourceip", address)],
        )
    };
    assert!(from("10.1.1.1") && !from("11.1.1.1") && plan.notes.is_empty());
    let plan = minio(
        &[allow_if(json!({"StringNotEquals": {"aws:groups": ["a"]}}))],
        json!({}),
    );
    assert!(!allows(&plan, "ann", "GetObject photos/a", &[]) && has_note(&plan, "aws:groups"));
}

#[test]
fn service_account_status_and_expiry_are_enforced() {
    let all = [statement("Allow", "s3:*", "*")];
    for (account, why) in [
        (json!({"status": "off"}), "disabled"),
        (json!({"expiration": "2027-01-01T00:00:00Z"}), "expired"),
        (json!({"expiration": "soon"}), "not a valid date"),
        (json!({"parent": "admin"}), "--minio-root admin"),
        (json!({"claims": {"ldapUser": "uid=ann"}}), "LDAP"),
    ] {
        let plan = minio(&all, account);
        assert!(plan.keys.len() == 1 && has_note(&plan, why), "{why}");
    }
    let plan = minio(&all, json!({"expiration": "2028-01-01T02:00:00+02:00"}));
    let at = |time| {
        allows(
            &plan,
            "app",
            "GetObject photos/a",
            &[("aws:currenttime", time)],
        )
    };
    assert!(at("2027-12-31T23:59:59Z") && !at("2028-01-01T00:00:00Z"));
    let lost = minio(&all, json!({"claims": {"sa-policy": "embedded-policy"}}));
    assert!(!allows(&lost, "app", "GetObject photos/a", &[]));
}

fn garage_key(id: &str, bucket: &str, alias: &str) -> Value {
    let rights = json!({"read": true, "write": false, "owner": false});
    json!({
        "accessKeyId": id, "secretAccessKey": "12345678", "name": "@same", "permissions": {"createBucket": true},
        "buckets": [{"id": bucket, "localAliases": [alias], "permissions": rights}],
    })
}

fn garage_bucket(id: &str, aliases: &[&str]) -> Value {
    json!({
        "id": id, "globalAliases": aliases, "websiteAccess": true,
        "websiteConfig": {"indexDocument": "index.html"}, "quotas": {},
    })
}

fn garage(responses: &[Value]) -> Result<Plan, String> {
    let text: String = responses.iter().map(Value::to_string).collect();
    Plan::parse(format!("\u{feff}{text}\r\n").as_bytes(), None, NOW_S)
}

#[test]
fn local_alias_becomes_global_only_if_unique() {
    let plan = garage(&[
        json!([
            garage_key("GK1", "aa", "data"),
            garage_key("GK2", "bb", "data")
        ]),
        garage_key("GK3", "cc", "mine"),
        garage_bucket("aa", &[]),
        garage_bucket("bb", &["blog", "www.example.org"]),
        garage_bucket("cc", &[]),
    ])
    .unwrap();
    let buckets = plan
        .buckets
        .iter()
        .map(|one| (one.names.join(" "), one.website.is_some()));
    let expected = [
        ("blog www.example.org", true),
        ("data-aa", false),
        ("mine", false),
    ];
    assert_eq!(
        Vec::from_iter(buckets),
        expected.map(|(names, is_site)| (names.to_owned(), is_site))
    );
    assert!(has_note(&plan, "alias data of bucket blog"));
    let names = Vec::from_iter(plan.keys.iter().map(|key| key.name.as_str()));
    assert_eq!(names, ["same", "same-GK2", "same-GK3"]);
}

#[test]
fn expiring_garage_key_gets_a_policy_and_no_rights() {
    let key = with(
        garage_key("GK1", "aa", "data"),
        "expiration",
        json!("2028-01-01T00:00:00.5Z"),
    );
    let plan = garage(&[key, garage_bucket("aa", &[])]).unwrap();
    let at = |request, time| allows(&plan, "GK1", request, &[("aws:currenttime", time)]);
    assert!(at("GetObject data/a", "2027-06-01") && !at("PutObject data/a", "2027-06-01"));
    assert!(!at("GetObject data/a", "2028-06-01"));
    assert!(plan.buckets[0].rights.is_empty() && !plan.keys[0].create_buckets);
}

#[test]
fn incomplete_garage_export_is_refused() {
    let key = garage_key("GK1", "aa", "data");
    for (responses, why) in [
        (vec![], "no key and no bucket"),
        (vec![key.clone()], "bucket aa is missing"),
        (
            vec![with(key, "secretAccessKey", Value::Null)],
            "showSecretKey",
        ),
        (
            vec![json!([{"id": "GK1", "name": "of ListKeys"}])],
            "entry 1 is not",
        ),
    ] {
        assert!(garage(&responses).err().unwrap().contains(why), "{why}");
    }
}

fn any_statement() -> impl Strategy<Value = Value> {
    let parts = (
        "Allow|Allow|Deny",
        "s3:(\\*|Get\\*|GetObject|ListBucket)",
        "(aaa|\\*|a\\*|a\\?a)(/[ab*?]{1,2})?",
    );
    parts.prop_map(|(effect, action, resource)| statement(&effect, &action, &resource))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn service_account_needs_both_policies(
        inherited in prop::collection::vec(any_statement(), 1..3),
        own in prop::collection::vec(any_statement(), 1..3),
    ) {
        let both = minio(&inherited, json!({"sessionPolicy": {"Statement": own}}));
        let own = minio(&own, json!({}));
        for request in ["ListBucket aaa", "ListBucket aba", "GetObject aaa/a", "GetObject aba/ab", "PutObject bbb/bab"] {
            let expected = allows(&both, "ann", request, &[]) && allows(&own, "ann", request, &[]);
            let found = allows(&both, "app", request, &[]);
            prop_assert!(found == expected || (!found && has_note(&both, "overlap")), "{request}");
        }
    }

    #[test]
    fn damaged_export_does_not_panic(at: prop::sample::Index, byte: u8) {
        let json = json!([garage_key("GK1", "aa", "data"), garage_bucket("aa", &["blog"])]);
        for mut export in [minio_export(&[], json!({})), json.to_string().into_bytes()] {
            *at.get_mut(&mut export) = byte;
            let _ = Plan::parse(&export, None, NOW_S);
        }
    }
}
