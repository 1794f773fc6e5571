//! Stores an object that this service generates.

use super::access_control_list::acl_for_new_object;
use super::object_data::{DEFAULT_ALGORITHM, new_object};
use http::HeaderMap;
use object_http::admission::Admission;
use object_http::encryption::{self, ObjectWriter};
use protocol::metadata::request::PutObject;
use protocol::metadata::{EventKind, Precondition};
use s3_wire::body::BodyChecks;
use s3_wire::checksum::Expected;
use s3_wire::encryption::Requested;
use s3_wire::error::S3Error;
use s3_wire::sigv4::PayloadHash;
use std::rc::Rc;

/// Stores `bytes` under `key`, which `admission` must allow.
pub(super) async fn put_bytes(
    admission: &Rc<Admission>,
    key: &str,
    content_type: &str,
    bytes: &[u8],
) -> Result<(), S3Error> {
    let (worker, bucket) = (admission.worker(), admission.bucket()?);
    let access_list = acl_for_new_object(admission, &HeaderMap::new()).await?;
    let cipher = encryption::for_new_object(&Requested::Default, admission).await?;
    let stream = cipher.as_ref().map(|cipher| &cipher.stream);

    let digests = Expected::default();
    let mut checks = BodyChecks::new(digests, PayloadHash::Unsigned, Some(DEFAULT_ALGORITHM));
    checks.update(bytes);
    let summary = checks.finish(None)?;
    let mut writer = ObjectWriter::new(worker, bucket.hash_key, summary.bytes, true, stream)?;
    writer.write(bytes).await?;
    let placed = writer.finish().await?;

    let mut object = new_object(&summary, placed.content, cipher.as_ref());
    object.headers = vec![("content-type".into(), content_type.into())];
    object.headers.extend(access_list);
    let change = PutObject {
        bucket: bucket.id,
        key: key.to_owned(),
        object,
        precondition: Precondition::None,
        copied: false,
        event: EventKind::Put,
    };
    admission.write_held(change, placed.hold).await?;
    Ok(())
}
