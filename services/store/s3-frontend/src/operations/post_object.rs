//! PostObject: stores a file that a browser sends in a form. The signature of the form covers its
//! policy, and the policy restricts the fields. A form without a policy is anonymous, and only the
//! bucket's policy can allow it.
//!
//! The size of the file is not known in advance, so its last blocks are small. The other steps are
//! the same as for PutObject.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/RESTObjectPOST.html>

use super::access_control_list::{Header, acl_for_new_object};
use super::object_data::{DEFAULT_ALGORITHM, new_object, set_checksum};
use super::object_input::ObjectInput;
use crate::body::form::{FileChecks, FormHead, FormUpload};
use crate::body::frames::Frames;
use crate::parameters::Parameters;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use object_http::access::RequiredRight;
use object_http::admission::{self, Admission};
use object_http::authentication::Authentication;
use object_http::encryption::{self, ObjectWriter};
use object_http::leading_slashes;
use object_http::limits::{PUT_BYTES_MAX, UPLOAD_KIB};
use object_http::parsed_request::ParsedRequest;
use object_http::response::{self, Response};
use object_http::version_id;
use protocol::metadata::request::PutObject;
use protocol::metadata::{EventKind, NewObject, Precondition};
use s3_wire::conditions::quoted;
use s3_wire::error::S3Error;
use s3_wire::form::{Fields, FormSignature, PostPolicy};
use s3_wire::headers::{is_unset, unsupported};
use s3_wire::names::{Resource, check_key};
use s3_wire::query::{Query, encode};
use s3_wire::routing::Operation;
use s3_wire::sigv2;
use s3_wire::sigv4::PayloadHash;
use s3_wire::tags::{OBJECT_TAGS_MAX, Tag};
use s3_wire::xml::{Document, Tagging};
use std::cell::OnceCell;
use std::rc::Rc;

/// Upload headers that may be sent as form fields.
const HEADER_FIELDS: [&str; 7] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-md5",
    "content-type",
    "expires",
];
/// Fields that contain the signature.
const SIGNATURE_FIELDS: [&str; 5] = [
    "x-amz-algorithm",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-security-token",
    "x-amz-signature",
];

/// Handles a PostObject request.
pub(crate) async fn post_object(
    parsed: &Rc<ParsedRequest>,
    query: &Query<'_>,
    body: &mut Frames,
) -> Result<Response, S3Error> {
    let worker = &parsed.worker;
    let mut form = FormUpload::new(body, &parsed.head.headers)?;
    let _share = worker.budget.take(UPLOAD_KIB).await?;
    let head = form.head().await?;
    let AdmittedForm {
        admission,
        length,
        access_list,
        parsed,
    } = admit(parsed, &head).await?;
    let key = parsed.resource.key.clone().unwrap_or_default();
    let parameters = Parameters {
        headers: &parsed.head.headers,
        query,
    };
    let mut object = ObjectInput::parse(parameters, worker.now_s())?;
    object.headers.extend(access_list);
    let cipher = encryption::for_new_object(&object.encryption, &admission).await?;
    let stream = cipher.as_ref().map(|cipher| &cipher.stream);
    let (bytes_min, bytes_max) = length.unwrap_or((0, PUT_BYTES_MAX));
    let bytes_max = bytes_max.min(PUT_BYTES_MAX);

    let bucket = admission.bucket()?.clone();
    let file_bytes_max = form.file_bytes_max();
    let mut writer = ObjectWriter::open_ended(worker, bucket.hash_key, file_bytes_max, stream)?;
    let mut checks = FileChecks::new(parameters.digests()?, DEFAULT_ALGORITHM);
    while let Some(data) = form.next().await? {
        checks.update(&data, bytes_max)?;
        writer.write(&data).await?;
    }
    let summary = checks.finish(bytes_min)?;
    let placed = writer.finish().await?;

    let object = NewObject {
        headers: object.headers,
        attributes: object.attributes,
        ..new_object(&summary, placed.content, cipher.as_ref())
    };
    let (etag, checksum) = (object.etag.clone(), object.checksum.clone());
    let change = PutObject {
        bucket: bucket.id,
        key: key.clone(),
        object,
        precondition: Precondition::None,
        copied: false,
        event: EventKind::Post,
    };
    let version = admission.write_held(change, placed.hold).await?.version;
    let stored = StoredObject {
        bucket: &bucket.name,
        key: &key,
        etag: &etag,
    };
    let mut response = stored.respond(&head.fields, &parsed)?;
    set_checksum(&mut response, checksum.as_ref());
    version_id::set_created(&mut response, version);
    encryption::set_headers(&mut response, cipher.as_ref().map(|one| &one.headers));
    Ok(response)
}

/// A form whose signer may store the object.
struct AdmittedForm {
    admission: Rc<Admission>,
    /// The limits for the size of the file.
    length: Option<(u64, u64)>,
    /// The access control list to store with the object.
    access_list: Option<Header>,
    /// The request with the fields as its headers.
    parsed: Rc<ParsedRequest>,
}

