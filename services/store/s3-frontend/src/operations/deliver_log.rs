//! Stores a part of an access log as an object, on behalf of the access key that enabled logging.
//! That key's permissions therefore apply, as do the target bucket's policy, quota and default
//! encryption.

use super::put_bytes::put_bytes;
use object_http::access::RequiredRight;
use object_http::access_lists::{acl_id, caller_id_of};
use object_http::admission::admit;
use object_http::authentication::Authentication;
use object_http::credentials::Logging;
use object_http::parsed_request::ParsedRequest;
use object_http::worker::Worker;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::names::check_key;
use std::rc::Rc;

/// Stores a part of an access log as an object.
pub(crate) async fn deliver_log(
    worker: &Rc<Worker>,
    logging: &Logging,
    key: &str,
    text: &str,
) -> Result<(), S3Error> {
    check_key(key)?;
    let target = &logging.target.target_bucket;
    let parsed = Rc::new(ParsedRequest::internal_put(worker, target, key)?);
    let caller = caller_id_of(&logging.access_key);
    let authentication = Authentication::OnBehalf(caller);
    let (admission, _) = admit(&parsed, &authentication, RequiredRight::Write, false).await?;
    if acl_id(worker, caller).await? != logging.access_key {
        let message = "The user who turned on logging has been deleted";
        return Err(S3Error::with(ErrorCode::InvalidAccessKeyId, message));
    }
    // A transfer keeps the bucket's time of creation, and a restore keeps its owner.
    let bucket = admission.bucket()?;
    if let Some((created_ms, owner)) = &logging.recipient
        && bucket.owning_user().is_some()
        && bucket.created_ms != *created_ms
        && acl_id(worker, &bucket.owner).await? != *owner
    {
        let message = "Another user's bucket now has the name of the target";
        return Err(S3Error::with(
            ErrorCode::InvalidTargetBucketForLogging,
            message,
        ));
    }
    put_bytes(&Rc::new(admission), key, "text/plain", text.as_bytes()).await
}
