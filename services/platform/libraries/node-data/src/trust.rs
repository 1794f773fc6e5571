//! The nodes whose signatures on applications and settings this node accepts, and its signing key.
//!
//! The list is a file that no service can write. It initially holds the members at the time when
//! this node joins its cluster, or first runs a release with replicated applications. After that,
//! only an operator's command extends it. A second file holds the members that a trusted member
//! has vouched for, so that they stay trusted when that member leaves.

use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use protocol::cluster::NodeKey;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The file has one key per line.
const FILE: &str = "trusted.nodes";
/// Empty. It exists once the initial list was written, so that deleting the list grants no trust.
const INITIAL_MARK: &str = "trusted.initial";
/// Like [`FILE`]. It is a separate file because the installer writes it, and not the service.
const VOUCHED_FILE: &str = "vouched.nodes";
/// In the same format. See [`last_signers`].
const SIGNERS_FILE: &str = "servers.d/signers.nodes";

/// A prefix for domain separation: the node's key also signs TLS handshakes, whose messages never
/// begin with it.
const CONTEXT: &str = "trousseau signed statement";

/// See [`protocol::inspect::InspectCall::Trust`]. Only the service `apps` calls this.
pub fn add(data: &Path, nodes: &[NodeKey], is_initial: bool) -> io::Result<()> {
    let (list, mark) = (data.join(FILE), data.join(INITIAL_MARK));
    let is_marked = mark.try_exists()?;
    let had_list = is_marked || list.try_exists()?;
    if !is_initial || !had_list {
        extend(&list, nodes)?;
    }
    if !is_marked {
        // A node with a full disk must continue. Its next start tries again.
        let _ = write(&mark, &BTreeSet::new());
    }
    Ok(())
}

/// Records members that the signed list of a trusted member names. The caller must hold the
/// installer's lock.
pub fn add_vouched(data: &Path, nodes: &[NodeKey]) -> io::Result<()> {
    extend(&data.join(VOUCHED_FILE), nodes)
}

/// The trusted members at the time when the signatures of all definitions were last checked.
pub fn last_signers(data: &Path) -> BTreeSet<NodeKey> {
    read(&data.join(SIGNERS_FILE)).unwrap_or_default()
}

/// The caller must hold the installer's lock.
pub fn set_last_signers(data: &Path, nodes: &BTreeSet<NodeKey>) -> io::Result<()> {
    write(&data.join(SIGNERS_FILE), nodes)
}

fn extend(file: &Path, nodes: &[NodeKey]) -> io::Result<()> {
    let mut all = read(file)?;
    all.extend(nodes);
    write(file, &all)
}

fn write(file: &Path, all: &BTreeSet<NodeKey>) -> io::Result<()> {
    let text = String::from_iter(all.iter().map(|key| format!("{key}\n")));
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let temporary = file.with_extension("new");
    let mut new = options.open(&temporary)?;
    new.write_all(text.as_bytes())?;
    file_trees::atomic::commit(&new, &temporary, file)
}

fn read(file: &Path) -> io::Result<BTreeSet<NodeKey>> {
    let text = match std::fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        other => other?,
    };
    let text = String::from_utf8_lossy(&text);
    Ok(text
        .lines()
        .filter_map(|line| line.trim().parse().ok())
        .collect())
}

/// The signing key and the trusted nodes of one node. Only its owner can read them.
pub struct Identity {
    key: SigningKey,
    /// Includes the node itself.
    pub trusted: BTreeSet<NodeKey>,
}

impl Identity {
    /// Reads the lists of the node with this data directory and this Ed25519 secret.
    pub fn read(data: &Path, secret: &[u8; 32]) -> io::Result<Self> {
        let key = SigningKey::from_bytes(secret);
        let mut trusted = BTreeSet::from([NodeKey(key.verifying_key().to_bytes())]);
        for file in [FILE, VOUCHED_FILE] {
            trusted.extend(read(&data.join(file))?);
        }
        Ok(Self { key, trusted })
    }

    /// The node's public key.
    pub fn node(&self) -> NodeKey {
        NodeKey(self.key.verifying_key().to_bytes())
    }

    /// The X25519 secret that this node shares with `peer`, from the Montgomery forms of their
    /// keys. `None` if that key is invalid or weak.
    pub fn shared_secret(&self, peer: &NodeKey) -> Option<[u8; 32]> {
        let peer = VerifyingKey::from_bytes(&peer.0).ok();
        let point = peer.filter(|key| !key.is_weak())?.to_montgomery();
        Some(point.mul_clamped(self.key.to_scalar_bytes()).to_bytes())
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
        let identity = Identity::read(data.path(), &[1; 32]).unwrap();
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
        for (number, is_initial) in [(1, true), (2, true), (3, false)] {
            add(data.path(), &[NodeKey([number; 32])], is_initial).unwrap();
        }
        assert_eq!(
            read(&data.path().join(FILE)).unwrap(),
            [NodeKey([1; 32]), NodeKey([3; 32])].into()
        );
    }

    #[test]
    fn deleting_the_list_grants_no_trust() {
        let data = tempfile::tempdir().unwrap();
        add(data.path(), &[NodeKey([1; 32])], true).unwrap();
        std::fs::remove_file(data.path().join(FILE)).unwrap();
        add(data.path(), &[NodeKey([2; 32])], true).unwrap();
        assert!(read(&data.path().join(FILE)).unwrap().is_empty());
    }
}
