//! The files that debug-ssh gets: the authorized keys of operators, and the host key of the node.
//!
//! Both are in the subdirectory `ssh` of the data directory, which only the node's owner can read,
//! and debug-ssh gets them as sealed memory files. Init reads them at each start of debug-ssh, so
//! `restart debug-ssh` applies changed keys.

use crate::files::{self, sealed};
use crate::{DataDir, Error};
use node_config::{Platform, Ssh as SshConfig};
use rustix::fs::Mode;
use rustix::io::Errno;
use std::os::fd::{AsFd, OwnedFd};

/// The subdirectory of the data directory.
pub(crate) const DIRECTORY: &str = "ssh";
/// A line for each key: `ROLE KEYTYPE BASE64 [COMMENT]`. debug-ssh documents the format.
const AUTHORIZED: &str = "authorized_keys";
/// 32 random bytes in hexadecimal digits: the seed of the host's ed25519 key.
const HOST_KEY: &str = "host_key";

/// The source of the authorized keys.
#[derive(Debug, Clone)]
pub(crate) struct Ssh {
    /// The keys, a line `ROLE KEYTYPE BASE64 [COMMENT]` for each; `None`: the file
    /// `ssh/authorized_keys` of the data directory.
    keys: Option<String>,
}

impl Ssh {
    /// An appliance accepts the keys of its configuration only. On a host, the keys come from the
    /// data directory if none are configured.
    pub(crate) fn of(config: &SshConfig, platform: Platform) -> Self {
        let admin = config.admin.iter().map(|key| ("admin", key));
        let inspect = config.inspect.iter().map(|key| ("inspect", key));
        let lines = admin.chain(inspect);
        let keys: String = lines
            .map(|(role, key)| format!("{role} {}\n", key.as_str()))
            .collect();
        Self {
            keys: (platform == Platform::Appliance || !keys.is_empty()).then_some(keys),
        }
    }

    /// The two memory files: `authorized-keys` and `host-key`. Without an authorized keys file,
    /// nobody can log in.
    pub(crate) fn files(&self, dir: &OwnedFd) -> Result<[(&'static str, OwnedFd); 2], Errno> {
        let keys = match &self.keys {
            Some(keys) => keys.clone().into_bytes(),
            None => match files::read(dir.as_fd(), AUTHORIZED) {
                Err(Errno::NOENT) => Vec::new(),
                other => other?,
            },
        };
        let host = host_key(dir)?;
        Ok([
            ("authorized-keys", sealed("authorized-keys", &keys)?),
            ("host-key", sealed("host-key", &host)?),
        ])
    }
}

/// Opens the subdirectory, and creates it if it is absent.
pub(crate) fn subdirectory(data: &DataDir) -> Result<OwnedFd, Error> {
    let context = |errno| Error::Data(DIRECTORY.into(), errno);
    match rustix::fs::mkdirat(data, DIRECTORY, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => data.subdirectory(DIRECTORY),
        Err(errno) => Err(context(errno)),
    }
}

/// Reads the host key, and generates it at the first start.
fn host_key(dir: &OwnedFd) -> Result<Vec<u8>, Errno> {
    match files::read(dir.as_fd(), HOST_KEY) {
        Err(Errno::NOENT) => {}
        other => return other,
    }
    let seed: [u8; 32] = runtime::random();
    let text = hex::encode(seed);
    files::replace(dir.as_fd(), HOST_KEY, text.as_bytes())?;
    Ok(text.into_bytes())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use node_config::NodeConfig;

    fn content(file: &OwnedFd) -> Vec<u8> {
        let mut bytes = vec![0; 200];
        let count = rustix::io::pread(file, &mut bytes, 0).unwrap();
        bytes.truncate(count);
        bytes
    }

    #[test]
    fn the_host_key_is_kept_and_no_file_means_no_login() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path()).unwrap();
        let dir = subdirectory(&data).unwrap();
        let config = NodeConfig::default().ssh;
        let ssh = Ssh::of(&config, Platform::Host);
        let [(_, keys), (_, host)] = ssh.files(&dir).unwrap();
        assert_eq!((content(&keys), content(&host).len()), (Vec::new(), 64));
        std::fs::write(directory.path().join("ssh/authorized_keys"), "admin x").unwrap();
        let [(_, keys), (_, again)] = ssh.files(&dir).unwrap();
        assert_eq!(
            (content(&keys), content(&again)),
            (b"admin x".into(), content(&host))
        );
        assert_eq!(rustix::io::write(&keys, b"more"), Err(Errno::PERM));
        let machine = Ssh::of(&config, Platform::Appliance);
        assert_eq!(content(&machine.files(&dir).unwrap()[0].1), b"");
        let key =
            "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGpcA0FYGbLPsyM8dSNjYvzvhhcqJpyFHoc4YlxsTz8J";
        let text = format!("[ssh]\ninspect = [\"{key}\"]\n");
        let config = NodeConfig::parse(&text).unwrap().ssh;
        let [(_, keys), _] = Ssh::of(&config, Platform::Host).files(&dir).unwrap();
        assert_eq!(content(&keys), format!("inspect {key}\n").into_bytes());
    }

    #[test]
    fn a_long_file_and_a_symbolic_link_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path()).unwrap();
        let dir = subdirectory(&data).unwrap();
        let file = directory.path().join("ssh/authorized_keys");
        std::fs::write(&file, vec![b'x'; files::FILE_BYTES_MAX + 1]).unwrap();
        assert_eq!(files::read(dir.as_fd(), AUTHORIZED), Err(Errno::FBIG));
        std::fs::remove_file(&file).unwrap();
        std::os::unix::fs::symlink("/etc/passwd", &file).unwrap();
        assert_eq!(files::read(dir.as_fd(), AUTHORIZED), Err(Errno::LOOP));
    }
}
