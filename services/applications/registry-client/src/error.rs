//! Why a pull fails.

/// The maximum number of characters that a message quotes from a registry.
const QUOTE_CHARS_MAX: usize = 200;

/// Why a pull fails. No message contains a password, a token or a signed URL. The caller adds the
/// name of the image.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the message describes each variant")]
pub enum Error {
    #[error("{text:?} is not an image reference: {why}")]
    Reference { text: String, why: &'static str },
    #[error("Docker's config.json is invalid: {0}")]
    DockerConfig(String),
    #[error("{0}")]
    LoginFile(String),
    #[error("cannot use the CA file in SSL_CERT_FILE: {0}")]
    CaFile(String),
    #[error("the certificate of {host} is invalid ({why}); for a private CA, set SSL_CERT_FILE")]
    Certificate { host: String, why: String },
    #[error("the connection to {host} failed: {why}")]
    Connection { host: String, why: String },
    #[error(
        "{registry} denies access{detail}: the image does not exist, or it needs \
         `docker login {registry}` (credential helpers are not supported)"
    )]
    LoginRequired { registry: String, detail: String },
    #[error(
        "{registry} denies access with the stored login{detail}: check the name of the image, \
         or repeat `docker login {registry}`"
    )]
    LoginRefused { registry: String, detail: String },
    #[error("{registry} does not have {what}{detail}")]
    NotFound {
        registry: String,
        what: String,
        detail: String,
    },
    #[error(
        "{host} limits the rate of pulls{detail}: try again {}; a login may raise the limit",
        retry_after_s.map_or("later".into(), |seconds| format!("in {seconds} s"))
    )]
    RateLimited {
        host: String,
        detail: String,
        retry_after_s: Option<u64>,
    },
    #[error("{host} responded with HTTP status {status}{detail}")]
    Status {
        host: String,
        status: u16,
        detail: String,
    },
    #[error("the registry's response is invalid: {0}")]
    Response(String),
    #[error("there is no image for linux/{host}, only for: {0}", host = container_spec::Architecture::HOST.image_name())]
    Platform(String),
    #[error("the image is not supported: {0}")]
    Unsupported(String),
    #[error("the registry sent content that does not match the size or the digest of {0}")]
    Mismatch(String),
    #[error("cannot write the archive: {0}")]
    Archive(#[from] std::io::Error),
}

/// Truncates untrusted text and makes it safe for a terminal.
pub(crate) fn printable(text: &str) -> String {
    let safe = |one: char| if one.is_ascii_graphic() { one } else { ' ' };
    text.chars().take(QUOTE_CHARS_MAX).map(safe).collect()
}
