//! The tables of cluster.toml. The node reports buckets, keys and groups in the same types.

pub(crate) use app_commands::option_table::{items, word};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const FILE: &str = "cluster.toml";
/// Has a directory with the files of each application.
pub(crate) const APPS: &str = "apps";
pub(crate) const DEFAULT_SOURCE: &str = "compose.yaml";

pub(crate) type Named<T> = BTreeMap<String, T>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Cluster {
    pub(crate) settings: toml::Table,
    pub(crate) app: Named<App>,
    pub(crate) bucket: Named<Bucket>,
    pub(crate) key: Named<Key>,
    pub(crate) group: Named<Group>,
    pub(crate) user: Named<User>,
    #[serde(skip_serializing)]
    pub(crate) rule: Vec<Rule>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SecretName {
    pub(crate) secret: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct App {
    pub(crate) recipe: Option<String>,
    pub(crate) sources: Option<Vec<String>>,
    /// The options of `app install`.
    #[serde(flatten)]
    pub(crate) options: Named<serde_json::Value>,
    pub(crate) volume_key: Option<SecretName>,
    pub(crate) env: Named<Variable>,
    pub(crate) files: Named<SecretName>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(
    untagged,
    expecting = "expected text in quotes, or a table with the key `secret`"
)]
pub(crate) enum Variable {
    Plain(String),
    Secret(SecretName),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Bucket {
    pub(crate) max_size: Option<Size>,
    pub(crate) max_objects: Option<u64>,
    /// Short for the policy that `bucket public` sets.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) public: bool,
    pub(crate) policy: Option<Document>,
    pub(crate) website: Option<Website>,
    /// The groups that may visit its site. An empty list admits nobody.
    pub(crate) login: Option<BTreeSet<String>>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) login_exempt: BTreeSet<String>,
    /// The password of its site, or the hash of it.
    pub(crate) password: Option<SecretName>,
    /// Removes a login or a password, which an omitted key never does.
    #[serde(skip_serializing)]
    pub(crate) unprotected: bool,
    /// Its aliases.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) domains: BTreeSet<String>,
    pub(crate) groups: Named<BTreeSet<Access>>,
    pub(crate) users: Named<BTreeSet<Access>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Website {
    pub(crate) index: String,
    pub(crate) error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Key {
    pub(crate) access_key: Option<String>,
    pub(crate) secret_key: Option<SecretName>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) root: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) create_buckets: bool,
    pub(crate) role: Option<String>,
    pub(crate) policy: Option<Document>,
    pub(crate) buckets: Named<BTreeSet<Access>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Group {
    /// `None` leaves them to `user group add`.
    pub(crate) members: Option<BTreeSet<String>>,
}

/// `None` leaves a field to the user, and an empty text removes it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct User {
    pub(crate) display_name: Option<String>,
    pub(crate) email: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Rule {
    pub(crate) from: String,
    pub(crate) never: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Access {
    Read,
    Write,
    Owner,
}

impl Access {
    pub(crate) fn flag(&self) -> &'static str {
        match self {
            Self::Read => "--read",
            Self::Write => "--write",
            Self::Owner => "--owner",
        }
    }
}

/// A policy in JSON. Its layout does not count as a difference.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Document(pub(crate) String);

impl Document {
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.0).unwrap_or_else(|_| self.0.clone().into())
    }
}

impl PartialEq for Document {
    fn eq(&self, other: &Self) -> bool {
        self.json() == other.json()
    }
}

impl Bucket {
    pub(crate) fn is_protected(&self) -> bool {
        self.login.is_some() || self.password.is_some()
    }

    /// The policy that `public` or `policy` declares.
    pub(crate) fn document(&self, name: &str) -> Option<Document> {
        match self.public {
            true => store_commands::public_policy(name).map(Document),
            false => self.policy.clone(),
        }
    }

    /// Uses `public` if it can replace `policy`.
    pub(crate) fn shorten(&mut self, name: &str) {
        if self.policy.is_some() && self.policy == store_commands::public_policy(name).map(Document)
        {
            (self.public, self.policy) = (true, None);
        }
    }
}

/// A number of bytes, written with or without a unit.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "serde_json::Value", into = "String")]
pub(crate) struct Size(pub(crate) u64);

impl TryFrom<serde_json::Value> for Size {
    type Error = String;

    fn try_from(value: serde_json::Value) -> Result<Self, String> {
        protocol::units::size(&word(&value)).map(Self)
    }
}

impl From<Size> for String {
    fn from(Size(bytes): Size) -> Self {
        let text = protocol::units::format_limit(bytes).replace(' ', "");
        match protocol::units::size(&text) == Ok(bytes) {
            true => text,
            false => bytes.to_string(),
        }
    }
}
