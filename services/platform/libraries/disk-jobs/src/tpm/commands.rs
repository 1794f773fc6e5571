//! The nine commands that sealing needs (TCG, "Trusted Platform Module Library", part 3; the
//! structures and constants are in part 2). All numbers are big-endian.
//!
//! They are written here because `tss-esapi` links a C library, and `tpm2-protocol` would add
//! 10,000 lines to the code that handles disk keys, only to encode and decode these nine.

use super::Error;
use sha2::{Digest as _, Sha256};
use std::io::{Read, Write};
use std::time::Duration;
use zeroize::Zeroizing;

/// A SHA-256 value.
pub(super) type Digest = [u8; 32];

/// The size of the kernel's buffer for a command or a response.
const MESSAGE_BYTES_MAX: usize = 4_096;
/// The tag, the length, and the command or response code.
const HEADER_BYTES: usize = 10;
/// The number of attempts while the TPM is busy, and the pause between them.
const ATTEMPTS_MAX: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(100);

const ST_NO_SESSIONS: u16 = 0x8001;
const ST_SESSIONS: u16 = 0x8002;

const CC_CREATE_PRIMARY: u32 = 0x131;
const CC_CREATE: u32 = 0x153;
const CC_LOAD: u32 = 0x157;
const CC_UNSEAL: u32 = 0x15E;
const CC_FLUSH_CONTEXT: u32 = 0x165;
const CC_START_AUTH_SESSION: u32 = 0x176;
const CC_PCR_READ: u32 = 0x17E;
const CC_POLICY_PCR: u32 = 0x17F;
const CC_PCR_EXTEND: u32 = 0x182;

/// In a code with this bit, the bits outside [`RC_FORMAT_1_MASK`] only locate the error.
const RC_FORMAT_1: u32 = 0x80;
const RC_FORMAT_1_MASK: u32 = 0xBF;
const RC_HIERARCHY: u32 = 0x85;
const RC_POLICY_FAIL: u32 = 0x9D;
const RC_INTEGRITY: u32 = 0x9F;
const RC_BAD_AUTH: u32 = 0xA2;
/// `TPM_RC_YIELDED`, `TPM_RC_TESTING` and `TPM_RC_RETRY`.
const RC_BUSY: [u32; 3] = [0x908, 0x90A, 0x922];

const RH_OWNER: u32 = 0x4000_0001;
const RH_NULL: u32 = 0x4000_0007;
/// The session that authorises with a password, which is always empty here.
const RS_PW: u32 = 0x4000_0009;

const ALG_AES: [u8; 2] = [0, 0x06];
const ALG_KEYEDHASH: [u8; 2] = [0, 0x08];
const ALG_SHA256: [u8; 2] = [0, 0x0B];
const ALG_NULL: [u8; 2] = [0, 0x10];
const ALG_ECC: [u8; 2] = [0, 0x23];
const ALG_CFB: [u8; 2] = [0, 0x43];
const ECC_NIST_P256: [u8; 2] = [0, 0x03];
const SE_POLICY: u8 = 1;

/// `fixedTPM`, `fixedParent`, `sensitiveDataOrigin`, `userWithAuth`, `noDA`, `restricted` and
/// `decrypt`. With `noDA`, power cuts do not count as failed guesses, which would lock the TPM.
const PRIMARY_ATTRIBUTES: u32 = 0x0003_0472;
/// `fixedTPM`, `fixedParent`, `adminWithPolicy` and `noDA`. Without `userWithAuth`, the empty
/// password does not replace the policy.
const SEALED_ATTRIBUTES: u32 = 0x0000_0492;

const PCR: u32 = 7;
/// A `TPML_PCR_SELECTION` with one bank, SHA-256, and a bitmap of three bytes.
const PCR_SELECTION: [u8; 10] = [0, 0, 0, 1, 0, 0x0B, 3, 1 << PCR, 0, 0];
/// An empty `TPM2B`.
const EMPTY: [u8; 2] = [0; 2];
/// An empty `TPML`.
const EMPTY_LIST: [u8; 4] = [0; 4];

/// An open TPM. Each write is one command, and each read one response.
pub(super) struct Connection<D> {
    device: D,
    /// The objects and sessions that occupy the TPM's memory.
    handles: Vec<u32>,
}

impl<D: Read + Write> Connection<D> {
    pub(super) fn new(device: D) -> Self {
        let handles = Vec::new();
        Self { device, handles }
    }

