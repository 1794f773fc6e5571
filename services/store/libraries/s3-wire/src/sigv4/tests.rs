//! Tests of signing: the examples in AWS's documentation, a comparison with AWS's own signer, and
//! malformed input.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test that fails may panic"
)]

use super::client::{Credentials, presign, sign_request, sign_with_key};
use super::*;
use crate::query::encode;
use proptest::prelude::*;

const KEYS: Credentials<'_> = Credentials {
    access_key: "AKIAIOSFODNN7EXAMPLE",
    secret_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY",
    region: "us-east-1",
};
/// 20130524T000000Z
const NOW_S: u64 = 1_369_353_600;
const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

type Pairs = Vec<(String, String)>;

fn pairs(list: &[(&str, &str)]) -> Pairs {
    list.iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect()
}

fn view<'a>(method: &'a str, target: &'a str, headers: &'a Pairs) -> RequestView<'a> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    RequestView {
        method,
        path,
        query,
        headers,
    }
}

fn key() -> SigningKey {
    SigningKey::derive(KEYS.secret_key, "20130524", KEYS.region)
}

/// Parses and verifies with the examples' key.
fn check_at(view: &RequestView<'_>, now_s: u64) -> Result<Verified, S3Error> {
    let authorization = parse_authorization(view)?;
    let signed = authorization.signed().ok_or(ErrorCode::AccessDenied)?;
    verify(signed, view, &key(), KEYS.region, now_s)
}

fn hash(text: &str) -> PayloadHash {
    let mut hash = [0; 32];
    hex::decode_to_slice(text, &mut hash).unwrap();
    PayloadHash::Signed(hash)
}

/// Signs, compares with the documented signature, adds the headers and verifies.
fn check_example(
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    payload: PayloadHash,
    signature: &str,
) -> Verified {
    let mut headers = pairs(headers);
    let signed = sign_request(&KEYS, &view(method, target, &headers), payload, NOW_S).unwrap();
    for (name, value) in signed.headers {
        headers.push((name.to_owned(), value));
    }
    let authorization = headers
        .iter()
        .find(|(name, _)| name == "authorization")
        .unwrap();
    assert!(
        authorization.1.ends_with(signature),
        "{} should end in {signature}",
        authorization.1
    );
    check_at(&view(method, target, &headers), NOW_S).unwrap()
}

#[test]
fn aws_examples_with_header_auth() {
    let host = ("host", "examplebucket.s3.amazonaws.com");
    check_example(
        "GET",
        "/test.txt",
        &[host, ("range", "bytes=0-9")],
        hash(EMPTY),
        "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41",
    );
    check_example(
        "PUT",
        "/test$file.text",
        &[
            host,
            ("date", "Fri, 24 May 2013 00:00:00 GMT"),
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
        ],
        hash("44ce7dd67c959e0d3524ffac1771dfbba87d2b6b4b4e99e42034a8b803f8b072"),
        "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd",
    );
    check_example(
        "GET",
        "/?lifecycle",
        &[host],
        hash(EMPTY),
        "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543",
    );
    check_example(
        "GET",
        "/?prefix=J&max-keys=2",
        &[host],
        hash(EMPTY),
        "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7",
    );
}

#[test]
fn aws_example_with_presigned_url() {
    let headers = pairs(&[("host", "examplebucket.s3.amazonaws.com")]);
    let query = presign(&KEYS, &view("GET", "/test.txt", &headers), 86_400, NOW_S).unwrap();
    let expected = "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request\
                    &X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host&X-Amz-Signature=\
                    aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";
    assert!(query.starts_with(expected), "{query}");
    let target = format!("/test.txt?{query}");
    let view = view("GET", &target, &headers);
    assert!(check_at(&view, NOW_S + 86_400).is_ok());
    assert_eq!(
        check_at(&view, NOW_S + 86_401).unwrap_err().message,
        "Request has expired"
    );
    assert_eq!(
        check_at(&view, NOW_S - 901).unwrap_err().message,
        "Request is not yet valid"
    );
}

