//! A parameter has the same meaning in a header and in a presigned URL, for each operation.
#![allow(clippy::unwrap_used, reason = "a test that fails may panic")]

use super::{
    complete_multipart_upload, copy_object, create_multipart_upload, delete_object, delete_objects,
    get_object, get_object_attributes, list_parts, put_object, rename_object, upload_part,
    upload_part_copy,
};
use crate::parameters::Parameters;
use http::{HeaderMap, HeaderValue};
use s3_wire::headers::with_parameters;
use s3_wire::query::{Query, encode_into};

type Pairs = [(&'static str, &'static str)];

const CUSTOMER_KEY: [(&str, &str); 3] = [
    ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
    (
        "x-amz-server-side-encryption-customer-key",
        "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=",
    ),
    (
        "x-amz-server-side-encryption-customer-key-md5",
        "cLyPS3KoaSFGi/joRB3OUQ==",
    ),
];
const OBJECT: [(&str, &str); 7] = [
    ("x-amz-meta-who", "a b&c"),
    ("x-amz-tagging", "a=b&c=%20d"),
    ("x-amz-object-lock-mode", "GOVERNANCE"),
    (
        "x-amz-object-lock-retain-until-date",
        "2030-01-01T00:00:00Z",
    ),
    ("x-amz-object-lock-legal-hold", "ON"),
    ("x-amz-website-redirect-location", "/there"),
    ("x-amz-server-side-encryption", "AES256"),
];
const SOURCE: [(&str, &str); 5] = [
    ("x-amz-copy-source", "/b/k%20ey?versionId=null"),
    ("x-amz-copy-source-if-match", "\"e\""),
    ("x-amz-copy-source-if-none-match", "\"f\""),
    (
        "x-amz-copy-source-if-modified-since",
        "Sun, 06 Nov 1994 08:49:37 GMT",
    ),
    (
        "x-amz-copy-source-if-unmodified-since",
        "Sun, 06 Nov 1994 08:49:37 GMT",
    ),
];
const CHECKSUM: [(&str, &str); 1] = [("x-amz-checksum-crc32", "y/Q5Jg==")];

/// Parses `pairs` as headers and as parameters of a URL whose base query is `plain`. Each pair must
/// affect the result.
fn check(plain: &str, groups: &[&Pairs], parse: impl Fn(Parameters<'_>) -> String) {
    let pairs: Vec<_> = groups.iter().copied().flatten().copied().collect();
    let headers_of = |pairs: &Pairs| -> HeaderMap {
        let pairs = pairs.iter().copied();
        pairs
            .map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)))
            .collect()
    };
    let query = Query::parse(plain).unwrap();
    let by_header = parse(Parameters {
        headers: &headers_of(&pairs),
        query: &query,
    });
    assert!(by_header.starts_with("Ok("), "{by_header}");

    let mut url = plain.to_owned();
    for (name, value) in &pairs {
        url.push_str(&format!("&{name}="));
        encode_into(&mut url, value, false);
    }
    let signed = Query::parse(&url).unwrap();
    let merged = with_parameters(&HeaderMap::new(), &signed).unwrap();
    let by_url = parse(Parameters {
        headers: &merged.unwrap(),
        query: &signed,
    });
    assert_eq!(by_header, by_url);

    for (left_out, _) in &pairs {
        let rest = pairs.iter().filter(|(name, _)| name != left_out);
        let rest: Vec<_> = rest.copied().collect();
        let without = parse(Parameters {
            headers: &headers_of(&rest),
            query: &query,
        });
        assert_ne!(by_header, without, "{left_out} is ignored");
    }
}

#[test]
fn header_and_presigned_parameter_mean_the_same() {
    check("", &[&OBJECT, &CHECKSUM], |parameters| {
        format!("{:?}", put_object::Input::parse(parameters, 0))
    });
    check("", &[&CUSTOMER_KEY], |parameters| {
        format!("{:?}", put_object::Input::parse(parameters, 0))
    });
    let directives = [
        ("x-amz-metadata-directive", "REPLACE"),
        ("x-amz-tagging-directive", "REPLACE"),
        ("x-amz-checksum-algorithm", "SHA256"),
    ];
    check("", &[&SOURCE, &directives, &OBJECT], |parameters| {
        format!("{:?}", copy_object::Input::parse(parameters, 0))
    });
    let for_upload = [
        ("x-amz-checksum-algorithm", "CRC32"),
        ("x-amz-checksum-type", "FULL_OBJECT"),
    ];
    check("uploads", &[&OBJECT, &for_upload], |parameters| {
        format!("{:?}", create_multipart_upload::Input::parse(parameters, 0))
    });
    let part = "uploadId=u&partNumber=7";
    check(part, &[&CHECKSUM, &CUSTOMER_KEY], |parameters| {
        format!("{:?}", upload_part::Input::parse(parameters))
    });
    let range = [("x-amz-copy-source-range", "bytes=0-9")];
    check(part, &[&SOURCE, &range, &CUSTOMER_KEY], |parameters| {
        format!("{:?}", upload_part_copy::Input::parse(parameters))
    });
    let whole = [
        ("x-amz-mp-object-size", "9"),
        ("x-amz-checksum-type", "FULL_OBJECT"),
    ];
    check(
        "uploadId=u",
        &[&CHECKSUM, &whole, &CUSTOMER_KEY],
        |parameters| format!("{:?}", complete_multipart_upload::Input::parse(parameters)),
    );
    check("uploadId=u", &[&CUSTOMER_KEY], |parameters| {
        format!("{:?}", list_parts::Input::parse(parameters))
    });
    let mode = [("x-amz-checksum-mode", "ENABLED")];
    check("versionId=null", &[&mode, &CUSTOMER_KEY], |parameters| {
        format!("{:?}", get_object::Input::parse(parameters))
    });
    let attributes = [
        ("x-amz-object-attributes", "ETag,ObjectParts"),
        ("x-amz-max-parts", "5"),
        ("x-amz-part-number-marker", "3"),
    ];
    check("attributes", &[&attributes, &CUSTOMER_KEY], |parameters| {
        format!("{:?}", get_object_attributes::Input::parse(parameters))
    });
    let bypass = [("x-amz-bypass-governance-retention", "true")];
    check("versionId=null", &[&bypass], |parameters| {
        format!("{:?}", delete_object::Input::parse(parameters))
    });
    check("delete", &[&bypass, &CHECKSUM], |parameters| {
        format!("{:?}", delete_objects::Input::parse(parameters))
    });
    let rename = [
        ("x-amz-rename-source", "old%20key"),
        ("x-amz-rename-source-if-match", "\"e\""),
        ("x-amz-client-token", "t"),
    ];
    check("renameObject", &[&rename], |parameters| {
        format!("{:?}", rename_object::Input::parse(parameters, "b"))
    });
}
