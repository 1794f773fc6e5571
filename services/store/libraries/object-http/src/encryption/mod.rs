//! Encryption at rest: chooses the key for new objects, checks the key on reads, and encrypts and
//! decrypts data on its way to and from blocks.
//!
//! The blocks of an encrypted object contain only ciphertext, and so do the bytes inlined in its
//! metadata row; block ids and lengths refer to the ciphertext. ETags and checksums cover the
//! plaintext. The exception is an object with a customer-provided key (SSE-C): its ETag is random,
//! because an MD5 would reveal information about the content. The bytes of encrypted objects pass
//! through this process in both directions; unencrypted objects go directly from file to socket.

mod reader;
mod writer;

pub use reader::DecryptingReader;
pub use writer::ObjectWriter;

use crate::admission::Admission;
use crate::credentials::ENCRYPTION;
use crate::response::{self, Response};
use object_encryption::{Secret, proof, verify_proof};
use protocol::metadata::request::KmsKeys;
use protocol::metadata::{DataKey, Encryption, KeySource, KmsKey, KmsUse, Object, Salt, Upload};
use s3_wire::checksum;
use s3_wire::encryption::{
    ALGORITHM, BUCKET_KEY, CUSTOMER, CustomerKey, KMS, KMS_CONTEXT, KMS_KEY, KmsRequest, MANAGED,
    Requested,
};
use s3_wire::error::{ErrorCode, S3Error};

/// The key of one encrypted stream: a single-part object, or one part.
pub struct StreamKey {
    /// The object's data key, or the customer's.
    pub secret: Secret,
    /// A salt unique to this stream.
    pub salt: Salt,
}

/// The encryption headers of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EncryptionHeaders {
    /// SSE-S3.
    Managed,
    /// SSE-KMS. As in AWS, only write responses echo the encryption context.
    Kms(KmsUse),
    /// SSE-C.
    Customer {
        /// The MD5 of the key, as sent in the request.
        key_md5: String,
    },
}

impl EncryptionHeaders {
    /// Adds the headers.
    pub fn set(&self, response: &mut Response) {
        match self {
            Self::Managed => response::set(response, MANAGED, ALGORITHM),
            Self::Kms(kms) => {
                response::set(response, MANAGED, KMS);
                response::set(response, KMS_KEY, &kms.arn);
                if kms.bucket_key {
                    response::set(response, BUCKET_KEY, "true");
                }
                if !kms.context.is_empty() {
                    response::set(response, KMS_CONTEXT, &kms.context);
                }
            }
            Self::Customer { key_md5 } => {
                let [algorithm, _, md5] = CUSTOMER;
                response::set(response, algorithm, ALGORITHM);
                response::set(response, md5, key_md5);
            }
        }
    }
}

/// Adds the headers, if the object is encrypted.
pub fn set_headers(response: &mut Response, headers: Option<&EncryptionHeaders>) {
    if let Some(headers) = headers {
        headers.set(response);
    }
}

/// The encryption of an object or part that is being stored.
pub struct Cipher {
    /// The key.
    pub stream: StreamKey,
    /// The headers for the response.
    pub headers: EncryptionHeaders,
    source: KeySource,
}

impl Cipher {
    /// The form that metadata stores.
    pub fn row(&self) -> Encryption {
        Encryption {
            salt: self.stream.salt,
            source: self.source.clone(),
        }
    }
}

fn internal_error(error: object_encryption::Damaged) -> S3Error {
    runtime::error!("encryption: {error}");
    ErrorCode::InternalError.into()
}

