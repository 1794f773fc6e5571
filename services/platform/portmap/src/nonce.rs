//! The nonce of PCP requests. A router refuses to renew a mapping with a different nonce until the
//! mapping has expired (RFC 6887, 11.3), so the nonce must outlive the process.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::FileExt;

/// The random bytes from which the nonces are derived.
pub(crate) struct Secret([u8; 32]);

impl Secret {
    /// Reads the secret from its file, or generates and stores one. On a full disk the file can be
    /// missing or unwritable; the secret then lasts only as long as this process.
    pub(crate) fn load(file: Option<File>) -> Self {
        let mut bytes = [0; 32];
        let file = file.as_ref().ok_or(io::ErrorKind::NotFound);
        let is_read = file.is_ok_and(|file| file.read_exact_at(&mut bytes, 0).is_ok());
        // After a power failure, a new file can have the right length but contain only zeros.
        if is_read && bytes != [0; 32] {
            return Self(bytes);
        }
        bytes = runtime::random();
        let file = file.map_err(io::Error::from);
        if let Err(error) = file.and_then(|file| file.write_all_at(&bytes, 0)) {
            runtime::warn!("cannot store the PCP nonce: {error}");
        }
        Self(bytes)
    }

    /// The nonce for the mappings of one local address. Each server must get a different nonce (RFC
    /// 6887, 11.2), and the local address is what tells the networks of this host apart.
    pub(crate) fn nonce(&self, own: IpAddr) -> [u8; 12] {
        let mut nonce = [0; 12];
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        hasher.update(own.to_string().as_bytes());
        hasher.finalize_xof().fill(&mut nonce);
        nonce
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonce_survives_a_restart_and_is_random() {
        let own = IpAddr::from([192, 168, 1, 20]);
        let nonce = |file: &File, own| Secret::load(file.try_clone().ok()).nonce(own);
        let files = [0, 5, 32, 32].map(|length| {
            let file = tempfile::tempfile().unwrap();
            file.set_len(length).unwrap();
            file
        });
        let mut seen = vec![Secret::load(None).nonce(own)];
        for file in &files {
            let first = nonce(file, own);
            assert_eq!(nonce(file, own), first);
            assert_ne!(nonce(file, [10, 0, 0, 2].into()), first);
            assert!(!seen.contains(&first));
            seen.push(first);
        }
    }
}
