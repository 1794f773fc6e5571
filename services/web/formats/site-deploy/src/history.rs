//! Changes the list of deploys, and deletes the objects that no deploy can need any more. See
//! [`State`] for why this needs no lock.

use crate::{Result, Store, parallel};
use std::collections::HashSet;
use stored_sites::{DEPLOYS_MAX, Deploy, Manifest, State};

/// How many times a change is attempted if it conflicts with concurrent ones.
const CONFLICTS_MAX: usize = 50;
/// Unused uploads are kept for this many state changes, because a running deploy may need them.
const GRACE_VERSIONS: u64 = DEPLOYS_MAX as u64;

/// The deploys that [`prune`] keeps.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// The number of deploys, including the live one. With 0, the site serves the bucket's ordinary
    /// objects again.
    pub deploys: usize,
    /// Whether previews stay until they expire.
    pub previews: bool,
}

/// The name of an object that is uploaded while the state has this version.
pub(crate) fn object_name(version: u64, content: &str) -> String {
    format!("{version}/{content}")
}

pub(crate) fn split_object_name(name: &str) -> Option<(u64, &str)> {
    let (version, content) = name.split_once('/')?;
    Some((version.parse().ok()?, content))
}

/// `None` if the manifest is missing or damaged.
pub(crate) fn manifest_of(store: &dyn Store, deploy: &Deploy) -> Result<Option<Manifest>> {
    let bytes = store.get(&deploy.manifest)?;
    Ok(bytes.and_then(|bytes| Manifest::parse(&bytes).ok()))
}

/// Applies `edit` to the current state atomically, and returns the result. `edit` must be
/// idempotent, because a change whose response was lost looks like a conflict.
pub(crate) fn change(store: &dyn Store, edit: impl Fn(&mut State) -> Result<()>) -> Result<State> {
    for _ in 0..CONFLICTS_MAX {
        let before = store.state()?;
        let mut state = before.clone();
        edit(&mut state)?;
        if state == before {
            return Ok(state);
        }
        state.version = state.version.saturating_add(1);
        state.floor = state
            .floor
            .max(state.version.saturating_sub(GRACE_VERSIONS));
        if store.replace_state(&state)? {
            return Ok(state);
        }
    }
    Err("other commands keep changing this site; try again".into())
}

/// Makes the deploy `id` live, by default the one before the live one.
pub fn rollback(store: &dyn Store, id: Option<&str>) -> Result<Deploy> {
    let state = store.state()?;
    let missing = |id: &str| format!("the site has no deploy {id}; see `trousseau site list`");
    let deploy = match id {
        Some(id) => state.get(id).ok_or_else(|| missing(id))?,
        None => state.previous().ok_or("the site has no earlier deploy")?,
    };
    let stored: HashSet<_> = store.list()?.into_iter().collect();
    let is_complete = |manifest: Manifest| manifest.objects().all(|name| stored.contains(name));
    if !manifest_of(store, deploy)?.is_some_and(is_complete) {
        return Err(format!(
            "files of deploy {} were deleted from the bucket",
            deploy.id
        ));
    }
    change(store, |state| {
        state.get(&deploy.id).ok_or_else(|| missing(&deploy.id))?;
        if state.live.as_ref() != Some(&deploy.id) {
            state.switch_to(&deploy.id, runtime::unix_ms());
        }
        Ok(())
    })?;
    Ok(deploy.clone())
}

/// Removes deploys from the list, and abandons the uploads of unfinished deploys. Pass the result
/// to [`collect_garbage`].
pub fn prune(store: &dyn Store, kept: Retention) -> Result<State> {
    change(store, |state| {
        if kept.deploys == 0 {
            state.live = None;
        }
        state.retain(
            kept.deploys,
            if kept.previews {
                runtime::unix_ms()
            } else {
                u64::MAX
            },
        );
        state.floor = state.version.saturating_add(1);
        Ok(())
    })
}

/// Deletes the objects that neither `state` nor any later state can refer to. Returns their number.
pub fn collect_garbage(store: &dyn Store, state: &State) -> Result<usize> {
    let is_old =
        |name: &String| split_object_name(name).is_some_and(|(version, _)| version < state.floor);
    let mut garbage: HashSet<_> = store.list()?.into_iter().filter(is_old).collect();
    for deploy in state.deploys.iter().rev() {
        if garbage.is_empty() {
            break;
        }
        // Stop if a manifest is missing: its deploy may have been removed meanwhile, after a newer
        // deploy reused its objects.
        let unreadable = || format!("the manifest of deploy {} is missing", deploy.id);
        let manifest = manifest_of(store, deploy)?.ok_or_else(unreadable)?;
        for name in manifest.objects().chain([&deploy.manifest]) {
            garbage.remove(name);
        }
    }
    let garbage = Vec::from_iter(garbage);
    parallel::map(store.threads(), &garbage, |name| store.delete(name))?;
    Ok(garbage.len())
}