#[test]
fn aws_example_with_signed_chunks() {
    let verified = check_example(
        "PUT",
        "/examplebucket/chunkObject.txt",
        &[
            ("host", "s3.amazonaws.com"),
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
            ("content-encoding", "aws-chunked"),
            ("x-amz-decoded-content-length", "66560"),
            ("content-length", "66824"),
        ],
        PayloadHash::Streaming {
            signed: true,
            trailer: false,
        },
        "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9",
    );
    let mut chunks = verified.chunks.unwrap();
    for (bytes, signature) in [
        (
            65_536,
            "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648",
        ),
        (
            1024,
            "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497",
        ),
        (
            0,
            "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9",
        ),
    ] {
        let sha256 = Sha256::digest(vec![b'a'; bytes]).into();
        assert_eq!(hex::encode(chunks.sign_chunk(&sha256)), signature);
    }
}

#[test]
fn aws_example_with_signed_trailer() {
    let verified = check_example(
        "PUT",
        "/examplebucket/chunkObject.txt",
        &[
            ("host", "s3.amazonaws.com"),
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
            ("content-encoding", "aws-chunked"),
            ("x-amz-decoded-content-length", "66560"),
            ("x-amz-trailer", "x-amz-checksum-crc32c"),
        ],
        PayloadHash::Streaming {
            signed: true,
            trailer: true,
        },
        "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e",
    );
    let mut chunks = verified.chunks.unwrap();
    for (bytes, signature) in [
        (
            65_536,
            "b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2",
        ),
        (
            1024,
            "1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7",
        ),
        (
            0,
            "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992",
        ),
    ] {
        let sha256 = Sha256::digest(vec![b'a'; bytes]).into();
        assert_eq!(hex::encode(chunks.sign_chunk(&sha256)), signature);
    }
    let trailer = Sha256::digest(b"x-amz-checksum-crc32c:sOO8/Q==\n").into();
    assert_eq!(
        hex::encode(chunks.sign_trailers(&trailer)),
        "d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435"
    );
}

/// A signed GET; the tests below modify its parts.
fn good_get() -> Pairs {
    let mut headers = pairs(&[("host", "b.example"), ("range", "bytes=0-9")]);
    let signed = sign_request(&KEYS, &view("GET", "/k?a=1", &headers), hash(EMPTY), NOW_S).unwrap();
    for (name, value) in signed.headers {
        headers.push((name.to_owned(), value));
    }
    headers
}

fn with(mut headers: Pairs, name: &str, value: &str) -> Pairs {
    headers.retain(|(known, _)| known != name);
    headers.push((name.to_owned(), value.to_owned()));
    headers
}

fn without(mut headers: Pairs, name: &str) -> Pairs {
    headers.retain(|(known, _)| known != name);
    headers
}

fn edited(headers: Pairs, name: &str, from: &str, to: &str) -> Pairs {
    let value = headers
        .iter()
        .find(|(known, _)| known == name)
        .unwrap()
        .1
        .replace(from, to);
    with(headers, name, &value)
}

#[test]
fn a_changed_request_does_not_verify() {
    let good = good_get();
    assert!(check_at(&view("GET", "/k?a=1", &good), NOW_S).is_ok());
    let check = |method: &str, target: &str, headers: &Pairs| {
        let error = check_at(&view(method, target, headers), NOW_S).unwrap_err();
        assert_eq!(
            error.code,
            ErrorCode::SignatureDoesNotMatch,
            "{method} {target}"
        );
        assert!(
            error
                .extra
                .iter()
                .any(|(name, _)| *name == "CanonicalRequest")
        );
        assert!(error.extra.iter().any(|(name, _)| *name == "StringToSign"));
    };
    check("PUT", "/k?a=1", &good);
    check("GET", "/K?a=1", &good);
    check("GET", "/k?a=2", &good);
    check("GET", "/k?a=1&b", &good);
    check("GET", "/k", &good);
    check("GET", "/k?a=1", &with(good.clone(), "range", "bytes=0-8"));
    check("GET", "/k?a=1", &without(good.clone(), "range"));
    check(
        "GET",
        "/k?a=1",
        &with(good.clone(), "x-amz-content-sha256", "UNSIGNED-PAYLOAD"),
    );
    check(
        "GET",
        "/k?a=1",
        &with(good.clone(), "x-amz-date", "20130524T000001Z"),
    );
    let mut twice = good.clone();
    twice.push(("range".to_owned(), "bytes=0-9".to_owned()));
    check("GET", "/k?a=1", &twice);
}

