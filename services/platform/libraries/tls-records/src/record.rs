//! The record layer of TLS (RFC 8446, 5; RFC 5246, 6.2) for one direction, with the keys of a
//! completed handshake. It performs no I/O.
//!
//! Keys never change: a peer that wants to change them (`KeyUpdate`) or to renegotiate loses its
//! connection.

use protocol::tls::{Cipher, RecordKeys, TlsVersion};
use ring::aead::{
    AES_128_GCM, AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey,
};
use std::io::IoSlice;

/// The header: type, version, length.
pub(crate) const HEADER_BYTES: usize = 5;
/// The maximum number of plaintext bytes in a record (RFC 8446, 5.1).
pub const PLAIN_BYTES_MAX: usize = 16 * 1024;
/// The longest body: the plaintext and at most 2 KiB of overhead (RFC 5246, 6.2.3).
const BODY_BYTES_MAX: usize = PLAIN_BYTES_MAX + 2_048;
const TAG_BYTES: usize = 16;
/// The size of the explicit nonce in each TLS 1.2 AES-GCM record (RFC 5288, 3).
const EXPLICIT_BYTES: usize = 8;
/// The maximum number of full records that one key may encrypt, safely below the cipher's limit
/// (RFC 8446, 5.5: 2^24.5). Smaller records are counted by their bytes.
const RECORDS_MAX: u64 = 1 << 24;

/// The version in each header (RFC 8446, 5.2).
const VERSION: [u8; 2] = [3, 3];
const ALERT: u8 = 21;
const DATA: u8 = 23;
/// The close_notify alert: level "warning" (always) and description 0 (RFC 8446, 6.1).
const CLOSE_NOTIFY: [u8; 2] = [1, 0];

/// Why encryption or decryption failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Not a TLS record, a record that is too long, or one that is not allowed after the handshake.
    #[error("invalid TLS record")]
    Malformed,
    /// The authentication of a record failed: it was changed in transit, or encrypted with other
    /// keys.
    #[error("a TLS record failed authentication")]
    BadTag,
    /// The other end has aborted the connection. The field is the alert's description (RFC 8446,
    /// 6.2).
    #[error("the peer aborted the connection (TLS alert {0})")]
    Alert(u8),
    /// The key has reached its usage limit.
    #[error("the keys have reached their usage limit")]
    KeyExhausted,
}

/// The content of a record.
#[derive(Debug, PartialEq, Eq)]
pub enum Opened<'a> {
    /// Application data.
    Data(&'a [u8]),
    /// close_notify: the other end sends nothing more.
    Closed,
}

/// The key and next sequence number for one direction.
struct Direction {
    version: TlsVersion,
    key: LessSafeKey,
    iv: [u8; NONCE_LEN],
    /// The length of the explicit nonce in each record.
    explicit_bytes: usize,
    sequence: u64,
}

impl Direction {
    /// `None` if the library refuses the key, which should never happen.
    fn new(keys: &RecordKeys) -> Option<Self> {
        let key = match &keys.cipher {
            Cipher::Aes128Gcm(key) => UnboundKey::new(&AES_128_GCM, key),
            Cipher::Aes256Gcm(key) => UnboundKey::new(&AES_256_GCM, key),
            Cipher::ChaCha20Poly1305(key) => UnboundKey::new(&CHACHA20_POLY1305, key),
        };
        let explicit_bytes = match (keys.version, &keys.cipher) {
            (TlsVersion::Tls12, Cipher::Aes128Gcm(_) | Cipher::Aes256Gcm(_)) => EXPLICIT_BYTES,
            _ => 0,
        };
        Some(Self {
            version: keys.version,
            key: LessSafeKey::new(key.ok()?),
            iv: keys.iv,
            explicit_bytes,
            sequence: keys.sequence,
        })
    }

    fn is_tls13(&self) -> bool {
        self.version == TlsVersion::Tls13
    }

    /// The bytes that a record adds to its plaintext, without the header.
    fn overhead(&self) -> usize {
        self.explicit_bytes + usize::from(self.is_tls13()) + TAG_BYTES
    }

