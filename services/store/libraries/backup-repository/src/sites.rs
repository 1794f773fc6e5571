//! Keeps a site's list of deploys consistent with its saved files. The list is a setting, so the
//! bucket's snapshot does not include it.

use crate::records::BucketCopy;
use protocol::bucket_settings::SettingKind;
use std::collections::HashSet;
use stored_sites::{PREFIX, State};

/// The deploys of one bucket.
pub(crate) struct Deploys {
    state: State,
    /// The manifests that the backup has not saved yet.
    missing: HashSet<String>,
}

impl Deploys {
    pub(crate) fn of(copy: &BucketCopy) -> Self {
        let state = copy
            .setting(SettingKind::Site)
            .and_then(State::from_setting);
        let state = state.unwrap_or_default();
        let missing = state
            .deploys
            .iter()
            .map(|deploy| deploy.manifest.clone())
            .collect();
        Self { state, missing }
    }

    /// The keys of the manifests that have not been noted as saved.
    pub(crate) fn missing_keys(&self) -> Vec<String> {
        let names = self.missing.iter();
        names.map(|name| format!("{PREFIX}{name}")).collect()
    }

    pub(crate) fn note_saved(&mut self, key: &str) {
        if let Some(name) = key.strip_prefix(PREFIX) {
            self.missing.remove(name);
        }
    }

    /// Removes the deploys that were made after the snapshot from the saved list.
    pub(crate) fn remove_missing(self, copy: &mut BucketCopy) {
        for (kind, document) in &mut copy.settings {
            if *kind == SettingKind::Site.number() && !self.missing.is_empty() {
                let state = self
                    .state
                    .only(|deploy| !self.missing.contains(&deploy.manifest));
                *document = state.to_setting();
            }
        }
    }
}