#[test]
fn relevant_headers_must_be_signed() {
    let added = with(good_get(), "x-amz-acl", "public-read");
    let error = check_at(&view("GET", "/k?a=1", &added), NOW_S).unwrap_err();
    assert_eq!(error.code, ErrorCode::AccessDenied);
    assert_eq!(error.extra, [("HeadersNotSigned", "x-amz-acl".to_owned())]);
    // Proxies may add headers that S3 ignores.
    let proxied = with(good_get(), "x-forwarded-for", "1.2.3.4");
    assert!(check_at(&view("GET", "/k?a=1", &proxied), NOW_S).is_ok());
    let hostless = edited(good_get(), "authorization", "host;", "");
    let error = check_at(&view("GET", "/k?a=1", &hostless), NOW_S).unwrap_err();
    assert_eq!(error.extra, [("HeadersNotSigned", "host".to_owned())]);
}

#[test]
fn clocks_may_differ_by_fifteen_minutes() {
    let headers = good_get();
    let view = view("GET", "/k?a=1", &headers);
    for now_s in [NOW_S - 900, NOW_S, NOW_S + 900] {
        assert!(check_at(&view, now_s).is_ok());
    }
    for now_s in [0, NOW_S - 901, NOW_S + 901, u64::MAX] {
        let error = check_at(&view, now_s).unwrap_err();
        assert_eq!(error.code, ErrorCode::RequestTimeTooSkewed);
        assert!(
            error
                .extra
                .contains(&("MaxAllowedSkewMilliseconds", "900000".to_owned()))
        );
    }
}

#[test]
fn a_wrong_region_error_names_the_right_one() {
    let headers = good_get();
    let view = view("GET", "/k?a=1", &headers);
    let authorization = parse_authorization(&view).unwrap();
    let error = verify(
        authorization.signed().unwrap(),
        &view,
        &key(),
        "eu-1",
        NOW_S,
    )
    .unwrap_err();
    assert_eq!(error.code, ErrorCode::AuthorizationHeaderMalformed);
    assert!(error.extra.contains(&("Region", "eu-1".to_owned())));
}

#[test]
fn malformed_authorizations_get_aws_error_codes() {
    use ErrorCode as C;
    let good = good_get();
    let check = |headers: Pairs, code: ErrorCode| {
        let error = parse_authorization(&view("GET", "/k", &headers)).unwrap_err();
        assert_eq!(error.code, code, "{error:?} for {headers:?}");
    };
    let authorization = |value: &str| with(good_get(), "authorization", value);
    check(
        authorization("AWS AKIAIOSFODNN7EXAMPLE"),
        C::InvalidArgument,
    );
    check(
        authorization("AWS4-ECDSA-P256-SHA256 Credential=a"),
        C::NotImplemented,
    );
    check(authorization("Basic YTpi"), C::InvalidArgument);
    let empty = authorization("");
    assert_eq!(
        parse_authorization(&view("GET", "/k", &empty))
            .unwrap()
            .access_key(),
        None
    );
    check(
        authorization("AWS4-HMAC-SHA256"),
        C::AuthorizationHeaderMalformed,
    );
    check(
        authorization("AWS4-HMAC-SHA256 Credential"),
        C::AuthorizationHeaderMalformed,
    );
    for (from, to) in [
        ("/s3/", "/ec2/"),
        ("aws4_request", "aws5_request"),
        ("/20130524/", "/2013052x/"),
        ("/20130524/", "/20130525/"),
        ("AKIAIOSFODNN7EXAMPLE/", ""),
        ("AKIAIOSFODNN7EXAMPLE", &"A".repeat(129)),
        ("host;", "Host;"),
        ("host;", "host;;"),
        ("SignedHeaders=", "SignedHeaders=,SignedHeaders="),
        ("Signature=", "Sig="),
        ("host;", &"h;".repeat(200)),
    ] {
        check(
            edited(good.clone(), "authorization", from, to),
            C::AuthorizationHeaderMalformed,
        );
    }
    check(
        edited(good.clone(), "authorization", "Signature=", "Signature=0"),
        C::SignatureDoesNotMatch,
    );
    check(without(good.clone(), "x-amz-date"), C::AccessDenied);
    check(
        with(good.clone(), "x-amz-date", "yesterday"),
        C::AccessDenied,
    );
    check(
        without(good.clone(), "x-amz-content-sha256"),
        C::InvalidRequest,
    );
    check(
        with(good.clone(), "x-amz-content-sha256", "nonsense"),
        C::InvalidArgument,
    );
    check(
        with(
            good.clone(),
            "x-amz-content-sha256",
            "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD",
        ),
        C::NotImplemented,
    );
    check(
        with(good.clone(), "x-amz-security-token", "t"),
        C::InvalidToken,
    );
    let mut twice = good.clone();
    twice.push((
        "x-amz-content-sha256".to_owned(),
        "UNSIGNED-PAYLOAD".to_owned(),
    ));
    check(twice, C::InvalidRequest);
}

