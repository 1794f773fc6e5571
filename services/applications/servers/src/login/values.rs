//! Checks the values of the login options.

use protocol::site_login::SiteLogin;

const REDIRECT_BYTES_MAX: usize = 256;

pub(super) fn group(text: &str) -> Result<(), &'static str> {
    let is_valid = protocol::metadata::is_user_name(text);
    is_valid.ok_or("expected names of groups, separated by commas")
}

/// A path, or a URI that keeps a code confidential (RFC 8252, section 7).
pub(super) fn redirect(text: &str) -> Result<(), &'static str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/?[]@!$&+,;=%".contains(&byte);
    if text.len() > REDIRECT_BYTES_MAX || !text.bytes().all(is_plain) {
        return Err("expected a path or a URI of up to 256 bytes, without spaces, quotes, * and #");
    }
    let (scheme, rest) = text.split_once(':').unwrap_or_default();
    let is_in_scheme = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
    let is_valid = match scheme {
        _ if text.starts_with('/') => !text.starts_with("//"),
        "https" => host(rest).is_some(),
        "http" => matches!(host(rest), Some("localhost" | "127.0.0.1" | "[::1]")),
        _ => scheme.contains('.') && scheme.bytes().all(is_in_scheme) && rest.starts_with('/'),
    };
    is_valid.ok_or(
        "expected /PATH, an https URI, an http URI of localhost, or a URI such as org.example.app:/callback",
    )
}

/// The host in `//HOST[:PORT][/…]`.
fn host(text: &str) -> Option<&str> {
    let authority = text.strip_prefix("//")?.split(['/', '?']).next()?;
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => authority,
    };
    (!host.is_empty() && !host.contains('@')).then_some(host)
}

pub(super) fn exempt_path(text: &str) -> Result<(), &'static str> {
    let login = SiteLogin {
        groups: vec!["any".into()],
        exempt: vec![text.into()],
    };
    login
        .check()
        .map_err(|_| "expected a path such as /public, with letters, digits and -._~")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_is_a_path_or_a_confidential_uri() {
        let valid = "/ /a?b=c:d https://a.org:8443/b http://[::1]:80/ org.example.app:///done";
        for text in valid.split(' ') {
            assert_eq!(redirect(text), Ok(()), "{text}");
        }
        let invalid = " a //a.org /a#b /* /a\nb https:// https:a https://a@b http://a.org \
            http://localhost:1@a.org http://localhost.a.org javascript://a.b a.org:80/b";
        for text in invalid.split(' ') {
            assert!(redirect(text).is_err(), "{text}");
        }
    }
}
