//! The settings of buckets and the policies of keys. Metadata stores them as documents, and parses
//! only the documents that it acts on.
//!
//! Each setting is one row in the registry, so a change raises the revision. A caller that relies
//! on a cached setting sends the revision along, and the call is refused if the revision is out of
//! date.

use crate::wire::MESSAGE_BYTES_MAX;
use serde::{Deserialize, Serialize};

/// The maximum size of a setting document, in bytes: the message size limit, less 8 KiB for the
/// other fields. This leaves about 120 bytes for each of a thousand lifecycle rules.
pub const SETTING_BYTES_MAX: usize = MESSAGE_BYTES_MAX - 8 * 1024;
/// The longest policy of a bucket or a key, in bytes (S3: 20 KiB). One answer to
/// [`Authorize`](crate::metadata::Operation::Authorize) contains two of them.
pub const POLICY_BYTES_MAX: usize = 20 * 1024;
/// The length of the big-endian version number in [`SettingKind::Site`].
pub const VERSION_BYTES: usize = size_of::<u64>();

macro_rules! kinds {
    ($($(#[doc = $doc:literal])* $name:ident = $number:literal,)*) => {
        /// The kind of a setting. The numbers are stored in rows and never change.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum SettingKind {
            $($(#[doc = $doc])* $name,)*
        }

        impl SettingKind {
            /// All kinds.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Its number, below 32.
            pub fn number(self) -> u8 {
                match self { $(Self::$name => $number,)* }
            }

            /// The kind with this number.
            pub fn of_number(number: u8) -> Option<Self> {
                match number { $($number => Some(Self::$name),)* _ => None }
            }
        }
    };
}

kinds! {
    /// The bucket policy: JSON, at most [`POLICY_BYTES_MAX`] bytes.
    Policy = 0,
    /// The public access block, which overrides policies: XML.
    PublicAccessBlock = 1,
    /// The CORS rules: XML.
    Cors = 3,
    /// The bucket's own tags: XML.
    Tagging = 4,
    /// The lifecycle rules: a [`Lifecycle`] in postcard. Metadata acts on them.
    Lifecycle = 5,
    /// The default encryption of new objects: XML. There is only one method (SSE-S3), so only its
    /// presence matters.
    Encryption = 6,
    /// The web site configuration: XML.
    Website = 7,
    /// Access control lists are enabled: the object ownership setting and the bucket's ACL. Nodes
    /// of the first release do not support this kind.
    AccessLists = 8,
    /// Access logging: the access key that enabled it, and the XML. Nodes of the first release do
    /// not support this kind.
    Logging = 9,
    /// Requests to the bucket are left out of `logs --requests`; only its presence matters. Nodes
    /// of the first release do not support this kind.
    Unlogged = 10,
    /// The operator allows functions: their limits and their access key, in JSON. Nodes of the
    /// first release do not support this kind.
    Functions = 11,
    /// Enables read-through during an import. The document is the name of the node whose `importer`
    /// connects to the old store. Since release 0.3.
    ReadThrough = 12,
    /// The deploys of the web site. The document begins with a version number ([`VERSION_BYTES`]
    /// long), and can replace only the preceding version; any other write fails with
    /// `PreconditionFailed`. Since release 0.3.
    Site = 13,
    /// The hash of the web site's password, or its [login](crate::site_login). Since release 0.3.
    SitePassword = 14,
    /// The bucket was imported from a store that ignores the leading slashes of keys; only its
    /// presence matters. Since release 0.4.
    LeadingSlashes = 15,
}

impl SettingKind {
    /// Whether release 0.2 cannot decode this kind.
    pub fn needs_release_0_3(self) -> bool {
        self.number() >= Self::ReadThrough.number()
    }

    /// Whether release 0.3 cannot decode this kind.
    pub fn needs_release_0_4(self) -> bool {
        self.number() > Self::SitePassword.number()
    }
}

/// A set of [`SettingKind`]s.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SettingKinds(u32);

impl SettingKinds {
    /// Whether the set contains `kind`.
    pub fn has(self, kind: SettingKind) -> bool {
        self.0 & (1 << kind.number()) != 0
    }

    /// Adds `kind`.
    pub fn insert(&mut self, kind: SettingKind) {
        self.0 |= 1 << kind.number();
    }
}

/// The documents that control access, in addition to the rights of the key. Usually there are none.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AccessDocuments {
    /// The kinds of settings that the bucket has.
    pub kinds: SettingKinds,
    /// The policy of the key.
    pub key_policy: Option<String>,
    /// [`SettingKind::Policy`].
    pub bucket_policy: Option<String>,
    /// [`SettingKind::PublicAccessBlock`].
    pub public_access_block: Option<String>,
}

/// The maximum number of rules of a lifecycle (S3).
pub const LIFECYCLE_RULES_MAX: usize = 1_000;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The lifecycle rules of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Lifecycle {
    /// At most [`LIFECYCLE_RULES_MAX`]. Each rule acts independently.
    pub rules: Vec<LifecycleRule>,
    /// The minimum object size for transitions depends on the storage class (S3's
    /// `varies_by_storage_class`). Kept for the client; there are no transitions here.
    #[serde(skip)]
    pub minimum_varies: bool,
}

/// The part of a lifecycle configuration that is stored but never applied. It follows the rules in
/// the document, if it is not empty. Nodes of the first release cannot read such a document.
#[derive(Default, Serialize, Deserialize)]
struct Annex {
    /// The transitions, keyed by rule index.
    transitions: Vec<(u32, Vec<Transition>)>,
    minimum_varies: bool,
}

impl Lifecycle {
    /// Encodes the document for [`SettingKind::Lifecycle`].
    pub fn to_bytes(&self) -> Vec<u8> {
        // Plain data can always be encoded.
        let mut document = postcard::to_vec(self).unwrap_or_default();
        if self.has_annex() {
            let rules = self.rules.iter().zip(0_u32..);
            let rules = rules.filter(|(rule, _)| !rule.transitions.is_empty());
            let annex = Annex {
                transitions: rules
                    .map(|(rule, index)| (index, rule.transitions.clone()))
                    .collect(),
                minimum_varies: self.minimum_varies,
            };
            document.extend(postcard::to_vec(&annex).unwrap_or_default());
        }
        document
    }

    /// Decodes such a document.
    pub fn from_bytes(document: &[u8]) -> Option<Self> {
        let (mut lifecycle, rest): (Self, _) = postcard::take_from_bytes(document).ok()?;
        if !rest.is_empty() {
            let (annex, rest): (Annex, _) = postcard::take_from_bytes(rest).ok()?;
            for (index, transitions) in annex.transitions {
                lifecycle.rules.get_mut(index as usize)?.transitions = transitions;
            }
            lifecycle.minimum_varies = annex.minimum_varies;
            rest.is_empty().then_some(())?;
        }
        Some(lifecycle)
    }

    /// Whether nodes of the first release cannot read the document.
    pub fn has_annex(&self) -> bool {
        let mut rules = self.rules.iter();
        self.minimum_varies || rules.any(|rule| !rule.transitions.is_empty())
    }

    /// When the current version of an object expires, in milliseconds since 1970, and by which
    /// rule.
    pub fn expires(
        &self,
        key: &str,
        size: u64,
        tags: &[(String, String)],
        modified_ms: u64,
    ) -> Option<(u64, &str)> {
        let rules = self.enabled();
        let rules = rules.filter(|rule| rule.filter.accepts(key, size, tags));
        let dates = rules.filter_map(|rule| {
            let at_ms = match rule.expiration? {
                Expiration::Days(days) => expiry_ms(modified_ms, days),
                Expiration::Date(date_ms) => date_ms,
                Expiration::DeleteMarker => return None,
            };
            Some((at_ms, rule.id.as_str()))
        });
        dates.min()
    }

    /// When an unfinished upload is aborted, and by which rule.
    pub fn aborts(&self, key: &str, initiated_ms: u64) -> Option<(u64, &str)> {
        let rules = self.enabled();
        let rules = rules.filter(|rule| key.starts_with(&rule.filter.prefix));
        let dates = rules.filter_map(|rule| {
            let days = rule.abort_uploads_days?;
            Some((expiry_ms(initiated_ms, days), rule.id.as_str()))
        });
        dates.min()
    }

    /// The rules that are active.
    pub fn enabled(&self) -> impl Iterator<Item = &LifecycleRule> {
        self.rules.iter().filter(|rule| rule.enabled)
    }
}

/// The first midnight (UTC) that is at least `days` days after `from_ms`.
pub fn expiry_ms(from_ms: u64, days: u32) -> u64 {
    let due_ms = from_ms.saturating_add(u64::from(days).saturating_mul(DAY_MS));
    due_ms.div_ceil(DAY_MS).saturating_mul(DAY_MS)
}

/// A lifecycle rule.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LifecycleRule {
    /// The user-supplied id.
    pub id: String,
    /// Whether the rule is active.
    pub enabled: bool,
    /// The objects that the rule applies to.
    pub filter: LifecycleFilter,
    /// When current versions expire.
    pub expiration: Option<Expiration>,
    /// When noncurrent versions expire.
    pub noncurrent: Option<NoncurrentExpiration>,
    /// The number of days after which an incomplete upload is aborted.
    pub abort_uploads_days: Option<u32>,
    /// Transitions to other storage classes. Only disabled rules have them.
    #[serde(skip)]
    pub transitions: Vec<Transition>,
}

/// A move of objects to another storage class. Kept for the client, never executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// Whether it applies to noncurrent versions.
    pub noncurrent: bool,
    /// The number of days, or a date.
    pub after: Option<Expiration>,
    /// The number of newest noncurrent versions that stay.
    pub keep: Option<u32>,
    /// The name of the storage class.
    pub storage_class: String,
}