#[test]
fn malformed_presigned_urls_get_aws_error_codes() {
    use ErrorCode as C;
    let headers = pairs(&[("host", "h")]);
    let query = presign(&KEYS, &view("GET", "/k", &headers), 100, NOW_S).unwrap();
    let check = |from: &str, to: &str, code: ErrorCode| {
        assert!(query.contains(from), "{from}");
        let target = format!("/k?{}", query.replace(from, to));
        let error = parse_authorization(&view("GET", &target, &headers)).unwrap_err();
        assert_eq!(error.code, code, "{to}: {error:?}");
    };
    check(
        "X-Amz-Expires=100",
        "X-Amz-Expires=0",
        C::AuthorizationQueryParametersError,
    );
    check(
        "X-Amz-Expires=100",
        "X-Amz-Expires=604801",
        C::AuthorizationQueryParametersError,
    );
    check(
        "X-Amz-Expires=100",
        "X-Amz-Expires=-1",
        C::AuthorizationQueryParametersError,
    );
    check(
        "X-Amz-Expires=100",
        "X-Amz-Expires=1e3",
        C::AuthorizationQueryParametersError,
    );
    check(
        "X-Amz-Expires=100",
        "other=100",
        C::AuthorizationQueryParametersError,
    );
    check(
        "X-Amz-Date=2",
        "X-Amz-Date=3",
        C::AuthorizationQueryParametersError,
    );
    check("T000000Z", "", C::AuthorizationQueryParametersError);
    check(
        "AWS4-HMAC-SHA256",
        "AWS4-HMAC-SHA512",
        C::AuthorizationQueryParametersError,
    );
    check(
        "AWS4-HMAC-SHA256",
        "AWS4-ECDSA-P256-SHA256",
        C::NotImplemented,
    );
    check(
        "%2Fs3%2F",
        "%2Fsqs%2F",
        C::AuthorizationQueryParametersError,
    );
    check(
        "X-Amz-Signature=",
        "X-Amz-Signature=x",
        C::SignatureDoesNotMatch,
    );
    check(
        "X-Amz-Date",
        "X-Amz-Security-Token=t&X-Amz-Date",
        C::InvalidToken,
    );
    check("X-Amz-Date", "a=%&X-Amz-Date", C::InvalidURI);

    let version_2 = view("GET", "/k?AWSAccessKeyId=a&Signature=b&Expires=1", &headers);
    let parsed = parse_authorization(&version_2);
    assert!(
        parsed.is_err(),
        "a one-character signature is invalid base64"
    );
    let target = "/k?AWSAccessKeyId=a&Signature=YQ==&Expires=1";
    let parsed = parse_authorization(&view("GET", target, &headers)).unwrap();
    assert_eq!(parsed.access_key(), Some("a"));
    assert!(parsed.signed().is_none());
    let both = good_get();
    let target = format!("/k?{query}");
    assert_eq!(
        parse_authorization(&view("GET", &target, &both))
            .unwrap_err()
            .code,
        C::InvalidArgument
    );
}

