//! The output of functions. The most recent lines of each function are stored in an object that the
//! function's owner can read.

use crate::Result;
use crate::catalog::Function;
use crate::store::Store;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use stored_functions::{Grant, LOGS};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::UnixStream;

/// The size limit of a log object.
const LOG_BYTES_MAX: usize = 64 * 1024;
const LINE_BYTES_MAX: u64 = 2_048;
/// The maximum number of functions with unwritten lines. Lines from further functions are dropped.
const WAITING_MAX: usize = 128;
/// Reading pauses after this many lines, so that a flood slows only its own function.
const BURST: usize = 100;
const PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct Logs {
    node: String,
    /// The unwritten lines, by bucket and function.
    waiting: RefCell<BTreeMap<(String, String), (Rc<Grant>, Vec<u8>)>>,
}

impl Logs {
    pub(crate) fn new(node: String) -> Self {
        Self {
            node,
            waiting: RefCell::default(),
        }
    }

    /// Reads the output of a process until EOF.
    pub(crate) async fn read(&self, function: &Function, output: UnixStream) {
        let mut output = BufReader::new(output);
        loop {
            for _ in 0..BURST {
                let (mut line, mut limited) = (Vec::new(), (&mut output).take(LINE_BYTES_MAX));
                let Ok(1..) = limited.read_until(b'\n', &mut line).await else {
                    return;
                };
                let text = String::from_utf8_lossy(&line);
                self.add(function, &function.name, text.trim_end());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Adds a message from the node itself to a function's log.
    pub(crate) fn note(&self, function: &Function, text: &str) {
        self.add(function, "(node)", text);
    }

    fn add(&self, Function { grant, name, .. }: &Function, author: &str, text: &str) {
        let mut waiting = self.waiting.borrow_mut();
        let key = (grant.bucket.clone(), name.clone());
        if waiting.len() >= WAITING_MAX && !waiting.contains_key(&key) {
            return;
        }
        let (_, lines) = waiting.entry(key).or_insert((grant.clone(), Vec::new()));
        let time = s3_wire::dates::iso8601(runtime::unix_ms());
        let text = text.replace(char::is_control, "\u{fffd}");
        lines.extend(format!("{time} {} {author}: {text}\n", self.node).bytes());
        trim_oldest(lines);
    }

    /// Appends the buffered lines to the log objects, dropping them if the write fails.
    pub(crate) async fn write(&self, store: &Store) {
        for ((_, name), (grant, lines)) in self.waiting.take() {
            let key = format!("{LOGS}{name}/{}", self.node);
            let _ = append(store, &grant, &key, &lines).await;
        }
    }
}

async fn append(store: &Store, grant: &Grant, key: &str, lines: &[u8]) -> Result<()> {
    let mut all = [&store.read(grant, key).await?.unwrap_or_default(), lines].concat();
    trim_oldest(&mut all);
    store.put(grant, key, all.into()).await.map(drop)
}

/// Removes the oldest lines beyond [`LOG_BYTES_MAX`].
fn trim_oldest(lines: &mut Vec<u8>) {
    if let Some(surplus) = lines.len().checked_sub(LOG_BYTES_MAX) {
        let rest = lines.iter().skip(surplus).position(|byte| *byte == b'\n');
        lines.drain(..rest.map_or(lines.len(), |rest| surplus + rest + 1));
    }
}
