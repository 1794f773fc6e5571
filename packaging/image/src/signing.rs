//! Signs a system with the operator's keys, which only `ssh-keygen` and `sbsign` read.

use crate::Error;
use crate::tools::{self, WorkDirectory};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::path::{Path, PathBuf};
use std::process::Command;
use system_files::secure_boot::{Database, reserve_trailer};
use system_files::signature::{NAMESPACE, Signature};
use system_files::system_file::{
    SIGNED_TRAILER_BYTES, TRAILER_BYTES, append_signed_trailer, append_trailer,
};

/// The keys for an image.
pub struct Keys {
    /// The OpenSSH key for the signature that `install` verifies.
    upgrade: Option<PathBuf>,
    secure_boot: Option<SecureBoot>,
}

/// The key for the signatures that the firmware verifies.
struct SecureBoot {
    key: PathBuf,
    certificate: PathBuf,
    der: Vec<u8>,
}

impl Keys {
    /// `secure_boot` has the files of a private key and of its certificate, in PEM.
    ///
    /// # Errors
    /// A file is missing, or the certificate is invalid.
    pub fn new(upgrade: Option<&Path>, secure_boot: Option<(&Path, &Path)>) -> Result<Self, Error> {
        for key in upgrade.into_iter().chain(secure_boot.map(|(key, _)| key)) {
            std::fs::File::open(key).map_err(Error::file(key))?;
        }
        let read = |(key, certificate): (&Path, &Path)| {
            let der = CertificateDer::from_pem_slice(&tools::read(certificate)?).map_err(|_| {
                Error::SecureBoot(format!(
                    "{} is not a certificate in PEM",
                    certificate.display()
                ))
            })?;
            Ok(SecureBoot {
                key: key.into(),
                certificate: certificate.into(),
                der: der.to_vec(),
            })
        };
        Ok(Self {
            upgrade: upgrade.map(Path::to_owned),
            secure_boot: secure_boot.map(read).transpose()?,
        })
    }

    /// The certificate for Secure Boot, in DER, the format that firmware menus read.
    pub fn certificate(&self) -> Option<&[u8]> {
        Some(&self.secure_boot.as_ref()?.der)
    }

    /// Signs an EFI program for Secure Boot, if there is a key for that.
    pub fn sign_for_firmware(&self, program: Vec<u8>) -> Result<Vec<u8>, Error> {
        let Some(SecureBoot {
            key,
            certificate,
            der,
        }) = &self.secure_boot
        else {
            return Ok(program);
        };
        let work = WorkDirectory::new()?;
        let (unsigned, signed) = (
            work.write("unsigned.efi", &program)?,
            work.path("signed.efi"),
        );
        let mut sbsign = Command::new("sbsign");
        sbsign.arg("--key").arg(key).arg("--cert").arg(certificate);
        tools::run(sbsign.arg("--output").arg(&signed).arg(unsigned)).map_err(|why| {
            Error::SecureBoot(format!("{why} (it is in Debian's package sbsigntool)"))
        })?;
        let signed = tools::read(&signed)?;
        let checked = Database::of_certificate(der).check(&signed);
        checked.map_err(|why| {
            Error::SecureBoot(format!("`node install` would refuse the result: {why}"))
        })?;
        Ok(signed)
    }

    /// Turns a unified image that contains `program` into a system: adds the signatures and the
    /// trailer (`system_files::system_file`).
    pub fn finish_system(&self, image: Vec<u8>, program: &[u8]) -> Result<Vec<u8>, Error> {
        let mut system = self.sign_for_firmware(image)?;
        if self.secure_boot.is_some() {
            let bytes = self
                .upgrade
                .as_ref()
                .map_or(TRAILER_BYTES, |_| SIGNED_TRAILER_BYTES);
            reserve_trailer(&mut system, bytes)
                .ok_or_else(|| Error::SecureBoot("sbsign added no signature".into()))?;
        }
        match &self.upgrade {
            Some(key) => append_signed_trailer(&mut system, program, |digest| sign(key, digest))?,
            None => append_trailer(&mut system, program),
        }
        Ok(system)
    }
}

/// The output of `ssh-keygen -Y sign`.
pub fn ssh_signature(key: &Path, namespace: &str, message: &[u8]) -> Result<Vec<u8>, Error> {
    let work = WorkDirectory::new()?;
    let file = work.write("message", message)?;
    let mut keygen = Command::new("ssh-keygen");
    keygen
        .args(["-q", "-Y", "sign", "-n", namespace, "-f"])
        .arg(key)
        .arg(file);
    tools::run(&mut keygen).map_err(Error::Signature)?;
    tools::read(&work.path("message.sig"))
}

fn sign(key: &Path, message: &[u8]) -> Result<Signature, Error> {
    Signature::from_pem(&ssh_signature(key, NAMESPACE, message)?).ok_or_else(|| {
        let why = "is not an Ed25519 key; create one with `ssh-keygen -t ed25519`";
        Error::Signature(format!("{} {why}", key.display()))
    })
}
