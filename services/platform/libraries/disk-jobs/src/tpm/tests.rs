#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::*;
use proptest::collection::vec;
use proptest::prelude::*;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

const SECURE_BOOT_ON: Digest = [1; 32];
const SECURE_BOOT_OFF: Digest = [2; 32];

/// One boot of a machine whose TPM is swtpm, from the Debian package of that name.
struct Boot {
    process: Child,
    tpm: Connection<UnixStream>,
}

impl Boot {
    /// The directory `state` identifies the TPM. The firmware measures `events`.
    fn new(state: &Path, events: &[Digest]) -> Self {
        let socket = state.join("socket");
        let _ = std::fs::remove_file(&socket);
        let mut command = Command::new("swtpm");
        command.args(["socket", "--tpm2", "--flags=not-need-init,startup-clear"]);
        command.arg(format!("--tpmstate=dir={}", state.display()));
        command.arg(format!("--server=type=unixio,path={}", socket.display()));
        let advice =
            |error| format!("cannot start swtpm ({error}); install the package of that name");
        let process = command.spawn().map_err(advice).unwrap();
        let stream = (0..3_000).find_map(|_| {
            std::thread::sleep(Duration::from_millis(10));
            UnixStream::connect(&socket).ok()
        });
        let tpm = Connection::new(stream.unwrap());
        let mut boot = Self { process, tpm };
        for event in events {
            boot.tpm.extend_pcr(event).unwrap();
        }
        boot
    }

    fn seal(&mut self, key: &VolumeKey) -> SealedKey {
        let measurement = finish_boot(&mut self.tpm).unwrap();
        seal(&mut self.tpm, &measurement, key).unwrap()
    }

    fn unseal(&mut self, sealed: &SealedKey) -> Result<Vec<u8>, Error> {
        unseal(&mut self.tpm, sealed).map(|key| key.as_bytes().to_vec())
    }
}

impl Drop for Boot {
    /// A power cut.
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = "needs swtpm; qemu-tests/quick runs it"]
fn key_is_released_only_early_in_the_same_kind_of_boot() {
    let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let key = VolumeKey::generate();
    let sealed = Boot::new(own.path(), &[SECURE_BOOT_ON]).seal(&key);
    let result = Boot::new(other.path(), &[SECURE_BOOT_ON]).unseal(&sealed);
    assert_eq!(result, Err(Error::OtherTpm));

    // These are more failures and power cuts than swtpm allows before it locks other keys.
    for _ in 0..5 {
        let result = Boot::new(own.path(), &[SECURE_BOOT_OFF]).unseal(&sealed);
        assert_eq!(result, Err(Error::Changed));
    }

    let mut boot = Boot::new(own.path(), &[SECURE_BOOT_ON]);
    // The TPM has room for three objects, so this also finds a leaked handle.
    for _ in 0..4 {
        assert_eq!(boot.unseal(&sealed).unwrap(), key.as_bytes());
    }
    finish_boot(&mut boot.tpm).unwrap();
    assert_eq!(boot.unseal(&sealed), Err(Error::Changed));
}

#[test]
#[ignore = "needs swtpm; qemu-tests/quick runs it"]
fn unmeasured_boot_cannot_seal() {
    let state = tempfile::tempdir().unwrap();
    let result = finish_boot(&mut Boot::new(state.path(), &[]).tpm);
    assert_eq!(result, Err(Error::NotMeasured));
}

/// A TPM that gives the same response to every command.
struct Constant(Vec<u8>);

impl Constant {
    fn connection(code: u32, body: &[u8]) -> Connection<Self> {
        let length = (10 + body.len() as u32).to_be_bytes();
        let parts: [&[u8]; 4] = [&[0x80, 1], &length, &code.to_be_bytes(), body];
        Connection::new(Self(parts.concat()))
    }
}

impl Read for Constant {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.as_slice().read(buffer)
    }
}

impl Write for Constant {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn sealed_key(private: &str) -> SealedKey {
    SealedKey {
        private: private.into(),
        public: "00".into(),
    }
}

#[test]
fn errors_name_their_cause() {
    let oversized = "00".repeat(70_000);
    for (code, private, expected) in [
        (0x9A2, "00", Error::Owned),
        (0x185, "00", Error::Owned),
        (0x101, "00", Error::Code(0x101)),
        (0, "no hex", Error::Invalid),
        (0, oversized.as_str(), Error::Invalid),
    ] {
        let mut tpm = Constant::connection(code, &[0; 4]);
        assert_eq!(unseal(&mut tpm, &sealed_key(private)).err(), Some(expected));
    }
}

#[test]
fn failed_extension_stops_a_secure_boot() {
    let failed = finish_boot(&mut Constant::connection(0x101, &[]));
    assert_eq!(failed, Err(Error::NotExtended(Error::Code(0x101).into())));
    let message = Tpm::after_boot(failed.clone(), || true).unwrap_err();
    let message = message.to_string();
    assert!(message.starts_with("cannot extend PCR 7: the TPM reports the error 0x101."));
    assert!(
        Tpm::after_boot(failed, || false)
            .unwrap()
            .check(true)
            .is_err()
    );
    for harmless in [
        Ok(SECURE_BOOT_ON),
        Err(Error::Missing),
        Err(Error::NotMeasured),
    ] {
        assert!(Tpm::after_boot(harmless, || true).is_ok());
    }
}

proptest! {
    #[test]
    fn short_or_malformed_response_is_no_key(
        body in vec(prop_oneof![3 => 0_u8..3, 1 => any::<u8>()], 0..KEY_BYTES),
    ) {
        let key = VolumeKey::from([7; KEY_BYTES]);
        for mut tpm in [Constant::connection(0, &body), Connection::new(Constant(body.clone()))] {
            let _ = finish_boot(&mut tpm);
            let _ = seal(&mut tpm, &SECURE_BOOT_ON, &key);
            prop_assert!(unseal(&mut tpm, &sealed_key("00")).is_err());
        }
    }
}
