//! The passphrase that a person types to unlock a volume.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;
use zeroize::Zeroizing;

/// ModHex: 16 letters that are on the same keys in most keyboard layouts. An appliance has only the
/// US layout.
const ALPHABET: &[u8; 16] = b"cbdefghijklnrtuv";
/// The number of letters; each carries 4 bits.
const LETTERS: usize = 32;
const GROUP_LETTERS: usize = 4;

/// 128 random bits. `Display` gives eight groups of four letters with dashes between them, and
/// exactly this text is the LUKS2 passphrase.
#[derive(Clone)]
pub struct RecoveryKey(Zeroizing<String>);

impl RecoveryKey {
    /// A random key.
    pub fn generate() -> Self {
        let letter = |byte: &u8| ALPHABET.get(usize::from(byte % 16)).copied();
        let letters = Vec::from_iter(super::random::<LETTERS>().iter().filter_map(letter));
        Self::from_letters(&letters)
    }

    fn from_letters(letters: &[u8]) -> Self {
        let groups = Vec::from_iter(letters.chunks(GROUP_LETTERS).map(String::from_utf8_lossy));
        Self(Zeroizing::new(groups.join("-")))
    }

    /// The line for the screen and the serial line at the first boot.
    pub fn announcement(&self) -> String {
        format!("trousseau: recovery key {self} (write it down; later boots do not show it)")
    }

    /// The LUKS2 passphrase.
    pub fn passphrase(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl Serialize for RecoveryKey {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for RecoveryKey {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        String::deserialize(input).map(|text| Self(text.into()))
    }
}

impl fmt::Display for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for RecoveryKey {
    type Err = String;

    /// Ignores case, white space, dashes and a byte order mark. An error never repeats the input.
    fn from_str(text: &str) -> Result<Self, String> {
        let is_ignored = |one: char| one.is_whitespace() || matches!(one, '-' | '\u{feff}');
        let letters = text.replace(is_ignored, "").to_ascii_lowercase();
        match letters.len() == LETTERS && letters.bytes().all(|one| ALPHABET.contains(&one)) {
            true => Ok(Self::from_letters(letters.as_bytes())),
            false => Err(format!(
                "this is not a recovery key: expected {LETTERS} letters from {}",
                String::from_utf8_lossy(ALPHABET)
            )),
        }
    }
}
