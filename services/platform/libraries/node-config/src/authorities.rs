//! Certificates of the operator's own certificate authorities (CAs).

use crate::encoding::written_as;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};

/// The maximum length of the text in bytes: enough for a dozen CAs.
const BYTES_MAX: usize = 32 * 1024;

/// One or more certificates in PEM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Authorities(String);
written_as!(String, Authorities);

impl Authorities {
    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Authorities {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.len() > BYTES_MAX {
            return Err(format!("authorities: longer than {BYTES_MAX} bytes"));
        }
        let certificates = CertificateDer::pem_slice_iter(text.as_bytes());
        let certificates: Result<Vec<_>, _> = certificates.collect();
        match certificates {
            Ok(found) if !found.is_empty() => Ok(Self(text)),
            Ok(_) => Err("authorities: expected certificates in PEM, which begin with -----BEGIN CERTIFICATE-----".into()),
            Err(error) => Err(format!("authorities: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn only_certificates_are_accepted() {
        let certificate = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let windows = format!("My authority\r\n{}", certificate.replace('\n', "\r\n"));
        for valid in [certificate.to_owned(), certificate.repeat(3), windows] {
            assert_eq!(
                Authorities::try_from(valid.clone()).unwrap().as_str(),
                valid
            );
        }
        for invalid in [
            String::new(),
            certificate.replace("CERTIFICATE", "PRIVATE KEY"),
            certificate.replace("AAAA", "?"),
            certificate.repeat(BYTES_MAX / 50),
        ] {
            let why = Authorities::try_from(invalid).unwrap_err();
            assert!(why.starts_with("authorities: "), "{why}");
        }
    }
}
