//! The files that debug-ssh gets: the authorized keys of operators, and the host key of the node.
//!
//! Both are in the subdirectory `ssh` of the data directory, which only the node's owner can read,
//! and debug-ssh gets them as sealed memory files. Init reads them at each start of debug-ssh, so
//! `restart debug-ssh` applies changed keys.

use rustix::fs::Mode;
use rustix::io::Errno;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use system_service::files::{self, sealed};

/// The subdirectory of the data directory.
const DIRECTORY: &str = "ssh";
/// A line for each key: `ROLE KEYTYPE BASE64 [COMMENT]`. debug-ssh documents the format.
const AUTHORIZED: &str = "authorized_keys";
/// 32 random bytes in hexadecimal digits: the seed of the host's ed25519 key.
const HOST_KEY: &str = "host_key";

/// The two memory files: `authorized-keys` and `host-key`. Without an authorized keys file,
/// nobody can log in.
pub(crate) fn files(
    data: BorrowedFd<'_>,
    configured: Option<&str>,
    of_cluster: &str,
) -> Result<[(&'static str, OwnedFd); 2], Errno> {
    let dir = &subdirectory(data)?;
    let mut keys: Vec<u8> = match configured {
        Some(keys) => keys.into(),
        None => match files::read(dir.as_fd(), AUTHORIZED) {
            Err(Errno::NOENT) => Vec::new(),
            other => other?,
        },
    };
    if !of_cluster.is_empty() {
        keys.extend(format!("\n{of_cluster}").bytes());
    }
    let host = host_key(dir)?;
    Ok([
        ("authorized-keys", sealed("authorized-keys", &keys)?),
        ("host-key", sealed("host-key", &host)?),
    ])
}

/// Opens the subdirectory, and creates it if it is absent.
fn subdirectory(data: BorrowedFd<'_>) -> Result<OwnedFd, Errno> {
    match rustix::fs::mkdirat(data, DIRECTORY, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => files::subdirectory(data, DIRECTORY),
        Err(errno) => Err(errno),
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

    fn content(file: &OwnedFd) -> Vec<u8> {
        let mut bytes = vec![0; 200];
        let count = rustix::io::pread(file, &mut bytes, 0).unwrap();
        bytes.truncate(count);
        bytes
    }

    #[test]
    fn the_host_key_is_kept_and_no_file_means_no_login() {
        let directory = tempfile::tempdir().unwrap();
        let data = std::fs::File::open(directory.path()).unwrap();

        let [(_, keys), (_, host)] = files(data.as_fd(), None, "").unwrap();
        assert_eq!((content(&keys), content(&host).len()), (Vec::new(), 64));
        std::fs::write(directory.path().join("ssh/authorized_keys"), "admin x").unwrap();
        let [(_, keys), (_, again)] = files(data.as_fd(), None, "").unwrap();
        assert_eq!(
            (content(&keys), content(&again)),
            (b"admin x".into(), content(&host))
        );
        assert_eq!(rustix::io::write(&keys, b"more"), Err(Errno::PERM));
        for configured in ["", "inspect y\n"] {
            let [(_, keys), _] = files(data.as_fd(), Some(configured), "").unwrap();
            assert_eq!(content(&keys), configured.as_bytes());
        }
    }

    #[test]
    fn a_long_file_and_a_symbolic_link_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let data = std::fs::File::open(directory.path()).unwrap();
        let dir = subdirectory(data.as_fd()).unwrap();
        let file = directory.path().join("ssh/authorized_keys");
        std::fs::write(&file, vec![b'x'; files::FILE_BYTES_MAX + 1]).unwrap();
        assert_eq!(files::read(dir.as_fd(), AUTHORIZED), Err(Errno::FBIG));
        std::fs::remove_file(&file).unwrap();
        std::os::unix::fs::symlink("/etc/passwd", &file).unwrap();
        assert_eq!(files::read(dir.as_fd(), AUTHORIZED), Err(Errno::LOOP));
    }
}