    /// Runs `work`, and then frees the objects and sessions that it has created.
    pub(super) fn with_handles<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let result = work(self);
        while let Some(handle) = self.handles.pop() {
            // A session that was used successfully is already gone.
            let _ = self.call(CC_FLUSH_CONTEXT, &[], None, &[&handle.to_be_bytes()]);
        }
        result
    }

    /// `None` if the TPM has no SHA-256 bank.
    pub(super) fn read_pcr(&mut self) -> Result<Option<Digest>, Error> {
        let body = self.call(CC_PCR_READ, &[], None, &[&PCR_SELECTION])?;
        let mut fields = Fields(&body);
        let _update_counter = fields.number()?;
        for _ in 0..fields.number()? {
            let [_, _, bitmap_bytes] = fields.array()?;
            fields.take(bitmap_bytes.into())?;
        }
        match fields.number()? {
            0 => Ok(None),
            _ => Fields(fields.sized()?).array().map(Some),
        }
    }

    pub(super) fn extend_pcr(&mut self, digest: &Digest) -> Result<(), Error> {
        let list: [&[u8]; 3] = [&1_u32.to_be_bytes(), &ALG_SHA256, digest];
        self.call(CC_PCR_EXTEND, &[PCR], Some(RS_PW), &list)?;
        Ok(())
    }

    /// Derives a storage key from the TPM's seed. The same template always gives the same key, so
    /// it must never change, and nothing is stored in the TPM.
    pub(super) fn create_primary(&mut self) -> Result<u32, Error> {
        let template = sized(&[
            &ALG_ECC,
            &ALG_SHA256,
            &PRIMARY_ATTRIBUTES.to_be_bytes(),
            &EMPTY, // policy
            &ALG_AES,
            &128_u16.to_be_bytes(),
            &ALG_CFB,
            &ALG_NULL, // scheme
            &ECC_NIST_P256,
            &ALG_NULL, // key derivation
            &EMPTY,    // x
            &EMPTY,    // y
        ])?;
        let sensitive = sized(&[&EMPTY, &EMPTY])?;
        let parameters: [&[u8]; 4] = [&sensitive, &template, &EMPTY, &EMPTY_LIST];
        let body = self.call(CC_CREATE_PRIMARY, &[RH_OWNER], Some(RS_PW), &parameters)?;
        self.keep_handle(&body)
    }

    /// Seals `secret` for the register's value `measurement`. Returns the private and the public
    /// part.
    pub(super) fn create(
        &mut self,
        parent: u32,
        measurement: &Digest,
        secret: &[u8],
    ) -> Result<(Vec<u8>, Vec<u8>), Error> {
        let template = sized(&[
            &ALG_KEYEDHASH,
            &ALG_SHA256,
            &SEALED_ATTRIBUTES.to_be_bytes(),
            &sized(&[&policy(measurement)])?,
            &ALG_NULL, // scheme
            &EMPTY,    // unique
        ])?;
        let sensitive = sized(&[&EMPTY, &sized(&[secret])?])?;
        let parameters: [&[u8]; 4] = [&sensitive, &template, &EMPTY, &EMPTY_LIST];
        let body = self.call(CC_CREATE, &[parent], Some(RS_PW), &parameters)?;
        let mut fields = Fields(&body);
        let _parameter_bytes = fields.number()?;
        Ok((fields.sized()?.to_vec(), fields.sized()?.to_vec()))
    }

    pub(super) fn load(
        &mut self,
        parent: u32,
        private: &[u8],
        public: &[u8],
    ) -> Result<u32, Error> {
        let (private, public) = (sized(&[private])?, sized(&[public])?);
        let body = self.call(CC_LOAD, &[parent], Some(RS_PW), &[&private, &public])?;
        self.keep_handle(&body)
    }

    /// Starts a policy session that proves the register's current value.
    pub(super) fn start_pcr_session(&mut self) -> Result<u32, Error> {
        // The session has no HMAC, so its nonce has no effect.
        let nonce = sized(&[&Digest::default()])?;
        let parameters: [&[u8]; 5] = [&nonce, &EMPTY, &[SE_POLICY], &ALG_NULL, &ALG_SHA256];
        let body = self.call(CC_START_AUTH_SESSION, &[RH_NULL; 2], None, &parameters)?;
        let session = self.keep_handle(&body)?;
        self.call(CC_POLICY_PCR, &[session], None, &[&EMPTY, &PCR_SELECTION])?;
        Ok(session)
    }

    pub(super) fn unseal(
        &mut self,
        object: u32,
        session: u32,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let body = self.call(CC_UNSEAL, &[object], Some(session), &[])?;
        let mut fields = Fields(&body);
        let _parameter_bytes = fields.number()?;
        Ok(Zeroizing::new(fields.sized()?.to_vec()))
    }

    fn keep_handle(&mut self, body: &[u8]) -> Result<u32, Error> {
        let handle = Fields(body).number()?;
        self.handles.push(handle);
        Ok(handle)
    }

    /// Returns the response without its header.
    fn call(
        &mut self,
        code: u32,
        handles: &[u32],
        session: Option<u32>,
        parameters: &[&[u8]],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let command = encode(code, handles, session, parameters)?;
        let mut response = Zeroizing::new(vec![0; MESSAGE_BYTES_MAX]);
        let mut attempts = 1..ATTEMPTS_MAX;
        loop {
            self.device.write_all(&command)?;
            let length = self.device.read(&mut response)?;
            match body_of(response.get(..length).unwrap_or_default()) {
                Err(Error::Code(code)) if RC_BUSY.contains(&code) && attempts.next().is_some() => {
                    std::thread::sleep(RETRY_DELAY);
                }
                result => return result.map(|body| Zeroizing::new(body.to_vec())),
            }
        }
    }
}