/// The filter of a rule. An object must meet all conditions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LifecycleFilter {
    /// Only keys with this prefix.
    pub prefix: String,
    /// Objects with all of these tags; at most [`TAGS_MAX`](crate::metadata::TAGS_MAX).
    pub tags: Vec<(String, String)>,
    /// Only objects larger than this, in bytes.
    pub larger_than: Option<u64>,
    /// Only objects smaller than this, in bytes.
    pub smaller_than: Option<u64>,
    /// The XML form in which the filter was written, so that it can be returned unchanged.
    pub form: FilterForm,
}

impl LifecycleFilter {
    /// Whether the filter applies to an object.
    pub fn accepts(&self, key: &str, size: u64, tags: &[(String, String)]) -> bool {
        key.starts_with(&self.prefix)
            && self.larger_than.is_none_or(|bytes| size > bytes)
            && self.smaller_than.is_none_or(|bytes| size < bytes)
            && self.tags.iter().all(|tag| tags.contains(tag))
    }
}

/// The XML forms of a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum FilterForm {
    /// `Prefix` in the rule itself, without `Filter`: the old form.
    Rule,
    /// An empty `Filter`.
    #[default]
    Empty,
    /// `Filter` with one condition.
    One,
    /// `Filter` with `And`.
    And,
}