/// Checks the signature and the policy of the form, and whether the signer may store this object.
async fn admit(parsed: &Rc<ParsedRequest>, head: &FormHead) -> Result<AdmittedForm, S3Error> {
    let fields = &head.fields;
    let bucket = parsed.resource.bucket.clone().unwrap_or_default();
    let key = fields.key(&head.filename)?;
    check_key(&key)?;
    let field = |name: &str| fields.get(name);
    let v2_signature = sigv2::FormSignature::parse(field)?;
    let signature = match v2_signature {
        Some(_) => None,
        None => FormSignature::parse(field)?,
    };
    let policy = fields.get("policy").map(PostPolicy::parse).transpose()?;
    let headers = headers_of(&parsed.head.headers, head)?;
    if let Some(refusal) = unsupported(&headers) {
        return Err(refusal);
    }
    let uses_tls = parsed.client.uses_tls;
    s3_wire::encryption::check(Operation::PostObject, &headers, uses_tls)?;
    let mut resolved = key.clone();
    leading_slashes::resolve(&parsed.worker, &bucket, &mut resolved).await?;
    let mut parts = parsed.head.clone();
    parts.headers = headers;
    let parsed = Rc::new(ParsedRequest {
        head: parts,
        sent_headers: None,
        host_bucket: parsed.host_bucket.clone(),
        resource: Resource {
            bucket: Some(bucket.clone()),
            key: Some(resolved),
        },
        routed: parsed.routed.clone(),
        client: parsed.client,
        is_v2_form: v2_signature.is_some(),
        is_visit: false,
        settings: parsed.settings.clone(),
        caller: parsed.caller.clone(),
        session_policies: OnceCell::new(),
        worker: parsed.worker.clone(),
    });
    let authentication = match (&signature, &v2_signature) {
        (Some(signature), _) => Authentication::Form(signature),
        (None, Some(signature)) => Authentication::FormV2(signature),
        (None, None) => Authentication::Anonymous(PayloadHash::Unsigned),
    };
    let (admission, _) =
        admission::admit(&parsed, &authentication, RequiredRight::Write, false).await?;
    if let Some(policy) = &policy {
        policy.check(fields, &bucket, &key, parsed.worker.now_s())?;
    }
    let access_list = acl_for_new_object(&admission, &parsed.head.headers).await?;
    Ok(AdmittedForm {
        admission: Rc::new(admission),
        length: policy.as_ref().and_then(PostPolicy::length),
        access_list,
        parsed,
    })
}

/// The headers of an equivalent PutObject. Object headers and URL parameters that the browser sent
/// outside the form are ignored, because the policy does not cover them.
fn headers_of(sent: &HeaderMap, form: &FormHead) -> Result<HeaderMap, S3Error> {
    let describes_object = |name: &str| HEADER_FIELDS.contains(&name) || name.starts_with("x-amz-");
    let mut headers: HeaderMap = sent
        .iter()
        .filter(|(name, _)| !describes_object(name.as_str()))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    let mut set = |name: &str, value: &str| {
        if is_unset(name, value.as_bytes()) {
            return Ok(());
        }
        let invalid = || S3Error::argument("The field is not a valid header", name, value);
        let header = HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid())?;
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?;
        headers.insert(header, value);
        Ok::<_, S3Error>(())
    };
    for (name, value) in form.fields.iter() {
        match name {
            "acl" => set("x-amz-acl", value)?,
            "tagging" => {
                let tags = Tagging::parse(value.as_bytes(), OBJECT_TAGS_MAX)?.tags;
                let pair = |(key, value): &Tag| format!("{}={}", encode(key), encode(value));
                let pairs: Vec<String> = tags.iter().map(pair).collect();
                set("x-amz-tagging", &pairs.join("&"))?;
            }
            name if SIGNATURE_FIELDS.contains(&name) || sigv2::FIELDS.contains(&name) => {}
            name if describes_object(name) => set(name, value)?,
            _ => {}
        }
    }
    if form.fields.get("content-type").is_none()
        && let Some(guess) = &form.content_type
    {
        set(CONTENT_TYPE.as_str(), guess)?;
    }
    Ok(headers)
}

/// The stored object, as the response describes it.
struct StoredObject<'a> {
    bucket: &'a str,
    key: &'a str,
    etag: &'a str,
}

impl StoredObject<'_> {
    /// The response that the form fields request: a redirect, a document, or no body.
    fn respond(&self, fields: &Fields, parsed: &ParsedRequest) -> Result<Response, S3Error> {
        let redirect = fields
            .get("success_action_redirect")
            .or_else(|| fields.get("redirect"))
            .filter(|url| is_web_address(url));
        let location = parsed.address();
        let mut response = match (redirect, fields.get("success_action_status")) {
            (Some(url), _) => self.redirection(url),
            (None, Some("200")) => response::empty(StatusCode::OK),
            (None, Some("201")) => {
                let mut document = Document::without_namespace("PostResponse");
                document.text("Location", &location);
                document.text("Bucket", self.bucket);
                document.text("Key", self.key);
                document.etag(self.etag);
                let mut response = response::xml(document.finish());
                *response.status_mut() = StatusCode::CREATED;
                response
            }
            _ => response::empty(StatusCode::NO_CONTENT),
        };
        if redirect.is_none() {
            response::set(&mut response, "location", &location);
        }
        response::set(&mut response, "etag", &quoted(self.etag));
        Ok(response)
    }

    fn redirection(&self, url: &str) -> Response {
        let (url, fragment) = url
            .split_once('#')
            .map_or((url, None), |(u, f)| (u, Some(f)));
        let join = if url.contains('?') { '&' } else { '?' };
        let mut to = format!(
            "{url}{join}bucket={}&key={}&etag={}",
            encode(self.bucket),
            encode(self.key),
            encode(&quoted(self.etag))
        );
        if let Some(fragment) = fragment {
            to.push('#');
            to.push_str(fragment);
        }
        let mut response = response::empty(StatusCode::SEE_OTHER);
        response::set(&mut response, "location", &to);
        response
    }
}

/// Whether `url` is a valid HTTP(S) URL. An invalid redirect URL is ignored, as with AWS.
fn is_web_address(url: &str) -> bool {
    let http = url.starts_with("http://") || url.starts_with("https://");
    http && url.bytes().all(|byte| byte.is_ascii_graphic())
}
