//! Session tokens. Temporary credentials are stored nowhere: the token describes them, and their
//! secret is derived from the token and the secret of the *parent*, the access key that they act
//! for. So every node can verify them, and they stop working when the parent does.
//!
//! A token is the URL-safe base64 of a text and a tag. The lines of the text are the version, the
//! access key, the parent's access key, the expiry, the session name and the session policies. The
//! text is not secret. Nodes of different releases exchange tokens through their clients, so a
//! change of the format needs a new version.

use crate::error::{ErrorCode, S3Error};
use crate::sigv4::{ACCESS_KEY_BYTES_MAX, SigningKey};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use subtle::ConstantTimeEq;

/// The maximum size in bytes of all session policies in a token, without white space. A token must
/// fit in a header line of a proxy, which nginx limits to 8 KiB.
pub const SESSION_POLICIES_BYTES_MAX: usize = 4096;
/// The maximum length of a token.
const TOKEN_BYTES_MAX: usize = 6144;
const VERSION: &str = "1";
const TAG_BYTES: usize = 16;
/// The secret is written as 40 hexadecimal digits, the length of AWS's secrets.
const SECRET_BYTES: usize = 20;

/// The content of a session token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The access key of the temporary credentials.
    pub access_key: String,
    /// The access key whose rights they have at most.
    pub parent: String,
    /// The Unix time at which they expire, in seconds.
    pub expires_s: u64,
    /// The name that the client chose, for logs.
    pub name: String,
    /// JSON documents without line feeds. Each must allow a request.
    pub policies: Vec<String>,
}

/// Temporary credentials, as a client receives them.
pub struct TemporaryCredentials {
    /// The content of the token.
    pub session: Session,
    /// The secret access key.
    pub secret_key: String,
    /// The session token.
    pub token: String,
}

/// A parsed session token, not verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionToken {
    session: Session,
    /// The text that the tag covers.
    text: String,
    tag: [u8; TAG_BYTES],
}

impl Session {
    /// Creates the credentials of this session.
    pub fn issue(self, parent_secret: &str) -> TemporaryCredentials {
        let expires_s = self.expires_s.to_string();
        let mut lines = vec![
            VERSION,
            &self.access_key,
            &self.parent,
            &expires_s,
            &self.name,
        ];
        lines.extend(self.policies.iter().map(String::as_str));
        let text = lines.join("\n");
        let (tag, secret_key) = derive(parent_secret, &text);
        TemporaryCredentials {
            token: BASE64.encode([text.as_bytes(), &tag].concat()),
            secret_key,
            session: self,
        }
    }
}

impl SessionToken {
    /// Parses the token of a request that `access_key` has signed. An empty token counts as absent.
    ///
    /// # Errors
    /// `InvalidToken` if it is malformed or belongs to another access key. So a permanent access
    /// key never works with a token.
    pub fn of_request(token: Option<&str>, access_key: &str) -> Result<Option<Box<Self>>, S3Error> {
        let Some(token) = token.filter(|token| !token.is_empty()) else {
            return Ok(None);
        };
        match Self::parse(token) {
            Some(token) if token.session.access_key == access_key => Ok(Some(Box::new(token))),
            _ => Err(ErrorCode::InvalidToken.into()),
        }
    }

    /// Parses a token; `None` if it is malformed.
    pub fn parse(token: &str) -> Option<Self> {
        if token.len() > TOKEN_BYTES_MAX {
            return None;
        }
        let bytes = BASE64.decode(token).ok()?;
        let (text, tag) = bytes.split_last_chunk::<TAG_BYTES>()?;
        let text = std::str::from_utf8(text).ok()?;
        let is_key = |key: &&str| (1..=ACCESS_KEY_BYTES_MAX).contains(&key.len());
        let mut lines = text.split('\n');
        lines.next().filter(|version| *version == VERSION)?;
        let session = Session {
            access_key: lines.next().filter(is_key)?.to_owned(),
            parent: lines.next().filter(is_key)?.to_owned(),
            expires_s: lines.next()?.parse().ok()?,
            name: lines
                .next()
                .filter(|name| is_session_name(name))?
                .to_owned(),
            policies: lines.map(str::to_owned).collect(),
        };
        Some(Self {
            session,
            text: text.to_owned(),
            tag: *tag,
        })
    }

    /// The content. Only [`Self::verify`] proves that it is authentic.
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Verifies the token, and returns the secret of its credentials.
    ///
    /// # Errors
    /// `InvalidToken` if the token was changed or the parent has another secret; `ExpiredToken`.
    pub fn verify(&self, parent_secret: &str, now_s: u64) -> Result<String, S3Error> {
        let (tag, secret_key) = derive(parent_secret, &self.text);
        if !bool::from(tag.as_slice().ct_eq(self.tag.as_slice())) {
            return Err(ErrorCode::InvalidToken.into());
        }
        if now_s >= self.session.expires_s {
            return Err(ErrorCode::ExpiredToken.into());
        }
        Ok(secret_key)
    }
}

/// Whether AWS accepts this `RoleSessionName`.
pub(super) fn is_session_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte);
    (2..=64).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// The tag and the secret for the text of a token. The prefixes keep these two keys distinct from
/// each other, and from the keys that sign requests and commands.
fn derive(parent_secret: &str, text: &str) -> ([u8; TAG_BYTES], String) {
    let sign = |prefix: &str| {
        SigningKey::new(format!("{prefix}{parent_secret}").as_bytes()).sign(text.as_bytes())
    };
    let (tag, secret) = (sign("STS-TAG "), sign("STS-SECRET "));
    let tag = tag.first_chunk().copied().unwrap_or_default();
    (tag, hex::encode(secret.split_at(SECRET_BYTES).0))
}
