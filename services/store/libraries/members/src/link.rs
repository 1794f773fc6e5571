//! A link that lets visitors read one file or folder. See `docs/internals/users.md`.

use protocol::metadata::scope::members::LINK_PREFIX;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// A token begins with this many digits of its user's ID, so that one listing finds their links.
const TAG_DIGITS: usize = 6;
/// The rest of a token has more than 128 random bits.
const RANDOM_LETTERS: usize = 22;
/// Without punctuation, which mail and chat programs drop from the end of a URL.
const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
/// The length of a token.
pub const TOKEN_BYTES: usize = TAG_DIGITS + RANDOM_LETTERS;

/// It is stored under the hash of its token, and grants nothing once its key is gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareLink {
    /// The permanent ID of its user.
    pub user_id: String,
    /// A key of that user which may only read the bucket. No client has its secret.
    pub access_key: String,
    /// The bucket's name.
    pub bucket: String,
    /// The key of a file, or the prefix of a folder: empty, or with a final slash.
    pub path: String,
}

impl ShareLink {
    /// Whether it covers a folder.
    pub fn is_folder(&self) -> bool {
        self.path.is_empty() || self.path.ends_with('/')
    }

    /// The session policy of its visitors. It denies the objects below `hidden_prefix`.
    pub fn policy(&self, hidden_prefix: &str) -> String {
        let bucket = format!("arn:aws:s3:::{}", self.bucket);
        let mut pattern = String::new();
        for character in self.path.chars() {
            match character {
                '*' | '?' | '$' => pattern.extend(['$', '{', character, '}']),
                _ => pattern.push(character),
            }
        }
        pattern.extend(self.is_folder().then_some('*'));
        let reading = |effect: &str, keys: &str| {
            let resource = format!("{bucket}/{keys}");
            json!({"Effect": effect, "Action": "s3:GetObject", "Resource": resource})
        };
        let hidden = format!("{hidden_prefix}*");
        let mut statements = vec![reading("Allow", &pattern), reading("Deny", &hidden)];
        if self.is_folder() {
            statements.push(json!({
                "Effect": "Allow", "Action": "s3:ListBucket", "Resource": bucket,
                "Condition": {"StringLike": {"s3:prefix": pattern}},
            }));
        }
        json!({"Version": "2012-10-17", "Statement": statements}).to_string()
    }
}

/// A random token for a link of this user.
pub fn new_token(user_id: &str) -> String {
    let letter = |byte: u8| ALPHABET.get(usize::from(byte) % ALPHABET.len()).copied();
    let random = runtime::random::<RANDOM_LETTERS>().into_iter();
    let letters = String::from_iter(random.filter_map(letter).map(char::from));
    format!("{user_id:.TAG_DIGITS$}{letters}")
}

/// The prefix of a user's entries in the vault. Other users can have the same one.
pub fn entry_prefix(user_id: &str) -> String {
    format!("{LINK_PREFIX}{user_id:.TAG_DIGITS$}/")
}

/// The name of a token's entry in the vault; `None` if the token is malformed.
pub fn entry_name(token: &str) -> Option<String> {
    let is_valid = token.len() == TOKEN_BYTES && token.bytes().all(|one| ALPHABET.contains(&one));
    is_valid.then(|| format!("{}{}", entry_prefix(token), blake3::hash(token.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_letters_and_digits_form_a_token() {
        let token = new_token("0123456789");
        let name = entry_name(&token).unwrap();
        assert!(name.starts_with("members/link/012345/") && !name.contains(&token[TAG_DIGITS..]));
        for (at, other) in (0..TOKEN_BYTES).flat_map(|at| ('\0'..'\u{200}').map(move |c| (at, c))) {
            let changed = format!("{}{other}{}", &token[..at], &token[at + 1..]);
            let found = entry_name(&changed);
            assert_eq!(found.is_some(), other.is_ascii_alphanumeric());
            assert_eq!(found.as_ref() == Some(&name), changed == token);
        }
    }
}
