//! The nodes whose signatures on applications this node accepts, and its own signing key.
//!
//! The list is a file that no service can write. It initially holds the members at the time when
//! this node joins its cluster, or first runs a release with replicated applications. After that,
//! only an operator's command extends it. A second file holds the members that a trusted member
//! has vouched for, so that they stay trusted when that member leaves.

use crate::files;
use crate::identity::Keys;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use protocol::cluster::NodeKey;
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

/// The file has one key per line.
const FILE: &str = "trusted.nodes";
/// In the same format. It is a separate file because the installer writes it, and not init.
const VOUCHED_FILE: &str = "vouched.nodes";

/// A prefix for domain separation: the node's key also signs TLS handshakes, whose messages never
/// begin with it.
const CONTEXT: &str = "trousseau signed statement";

/// See [`protocol::inspect::InspectCall::Trust`].
pub(crate) fn add(data: BorrowedFd<'_>, nodes: &[NodeKey], is_initial: bool) -> Result<(), Errno> {
    match read(data, FILE)? {
        Some(_) if is_initial => Ok(()),
        _ => extend(data, FILE, nodes),
    }
}

/// Records members that the signed list of a trusted member names. The caller must hold the
/// installer's lock.
pub fn add_vouched(data: &Path, nodes: &[NodeKey]) -> io::Result<()> {
    Ok(extend(File::open(data)?.as_fd(), VOUCHED_FILE, nodes)?)
}

fn extend(data: BorrowedFd<'_>, file: &str, nodes: &[NodeKey]) -> Result<(), Errno> {
    let mut all = read(data, file)?.unwrap_or_default();
    all.extend(nodes);
    files::replace(
        data,
        file,
        String::from_iter(all.iter().map(|key| format!("{key}\n"))).as_bytes(),
    )
}

/// `None` if the file does not exist.
fn read(data: BorrowedFd<'_>, file: &str) -> Result<Option<BTreeSet<NodeKey>>, Errno> {
    let text = match files::read(data, file) {
        Err(Errno::NOENT) => return Ok(None),
        other => other?,
    };
    let text = String::from_utf8_lossy(&text);
    let keys = text.lines().filter_map(|line| line.trim().parse().ok());
    Ok(Some(keys.collect()))
}

/// The signing key and the trusted nodes of one node. Only its owner can read them.
pub struct Identity {
    key: SigningKey,
    /// Includes the node itself.
    pub trusted: BTreeSet<NodeKey>,
}

impl Identity {
    /// Reads the key and the list from the data directory of a node that has run.
    pub fn read(data: &Path) -> io::Result<Self> {
        let data = File::open(data)?;
        let keys = Keys::of(data.as_fd()).map_err(|error| io::Error::other(error.to_string()))?;
        let mut trusted = BTreeSet::from([keys.node_key]);
        for file in [FILE, VOUCHED_FILE] {
            trusted.extend(read(data.as_fd(), file)?.unwrap_or_default());
        }
        Ok(Self {
            key: keys.signing_key(),
            trusted,
        })
    }

    /// The node's public key.
    pub fn node(&self) -> NodeKey {
        NodeKey(self.key.verifying_key().to_bytes())
    }

    /// Returns the node's public key, the signature and `content`, concatenated. The signature is
    /// valid only for `subject`.
    pub fn sign(&self, subject: &str, content: &[u8]) -> Vec<u8> {
        let signature = self.key.sign(&message(subject, content));
        [&self.node().0[..], &signature.to_bytes(), content].concat()
    }
}

/// Verifies the output of [`Identity::sign`], and returns the signer and the content.
pub fn verify<'a>(subject: &str, signed: &'a [u8]) -> Option<(NodeKey, &'a [u8])> {
    let (key, rest) = signed.split_first_chunk()?;
    let (signature, content) = rest.split_first_chunk()?;
    let verifier = VerifyingKey::from_bytes(key).ok()?;
    verifier
        .verify_strict(
            &message(subject, content),
            &Signature::from_bytes(signature),
        )
        .ok()?;
    Some((NodeKey(*key), content))
}

fn message(subject: &str, content: &[u8]) -> Vec<u8> {
    [CONTEXT.as_bytes(), subject.as_bytes(), content].join(&0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_covers_the_subject_and_every_byte() {
        let data = tempfile::tempdir().unwrap();
        let identity = Identity::read(data.path()).unwrap();
        let signed = identity.sign("a", b"rights");
        assert_eq!(
            verify("a", &signed),
            Some((identity.node(), &b"rights"[..]))
        );
        assert_eq!(verify("b", &signed), None);
        for at in 0..signed.len() {
            let mut changed = signed.clone();
            changed[at] ^= 1;
            assert_eq!(
                (verify("a", &changed), verify("a", &signed[..at])),
                (None, None)
            );
        }
    }

    #[test]
    fn later_members_are_trusted_only_by_a_command() {
        let data = tempfile::tempdir().unwrap();
        let directory = File::open(data.path()).unwrap();
        for (number, is_initial) in [(1, true), (2, true), (3, false)] {
            add(directory.as_fd(), &[NodeKey([number; 32])], is_initial).unwrap();
        }
        assert_eq!(
            read(directory.as_fd(), FILE).unwrap().unwrap(),
            [NodeKey([1; 32]), NodeKey([3; 32])].into()
        );
    }
}
