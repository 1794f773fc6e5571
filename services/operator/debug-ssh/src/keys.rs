//! The authorised client keys with their roles, and the host key.
//!
//! The file of authorised keys has one line for each key, in the format of an OpenSSH public key
//! with the role in front: `admin ssh-ed25519 AAAA… user@laptop`. Empty lines and lines that begin
//! with `#` are skipped. A key without a role cannot log in, but the log distinguishes it from an
//! unknown one.

use protocol::roles::Role;
use russh::keys::ssh_key::private::Ed25519Keypair;
use russh::keys::ssh_key::public::KeyData;
use russh::keys::{Algorithm, HashAlg, PrivateKey, PublicKey};

/// The maximum size of a key file, in bytes.
pub(crate) const FILE_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of keys.
const KEYS_MAX: usize = 256;
/// The shortest RSA modulus, in bits, as NIST SP 800-57 requires. (OpenSSH 9's `RequiredRSASize`
/// defaults to 1024.)
const RSA_BITS_MIN: u32 = 2_048;

/// All authorised keys.
#[derive(Debug, Default)]
pub(crate) struct AuthorizedKeys {
    keys: Vec<(KeyData, Option<Role>)>,
}

/// Whether a key may log in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyStatus {
    /// Not in the file.
    Unknown,
    /// In the file, without a role.
    NoRole,
    /// In the file, with this role.
    Authorized(Role),
}

impl AuthorizedKeys {
    /// Parses the file. Invalid lines are skipped; the second return value has an error message,
    /// with the line number, for each of them.
    pub(crate) fn read(text: &str) -> (Self, Vec<String>) {
        let (mut authorized, mut errors) = (Self::default(), Vec::new());
        for (number, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            if authorized.keys.len() == KEYS_MAX {
                errors.push(format!("line {}: more than {KEYS_MAX} keys", number + 1));
                break;
            }
            match parse_line(line) {
                Ok(key) => authorized.keys.push(key),
                Err(why) => errors.push(format!("line {}: {why}", number + 1)),
            }
        }
        (authorized, errors)
    }

    /// The number of keys that can log in.
    pub(crate) fn len(&self) -> usize {
        self.keys.iter().filter(|(_, role)| role.is_some()).count()
    }

    /// Whether `key` may log in. A key that is listed more than once gets its highest role.
    pub(crate) fn status(&self, key: &PublicKey) -> KeyStatus {
        let key = key.key_data();
        let lines = self.keys.iter().filter(|(known, _)| known == key);
        match lines.map(|(_, role)| *role).max() {
            None => KeyStatus::Unknown,
            Some(None) => KeyStatus::NoRole,
            Some(Some(role)) => KeyStatus::Authorized(role),
        }
    }
}

/// Checks that the owner of a public key in OpenSSH's format could log in.
///
/// # Errors
/// Why the key would be ignored.
pub fn check_key(line: &str) -> Result<(), String> {
    match PublicKey::from_openssh(line) {
        Ok(_) => parse_line(line).map(drop),
        Err(error) => Err(format!("it is incomplete or damaged ({error})")),
    }
}

