//! The signed form of the cluster's settings, and the rule for which record a node accepts.

use super::envelope::Envelope;
use super::operator_keys::SignedKeys;
use crate::Error;
use node_data::trust::{self, Identity};
use protocol::cluster::NodeKey;
use protocol::cluster_settings::{ENTRY, Header, SignedSettings};
use protocol::metadata::VAULT_SECRET_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A node refuses a larger step, so that one record cannot use up the serial numbers.
const SERIAL_STEP_MAX: u64 = 1 << 20;
/// The tolerated difference between two clocks.
pub(super) const CLOCK_SKEW_MS_MAX: u64 = 300_000;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) header: Header,
    /// Orders two records with the same serial number.
    changed_ms: u64,
    pub(super) newest: Version,
    /// Applies again if `newest` is not confirmed in time.
    pub(super) fallback: Option<Version>,
    /// The nodes that can read the secrets.
    #[serde(skip)]
    pub(super) recipients: BTreeSet<NodeKey>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Version {
    /// The complete text; `None` if this node is not a recipient.
    #[serde(skip)]
    pub(super) complete: Option<String>,
    /// The part that needs no secret.
    pub(super) public: String,
    pub(super) has_secrets: bool,
    /// The last changes of the operators' keys, the oldest first.
    pub(super) key_changes: Vec<SignedKeys>,
}

/// What a node does with the record in the vault.
#[derive(Debug)]
pub(super) enum Verdict {
    Accept,
    /// It stores its own copy there.
    Replace,
    Refuse(Error),
}

impl Version {
    /// As much of the text as this node can read.
    pub(super) fn text(&self) -> &str {
        self.complete.as_ref().unwrap_or(&self.public)
    }
}

impl Record {
    /// Verifies and decrypts a record. The caller decides whether it trusts the signer.
    pub(super) fn open(signed: &[u8], reader: &Identity) -> Option<Self> {
        let (signer, content) = trust::verify(ENTRY, signed)?;
        let (public, envelope): (&str, Envelope) = postcard::from_bytes(content).ok()?;
        let mut record: Self = packed_text::unpack(public).ok()?;
        record.recipients = envelope.recipients();
        if record.recipients.contains(&reader.node()) {
            let packed = String::from_utf8(envelope.open(&signer, reader)?).ok()?;
            let texts: Vec<String> = packed_text::unpack(&packed).ok()?;
            for (version, text) in record.versions().zip(texts) {
                version.complete = Some(text);
            }
        }
        Some(record)
    }

    /// Encrypts and signs it. The oldest changes of keys are dropped until it fits in the vault.
    pub(super) fn seal(mut self, signer: &Identity) -> Result<SignedSettings, Error> {
        let texts = packed_text::pack(&Vec::from_iter(
            self.versions().map(|one| one.text().to_owned()),
        ));
        let envelope = Envelope::seal(signer, &self.recipients, texts.as_bytes());
        let envelope = envelope.ok_or(Error::TooLarge)?;
        loop {
            let content = postcard::to_vec(&(packed_text::pack(&self), &envelope));
            let (header, bytes) = (
                self.header,
                signer.sign(ENTRY, &content.map_err(Error::system)?),
            );
            if bytes.len() <= VAULT_SECRET_BYTES_MAX {
                return Ok(SignedSettings { header, bytes });
            }
            let longest = self
                .versions()
                .map(|one| &mut one.key_changes)
                .max_by_key(|all| all.len());
            longest
                .filter(|all| all.len() > 1)
                .ok_or(Error::TooLarge)?
                .remove(0);
        }
    }

    /// The next record, in which `newest` replaces the confirmed version.
    pub(super) fn successor(
        &self,
        newest: Version,
        now_ms: u64,
        confirm_within_ms: Option<u64>,
    ) -> Self {
        Self {
            header: Header {
                serial: self.header.serial.saturating_add(1),
                confirm_by_ms: confirm_within_ms.map(|ms| now_ms.saturating_add(ms)),
            },
            changed_ms: now_ms,
            newest,
            fallback: confirm_within_ms.map(|_| self.confirmed().clone()),
            recipients: self.recipients.clone(),
        }
    }

    pub(super) fn confirmed(&self) -> &Version {
        self.fallback.as_ref().unwrap_or(&self.newest)
    }

    /// The version that applies at this time. A rollback therefore needs no write, and no quorum.
    pub(super) fn current(&self, now_ms: u64) -> &Version {
        match self.header.confirm_within_ms(now_ms) {
            // A clock that was reset must not revive a change that has rolled back.
            Some(_) if self.changed_ms.saturating_sub(now_ms) <= CLOCK_SKEW_MS_MAX => &self.newest,
            _ => self.confirmed(),
        }
    }

