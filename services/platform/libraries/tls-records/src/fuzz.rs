//! Entry points for the fuzzer: untrusted records.

use crate::record::{Opened, Opener, PLAIN_BYTES_MAX, Sealer};
use protocol::tls::{Cipher, RecordKeys, TlsVersion};

const KEYS: RecordKeys = RecordKeys {
    version: TlsVersion::Tls13,
    cipher: Cipher::Aes128Gcm([1; 16]),
    iv: [2; 12],
    sequence: 3,
};
/// The plaintext of the seeds.
const PLAINTEXT: &[u8] = b"a plain message";

/// Decrypts records until it reaches close_notify or an incomplete or invalid record. Returns
/// whether any record was valid. The input may or may not be encrypted with the real key.
///
/// Panics if the result contains anything but the original plaintext, or more than a record may
/// carry.
pub fn open(bytes: &[u8]) -> bool {
    let mut bytes = bytes.to_vec();
    let Some(mut opener) = Opener::new(&KEYS) else {
        return false;
    };
    let (mut rest, mut read) = (bytes.as_mut_slice(), false);
    while let Ok(Some((opened, count))) = opener.open(rest) {
        read = true;
        match opened {
            Opened::Closed => break,
            Opened::Data(plain) => {
                assert!(plain.len() <= PLAIN_BYTES_MAX && PLAINTEXT.starts_with(plain));
            }
        }
        rest = rest.get_mut(count..).unwrap_or_default();
    }
    read
}

/// One record, and the same record followed by close_notify.
pub fn seeds() -> Vec<Vec<u8>> {
    let Some(mut sealer) = Sealer::new(&KEYS) else {
        return Vec::new();
    };
    let mut sealed = Vec::new();
    let mut seeds = Vec::new();
    if sealer.seal(PLAINTEXT, &mut sealed).is_ok() {
        seeds.push(sealed.clone());
    }
    if sealer.close(&mut sealed).is_ok() {
        seeds.push(sealed);
    }
    seeds
}