#[test]
fn a_request_without_signature_is_anonymous() {
    let headers = pairs(&[("host", "h")]);
    let authorization = parse_authorization(&view("GET", "/k?prefix=a", &headers)).unwrap();
    assert_eq!(
        authorization,
        Authorization::Anonymous {
            payload: PayloadHash::Unsigned
        }
    );
    assert_eq!(authorization.access_key(), None);
    let chunked = pairs(&[("x-amz-content-sha256", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD")]);
    assert!(parse_authorization(&view("PUT", "/k", &chunked)).is_err());
}

#[test]
fn a_path_may_be_signed_as_it_is_sent() {
    // A client that does not encode `!`, which UriEncode encodes as %21, and signs the path as
    // sent.
    let mut headers = pairs(&[("host", "h"), ("x-amz-date", "20130524T000000Z")]);
    headers.push((
        "x-amz-content-sha256".to_owned(),
        "UNSIGNED-PAYLOAD".to_owned(),
    ));
    let list = "host;x-amz-content-sha256;x-amz-date";
    let path = "/b/a!%2fb%7E";
    let canonical = format!(
        "GET\n{path}\n\nhost:h\nx-amz-content-sha256:UNSIGNED-PAYLOAD\nx-amz-date:20130524T000000Z\n\n{list}\nUNSIGNED-PAYLOAD"
    );
    let scope = Scope {
        service: S3,
        date: "20130524".into(),
        region: "us-east-1".into(),
    };
    let to_sign = string_to_sign("20130524T000000Z", &scope, canonical.as_bytes());
    let signature = hex::encode(key().sign(to_sign.as_bytes()));
    headers.push((
        "authorization".to_owned(),
        format!(
            "{ALGORITHM} Credential=A/{}, SignedHeaders={list}, Signature={signature}",
            scope_text(&scope)
        ),
    ));
    assert!(check_at(&view("GET", path, &headers), NOW_S).is_ok());
    assert!(check_at(&view("GET", "/b/a!%2Fb%7E", &headers), NOW_S).is_err());
}

/// The result of AWS's signer for Rust: its `Authorization` header, or the query of its presigned
/// URL.
fn oracle(
    method: &str,
    uri: &str,
    headers: &Pairs,
    payload: PayloadHash,
    expires: Option<u64>,
) -> Vec<(String, String)> {
    use aws_sigv4::http_request::{
        PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SignatureLocation,
        SigningSettings, UriPathNormalizationMode, sign,
    };
    let mut settings = SigningSettings::default();
    settings.percent_encoding_mode = PercentEncodingMode::Single;
    settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
    settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
    if let Some(seconds) = expires {
        settings.signature_location = SignatureLocation::QueryParams;
        settings.expires_in = Some(std::time::Duration::from_secs(seconds));
        settings.payload_checksum_kind = PayloadChecksumKind::NoHeader;
    }
    let identity = aws_credential_types::Credentials::new(
        KEYS.access_key,
        KEYS.secret_key,
        None,
        None,
        "test",
    )
    .into();
    let params = aws_sigv4::sign::v4::SigningParams::builder()
        .identity(&identity)
        .region(KEYS.region)
        .name("s3")
        .time(std::time::UNIX_EPOCH + std::time::Duration::from_secs(NOW_S))
        .settings(settings)
        .build()
        .unwrap()
        .into();
    let body = match payload {
        PayloadHash::Unsigned => SignableBody::UnsignedPayload,
        other => SignableBody::Precomputed(client::payload_text(other).into_owned()),
    };
    let lines = headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    let request = SignableRequest::new(method, uri, lines, body).unwrap();
    let (instructions, _) = sign(request, &params).unwrap().into_parts();
    let (headers, params) = instructions.into_parts();
    let headers = headers
        .iter()
        .map(|header| (header.name().to_owned(), header.value().to_owned()));
    headers
        .chain(
            params
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value.into_owned())),
        )
        .collect()
}

/// A path, a query and headers as a client could send them, already encoded.
fn requests() -> impl Strategy<Value = (String, String, Pairs)> {
    let key = "\\PC{0,30}".prop_map(|key| format!("/bucket/{}", encode(&key)));
    let parameter = ("[a-zA-Z][a-zA-Z0-9-]{0,12}", "\\PC{0,12}").prop_map(|(name, value)| {
        let mut pair = format!("{name}=");
        crate::query::encode_into(&mut pair, &value, false);
        pair
    });
    let query = prop::collection::vec(parameter, 0..6).prop_map(|pairs| pairs.join("&"));
    let header = (
        "x-amz-meta-[a-z0-9-]{1,10}",
        "[!-~]{1,5}( {1,3}[!-~]{1,5}){0,3}",
    );
    let headers = prop::collection::vec(header, 0..5).prop_map(|mut list| {
        list.push(("host".to_owned(), "localhost:3900".to_owned()));
        // AWS's signer and hyper order repeated names differently; that is not tested here.
        list.sort();
        list.dedup_by(|a, b| a.0 == b.0);
        list
    });
    (key, query, headers)
}

proptest! {
    #[test]
    fn requests_signed_by_the_aws_sdk_verify((path, query, headers) in requests(), method in "GET|PUT|DELETE|POST|HEAD", body in 0_u8..4) {
        let payload = match body {
            0 => PayloadHash::Unsigned,
            1 => hash(EMPTY),
            2 => PayloadHash::Streaming { signed: true, trailer: true },
            _ => PayloadHash::Streaming { signed: false, trailer: true },
        };
        let target = if query.is_empty() { path.clone() } else { format!("{path}?{query}") };
        let uri = format!("http://localhost:3900{target}");
        let mut all = headers.clone();
        all.extend(oracle(&method, &uri, &headers, payload, None));
        let verified = check_at(&view(&method, &target, &all), NOW_S);
        prop_assert!(verified.is_ok(), "{verified:?}");
        prop_assert_eq!(verified.unwrap().payload, payload);
        // Our signer computes the same signature.
        let ours = sign_request(&KEYS, &view(&method, &target, &headers), payload, NOW_S).unwrap();
        let theirs = &all.iter().find(|(name, _)| name == "authorization").unwrap().1;
        let end = |text: &str| text.rsplit('=').next().unwrap().to_owned();
        prop_assert_eq!(end(&ours.headers[1].1), end(theirs));
    }

    #[test]
    fn urls_signed_by_the_aws_sdk_verify((path, query, _) in requests(), expires_s in 1_u64..=EXPIRES_S_MAX) {
        let headers = pairs(&[("host", "localhost:3900")]);
        let target = if query.is_empty() { path } else { format!("{path}?{query}") };
        let uri = format!("http://localhost:3900{target}");
        let mut signed = target.clone();
        for (name, value) in oracle("GET", &uri, &headers, PayloadHash::Unsigned, Some(expires_s)) {
            signed.push(if signed.contains('?') { '&' } else { '?' });
            signed.push_str(&name);
            signed.push('=');
            crate::query::encode_into(&mut signed, &value, false);
        }
        let verified = check_at(&view("GET", &signed, &headers), NOW_S);
        prop_assert!(verified.is_ok(), "{verified:?} for {signed}");
        prop_assert_eq!(check_at(&view("PUT", &signed, &headers), NOW_S).unwrap_err().code, ErrorCode::SignatureDoesNotMatch);
    }

    #[test]
    fn signatures_verify_until_anything_changes((path, query, headers) in requests(), at in any::<prop::sample::Index>(), bit in 0_u32..8) {
        let target = if query.is_empty() { path } else { format!("{path}?{query}") };
        let signed = sign_with_key(&KEYS, &key(), &view("PUT", &target, &headers), PayloadHash::Unsigned, NOW_S).unwrap();
        let mut all = headers;
        all.extend(signed.headers.map(|(name, value)| (name.to_owned(), value)));
        prop_assert!(check_at(&view("PUT", &target, &all), NOW_S).is_ok());
        // Flips one bit of one header's value.
        let index = at.index(all.len());
        let mut value = all[index].1.clone().into_bytes();
        let byte = at.index(value.len());
        value[byte] ^= 1 << bit;
        if let Ok(value) = String::from_utf8(value) {
            let same = value.trim() == all[index].1;
            all[index].1 = value;
            prop_assert!(same || check_at(&view("PUT", &target, &all), NOW_S).is_err());
        }
    }

    #[test]
    fn nothing_makes_the_parser_panic(authorization in "(AWS4-HMAC-SHA256 )?\\PC*", query in "\\PC*", sha in "\\PC*", date in "\\PC*") {
        let headers = pairs(&[("authorization", &authorization), ("x-amz-content-sha256", &sha), ("x-amz-date", &date)]);
        let view = RequestView { method: "GET", path: "/%", query: &query, headers: &headers };
        let _ = check_at(&view, NOW_S);
        let none = pairs(&[]);
        let query = format!("X-Amz-Algorithm=AWS4-HMAC-SHA256&{query}");
        let _ = check_at(&RequestView { query: &query, headers: &none, ..view }, NOW_S);
    }

    #[test]
    fn mutations_of_a_good_request_do_not_make_the_parser_panic(at in any::<prop::sample::Index>(), byte in any::<u8>(), which in 0_usize..5) {
        let mut headers = good_get();
        let mut value = headers[which].1.clone().into_bytes();
        let position = at.index(value.len());
        value[position] = byte;
        headers[which].1 = String::from_utf8_lossy(&value).into_owned();
        let _ = check_at(&view("GET", "/k?a=1", &headers), NOW_S);
    }
}
