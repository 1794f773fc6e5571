//! The list of a site's deploys. Replacing this list switches the live deploy atomically.

use crate::Addresses;
use protocol::bucket_settings::VERSION_BYTES;
use serde::{Deserialize, Serialize};

/// The number of deploys that are kept for rollbacks.
pub const DEPLOYS_MAX: usize = 10;
/// The maximum number of previews that have not expired.
const PREVIEWS_MAX: usize = 100;
/// The size limit of an encoded [`State`].
pub const STATE_BYTES_MAX: usize = 32 << 10;
/// The number of hexadecimal digits in a deploy's id.
pub const ID_DIGITS: usize = 12;

/// The deploys of a site.
///
/// A new deploy may refer to an object only if a listed deploy refers to it, or if it was uploaded
/// at version `floor` or later. Any other object can never be needed again, so deleting it is safe
/// at any time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Increases by one with each change. If two changes are based on the same version, one is
    /// refused.
    pub version: u64,
    /// The oldest version whose uploads are protected from garbage collection. Never decreases.
    pub floor: u64,
    /// The id of the live deploy; `None`: the site serves the bucket's ordinary objects.
    pub live: Option<String>,
    /// When `live` last changed, in milliseconds since 1970.
    pub switched_ms: u64,
    /// The deploys and previews. A rollback moves from the end towards the start.
    pub deploys: Vec<Deploy>,
}

/// One deploy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deploy {
    /// [`ID_DIGITS`] random digits.
    pub id: String,
    /// The name of its manifest's object.
    pub manifest: String,
    /// When it was made, in milliseconds since 1970.
    pub created_ms: u64,
    /// When a preview expires; `None` for other deploys.
    pub expires_ms: Option<u64>,
    /// The number of files.
    pub files: usize,
    /// The total size of the files.
    pub bytes: u64,
}

/// The response to GetBucketSite.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Description {
    /// Where the node serves web sites.
    pub addresses: Addresses,
    /// Whether the bucket has a website configuration.
    pub is_website: bool,
    /// Whether the bucket's policy allows public access.
    pub is_public: bool,
    /// Whether visitors need a password.
    pub has_password: bool,
    /// The login that visitors need.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<protocol::site_login::SiteLogin>,
    /// The bucket with the site's functions, if it may have any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub functions_bucket: Option<String>,
    /// The deploys.
    pub state: State,
}

impl State {
    /// Parses the output of [`Self::to_setting`].
    pub fn from_setting(document: &[u8]) -> Option<Self> {
        serde_json::from_slice(document.get(VERSION_BYTES..)?).ok()
    }

    /// Encodes the state as a bucket setting: the version, which metadata compares, followed by
    /// JSON.
    pub fn to_setting(&self) -> Vec<u8> {
        let json = serde_json::to_vec(self).unwrap_or_default(); // plain data can always be encoded
        [&self.version.to_be_bytes()[..], &json].concat()
    }

    /// The deploy or preview with this id.
    pub fn get(&self, id: &str) -> Option<&Deploy> {
        self.deploys.iter().find(|deploy| deploy.id == id)
    }

    /// The deploy that visitors get.
    pub fn live(&self) -> Option<&Deploy> {
        self.get(self.live.as_ref()?)
    }

    /// The preview with this id, unless it has expired.
    pub fn preview(&self, id: &str, now_ms: u64) -> Option<&Deploy> {
        self.get(id)
            .filter(|deploy| deploy.expires_ms.is_some_and(|at| now_ms < at))
    }

    /// The deploy before the live one.
    pub fn previous(&self) -> Option<&Deploy> {
        let newest_first = self.deploys.iter().rev();
        let from_live = newest_first.skip_while(|deploy| Some(&deploy.id) != self.live.as_ref());
        from_live.skip(1).find(|deploy| deploy.expires_ms.is_none())
    }

    /// This state with only some of its deploys. If the live one is not among them, the nearest
    /// earlier one takes its place.
    #[must_use]
    pub fn only(&self, is_kept: impl Fn(&Deploy) -> bool) -> Self {
        let mut state = self.clone();
        state
            .deploys
            .retain(|deploy| is_kept(deploy) || Some(&deploy.id) == self.live.as_ref());
        if !state.live().is_some_and(&is_kept) {
            state.live = state.previous().map(|deploy| deploy.id.clone());
        }
        state.deploys.retain(is_kept);
        state
    }

    /// Adds a deploy, and makes it live unless it is a preview.
    pub fn add(&mut self, deploy: Deploy, now_ms: u64) -> Result<(), String> {
        let (id, is_preview) = (deploy.id.clone(), deploy.expires_ms.is_some());
        let previews = self
            .deploys
            .iter()
            .filter(|one| one.expires_ms > Some(now_ms));
        if is_preview && previews.count() >= PREVIEWS_MAX {
            return Err(format!(
                "the site has {PREVIEWS_MAX} previews; remove them with `trousseau site prune --previews`"
            ));
        }
        self.deploys.push(deploy);
        if !is_preview {
            self.append_after_live(&id);
            self.switch_to(&id, now_ms);
        }
        self.retain(DEPLOYS_MAX, now_ms);
        Ok(())
    }

    /// Makes a listed deploy live. A preview becomes an ordinary deploy.
    pub fn switch_to(&mut self, id: &str, now_ms: u64) {
        let found = self.deploys.iter_mut().find(|deploy| deploy.id == id);
        if found.and_then(|deploy| deploy.expires_ms.take()).is_some() {
            self.append_after_live(id);
        }
        self.live = Some(id.to_owned());
        self.switched_ms = now_ms.max(self.switched_ms);
    }

    /// Moves the live deploy and `id` to the end, so that a rollback returns to the previously live
    /// deploy, and not to a deploy that was rolled back before.
    fn append_after_live(&mut self, id: &str) {
        let live = self.live.as_ref();
        self.deploys
            .sort_by_key(|deploy| (deploy.id == id, Some(&deploy.id) == live));
    }

    /// Keeps up to `count` deploys: the live deploy and the newest others. Also keeps the previews
    /// that expire after `now_ms`.
    pub fn retain(&mut self, count: usize, now_ms: u64) {
        let live = self.live.as_ref();
        let is_old = |deploy: &Deploy| deploy.expires_ms.is_none() && Some(&deploy.id) != live;
        let old = self.deploys.iter().filter(|deploy| is_old(deploy)).count();
        let mut excess = old.saturating_sub(count.saturating_sub(1));
        self.deploys.retain(|deploy| {
            let is_dropped = is_old(deploy) && excess > 0;
            excess -= usize::from(is_dropped);
            !is_dropped && deploy.expires_ms.is_none_or(|at| now_ms < at)
        });
    }
}
