//! Tells metadata which access keys are in use. A thread reports each key once an hour, in the
//! background.

use crate::credentials::Authorized;
use crate::limits::USED_KEYS_MAX;
use crate::worker::Worker;
use protocol::metadata::request::NoteKeyUses;
use protocol::metadata::{Call, KEY_USE_INTERVAL_MS};
use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;

/// The keys that one thread has reported in this hour.
#[derive(Default)]
pub(crate) struct KeyUses {
    hour: Cell<u64>,
    reported: RefCell<HashSet<String>>,
}

/// Records that the key of `authorized`, if it has one, has signed a request.
pub(crate) fn note(worker: &Rc<Worker>, authorized: &Authorized) {
    let Some(key) = &authorized.key else {
        return;
    };
    let hour = runtime::unix_ms() / KEY_USE_INTERVAL_MS;
    if authorized.used_in_hour.replace(hour) != hour {
        report(worker, &key.access_key, hour);
    }
}

#[cold]
fn report(worker: &Rc<Worker>, access_key: &str, hour: u64) {
    let uses = &worker.key_uses;
    let mut reported = uses.reported.borrow_mut();
    if uses.hour.replace(hour) != hour || reported.len() >= USED_KEYS_MAX {
        reported.clear();
    }
    if !reported.insert(access_key.to_owned()) {
        return;
    }
    let (worker, access_key) = (worker.clone(), access_key.to_owned());
    tokio::task::spawn_local(async move {
        let access_keys = vec![access_key.clone()];
        // It is harmless to repeat, so it is retried like a read.
        let call = Call::from(NoteKeyUses { access_keys });
        if worker.metadata.read(&call).await.is_err() {
            worker.key_uses.reported.borrow_mut().remove(&access_key);
        }
    });
}
