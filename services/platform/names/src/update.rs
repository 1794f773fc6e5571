//! A change of a zone (RFC 2136), with its signature (TSIG, RFC 8945). No I/O.
//!
//! The resolver's library supports neither, and those that do are complete DNS implementations.

use base64::prelude::{BASE64_STANDARD, Engine};
use ring::hmac;
use std::net::IpAddr;

const A: u16 = 1;
const SOA: u16 = 6;
const TXT: u16 = 16;
const AAAA: u16 = 28;
const TSIG: u16 = 250;
const IN: u16 = 1;
const ANY: u16 = 255;
/// The flags of a request with the operation UPDATE.
const UPDATE: u16 = 5 << 11;
const HEADER_BYTES: usize = 12;
/// The TTL: clients stop trying an offline home after this time.
const TTL_S: u32 = 60;
/// The allowed clock skew.
const FUDGE_S: u16 = 300;
const BAD_TIME: u16 = 18;

/// A key that the server knows. Its names are encoded.
pub(crate) struct Key {
    name: Vec<u8>,
    algorithm: Vec<u8>,
    secret: hmac::Key,
}

impl Key {
    /// Parses `ALGORITHM:NAME:SECRET`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (algorithm, rest) = text.split_once(':')?;
        let (name, secret) = rest.split_once(':')?;
        let hash = match algorithm {
            "hmac-sha256" => hmac::HMAC_SHA256,
            "hmac-sha384" => hmac::HMAC_SHA384,
            "hmac-sha512" => hmac::HMAC_SHA512,
            _ => return None,
        };
        Some(Self {
            name: encode_name(name).ok()?,
            algorithm: encode_name(algorithm).ok()?,
            secret: hmac::Key::new(hash, &BASE64_STANDARD.decode(secret).ok()?),
        })
    }

    /// The bytes that are signed after a message without an error (RFC 8945, 4.3.3).
    fn variables(&self, time: &[u8]) -> Vec<u8> {
        [
            &self.name,
            &numbers([ANY, 0, 0]),
            &self.algorithm,
            time,
            &[0; 4],
        ]
        .concat()
    }
}

/// Changes that the server applies together. Errors are messages.
pub(crate) struct Update {
    zone: Vec<u8>,
    records: Vec<Vec<u8>>,
}

impl Update {
    pub(crate) fn new(zone: &str) -> Result<Self, String> {
        Ok(Self {
            zone: encode_name(zone)?,
            records: Vec::new(),
        })
    }

    /// Replaces all A and AAAA records of a name.
    pub(crate) fn set_addresses(&mut self, name: &str, addresses: &[IpAddr]) -> Result<(), String> {
        let name = encode_name(name)?;
        self.records
            .extend([record(&name, A, ANY, &[])?, record(&name, AAAA, ANY, &[])?]);
        for address in addresses {
            self.records.push(match address {
                IpAddr::V4(v4) => record(&name, A, IN, &v4.octets())?,
                IpAddr::V6(v6) => record(&name, AAAA, IN, &v6.octets())?,
            });
        }
        Ok(())
    }

    /// Replaces all TXT records of a name.
    pub(crate) fn set_text(&mut self, name: &str, text: Option<&str>) -> Result<(), String> {
        let name = encode_name(name)?;
        self.records.push(record(&name, TXT, ANY, &[])?);
        if let Some(text) = text {
            let length = u8::try_from(text.len()).map_err(|_| "the text is too long")?;
            self.records.push(record(
                &name,
                TXT,
                IN,
                &[&[length], text.as_bytes()].concat(),
            )?);
        }
        Ok(())
    }

    /// The message has id 0, because it is the only one on its connection.
    pub(crate) fn sign(self, key: &Key, now_s: u64) -> Result<Signed, String> {
        let count = u16::try_from(self.records.len()).map_err(|_| "too many records")?;
        let header = |additional| numbers([0, UPDATE, 1, 0, count, additional]);
        let body = [self.zone, numbers([SOA, IN]), self.records.concat()].concat();
        let time = (now_s << 16 | u64::from(FUDGE_S)).to_be_bytes();
        let mac = hmac::sign(
            &key.secret,
            &[header(0), body.clone(), key.variables(&time)].concat(),
        );
        let mac = with_length(mac.as_ref())?;
        let signature = [key.algorithm.as_slice(), &time, &mac, &[0; 6]].concat();
        let message = [header(1), body, record(&key.name, TSIG, ANY, &signature)?].concat();
        Ok(Signed { message, mac })
    }
}

/// A request, and its signature, which the response's signature covers.
pub(crate) struct Signed {
    pub(crate) message: Vec<u8>,
    mac: Vec<u8>,
}

