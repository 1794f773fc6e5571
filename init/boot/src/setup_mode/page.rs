//! What the screen shows during setup.

use crate::install::CODE_FILE;
use setup::Session;
use setup::calls::Stage;
use std::net::IpAddr;

pub(super) fn url(session: &Session) -> Option<String> {
    session.addresses.first().map(|ip| match ip {
        IpAddr::V4(ip) => format!("https://{ip}/"),
        IpAddr::V6(ip) => format!("https://[{ip}]/"),
    })
}

pub(super) fn displayed_code(session: &Session) -> String {
    match session.is_code_from_file {
        true => CODE_FILE.into(),
        false => session.code.to_string(),
    }
}

/// The paragraphs of the screen, and the link of its QR code.
pub(super) fn content(session: &Session) -> (Vec<String>, Option<String>) {
    let title = concat!("Set up Trousseau ", env!("CARGO_PKG_VERSION"));
    let (text, link) = match (&session.stage, url(session)) {
        (Stage::Working { step }, _) => (format!("{step}..."), None),
        (_, None) => {
            let text = "Waiting for a network address. Connect a cable to a router with DHCP.";
            (text.into(), None)
        }
        (_, Some(url)) => {
            let (host, code) = (&session.host, displayed_code(session));
            let text = format!(
                "Scan the QR code, or open\n\n  {url}\n  https://{host}.local/\n\n\
                     Setup code: {}{code}\n\n\
                     The browser warns about this machine's self-signed certificate. \
                     Choose Advanced, and continue.\n\n\
                     No disk is changed until you confirm.",
                if session.is_code_from_file {
                    "see "
                } else {
                    ""
                }
            );
            let fragment = (!session.is_code_from_file).then(|| format!("#{code}"));
            (text, Some(url + &fragment.unwrap_or_default()))
        }
    };
    let paragraphs = [title, ""].into_iter().chain(text.lines());
    (paragraphs.map(str::to_owned).collect(), link)
}
