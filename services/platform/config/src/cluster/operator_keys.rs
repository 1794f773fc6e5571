//! The operators' ssh keys of a cluster: lists that an administrator signs on the client.
//!
//! A node accepts a list only from a key that is an administrator on that node already. A node
//! that has missed changes follows them one by one.

use crate::Error;
use node_config::Document;
use protocol::config::Edit;
use serde::{Deserialize, Serialize};
use ssh_key::{HashAlg, PublicKey, SshSig};

/// The namespace for `ssh-keygen -Y sign`.
pub const NAMESPACE: &str = "trousseau-operators";
/// The number of changes that the cluster keeps.
pub(super) const CHANGES_MAX: usize = 32;

/// A line `ROLE KEYTYPE BASE64 [COMMENT]` for each key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyList(pub String);

/// What an operator signs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statement {
    /// The client's time, which orders the statements.
    pub issued_ms: u64,
    /// The hash of the list that the operator has edited; `None` if the command names every key.
    /// The client gets that list from a node, so the others must be able to check it.
    base: Option<String>,
    /// The new list.
    pub keys: KeyList,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SignedKeys {
    pub(super) statement: Statement,
    /// The output of `ssh-keygen -Y sign`.
    signature: String,
}

/// What one node checks statements against.
pub(super) struct Verifier {
    pub(super) cluster: String,
    /// Fingerprints.
    pub(super) local_admins: Vec<String>,
}

impl KeyList {
    pub(crate) fn of(document: &Document) -> Self {
        let (settings, mut lines) = (document.settings(), String::new());
        for role in ["admin", "inspect"] {
            let keys = settings
                .get(&format!("ssh.{role}"))
                .and_then(|list| list.as_array());
            for key in keys.into_iter().flatten().filter_map(|key| key.as_str()) {
                // A line break in a comment must not add a key.
                lines += &format!("{role} {}\n", key.trim().replace(char::is_control, " "));
            }
        }
        Self(lines)
    }

    fn hash(&self) -> String {
        blake3::hash(self.0.as_bytes()).to_string()
    }
}

impl Statement {
    /// On the client: the statement for an edit of the settings that a node has `shown`, and
    /// whether it changes the keys.
    pub fn of_edit(shown: &str, edit: &Edit, issued_ms: u64) -> Result<(Self, bool), Error> {
        let keys_after = |old: Document| {
            let new = crate::reader::with_edit(&Ok(old.clone()), edit)?;
            Ok::<_, Error>(KeyList::of(&new.unwrap_or(old)))
        };
        let shown = Document::parse(shown).map_err(Error::system)?;
        let (old, keys) = (KeyList::of(&shown), keys_after(shown)?);
        let names_all = keys_after(Document::default()).is_ok_and(|named| named == keys);
        let (base, is_change) = ((!names_all).then(|| old.hash()), keys != old);
        Ok((
            Self {
                issued_ms,
                base,
                keys,
            },
            is_change,
        ))
    }

    /// The signed text.
    pub fn message(&self, cluster: &str) -> String {
        let (base, time) = (self.base.as_deref(), self.issued_ms);
        let head = serde_json::json!([cluster, time, base]);
        format!("{head}\n{}", self.keys.0)
    }

    /// The value of `--signature`, given the output of `ssh-keygen`.
    pub fn argument(&self, signature: &str) -> String {
        let base = self.base.as_deref().unwrap_or_default();
        format!("{}:{base}:{}", self.issued_ms, signature.replace('\n', ","))
    }

    pub(super) fn digest(&self) -> [u8; 32] {
        blake3::hash(self.message("").as_bytes()).into()
    }
}

impl SignedKeys {
    /// Reverses [`Statement::argument`].
    pub(super) fn from_argument(argument: &str, keys: KeyList) -> Option<Self> {
        let mut parts = argument.splitn(3, ':');
        let issued_ms = parts.next()?.parse().ok()?;
        let base = Some(parts.next()?.to_owned()).filter(|hash| !hash.is_empty());
        Some(Self {
            statement: Statement {
                issued_ms,
                base,
                keys,
            },
            signature: parts.next()?.replace(',', "\n"),
        })
    }
}