/// Chooses the encryption of a new object: what the request asks for, or the default of the bucket.
///
/// # Errors
/// `InvalidArgument` for an unknown KMS key;
/// any metadata error.
pub async fn for_new_object(
    requested: &Requested,
    admission: &Admission,
) -> Result<Option<Cipher>, S3Error> {
    if *requested == Requested::Default && !admission.encrypts_by_default() {
        return Ok(None);
    }
    let salt = Salt(runtime::random());
    let kms = match requested {
        Requested::Default => {
            let default = admission.setting(&ENCRYPTION).await?;
            default.and_then(|default| default.kms.clone())
        }
        Requested::Managed => None,
        Requested::Kms(request) => Some(request.clone()),
        Requested::Customer(CustomerKey { key, md5 }) => {
            let secret = Secret(*key);
            let proof = proof(&secret, &salt.0).map_err(internal_error)?;
            return Ok(Some(Cipher {
                stream: StreamKey { secret, salt },
                headers: EncryptionHeaders::Customer {
                    key_md5: md5.clone(),
                },
                source: KeySource::Customer { proof },
            }));
        }
    };
    let key = runtime::random();
    let (headers, source) = match kms {
        None => (EncryptionHeaders::Managed, KeySource::Managed(DataKey(key))),
        Some(request) => {
            let kms = find_kms_key(request, admission).await?;
            let key = DataKey(key);
            (
                EncryptionHeaders::Kms(kms.clone()),
                KeySource::Kms { kms, key },
            )
        }
    };
    let secret = Secret(key);
    Ok(Some(Cipher {
        stream: StreamKey { secret, salt },
        headers,
        source,
    }))
}

/// The newest version of the KMS key that a request or a bucket names.
async fn find_kms_key(request: KmsRequest, admission: &Admission) -> Result<KmsUse, S3Error> {
    let keys = admission.read(KmsKeys).await?;
    let default = KmsKey::default_key();
    let name = request.key.as_deref().unwrap_or(&default.name);
    let found = keys.iter().find(|key| key.has_name(name));
    let key = found.ok_or_else(|| {
        let message = "The KMS key does not exist; see `trousseau key kms list`";
        S3Error::argument(message, KMS_KEY, name)
    })?;
    Ok(KmsUse {
        arn: key.arn(&admission.worker().region),
        version: key.version,
        context: request.context,
        bucket_key: request.bucket_key,
    })
}

/// The data key of an object that is encrypted with the server's keys, and its response headers.
fn server_side(source: &KeySource) -> Result<(Secret, EncryptionHeaders), S3Error> {
    let key = match source {
        KeySource::Managed(key) | KeySource::Kms { key, .. } => Some(Secret(key.0)),
        KeySource::Wrapped { .. } | KeySource::KmsWrapped { .. } | KeySource::Customer { .. } => {
            None
        }
    };
    // Metadata unwraps the key for services that read objects.
    let found = key.zip(headers_of(source));
    found.ok_or_else(|| ErrorCode::InternalError.into())
}

/// The response headers for an object that is encrypted with the server's keys.
fn headers_of(source: &KeySource) -> Option<EncryptionHeaders> {
    match source {
        KeySource::Managed(_) | KeySource::Wrapped { .. } => Some(EncryptionHeaders::Managed),
        KeySource::Kms { kms, .. } | KeySource::KmsWrapped { kms, .. } => {
            Some(EncryptionHeaders::Kms(KmsUse {
                context: String::new(),
                ..kms.clone()
            }))
        }
        KeySource::Customer { .. } => None,
    }
}

/// The encryption of a part of `upload`: the upload's secret with a new salt, so that a part that
/// is sent twice is encrypted differently.
///
/// # Errors
/// `InvalidRequest` for parameters that differ from the upload's.
pub fn for_part(sent: Option<&CustomerKey>, upload: &Upload) -> Result<Option<Cipher>, S3Error> {
    let encryption = upload.encryption.as_ref();
    let found = find_key(sent, encryption, &UPLOAD_ERRORS)?;
    let Some(((mut stream, headers), encryption)) = found.zip(encryption) else {
        return Ok(None);
    };
    stream.salt = Salt(runtime::random());
    Ok(Some(Cipher {
        stream,
        headers,
        source: encryption.source.clone(),
    }))
}

