//! What each access key may do in one bucket, without a call for each key.

use crate::access_keys::{KeyRights, all_keys, authorize};
use console::Console;
use console::report::CommandError;
use futures_util::{StreamExt, stream};
use protocol::metadata::{AccessKey, Authorization, PolicyHolder, request};
use std::collections::HashMap;

/// The number of keys that are looked up at a time.
const LOOKUPS_MAX: usize = 32;
/// A listing may omit some rights of a key that has more.
const COMPLETE_RIGHTS_MAX: usize = 100;

/// Visits the keys that belong to no user. Only those that may have a right on the bucket are
/// looked up. The others differ from `anonymous` by their names and policies alone.
pub(super) async fn each(
    console: &Console,
    bucket: &str,
    anonymous: &Authorization,
    mut visit: impl FnMut(&AccessKey, &Authorization),
) -> Result<(), CommandError> {
    let (keys, policies) = (all_keys(console).await?, policies(console).await?);
    let caller_of = async |(key, rights): &KeyRights| {
        let may_have_rights = key.root
            || rights.len() > COMPLETE_RIGHTS_MAX
            || rights.iter().any(|(name, _)| name == bucket);
        let Some(policies) = policies.as_ref().filter(|_| !may_have_rights) else {
            return authorize(console, Some(&key.access_key), Some(bucket)).await;
        };
        let mut caller = anonymous.clone();
        caller.key = Some(key.clone());
        caller.documents.key_policy = policies.get(&key.access_key).cloned();
        Ok(caller)
    };
    let callers = stream::iter(&keys).map(async |key| (&key.0, caller_of(key).await));
    let mut callers = callers.buffered(LOOKUPS_MAX);
    while let Some((key, caller)) = callers.next().await {
        visit(key, &caller?);
        // Other commands and the heartbeat get their turns.
        tokio::task::coop::consume_budget().await;
    }
    Ok(())
}

/// The policies by access key. `None` on a gateway beside release 0.3, which cannot list them.
async fn policies(console: &Console) -> Result<Option<HashMap<String, String>>, CommandError> {
    let (mut all, mut after) = (HashMap::new(), Some(PolicyHolder::Key(String::new())));
    while after.is_some() {
        let text = String::new();
        let page = console.read(request::FindPolicies { text, after }).await?;
        if page.revision == 0 {
            return Ok(None);
        }
        for (holder, policy) in page.policies {
            if let PolicyHolder::Key(access_key) = holder {
                all.insert(access_key, policy);
            }
        }
        after = page.next;
    }
    Ok(Some(all))
}