impl Signed {
    /// Whether the server has applied the change.
    pub(crate) fn check(&self, key: &Key, answer: &[u8]) -> Result<(), String> {
        let code = answer.get(3).ok_or("its answer is not DNS")? & 15;
        let is_authentic = |found: &Signature<'_>| {
            let signed = [
                self.mac.as_slice(),
                &found.message,
                &key.variables(found.time),
            ]
            .concat();
            hmac::verify(&key.secret, &signed, found.mac).is_ok()
        };
        Err(match (code, Signature::of(answer)) {
            (0, Some(found)) if is_authentic(&found) => return Ok(()),
            (0, _) => "its answer has no valid signature".into(),
            (
                _,
                Some(Signature {
                    error: BAD_TIME, ..
                }),
            ) => "its clock and this node's differ by more than 5 minutes".into(),
            (_, Some(Signature { error: 1.., .. })) => "it does not accept `key`".into(),
            (5 | 9 | 10, _) => "it does not have the zone, or does not let `key` change it".into(),
            (code, _) => format!("it answers with the error {code}"),
        })
    }
}

/// The last record of a response.
struct Signature<'a> {
    /// The response without this record.
    message: Vec<u8>,
    time: &'a [u8],
    mac: &'a [u8],
    error: u16,
}

impl<'a> Signature<'a> {
    fn of(answer: &'a [u8]) -> Option<Self> {
        let mut rest = Reader(answer);
        let [id, flags, zones, first, second, additional] = [(); 6].map(|()| rest.number());
        let counts = [first?, second?, additional?.checked_sub(1)?];
        for _ in 0..zones? {
            rest.skip_name()?;
            rest.take(4)?;
        }
        for _ in 0..counts.map(u32::from).iter().sum() {
            rest.record()?;
        }
        let body = answer.get(HEADER_BYTES..answer.len() - rest.0.len())?;
        let mut data = Reader(rest.record()?);
        data.skip_name()?;
        let (time, mac, _id, error) = (
            data.take(8)?,
            data.counted()?,
            data.number()?,
            data.number()?,
        );
        let message = [&numbers([id?, flags?, zones?]), &numbers(counts), body].concat();
        Some(Self {
            message,
            time,
            mac,
            error,
        })
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    fn number(&mut self) -> Option<u16> {
        Some(u16::from_be_bytes(*self.take(2)?.first_chunk()?))
    }

    fn counted(&mut self) -> Option<&'a [u8]> {
        let count = self.number()?;
        self.take(count.into())
    }

    fn skip_name(&mut self) -> Option<()> {
        loop {
            match *self.take(1)?.first()? {
                0 => return Some(()),
                0xc0.. => return self.take(1).map(drop), // a pointer to the rest
                length => self.take(length.into())?,
            };
        }
    }

    /// The data of the next record.
    fn record(&mut self) -> Option<&'a [u8]> {
        self.skip_name()?;
        self.take(8)?;
        self.counted()
    }
}

/// With the class [`ANY`] and no data, it deletes all records of its type (RFC 2136, 2.5.2).
fn record(name: &[u8], kind: u16, class: u16, data: &[u8]) -> Result<Vec<u8>, String> {
    let ttl_s = if class == IN { TTL_S } else { 0 };
    Ok([
        name,
        &numbers([kind, class]),
        &ttl_s.to_be_bytes(),
        &with_length(data)?,
    ]
    .concat())
}

fn with_length(data: &[u8]) -> Result<Vec<u8>, String> {
    let length = u16::try_from(data.len()).map_err(|_| "a record is too long")?;
    Ok([&length.to_be_bytes(), data].concat())
}

fn numbers<const N: usize>(numbers: [u16; N]) -> Vec<u8> {
    numbers.map(u16::to_be_bytes).concat()
}

fn encode_name(name: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    for label in name.trim_end_matches('.').split('.') {
        let length = u8::try_from(label.len())
            .ok()
            .filter(|length| (1..64).contains(length));
        bytes.push(length.ok_or(format!("{name:?} is not a name"))?);
        bytes.extend(label.to_ascii_lowercase().bytes());
    }
    bytes.push(0);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        /// The request has the form of a response, so mutations of it cover the whole parser.
        #[test]
        fn no_answer_counts_without_the_key(changed in vec((0_usize..180, any::<u8>()), 0..6), length in 0_usize..400) {
            let key = Key::parse("hmac-sha256:home:c2VjcmV0").unwrap();
            let mut update = Update::new("a.org").unwrap();
            update.set_addresses("*.a.org", &[[9, 9, 0, 7].into()]).unwrap();
            let signed = update.sign(&key, 1_800_000_000).unwrap();
            let mut answer = signed.message.clone();
            prop_assert_eq!(Signature::of(&answer).map(|found| found.mac), signed.mac.get(2..));
            for (at, byte) in changed {
                if let Some(old) = answer.get_mut(at) {
                    *old = byte;
                }
            }
            answer.truncate(length);
            prop_assert!(signed.check(&key, &answer).is_err());
        }
    }
}