fn parse_line(line: &str) -> Result<(KeyData, Option<Role>), String> {
    let (first, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let (role, key) = match Role::named(first) {
        Some(role) => (Some(role), rest.trim_start()),
        None => (None, line),
    };
    let key = PublicKey::from_openssh(key).map_err(|error| {
        format!("{error}; expected ROLE KEYTYPE BASE64 [COMMENT] with the role inspect or admin")
    })?;
    if !is_accepted(&key) {
        let kind = key.algorithm();
        return Err(format!(
            "unsupported key type {kind}; use ed25519, ecdsa, or rsa with at least {RSA_BITS_MIN} bits"
        ));
    }
    Ok((key.key_data().clone(), role))
}

/// Whether the key's algorithm and length are secure.
fn is_accepted(key: &PublicKey) -> bool {
    match key.key_data() {
        KeyData::Ed25519(_) | KeyData::Ecdsa(_) => true,
        KeyData::SkEd25519(_) | KeyData::SkEcdsaSha2NistP256(_) => true,
        KeyData::Rsa(rsa) => rsa.key_size() >= RSA_BITS_MIN,
        _ => false,
    }
}

/// Whether signatures by `algorithm` are accepted: only DSA and RSA-with-SHA-1 are refused (RFC
/// 8332).
pub(crate) fn is_strong(algorithm: &Algorithm) -> bool {
    !matches!(algorithm, Algorithm::Rsa { hash: None } | Algorithm::Dsa)
}

/// The fingerprint in OpenSSH's format: `SHA256:…`.
pub(crate) fn fingerprint(key: &PublicKey) -> String {
    key.fingerprint(HashAlg::Sha256).to_string()
}

/// The ed25519 host key from its seed, which is 64 hexadecimal digits. `None` if `text` is anything
/// else.
pub(crate) fn host_key(text: &[u8]) -> Option<PrivateKey> {
    let mut seed = [0; 32];
    hex::decode_to_slice(std::str::from_utf8(text).ok()?.trim(), &mut seed).ok()?;
    Some(PrivateKey::from(Ed25519Keypair::from_seed(&seed)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(seed: u8) -> PrivateKey {
        PrivateKey::from(Ed25519Keypair::from_seed(&[seed; 32]))
    }

    fn line(seed: u8) -> String {
        key(seed).public_key().to_openssh().unwrap()
    }

    #[test]
    fn each_line_gives_its_key_a_role_or_none() {
        let text = format!(
            "# keys\n\nadmin {} me@laptop\n  inspect   {}\n{} no role\nadmin rubbish\nroot {}\n",
            line(1),
            line(2),
            line(3),
            line(4)
        );
        let (authorized, errors) = AuthorizedKeys::read(&text);
        let status = |seed| authorized.status(key(seed).public_key());
        assert_eq!(status(1), KeyStatus::Authorized(Role::Admin));
        assert_eq!(status(2), KeyStatus::Authorized(Role::Inspect));
        assert_eq!(status(3), KeyStatus::NoRole);
        assert_eq!(status(4), KeyStatus::Unknown);
        assert_eq!(authorized.len(), 2);
        assert_eq!(errors.len(), 2, "{errors:?}");
        assert!(errors[0].starts_with("line 6: ") && errors[1].starts_with("line 7: "));
    }

    #[test]
    fn key_in_two_lines_has_the_higher_role() {
        let (authorized, _) =
            AuthorizedKeys::read(&format!("inspect {0}\nadmin {0}\n{0}", line(1)));
        let status = authorized.status(key(1).public_key());
        assert_eq!(status, KeyStatus::Authorized(Role::Admin));
    }

    #[test]
    fn number_of_keys_is_bounded() {
        let text = format!("inspect {}\n", line(1)).repeat(KEYS_MAX + 9);
        let (authorized, errors) = AuthorizedKeys::read(&text);
        assert_eq!((authorized.len(), errors.len()), (KEYS_MAX, 1));
    }

    #[test]
    fn host_key_depends_on_its_seed_only() {
        let of = |text: &str| host_key(text.as_bytes()).map(|key| fingerprint(key.public_key()));
        let seed = "0f".repeat(32);
        assert!(of(&seed).is_some());
        assert_eq!(of(&seed), of(&format!("{seed}\n")));
        for text in [
            "",
            "0f",
            &"0g".repeat(32),
            &"0f".repeat(33),
            &"ä".repeat(32),
        ] {
            assert_eq!(of(text), None, "{text}");
        }
    }

    #[test]
    fn sha1_signatures_are_refused() {
        assert!(!is_strong(&Algorithm::Rsa { hash: None }));
        let hash = Some(HashAlg::Sha512);
        assert!(is_strong(&Algorithm::Rsa { hash }) && is_strong(&Algorithm::Ed25519));
    }

    proptest! {
        #[test]
        fn any_text_is_read_without_a_panic(text in "(admin|inspect|ssh-ed25519|[a-zA-Z0-9+/= \n#]{0,60}|\\PC{0,20}){0,12}") {
            let (authorized, errors) = AuthorizedKeys::read(&text);
            prop_assert!(authorized.len() + errors.len() <= text.lines().count());
        }
    }
}
