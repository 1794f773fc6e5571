//! Reads the operator's certificates and keys in PEM, as written by certbot, acme.sh and openssl.

use crate::{Source, StoredCertificate, parse};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::sign::{CertifiedKey, SigningKey};
use rustls_pki_types::pem::{PemObject, SectionKind};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::sync::Arc;

/// The maximum number of certificates in a chain; three are usual.
const CHAIN_MAX: usize = 8;
/// The maximum number of host names per certificate (Let's Encrypt: 100).
const NAMES_MAX: usize = 100;

/// A parsed private key and its DER encoding.
type Key = (Arc<dyn SigningKey>, Vec<u8>);

/// Reads certificates with their keys from the text of one or more files. The order of certificates
/// and keys does not matter, but each certificate must precede its intermediates.
///
/// # Errors
/// A message that says what is missing or invalid.
pub fn read(text: &str) -> Result<Vec<(StoredCertificate, Vec<u8>)>, String> {
    if text.contains("ENCRYPTED") {
        return Err("the private key is protected by a password; remove it with `openssl pkey -in KEY -out PLAIN`".into());
    }
    let (mut chains, mut keys): (Vec<Vec<Vec<u8>>>, Vec<Key>) = (Vec::new(), Vec::new());
    for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()) {
        let (kind, der) = section.map_err(|error| format!("not PEM: {error}"))?;
        match kind {
            SectionKind::Certificate => {
                let is_intermediate = parse(&der)?.is_ca;
                match chains.last_mut() {
                    Some(chain) if is_intermediate => chain.push(der),
                    _ => chains.push(vec![der]),
                }
            }
            SectionKind::PrivateKey | SectionKind::RsaPrivateKey | SectionKind::EcPrivateKey => {
                let key = PrivateKeyDer::from_pem(kind, der.clone());
                let key = key.and_then(|key| any_supported_type(&key).ok());
                let key = key
                    .ok_or("unsupported private key: use ECDSA, or RSA with at least 2048 bits")?;
                keys.push((key, der));
            }
            _ => {}
        }
    }
    if chains.is_empty() {
        return Err("no certificate found: expected -----BEGIN CERTIFICATE-----".into());
    }
    chains.into_iter().map(|one| with_key(one, &keys)).collect()
}

fn with_key(chain: Vec<Vec<u8>>, keys: &[Key]) -> Result<(StoredCertificate, Vec<u8>), String> {
    let info = parse(chain.first().map_or(&[][..], Vec::as_slice))?;
    let host = info.names.first();
    let host = host.ok_or("the certificate names no host: it needs a subject alternative name")?;
    if chain.len() > CHAIN_MAX || info.names.len() > NAMES_MAX {
        return Err(format!(
            "the certificate for {host} is too large: at most {NAMES_MAX} hosts and {CHAIN_MAX} certificates in its chain"
        ));
    }
    let ders: Vec<CertificateDer<'_>> = chain.iter().cloned().map(CertificateDer::from).collect();
    let key = keys.iter().find(|(key, _)| {
        let certified = CertifiedKey::new(ders.clone(), key.clone());
        certified.keys_match().is_ok()
    });
    let (_, key) = key.ok_or_else(|| {
        format!("the private key for {host} is missing: pass the key file as well")
    })?;
    let stored = StoredCertificate {
        source: Source::Operator,
        names: info.names,
        chain,
        from_ms: info.from_ms,
        until_ms: info.until_ms,
        is_renewal_forced: false,
        failure: None,
    };
    Ok((stored, key.clone()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    /// A PEM chain (leaf and CA certificate), and the leaf's key.
    fn files(names: &[&str]) -> (String, String) {
        let authority_key = KeyPair::generate().unwrap();
        let mut authority = CertificateParams::new(Vec::new()).unwrap();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = authority.self_signed(&authority_key).unwrap();
        let issuer = Issuer::from_params(&authority, &authority_key);
        let key = KeyPair::generate().unwrap();
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let leaf = CertificateParams::new(names).unwrap();
        let leaf = leaf.signed_by(&key, &issuer).unwrap();
        (leaf.pem() + &root.pem(), key.serialize_pem())
    }

    #[test]
    fn files_of_several_certificates_are_read_in_any_order() {
        let (first, first_key) = files(&["A.example.org", "10.0.0.5"]);
        let (second, second_key) = files(&["b.example.org"]);
        let windows =
            [&second_key, &first, &second, &first_key].map(|text| text.replace('\n', "\r\n"));
        let text = format!("\u{feff}Bag Attributes\r\n{}", windows.concat());
        let found = read(&text).unwrap();
        let names: Vec<_> = found
            .iter()
            .map(|(stored, _)| stored.names.clone())
            .collect();
        assert_eq!(
            names,
            [vec!["a.example.org", "10.0.0.5"], vec!["b.example.org"]]
        );
        assert!(found.iter().all(|(stored, _)| stored.chain.len() == 2));
        let again: String = found[0]
            .0
            .chain
            .iter()
            .map(|one| crate::to_pem(one))
            .collect();
        assert_eq!(read(&(again + &first_key)).unwrap()[0], found[0]);
        assert_ne!(found[0].1, found[1].1);
    }

    #[test]
    fn errors_name_the_missing_part() {
        let (chain, key) = files(&["a.example.org"]);
        let (_, another) = files(&["a.example.org"]);
        let nameless = files(&[]);
        for (text, expected) in [
            (String::new(), "no certificate"),
            (key.clone(), "no certificate"),
            (
                chain.clone(),
                "the private key for a.example.org is missing",
            ),
            (chain.clone() + &another, "is missing"),
            (nameless.0 + &nameless.1, "names no host"),
            (
                chain.clone() + &key.replace("PRIVATE", "ENCRYPTED PRIVATE"),
                "password",
            ),
            (chain.replace("MII", "???"), "not"),
        ] {
            let why = read(&text).unwrap_err();
            assert!(why.contains(expected), "{why}");
        }
    }
}
