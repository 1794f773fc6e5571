//! A LUKS2 keyslot: the volume key, split into stripes and encrypted with a key that PBKDF2 derives
//! from the passphrase (LUKS1 On-Disk Format Specification, 2.3 and 2.4).

use super::{CIPHER, KEY_BYTES, VolumeKey, random, xor_into};
use aes::Aes256;
use aes::cipher::KeyInit;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io;
use std::num::NonZeroU32;
use std::os::unix::fs::FileExt;
use xts_mode::{Xts128, get_tweak_default};
use zeroize::Zeroizing;

/// The number of stripes of the anti-forensic splitter; the only one that `cryptsetup` accepts.
const STRIPES: usize = 4_000;
const MATERIAL_BYTES: usize = STRIPES * KEY_BYTES;
/// The size of a keyslot on the disk.
pub(super) const AREA_BYTES: u64 = (MATERIAL_BYTES as u64).next_multiple_of(4_096);
const AREA_SECTOR_BYTES: usize = 512;
/// The minimum of LUKS2. Passphrases are random, so more would add nothing.
const ITERATIONS: u32 = 1_000;
/// Bounds the time that a header from another program can cost.
const ITERATIONS_MAX: u32 = 20_000_000;
const HASH: &str = "sha256";
const HASH_BYTES: usize = 32;

/// Writes `key` to the area at `offset`, and returns the keyslot's description for the header.
pub(super) fn write(
    file: &File,
    offset: u64,
    key: &VolumeKey,
    passphrase: &[u8],
) -> io::Result<Value> {
    let kdf = new_kdf();
    let mut material = Zeroizing::new(vec![0; MATERIAL_BYTES]);
    let (stripes, last) = material.split_at_mut(MATERIAL_BYTES - KEY_BYTES);
    let mut stream = blake3::Hasher::new_keyed(&random()).finalize_xof();
    stream.fill(stripes);
    last.copy_from_slice(&key.xor(&diffuse(stripes)));
    let cipher = cipher(&kdf, passphrase).ok_or(io::ErrorKind::InvalidData)?;
    cipher.encrypt_area(&mut material, AREA_SECTOR_BYTES, 0, get_tweak_default);
    file.write_all_at(&material, offset)?;
    Ok(json!({
        "type": "luks2", "key_size": KEY_BYTES, "kdf": kdf,
        "af": {"type": "luks1", "stripes": STRIPES, "hash": HASH},
        "area": {
            "type": "raw", "offset": offset.to_string(), "size": AREA_BYTES.to_string(),
            "encryption": CIPHER, "key_size": KEY_BYTES,
        },
    }))
}

/// Decrypts a keyslot. With a wrong passphrase, the result is a wrong key. `None` if the keyslot
/// does not use PBKDF2.
pub(super) fn read(file: &File, slot: &Value, passphrase: &[u8]) -> io::Result<Option<VolumeKey>> {
    let cipher = slot.get("kdf").and_then(|kdf| cipher(kdf, passphrase));
    let (Some(cipher), Some(area)) = (cipher, area(slot)) else {
        return Ok(None);
    };
    let mut material = Zeroizing::new(vec![0; MATERIAL_BYTES]);
    file.read_exact_at(&mut material, area.start)?;
    cipher.decrypt_area(&mut material, AREA_SECTOR_BYTES, 0, get_tweak_default);
    let (stripes, last) = material.split_at(MATERIAL_BYTES - KEY_BYTES);
    let mut key = diffuse(stripes);
    xor_into(&mut key, last);
    Ok(Some(key.into()))
}

/// The bytes of the disk that a keyslot occupies.
pub(super) fn area(slot: &Value) -> Option<std::ops::Range<u64>> {
    let number = |name| slot.get("area")?.get(name)?.as_str()?.parse::<u64>().ok();
    let offset = number("offset")?;
    Some(offset..offset.checked_add(number("size")?)?)
}

/// The header's entry by which keyslot 0 and segment 0 recognise `key`.
pub(super) fn new_digest(key: &VolumeKey) -> io::Result<Value> {
    let kdf = new_kdf();
    let digest = digest_of(&kdf, key).ok_or(io::ErrorKind::InvalidData)?;
    let mut entry = json!({"keyslots": ["0"], "segments": ["0"], "digest": digest});
    if let (Some(entry), Value::Object(kdf)) = (entry.as_object_mut(), kdf) {
        entry.extend(kdf);
    }
    Ok(entry)
}

/// The digest of `key` with the parameters of `kdf`, in Base64.
pub(super) fn digest_of(kdf: &Value, key: &VolumeKey) -> Option<String> {
    let digest = derive::<HASH_BYTES>(kdf, key.0.as_slice())?;
    Some(BASE64_STANDARD.encode(digest.as_slice()))
}

fn new_kdf() -> Value {
    let salt = BASE64_STANDARD.encode(random::<32>());
    json!({"type": "pbkdf2", "hash": HASH, "iterations": ITERATIONS, "salt": salt})
}

fn derive<const N: usize>(kdf: &Value, secret: &[u8]) -> Option<Zeroizing<[u8; N]>> {
    if kdf.get("type")? != "pbkdf2" || kdf.get("hash")? != HASH {
        return None;
    }
    let iterations = u32::try_from(kdf.get("iterations")?.as_u64()?).ok()?;
    let iterations = NonZeroU32::new(iterations).filter(|count| count.get() <= ITERATIONS_MAX)?;
    let salt = BASE64_STANDARD.decode(kdf.get("salt")?.as_str()?).ok()?;
    let mut derived = Zeroizing::new([0; N]);
    let algorithm = ring::pbkdf2::PBKDF2_HMAC_SHA256;
    ring::pbkdf2::derive(algorithm, iterations, &salt, secret, derived.as_mut_slice());
    Some(derived)
}

fn cipher(kdf: &Value, passphrase: &[u8]) -> Option<Xts128<Aes256>> {
    let key = derive::<KEY_BYTES>(kdf, passphrase)?;
    let (data, tweak) = key.split_at(KEY_BYTES / 2);
    let aes = |key| Aes256::new_from_slice(key).ok();
    Some(Xts128::new(aes(data)?, aes(tweak)?))
}

/// Folds the stripes into the pad that hides the key in the last stripe.
fn diffuse(stripes: &[u8]) -> [u8; KEY_BYTES] {
    let mut state = [0; KEY_BYTES];
    for stripe in stripes.as_chunks::<KEY_BYTES>().0 {
        xor_into(&mut state, stripe);
        for (number, part) in (0_u32..).zip(state.as_chunks_mut::<HASH_BYTES>().0) {
            let hasher = Sha256::new_with_prefix(number.to_be_bytes());
            *part = hasher.chain_update(*part).finalize().into();
        }
    }
    state
}
