//! Wraps data keys with a master key.
//!
//! The wrapping key is derived from the master key and the object's salt, so it is used once and
//! needs no nonce: one master key can wrap any number of data keys. The bucket is authenticated,
//! too: a wrapped key that was moved to an object in another bucket does not unwrap. The same holds
//! for the encryption context of SSE-KMS.

use crate::{Damaged, KEY_BYTES, SALT_BYTES, Secret, derive, derive_key};
use ring::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce};

/// The size of a wrapped data key.
pub const WRAPPED_BYTES: usize = KEY_BYTES + 16;

fn wrapping_key(master: &Secret, salt: &[u8; SALT_BYTES]) -> Result<LessSafeKey, Damaged> {
    derive_key(master, salt, "trousseau data key wrap")
}

fn aad(bucket: u64, context: &[u8]) -> Aad<Vec<u8>> {
    Aad::from([&bucket.to_be_bytes(), context].concat())
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

/// Derives the secret for a KMS key version. It is used instead of the master key.
///
/// # Errors
/// None in practice, see `derive`.
pub fn kms_secret(master: &Secret, arn: &str, version: u32) -> Result<Secret, Damaged> {
    let purpose = format!("trousseau KMS key {version} {arn}");
    derive(master, &[0; SALT_BYTES], &purpose).map(Secret)
}

/// Wraps the data key of an object in `bucket` for storage. `context` is the SSE-KMS encryption
/// context, or empty.
///
/// # Errors
/// None in practice: the lengths are constant.
pub fn wrap(
    master: &Secret,
    salt: &[u8; SALT_BYTES],
    bucket: u64,
    context: &[u8],
    data_key: &Secret,
) -> Result<Vec<u8>, Damaged> {
    let mut wrapped = data_key.0.to_vec();
    wrapping_key(master, salt)?
        .seal_in_place_append_tag(nonce(), aad(bucket, context), &mut wrapped)
        .map_err(|_| Damaged)?;
    Ok(wrapped)
}

/// Unwraps a data key that [`wrap`] wrapped.
///
/// # Errors
/// [`Damaged`] if the master key, salt, bucket or context is wrong, or the data was modified.
pub fn unwrap(
    master: &Secret,
    salt: &[u8; SALT_BYTES],
    bucket: u64,
    context: &[u8],
    wrapped: &[u8],
) -> Result<Secret, Damaged> {
    let mut bytes = wrapped.to_vec();
    let opened = wrapping_key(master, salt)?
        .open_in_place(nonce(), aad(bucket, context), &mut bytes)
        .map_err(|_| Damaged)?;
    <[u8; KEY_BYTES]>::try_from(&*opened)
        .map(Secret)
        .map_err(|_| Damaged)
}

fn secret_key(master: &Secret, salt: &[u8; SALT_BYTES]) -> Result<LessSafeKey, Damaged> {
    derive_key(master, salt, "trousseau vault secret")
}

/// Encrypts a secret of any length for storage under `name`. `salt` must be random.
///
/// # Errors
/// None in practice.
pub fn seal_secret(
    master: &Secret,
    salt: &[u8; SALT_BYTES],
    name: &[u8],
    secret: &[u8],
) -> Result<Vec<u8>, Damaged> {
    let mut sealed = secret.to_vec();
    let key = secret_key(master, salt)?;
    let done = key.seal_in_place_append_tag(nonce(), Aad::from(name), &mut sealed);
    done.map(|()| sealed).map_err(|_| Damaged)
}

/// Decrypts what [`seal_secret`] encrypted.
///
/// # Errors
/// [`Damaged`] if the master key, salt or name is wrong, or the data was modified.
pub fn open_secret(
    master: &Secret,
    salt: &[u8; SALT_BYTES],
    name: &[u8],
    sealed: &[u8],
) -> Result<Vec<u8>, Damaged> {
    let mut bytes = sealed.to_vec();
    let key = secret_key(master, salt)?;
    let opened = key.open_in_place(nonce(), Aad::from(name), &mut bytes);
    opened.map(|plain| plain.to_vec()).map_err(|_| Damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapped_key_unwraps_only_in_its_bucket() {
        let (master, key, salt) = (Secret([1; 32]), Secret([2; 32]), [3; 32]);
        let wrapped = wrap(&master, &salt, 7, b"c", &key).unwrap();
        assert_eq!(wrapped.len(), WRAPPED_BYTES);
        assert_eq!(unwrap(&master, &salt, 7, b"c", &wrapped), Ok(key));
        assert_eq!(unwrap(&master, &salt, 8, b"c", &wrapped), Err(Damaged));
        assert_eq!(unwrap(&master, &salt, 7, b"", &wrapped), Err(Damaged));
        assert_eq!(unwrap(&master, &[4; 32], 7, b"c", &wrapped), Err(Damaged));
        assert_eq!(
            unwrap(&Secret([5; 32]), &salt, 7, b"c", &wrapped),
            Err(Damaged)
        );
        for at in 0..wrapped.len() {
            let mut tampered = wrapped.clone();
            *tampered.get_mut(at).unwrap() ^= 1;
            assert_eq!(
                unwrap(&master, &salt, 7, b"c", &tampered),
                Err(Damaged),
                "byte {at}"
            );
            assert_eq!(
                unwrap(&master, &salt, 7, b"c", wrapped.get(..at).unwrap()),
                Err(Damaged)
            );
        }
    }

    #[test]
    fn each_version_of_a_kms_key_has_its_own_secret() {
        let master = Secret([1; 32]);
        let first = kms_secret(&master, "a", 1).unwrap();
        assert_eq!(kms_secret(&master, "a", 1).unwrap(), first);
        assert_ne!(kms_secret(&master, "a", 2).unwrap(), first);
        assert_ne!(kms_secret(&master, "b", 1).unwrap(), first);
        assert_ne!(kms_secret(&Secret([2; 32]), "a", 1).unwrap(), first);
    }
}
