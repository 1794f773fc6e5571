//! Which unset variables get a random value, and in which format.

use crate::ProjectContext;
use crate::yaml::is_listed;
use base64::Engine;

const ALPHANUMERIC: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789";
const LOWER_CASE: &[u8] = b"abcdefghijklmnopqrstuvwxyz";
const HEXADECIMAL: &[u8] = b"0123456789abcdef";
const PASSWORD_LENGTH: usize = 32;
const USER_LENGTH: usize = 16;

/// The suffixes that mark a secret. They are matched against the name with `_` prepended.
const SECRET_SUFFIXES: &str = "PASSWORD _PASSWD _PASS _PW _PASSPHRASE SECRET _SALT SECRET_KEY \
    SECRETKEY SECRET_KEY_BASE ENCRYPTION_KEY _MASTER_KEY _SIGNING_KEY _JWT_KEY _APP_KEY _APP_SEED";
/// Name components that mark a third-party credential or a boolean flag.
const EXCLUDED_WORDS: &str = "ACCESS ALLOW API APPLE BIND CLIENT CONSUMER DISABLE EMPTY ENABLE \
    EXTERNAL HASHED HUB LICENSE NO PROXY R2 RANDOM REGISTRY REQUIRE RESET S3 SES SSO USE";
/// Substrings that mark a third-party credential anywhere in a name.
const EXCLUDED_PARTS: &str = "AWS AZURE BACKBLAZE CAPTCHA CLOUDFLARE DISCORD DROPBOX FACEBOOK \
    GITHUB GOOGLE IMAP INSTAGRAM LDAP LINKEDIN LINODE MAIL MICROSOFT OAUTH OIDC OPENID PAYPAL \
    PUSHER SAML SLACK SMTP SPACES SPOTIFY STRIPE TELEGRAM TURNSTILE TWILIO TWITTER VPN WASABI";

/// A value for a variable of Coolify's templates, such as `SERVICE_PASSWORD_64_DB`.
pub(crate) fn for_template(name: &str, context: &dyn ProjectContext) -> Option<String> {
    let (kind, rest) = name.strip_prefix("SERVICE_")?.split_once('_')?;
    let length = match rest.split('_').next() {
        Some("64") => 64,
        Some("128") => 128,
        _ => PASSWORD_LENGTH,
    };
    Some(match kind {
        // In these templates, `BASE64` is not an encoding.
        "PASSWORD" | "BASE64" => random_string(ALPHANUMERIC, length, context),
        "PASSWORDWITHSYMBOLS" => random_string(ALPHANUMERIC, length - 1, context) + "!",
        "HEX" => random_string(HEXADECIMAL, length, context),
        "USER" | "LOWERCASEUSER" => random_string(LOWER_CASE, USER_LENGTH, context),
        "REALBASE64" => {
            let text = random_string(ALPHANUMERIC, length, context);
            base64::engine::general_purpose::STANDARD.encode(text)
        }
        _ => return None,
    })
}

/// A password, if `name` denotes a secret that the application itself can choose.
pub(crate) fn for_secret(name: &str, context: &dyn ProjectContext) -> Option<String> {
    let name = format!("_{}", name.to_ascii_uppercase());
    let is_own_secret = SECRET_SUFFIXES.split(' ').any(|end| name.ends_with(end))
        && !name.split('_').any(|word| is_listed(word, EXCLUDED_WORDS))
        && !EXCLUDED_PARTS.split(' ').any(|part| name.contains(part));
    is_own_secret.then(|| random_string(ALPHANUMERIC, PASSWORD_LENGTH, context))
}

fn random_string(alphabet: &[u8], length: usize, context: &dyn ProjectContext) -> String {
    // With 32 bits for each character, the modulo bias is negligible.
    let mut words = vec![[0; 4]; length];
    context.random(words.as_flattened_mut());
    let pick = |word| alphabet.get(u32::from_le_bytes(word) as usize % alphabet.len());
    let characters = words.into_iter().filter_map(pick);
    characters.map(|byte| char::from(*byte)).collect()
}
