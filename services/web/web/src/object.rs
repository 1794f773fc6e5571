//! The response for one object: the whole object, a range, 304 without a body, or the redirect that
//! the object defines.

use http::header::LOCATION;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use object_http::access::RequiredRight;
use object_http::admission::{self, Admission};
use object_http::authentication::Authentication;
use object_http::blocks::ReadFailure;
use object_http::encryption;
use object_http::find_object::{find_head, find_object};
use object_http::limits::STALE_RETRIES_MAX;
use object_http::parsed_request::ParsedRequest;
use object_http::reading::{self, RequestedPart, Selection};
use object_http::response::{self, Response};
use protocol::metadata::{Object, stored_header};
use s3_wire::conditions::ReadConditions;
use s3_wire::error::S3Error;
use s3_wire::headers::single;
use s3_wire::range::RangeSpec;
use s3_wire::settings::REDIRECT_LOCATION;
use s3_wire::sigv4::PayloadHash;
use std::rc::Rc;

/// Why an object is served.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The browser requested it: range, conditions and the object's redirect apply.
    Requested,
    /// It is the website's error document: always served whole.
    ErrorDocument,
}

/// Serves the object that `request` names.
///
/// # Errors
/// `AccessDenied` where the bucket's policy does not make the object public. `NoSuchKey` for a
/// missing object, even without list permission (unlike AWS): the caller may read every existing
/// key, so the error reveals nothing, and browsers and crawlers expect 404 for a missing page. Also
/// the errors of conditions and ranges.
pub(crate) async fn object(
    request: &Rc<ParsedRequest>,
    purpose: Purpose,
) -> Result<Response, S3Error> {
    let admission = admit(request).await?;
    let key = request.resource.key.as_deref().unwrap_or_default();
    for _ in 0..STALE_RETRIES_MAX {
        let object = find_object(&admission, admission.bucket()?, key, None).await?;
        if let (Purpose::Requested, Some(redirect)) = (purpose, redirect(&object)) {
            return Ok(redirect);
        }
        match send(&admission, &request.head, object, purpose).await {
            // The object was replaced between the two calls: repeat with the current one.
            Err(ReadFailure::Gone) => admission.note_retry(),
            sent => return Ok(sent?),
        }
    }
    Err(ReadFailure::Gone.into())
}

/// Checks that everybody may read the key that `request` names.
pub(crate) async fn admit(request: &Rc<ParsedRequest>) -> Result<Rc<Admission>, S3Error> {
    let auth = Authentication::Anonymous(PayloadHash::Unsigned);
    let (admission, _) = admission::admit(request, &auth, RequiredRight::Read, false).await?;
    Ok(Rc::new(admission))
}

/// Builds the response for an existing object.
pub(crate) async fn send(
    admission: &Rc<Admission>,
    head: &Parts,
    mut object: Object,
    purpose: Purpose,
) -> Result<Response, ReadFailure> {
    let none = HeaderMap::new();
    let headers = match purpose {
        Purpose::Requested => &head.headers,
        Purpose::ErrorDocument => &none,
    };
    let conditions = ReadConditions::for_read(headers)?;
    let wanted = match single(headers, "range")?.and_then(RangeSpec::parse) {
        Some(range) => RequestedPart::Range(range),
        None => RequestedPart::All,
    };
    // Browsers send no SSE-C key, so objects encrypted with one are not served.
    let unlocked = encryption::unlock(None, &object)?;
    let selection = match reading::begin(&conditions, admission.bucket()?, &object, &wanted)? {
        Ok(selection) => selection,
        Err(not_modified) => return Ok(not_modified),
    };
    let mut response = describe(&object, &selection);
    if head.method == Method::HEAD {
        let length = selection.range.end - selection.range.start;
        response::set(&mut response, "content-length", &length.to_string());
        return Ok(response);
    }
    let stream = unlocked.stream.as_ref();
    *response.body_mut() = reading::body(admission, &mut object, selection.range, stream).await?;
    Ok(response)
}

/// Whether the object that `request` names exists and is public.
pub(crate) async fn exists(request: &Rc<ParsedRequest>) -> bool {
    find(request).await.is_some()
}

/// The response for a public object that is a redirect.
pub(crate) async fn find_redirect(request: &Rc<ParsedRequest>) -> Option<Response> {
    redirect(&find(request).await?)
}

async fn find(request: &Rc<ParsedRequest>) -> Option<Object> {
    let admission = admit(request).await.ok()?;
    let key = request.resource.key.as_deref().unwrap_or_default();
    find_head(&admission, admission.bucket().ok()?, key, None)
        .await
        .ok()
}

fn redirect(object: &Object) -> Option<Response> {
    let location = stored_header(&object.headers, REDIRECT_LOCATION)?;
    let location = HeaderValue::try_from(s3_wire::location::of_url(location)).ok()?;
    let mut response = response::empty(StatusCode::MOVED_PERMANENTLY);
    response.headers_mut().insert(LOCATION, location);
    Some(response)
}

fn describe(object: &Object, selection: &Selection) -> Response {
    let mut response = response::empty(match selection.content_range {
        Some(_) => StatusCode::PARTIAL_CONTENT,
        None => StatusCode::OK,
    });
    let stored = object.headers.iter();
    for (name, value) in stored.filter(|(name, _)| name != REDIRECT_LOCATION) {
        reading::set_stored_header(&mut response, name, value);
    }
    reading::set_validators(&mut response, object);
    response::set(&mut response, "accept-ranges", "bytes");
    if let Some(content_range) = &selection.content_range {
        response::set(&mut response, "content-range", content_range);
    }
    response
}