    /// Compares the vault's record with this one, which is the node's copy.
    pub(super) fn judge(
        &self,
        stored: &[u8],
        node: &Identity,
        members: &BTreeMap<NodeKey, String>,
    ) -> Verdict {
        let signer = trust::verify(ENTRY, stored).and_then(|(key, _)| members.get_key_value(&key));
        let Some((key, name)) = signer else {
            return match self.header.serial {
                0 if stored.is_empty() => Verdict::Accept,
                0 => Verdict::Refuse(Error::Unsigned),
                _ => Verdict::Replace,
            };
        };
        if !node.trusted.contains(key) {
            return Verdict::Refuse(Error::UntrustedSigner(name.clone()));
        }
        let age = |one: &Self| {
            (
                one.header.serial,
                one.changed_ms,
                one.newest.complete.is_some(),
            )
        };
        let serial_max = match self.header.serial {
            0 => u64::MAX / 2,
            own => own.saturating_add(SERIAL_STEP_MAX),
        };
        match Self::open(stored, node).filter(|one| one.header.serial <= serial_max) {
            Some(stored) if age(&stored) >= age(self) => Verdict::Accept,
            Some(_) => Verdict::Replace,
            None => Verdict::Refuse(Error::Unreadable(name.clone())),
        }
    }

    fn versions(&mut self) -> impl Iterator<Item = &mut Version> {
        [&mut self.newest].into_iter().chain(&mut self.fallback)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It trusts only itself.
    fn node(number: u8) -> Identity {
        Identity::read(tempfile::tempdir().unwrap().path(), &[number; 32]).unwrap()
    }

    fn after(record: &Record, text: &str, confirm_within_ms: Option<u64>) -> Record {
        let version = Version {
            complete: Some(text.into()),
            public: "public".into(),
            ..Version::default()
        };
        let mut next = record.successor(version, 100, confirm_within_ms);
        next.recipients = [node(1).node(), node(2).node()].into();
        next
    }

    #[test]
    fn only_recipients_read_secrets_and_time_rolls_back() {
        let record = after(&after(&Record::default(), "old", None), "new", Some(50));
        let signed = record.seal(&node(1)).unwrap().bytes;
        for (reader, now_ms, text) in [
            (1, 150, "new"),
            (2, 150, "new"),
            (2, 151, "old"),
            (3, 150, "public"),
        ] {
            let opened = Record::open(&signed, &node(reader)).unwrap();
            assert_eq!(opened.current(now_ms).text(), text);
        }
    }

    #[test]
    fn forged_replayed_and_revoked_records_are_not_accepted() {
        let (mut own, [trusted, untrusted, revoked]) = (node(1), [2, 3, 4].map(node));
        own.trusted.extend([trusted.node(), revoked.node()]);
        let members = [&own, &trusted, &untrusted]
            .map(|one| (one.node(), "n".into()))
            .into();
        let older = after(&Record::default(), "a", None);
        let copy = after(&older, "b", None);
        let (newer, mut last) = (after(&copy, "c", None), copy.clone());
        last.header.serial = u64::MAX;
        let sealed = |record: &Record, signer| record.clone().seal(signer).unwrap().bytes;
        for (stored, verdict) in [
            (sealed(&newer, &trusted), "Accept"),
            (sealed(&copy, &trusted), "Accept"),
            (sealed(&older, &trusted), "Replace"),
            (sealed(&newer, &revoked), "Replace"),
            ([sealed(&newer, &trusted), vec![0]].concat(), "Replace"),
            (Vec::new(), "Replace"),
            (sealed(&newer, &untrusted), "Refuse(UntrustedSigner(\"n\"))"),
            (sealed(&last, &trusted), "Refuse(Unreadable(\"n\"))"),
        ] {
            assert_eq!(
                format!("{:?}", copy.judge(&stored, &own, &members)),
                verdict
            );
        }
    }

    proptest::proptest! {
        #[test]
        fn damaged_content_never_yields_another_text(at: proptest::sample::Index, byte: u8) {
            let own = node(1);
            let signed = after(&Record::default(), "text", None).seal(&own).unwrap().bytes;
            let mut content = trust::verify(ENTRY, &signed).unwrap().1.to_vec();
            *at.get_mut(&mut content) = byte;
            let opened = Record::open(&own.sign(ENTRY, &content), &own);
            assert!(opened.and_then(|one| one.newest.complete).is_none_or(|text| text == "text"));
        }
    }
}