/// When current versions expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiration {
    /// This many days after the object was written, at the following midnight (UTC).
    Days(u32),
    /// From this midnight (UTC) on, in milliseconds since 1970.
    Date(u64),
    /// A delete marker expires when it is the only version.
    DeleteMarker,
}

/// When noncurrent versions expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoncurrentExpiration {
    /// This many days after the version became noncurrent, at the following midnight (UTC).
    pub days: u32,
    /// The number of newest noncurrent versions that are kept.
    pub keep: Option<u32>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifecycle_without_annex_has_the_form_of_the_first_release() {
        let rule = |days| LifecycleRule {
            id: format!("r{days}"),
            enabled: true,
            expiration: Some(Expiration::Days(days)),
            ..LifecycleRule::default()
        };
        let mut lifecycle = Lifecycle {
            rules: vec![rule(2), rule(1)],
            minimum_varies: false,
        };
        let plain = lifecycle.to_bytes();
        assert_eq!(postcard::to_vec(&lifecycle.rules), Ok(plain.clone()));
        assert_eq!(Lifecycle::from_bytes(&plain).as_ref(), Some(&lifecycle));
        assert_eq!(lifecycle.expires("k", 0, &[], 1), Some((2 * DAY_MS, "r1")));
        lifecycle.minimum_varies = true;
        lifecycle.rules.push(LifecycleRule {
            transitions: vec![Transition {
                noncurrent: false,
                after: Some(Expiration::Days(0)),
                keep: None,
                storage_class: "GLACIER".into(),
            }],
            ..LifecycleRule::default()
        });
        let extended = lifecycle.to_bytes();
        assert_eq!(Lifecycle::from_bytes(&extended), Some(lifecycle));
        for length in 1..extended.len() {
            let cut = extended.get(..length).unwrap_or_default();
            assert!(Lifecycle::from_bytes(cut).is_none_or(|read| !read.has_annex()));
        }
    }

    #[test]
    fn setting_numbers_are_unique_and_fit_the_set() {
        let mut set = SettingKinds::default();
        for kind in SettingKind::ALL {
            assert_eq!(SettingKind::of_number(kind.number()), Some(*kind));
            assert!(kind.number() < 32 && !set.has(*kind));
            set.insert(*kind);
            assert!(set.has(*kind));
        }
    }
}
