//! A dynamic DNS update (RFC 2136), with its signature (TSIG, RFC 8945). No I/O.
//!
//! The resolver's DNS crate supports neither, and the crates that do are complete DNS
//! implementations.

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
/// The TTL: clients stop trying an offline node after this time.
const TTL_S: u32 = 60;
/// The allowed clock skew.
const FUDGE_S: u16 = 300;
const BAD_TIME: u16 = 18;

/// A TSIG key shared with the server. `name` and `algorithm` are in DNS wire format.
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

    /// The TSIG variables, which follow the message in the signed data; the error is 0 (RFC 8945,
    /// 4.3.3).
    fn variables(&self, time: &[u8]) -> Vec<u8> {
        let class_and_ttl = numbers([ANY, 0, 0]);
        [&self.name, &class_and_ttl, &self.algorithm, time, &[0; 4]].concat()
    }
}

/// Changes that the server applies atomically. Errors are human-readable messages.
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
        self.records.push(record(&name, A, ANY, &[])?);
        self.records.push(record(&name, AAAA, ANY, &[])?);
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
            let length = u8::try_from(text.len()).map_err(|_| "TXT record is too long")?;
            let data = [&[length], text.as_bytes()].concat();
            self.records.push(record(&name, TXT, IN, &data)?);
        }
        Ok(())
    }

    /// The message has id 0, because it is the only one on its connection.
    pub(crate) fn sign(self, key: &Key, now_s: u64) -> Result<Signed, String> {
        let count = u16::try_from(self.records.len()).map_err(|_| "too many records")?;
        let header = |additional| numbers([0, UPDATE, 1, 0, count, additional]);
        let body = [self.zone, numbers([SOA, IN]), self.records.concat()].concat();
        let time = (now_s << 16 | u64::from(FUDGE_S)).to_be_bytes();
        let signed = [header(0), body.clone(), key.variables(&time)].concat();
        let mac = with_length(hmac::sign(&key.secret, &signed).as_ref())?;
        let signature = [key.algorithm.as_slice(), &time, &mac, &[0; 6]].concat();
        let message = [header(1), body, record(&key.name, TSIG, ANY, &signature)?].concat();
        Ok(Signed { message, mac })
    }
}

/// A signed request and its MAC, which is needed to verify the response.
pub(crate) struct Signed {
    pub(crate) message: Vec<u8>,
    mac: Vec<u8>,
}

impl Signed {
    /// Whether the server has applied the change.
    pub(crate) fn check(&self, key: &Key, response: &[u8]) -> Result<(), String> {
        let code = response.get(3).ok_or("invalid DNS response")? & 15;
        let is_authentic = |found: &Signature<'_>| {
            let variables = key.variables(found.time);
            let signed = [self.mac.as_slice(), &found.message, &variables].concat();
            hmac::verify(&key.secret, &signed, found.mac).is_ok()
        };
        let signature = Signature::of(response);
        let tsig_error = signature.as_ref().map_or(0, |found| found.error);
        Err(match (code, tsig_error) {
            (0, _) if signature.as_ref().is_some_and(is_authentic) => return Ok(()),
            (0, _) => "the response has no valid signature".into(),
            (_, BAD_TIME) => {
                "the clocks of the server and this node differ by more than 5 minutes".into()
            }
            (_, 1..) => "the server rejected `key`".into(),
            (5 | 9 | 10, _) => {
                "the server does not have the zone, or `key` may not update it".into()
            }
            (code, _) => format!("the server returned RCODE {code}"),
        })
    }
}

/// The TSIG record, which is the last record of a response.
struct Signature<'a> {
    /// The response without this record.
    message: Vec<u8>,
    time: &'a [u8],
    mac: &'a [u8],
    error: u16,
}

impl<'a> Signature<'a> {
    fn of(response: &'a [u8]) -> Option<Self> {
        let mut rest = Reader(response);
        let [id, flags, zones, first, second, additional] = [(); 6].map(|()| rest.number());
        let counts = [first?, second?, additional?.checked_sub(1)?];
        for _ in 0..zones? {
            rest.skip_name()?;
            rest.take(4)?;
        }
        for _ in 0..counts.map(u32::from).iter().sum() {
            rest.record()?;
        }
        let body = response.get(HEADER_BYTES..response.len() - rest.0.len())?;
        let mut data = Reader(rest.record()?);
        data.skip_name()?;
        let (time, mac) = (data.take(8)?, data.prefixed()?);
        let (_id, error) = (data.number()?, data.number()?);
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

    fn prefixed(&mut self) -> Option<&'a [u8]> {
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
        self.prefixed()
    }
}

/// Encodes a resource record. With the class [`ANY`] and no data, it deletes all records of its
/// type (RFC 2136, 2.5.2).
fn record(name: &[u8], kind: u16, class: u16, data: &[u8]) -> Result<Vec<u8>, String> {
    let ttl_s = if class == IN { TTL_S } else { 0 };
    let (header, data) = (numbers([kind, class]), with_length(data)?);
    Ok([name, &header, &ttl_s.to_be_bytes(), &data].concat())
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
        bytes.push(length.ok_or(format!("{name:?} is not a valid DNS name"))?);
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
        /// A request has the same format as a response, so mutated requests cover the whole parser.
        #[test]
        fn response_without_the_key_is_rejected(changed in vec((0_usize..180, any::<u8>()), 0..6), length in 0_usize..400) {
            let key = Key::parse("hmac-sha256:home:c2VjcmV0").unwrap();
            let mut update = Update::new("a.org").unwrap();
            update.set_addresses("*.a.org", &[[9, 9, 0, 7].into()]).unwrap();
            let signed = update.sign(&key, 1_800_000_000).unwrap();
            let mut response = signed.message.clone();
            prop_assert_eq!(Signature::of(&response).map(|found| found.mac), signed.mac.get(2..));
            for (at, byte) in changed {
                if let Some(old) = response.get_mut(at) {
                    *old = byte;
                }
            }
            response.truncate(length);
            prop_assert!(signed.check(&key, &response).is_err());
        }
    }
}