    /// The next record's sequence number and nonce (RFC 8446, 5.3). Never returns the same one
    /// twice.
    fn next(&mut self) -> Result<(u64, [u8; NONCE_LEN]), Error> {
        let number = self.sequence;
        let mut nonce = self.iv;
        let last = nonce
            .iter_mut()
            .rev()
            .zip(number.to_be_bytes().into_iter().rev());
        last.for_each(|(byte, sequence_byte)| *byte ^= sequence_byte);
        self.sequence = number.checked_add(1).ok_or(Error::KeyExhausted)?;
        Ok((number, nonce))
    }

    /// A record's additional authenticated data: its header, or in TLS 1.2 its sequence number,
    /// type, version and plaintext length (RFC 5246, 6.2.3.3).
    fn associated_data(
        &self,
        number: u64,
        header: [u8; HEADER_BYTES],
        plain_bytes: usize,
    ) -> Result<Aad<AssociatedData>, Error> {
        let mut bytes = [0; 13];
        let length = match self.is_tls13() {
            true => {
                bytes[..HEADER_BYTES].copy_from_slice(&header);
                HEADER_BYTES
            }
            false => {
                let plain_bytes = u16::try_from(plain_bytes).map_err(|_| Error::Malformed)?;
                let [kind, major, minor, ..] = header;
                let [high, low] = plain_bytes.to_be_bytes();
                bytes[..8].copy_from_slice(&number.to_be_bytes());
                bytes[8..].copy_from_slice(&[kind, major, minor, high, low]);
                bytes.len()
            }
        };
        Ok(Aad::from(AssociatedData { bytes, length }))
    }
}

struct AssociatedData {
    bytes: [u8; 13],
    length: usize,
}

impl AsRef<[u8]> for AssociatedData {
    fn as_ref(&self) -> &[u8] {
        self.bytes.get(..self.length).unwrap_or_default()
    }
}

/// Encrypts records.
pub struct Sealer {
    direction: Direction,
    sealed_bytes: u64,
    is_open: bool,
}

impl Sealer {
    /// `None` if the keys are invalid.
    pub fn new(keys: &RecordKeys) -> Option<Self> {
        Some(Self {
            direction: Direction::new(keys)?,
            sealed_bytes: 0,
            is_open: true,
        })
    }

    /// Encrypts `plain` and appends the records to `out`.
    pub fn seal(&mut self, plain: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
        self.seal_all(&[IoSlice::new(plain)], out)
    }

    /// Like [`Sealer::seal`], for the concatenation of `parts`. Short parts share a record.
    pub fn seal_all(&mut self, parts: &[IoSlice<'_>], out: &mut Vec<u8>) -> Result<(), Error> {
        let mut left: usize = parts.iter().map(|part| part.len()).sum();
        let overhead = HEADER_BYTES + self.direction.overhead();
        out.reserve(left + left.div_ceil(PLAIN_BYTES_MAX) * overhead);
        let (mut parts, mut part) = (parts.iter(), &[][..]);
        while left > 0 {
            let plain_bytes = left.min(PLAIN_BYTES_MAX);
            left -= plain_bytes;
            self.record(plain_bytes, DATA, out, |out| {
                let end = out.len() + plain_bytes;
                loop {
                    let (now, later) = part.split_at(part.len().min(end - out.len()));
                    out.extend_from_slice(now);
                    part = later;
                    match (out.len() < end).then(|| parts.next()).flatten() {
                        Some(next) => part = next,
                        None => return,
                    }
                }
            })?;
        }
        Ok(())
    }

    /// True until close_notify is sent.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Appends a close_notify record to `out`.
    pub fn close(&mut self, out: &mut Vec<u8>) -> Result<(), Error> {
        self.is_open = false;
        self.record(CLOSE_NOTIFY.len(), ALERT, out, |out| {
            out.extend(CLOSE_NOTIFY)
        })
    }

    /// Appends one record. `append_plain` appends its `plain_bytes` bytes of plaintext.
    fn record(
        &mut self,
        plain_bytes: usize,
        kind: u8,
        out: &mut Vec<u8>,
        append_plain: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), Error> {
        self.sealed_bytes += plain_bytes as u64;
        if self.sealed_bytes > RECORDS_MAX * PLAIN_BYTES_MAX as u64 {
            return Err(Error::KeyExhausted);
        }
        let direction = &mut self.direction;
        let length = u16::try_from(plain_bytes + direction.overhead());
        let [high, low] = length.map_err(|_| Error::Malformed)?.to_be_bytes();
        let [major, minor] = VERSION;
        // TLS 1.3 puts the real content type after the data, encrypted.
        let (outer, hidden) = match direction.is_tls13() {
            true => (DATA, &[kind][..]),
            false => (kind, &[][..]),
        };
        let header = [outer, major, minor, high, low];
        let (number, nonce) = direction.next()?;
        out.extend_from_slice(&header);
        let explicit = NONCE_LEN - direction.explicit_bytes;
        out.extend_from_slice(nonce.get(explicit..).unwrap_or_default());
        let from = out.len();
        append_plain(out);
        out.extend_from_slice(hidden);
        let associated_data = direction.associated_data(number, header, plain_bytes)?;
        let body = out.get_mut(from..).unwrap_or_default();
        let nonce = Nonce::assume_unique_for_key(nonce);
        let sealed = direction
            .key
            .seal_in_place_separate_tag(nonce, associated_data, body);
        let tag = sealed.map_err(|_| Error::KeyExhausted)?;
        out.extend_from_slice(tag.as_ref());
        Ok(())
    }
}

/// Decrypts records.
pub struct Opener {
    direction: Direction,
}

impl Opener {
    /// `None` if the keys are invalid.
    pub fn new(keys: &RecordKeys) -> Option<Self> {
        Some(Self {
            direction: Direction::new(keys)?,
        })
    }