impl Verifier {
    /// Checks that `next` may replace `accepted`.
    pub(super) fn check(&self, accepted: &Statement, next: &SignedKeys) -> Result<(), Error> {
        let statement = &next.statement;
        if statement.issued_ms <= accepted.issued_ms {
            return Err(Error::SignatureTime);
        }
        let signature = SshSig::from_pem(&next.signature).or(Err(Error::InvalidSignature))?;
        let key = PublicKey::from(signature.public_key().clone());
        let signer = fingerprint(&key);
        if !self.local_admins.contains(&signer) && !admins_in(&accepted.keys.0).contains(&signer) {
            return Err(Error::UnknownOperator(signer));
        }
        key.verify(
            NAMESPACE,
            statement.message(&self.cluster).as_bytes(),
            &signature,
        )
        .or(Err(Error::InvalidSignature))?;
        match &statement.base {
            Some(base) if *base != accepted.keys.hash() => Err(Error::KeysNotAccepted),
            _ => Ok(()),
        }
    }

    /// The statement in effect after all valid changes.
    pub(super) fn follow(&self, accepted: &Statement, changes: &[SignedKeys]) -> Statement {
        let mut last = accepted;
        for next in changes.iter().take(CHANGES_MAX) {
            if self.check(last, next).is_ok() {
                last = &next.statement;
            }
        }
        last.clone()
    }
}

/// The fingerprints of the administrators among the lines of a [`KeyList`].
pub(super) fn admins_in(lines: &str) -> Vec<String> {
    let admin = |line: &str| match line.trim().split_once(char::is_whitespace)? {
        ("admin", key) => Some(fingerprint(&PublicKey::from_openssh(key.trim()).ok()?)),
        _ => None,
    };
    lines.lines().filter_map(admin).collect()
}

fn fingerprint(key: &PublicKey) -> String {
    key.fingerprint(HashAlg::Sha256).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ssh_key::private::Ed25519Keypair;
    use ssh_key::{LineEnding, PrivateKey};

    fn private(number: u8) -> PrivateKey {
        Ed25519Keypair::from_seed(&[number; 32]).into()
    }

    fn public(number: u8) -> String {
        private(number).public_key().to_openssh().unwrap()
    }

    /// `signer` runs `config set ssh.{edit}{key}` on a node that shows these administrators.
    fn change(time: u64, signer: u8, shown: &[u8], edit: &str, key: u8) -> SignedKeys {
        let shown = format!(
            "ssh.admin = {:?}",
            Vec::from_iter(shown.iter().copied().map(public))
        );
        let edit = Edit::Set(vec![format!("ssh.{edit}{}", public(key))]);
        let (statement, _) = Statement::of_edit(&shown, &edit, time).unwrap();
        let signature = private(signer).sign(
            NAMESPACE,
            HashAlg::Sha512,
            statement.message("home").as_bytes(),
        );
        let argument = statement.argument(&signature.unwrap().to_pem(LineEnding::LF).unwrap());
        SignedKeys::from_argument(&argument, statement.keys).unwrap()
    }

    /// The cluster's administrators on a node whose own key is 1.
    fn admins(cluster: &str, changes: &[SignedKeys]) -> Vec<u8> {
        let print = |number| fingerprint(private(number).public_key());
        let verifier = Verifier {
            cluster: cluster.into(),
            local_admins: vec![print(1)],
        };
        let all = admins_in(&verifier.follow(&Statement::default(), changes).keys.0);
        (1..=4)
            .filter(|number| all.contains(&print(*number)))
            .collect()
    }

    #[test]
    fn only_a_current_administrator_changes_the_keys() {
        let history = [
            change(1, 1, &[], "admin+=", 2),
            change(2, 2, &[2], "admin+=", 3),
            change(3, 3, &[2, 3], "admin-=", 2),
            change(4, 3, &[3], "inspect+=", 4),
        ];
        assert!(admins("other", &history).is_empty() && admins("home", &history[1..]).is_empty());
        let mut edited = change(5, 3, &[3], "admin=", 3);
        edited.statement.keys.0 += &format!("admin {}\n", public(4));
        for (case, next, expected) in [
            ("whole list", change(5, 3, &[], "admin=", 4), [4]),
            ("removed signer", change(5, 2, &[], "admin=", 2), [3]),
            ("role inspect", change(5, 4, &[], "admin=", 4), [3]),
            ("replay", history[0].clone(), [3]),
            (
                "node shows a false list",
                change(5, 3, &[3, 4], "admin+=", 1),
                [3],
            ),
            ("node edits the list", edited, [3]),
        ] {
            assert_eq!(
                admins("home", &[&history[..], &[next]].concat()),
                expected,
                "{case}"
            );
        }
    }

    proptest::proptest! {
        #[test]
        fn no_other_argument_is_a_signature(argument in "[0-9]{0,22}:[a-f]{0,3}:(-----BEGIN SSH SIGNATURE-----,)?.{0,99}") {
            let next = SignedKeys::from_argument(&argument, KeyList(format!("admin {}", public(2))));
            assert!(admins("home", next.as_slice()).is_empty());
        }
    }
}