/// The errors for a customer's key that does not match the stored data.
struct KeyErrors {
    missing: &'static str,
    unexpected: &'static str,
    mismatch: fn() -> S3Error,
}

const UPLOAD_ERRORS: KeyErrors = KeyErrors {
    missing: "The multipart upload initiate requested encryption. Subsequent part requests must \
              include the appropriate encryption parameters.",
    unexpected: "The multipart upload initiate did not request encryption. Please resend the \
                 request without sending encryption parameters.",
    mismatch: || {
        let message = "The provided encryption parameters did not match the ones used originally.";
        S3Error::with(ErrorCode::InvalidRequest, message)
    },
};

const OBJECT_ERRORS: KeyErrors = KeyErrors {
    missing: "The object was stored using a form of Server Side Encryption. The correct \
              parameters must be provided to retrieve the object.",
    unexpected: "The encryption parameters are not applicable to this object.",
    mismatch: || ErrorCode::AccessDenied.into(),
};

/// Returns the decryption key and the response headers for stored data; `None` if the data is not
/// encrypted.
fn find_key(
    sent: Option<&CustomerKey>,
    encryption: Option<&Encryption>,
    errors: &KeyErrors,
) -> Result<Option<(StreamKey, EncryptionHeaders)>, S3Error> {
    let invalid = |message: &str| Err(S3Error::with(ErrorCode::InvalidRequest, message));
    let Some(&Encryption { salt, ref source }) = encryption else {
        return sent.map_or(Ok(None), |_| invalid(errors.unexpected));
    };
    let (secret, headers) = match (source, sent) {
        (KeySource::Customer { proof }, Some(CustomerKey { key, md5 })) => {
            let secret = Secret(*key);
            if !verify_proof(&secret, &salt.0, proof) {
                return Err((errors.mismatch)());
            }
            let key_md5 = md5.clone();
            (secret, EncryptionHeaders::Customer { key_md5 })
        }
        (KeySource::Customer { .. }, None) => return invalid(errors.missing),
        (_, Some(_)) => return invalid(errors.unexpected),
        (source, None) => server_side(source)?,
    };
    Ok(Some((StreamKey { secret, salt }, headers)))
}

/// Checks the encryption parameters of a request that completes or lists an upload, where they are
/// optional. Returns the headers for the response.
///
/// # Errors
/// As [`for_part`], if there are parameters.
pub fn check_upload_encryption(
    sent: Option<&CustomerKey>,
    upload: &Upload,
) -> Result<Option<EncryptionHeaders>, S3Error> {
    if sent.is_some() {
        return Ok(for_part(sent, upload)?.map(|cipher| cipher.headers));
    }
    let encryption = upload.encryption.as_ref();
    Ok(encryption.and_then(|one| headers_of(&one.source)))
}

/// The result of [`unlock`].
pub struct Decryption {
    /// `None`: the object is not encrypted.
    pub stream: Option<StreamKey>,
    /// The headers for the response.
    pub headers: Option<EncryptionHeaders>,
}

/// Checks that the request has the key that reading `object` needs; `sent` is the customer's key in
/// the request.
///
/// # Errors
/// `InvalidRequest` for a missing or unnecessary key, `AccessDenied` for the wrong key.
pub fn unlock(sent: Option<&CustomerKey>, object: &Object) -> Result<Decryption, S3Error> {
    let (stream, headers) = find_key(sent, object.encryption.as_ref(), &OBJECT_ERRORS)?.unzip();
    Ok(Decryption { stream, headers })
}

/// The entity tag of a stored object: the MD5 of its bytes, or 16 random bytes if a customer's key
/// protects the content.
pub fn etag(md5: &[u8; 16], cipher: Option<&Cipher>) -> String {
    match cipher.map(|cipher| &cipher.headers) {
        Some(EncryptionHeaders::Customer { .. }) => checksum::etag(&runtime::random()),
        Some(EncryptionHeaders::Managed | EncryptionHeaders::Kms(_)) | None => checksum::etag(md5),
    }
}