    /// Decrypts the first record of `bytes` in place. Returns its content and its length, or `None`
    /// if it is incomplete.
    pub fn open<'a>(&mut self, bytes: &'a mut [u8]) -> Result<Option<(Opened<'a>, usize)>, Error> {
        let direction = &mut self.direction;
        let Some((header, rest)) = bytes.split_first_chunk_mut::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let header = *header;
        let [outer, major, minor, high, low] = header;
        let length = usize::from(u16::from_be_bytes([high, low]));
        let is_valid_kind = outer == DATA || outer == ALERT && !direction.is_tls13();
        let is_valid_length = (direction.overhead()..=BODY_BYTES_MAX).contains(&length);
        if !is_valid_kind || [major, minor] != VERSION || !is_valid_length {
            return Err(Error::Malformed);
        }
        let Some(body) = rest.get_mut(..length) else {
            return Ok(None);
        };
        let (number, mut nonce) = direction.next()?;
        let (explicit, body) = body
            .split_at_mut_checked(direction.explicit_bytes)
            .ok_or(Error::Malformed)?;
        // The peer chooses this part of the nonce. The sequence number affects only this part.
        let from = NONCE_LEN - explicit.len();
        let chosen = nonce.iter_mut().skip(from).zip(explicit);
        chosen.for_each(|(byte, record_byte)| *byte = *record_byte);
        let plain_bytes = length.saturating_sub(direction.overhead());
        let associated_data = direction.associated_data(number, header, plain_bytes)?;
        let nonce = Nonce::assume_unique_for_key(nonce);
        let inner = direction.key.open_in_place(nonce, associated_data, body);
        let inner = inner.map_err(|_| Error::BadTag)?;
        let (plain, kind) = match direction.is_tls13() {
            false => (&*inner, outer),
            true => {
                // Zeros may follow the type, to hide the length (RFC 8446, 5.4).
                let end = inner.iter().rposition(|byte| *byte != 0);
                match end.and_then(|end| inner.get(..=end)?.split_last()) {
                    Some((kind, plain)) => (plain, *kind),
                    None => return Err(Error::Malformed),
                }
            }
        };
        if plain.len() > PLAIN_BYTES_MAX {
            return Err(Error::Malformed);
        }
        let opened = match (kind, plain) {
            (DATA, plain) => Opened::Data(plain),
            (ALERT, [_, 0]) => Opened::Closed,
            (ALERT, [_, description]) => return Err(Error::Alert(*description)),
            // Handshake messages, and any other type.
            _ => return Err(Error::Malformed),
        };
        Ok(Some((opened, HEADER_BYTES + length)))
    }
}