/// The digest of a session after `TPM2_PolicyPCR` with this value of the register.
fn policy(measurement: &Digest) -> Digest {
    let hasher = Sha256::new_with_prefix(Digest::default())
        .chain_update(CC_POLICY_PCR.to_be_bytes())
        .chain_update(PCR_SELECTION)
        .chain_update(Sha256::digest(measurement));
    hasher.finalize().into()
}

fn encode(
    code: u32,
    handles: &[u32],
    session: Option<u32>,
    parameters: &[&[u8]],
) -> Result<Zeroizing<Vec<u8>>, Error> {
    let mut prefix = Vec::from_iter(handles.iter().flat_map(|handle| handle.to_be_bytes()));
    if let Some(session) = session {
        // The area's length and the session, then an empty nonce, no attributes and no password.
        prefix.extend(9_u32.to_be_bytes());
        prefix.extend(session.to_be_bytes());
        prefix.extend([0_u8; 5]);
    }
    let parameters = Zeroizing::new(parameters.concat());
    let length = HEADER_BYTES + prefix.len() + parameters.len();
    if length > MESSAGE_BYTES_MAX {
        return Err(Error::Invalid);
    }
    let tag = session.map_or(ST_NO_SESSIONS, |_| ST_SESSIONS);
    let parts: [&[u8]; 5] = [
        &tag.to_be_bytes(),
        &(length as u32).to_be_bytes(),
        &code.to_be_bytes(),
        &prefix,
        &parameters,
    ];
    Ok(Zeroizing::new(parts.concat()))
}

/// A `TPM2B`: the parts, after their total length.
fn sized(parts: &[&[u8]]) -> Result<Zeroizing<Vec<u8>>, Error> {
    let content = Zeroizing::new(parts.concat());
    let length = u16::try_from(content.len()).map_err(|_| Error::Invalid)?;
    let parts: [&[u8]; 2] = [&length.to_be_bytes(), &content];
    Ok(Zeroizing::new(parts.concat()))
}

fn body_of(response: &[u8]) -> Result<&[u8], Error> {
    let mut fields = Fields(response);
    let _tag: [u8; 2] = fields.array()?;
    if fields.number()? as usize != response.len() {
        return Err(Error::Invalid);
    }
    let code = fields.number()?;
    let kind = match code & RC_FORMAT_1 {
        0 => code,
        _ => code & RC_FORMAT_1_MASK,
    };
    match kind {
        0 => Ok(fields.0),
        RC_POLICY_FAIL => Err(Error::Changed),
        RC_INTEGRITY => Err(Error::OtherTpm),
        RC_BAD_AUTH | RC_HIERARCHY => Err(Error::Owned),
        _ => Err(Error::Code(code)),
    }
}

/// The unread part of a response.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], Error> {
        let (field, rest) = self.0.split_at_checked(length).ok_or(Error::Invalid)?;
        self.0 = rest;
        Ok(field)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        self.take(N)?.try_into().map_err(|_| Error::Invalid)
    }

    fn number(&mut self) -> Result<u32, Error> {
        self.array().map(u32::from_be_bytes)
    }

    /// The content of a `TPM2B`.
    fn sized(&mut self) -> Result<&'a [u8], Error> {
        let length = u16::from_be_bytes(self.array()?);
        self.take(length.into())
    }
}
