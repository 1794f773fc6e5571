//! The setup code, and the proofs with which a client and the appliance show that they know it.

use crate::calls::Credential;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Crockford's base 32, which has no characters that look alike.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/// The length of a generated code, which has 60 bits, and the minimum length of a chosen one.
const CHARS_MIN: usize = 12;
const CHARS_MAX: usize = 64;

/// A setup code in canonical form: upper case, without separators.
#[derive(Clone, Serialize, Deserialize)]
pub struct Code(String);

impl Code {
    /// The code for these random bytes.
    pub fn generate(random: [u8; CHARS_MIN]) -> Self {
        let letter = |byte: u8| ALPHABET.get(usize::from(byte % 32)).copied();
        let letters = random.into_iter().filter_map(letter);
        Self(letters.map(char::from).collect())
    }

    /// Whether a client that is connected with `certificate` knows this code. `blake3::Hash`
    /// compares in constant time.
    pub fn accepts(&self, credential: &Credential, certificate: &[u8]) -> bool {
        let expected = self.client_proof(certificate);
        match credential {
            Credential::Proof(proof) => expected == *proof,
            Credential::Code(text) => text
                .parse::<Self>()
                .is_ok_and(|code| code.client_proof(certificate) == expected),
        }
    }

    /// A client's proof. A man in the middle cannot use it, because he has another certificate.
    pub fn client_proof(&self, certificate: &[u8]) -> blake3::Hash {
        self.proof("trousseau 2026 setup client proof", certificate)
    }

    /// The appliance's proof, which authenticates its certificate.
    pub fn server_proof(&self, certificate: &[u8]) -> blake3::Hash {
        self.proof("trousseau 2026 setup server proof", certificate)
    }

    fn proof(&self, context: &str, certificate: &[u8]) -> blake3::Hash {
        blake3::keyed_hash(&blake3::derive_key(context, self.0.as_bytes()), certificate)
    }
}

impl FromStr for Code {
    type Err = String;

    /// Ignores case, spaces and punctuation, and reads O as 0, and I and L as 1.
    fn from_str(text: &str) -> Result<Self, String> {
        let letters = text.chars().filter(|letter| letter.is_alphanumeric());
        let letters = letters.flat_map(char::to_uppercase).take(CHARS_MAX + 1);
        let canonical = String::from_iter(letters.map(|letter| match letter {
            'O' => '0',
            'I' | 'L' => '1',
            other => other,
        }));
        match canonical.chars().count() {
            CHARS_MIN..=CHARS_MAX => Ok(Self(canonical)),
            _ => Err(format!(
                "a setup code has {CHARS_MIN} to {CHARS_MAX} letters and digits"
            )),
        }
    }
}

impl fmt::Display for Code {
    /// Groups of four characters.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letters = Vec::from_iter(self.0.chars());
        let groups = Vec::from_iter(letters.chunks(4).map(String::from_iter));
        f.write_str(&groups.join("-"))
    }
}
