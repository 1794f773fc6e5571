//! Merges a definition into an earlier one, for override files and for `extends`.

use crate::yaml::{Value, is_listed};
use std::collections::{BTreeMap, BTreeSet};

/// The keys of a service whose values add up even if neither is written as a list.
const ADDITIVE_KEYS: &str = "env_file environment tmpfs";

/// `path` has the keys of both values, from the top of the file.
///
/// A list and a mapping result in a list that has the mapping as an item. The handlers of such
/// keys read item by item, and the last one wins.
pub(crate) fn merge(base: &mut Value, new: Value, path: &[&str]) {
    let key = match path {
        ["services", _, key] | ["services", _, "healthcheck", key] => key,
        _ => "",
    };
    let is_list = |value: &Value| matches!(value, Value::List(_));
    match (base, new) {
        (base, new) if is_listed(key, "command entrypoint test") => *base = new,
        (_, Value::Null) => {}
        (base, new) if is_list(base) || is_list(&new) || is_listed(key, ADDITIVE_KEYS) => {
            let mut items = base.items().to_vec();
            if key == "volumes" {
                // The replaced mount may be one that is refused.
                let targets = BTreeSet::from_iter(new.items().iter().filter_map(mount_target));
                items.retain(|item| mount_target(item).is_none_or(|one| !targets.contains(one)));
            }
            items.extend_from_slice(new.items());
            *base = Value::List(items);
        }
        (Value::Map(entries), Value::Map(new)) => {
            let keys = entries.iter().map(|(key, _)| key.clone());
            let positions = BTreeMap::from_iter(keys.zip(0usize..));
            for (key, value) in new {
                match positions.get(&key).and_then(|at| entries.get_mut(*at)) {
                    Some((_, base)) => merge(base, value, &[path, &[&key]].concat()),
                    None => entries.push((key, value)),
                }
            }
        }
        (base, new) => *base = new,
    }
}

/// The target of an item of `volumes`, before interpolation.
fn mount_target(item: &Value) -> Option<&str> {
    let Value::Text(text) = item else {
        return Some(item.required("target").ok()?.trim_end_matches('/'));
    };
    let mut depth = 0;
    let parts = text.split(|c| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c == ':' && depth == 0
    });
    let target = parts.take(2).filter(|part| part.starts_with(['/', '$']));
    Some(target.last()?.trim_end_matches('/'))
}
