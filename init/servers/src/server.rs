//! One installed server: everything that the operator has chosen for it.

use serde::{Deserialize, Serialize};
use server_init::{S3_HOST, S3_PORT, Start};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// One version of a server. Stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// The name of its service, and its host name for other servers.
    pub name: String,
    /// Each installation raises it, and has a tree and a copy of the data of its own.
    pub version: u32,
    /// Whether it runs.
    pub state: State,
    /// The number of its user id, which owns the data.
    pub(crate) user: u16,
    /// Where the program listens; `None` until the image has told.
    pub(crate) port: Option<u16>,
    /// Where clients reach it.
    pub listen: Option<SocketAddr>,
    /// The other servers that it may connect to.
    pub uses: BTreeSet<String>,
    /// The buckets that it may read and write.
    pub buckets: BTreeSet<String>,
    /// The access key that was made for it, and its secret.
    pub key: Option<(String, String)>,
    /// Whether it may connect to the internet.
    pub internet: bool,
    pub(crate) memory_mb: u32,
    pub(crate) disk_mb: u32,
    /// What overrides the image.
    pub(crate) start: Start,
}

/// Whether a server runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// With all its rights.
    #[default]
    Serves,
    /// Without clients, so that nothing is lost if its data is dropped.
    OnTrial,
    /// It does not run, and its data is kept.
    Stopped,
}

impl Server {
    /// Its rights in sentences.
    pub fn rights(&self) -> String {
        let list = |names: &BTreeSet<String>| {
            (!names.is_empty()).then(|| Vec::from_iter(names.clone()).join(", "))
        };
        let Self {
            name,
            memory_mb,
            disk_mb,
            ..
        } = self;
        let rights = [
            Some(format!("run its own files, with {memory_mb} MiB of memory")),
            Some(format!(
                "keep {disk_mb} MiB of data, which it cannot execute"
            )),
            self.listen
                .map(|address| format!("answer clients at {address}")),
            list(&self.uses).map(|names| format!("connect to these servers: {names}")),
            list(&self.buckets)
                .map(|names| format!("read and write these buckets, and use public ones: {names}")),
            self.internet.then(|| {
                "connect to any web server in the internet, and send it anything; no UDP".into()
            }),
        ];
        let lines: String = rights
            .iter()
            .flatten()
            .map(|right| format!("  - {right}\n"))
            .collect();
        format!(
            "{name} may\n{lines}and nothing else: no other file, and no device of your network.\n"
        )
    }

    /// The environment from which SDKs find S3.
    pub(crate) fn s3_environment(&self) -> impl Iterator<Item = (String, String)> {
        let all = self
            .key
            .clone()
            .into_iter()
            .flat_map(|(access_key, secret_key)| {
                [
                    ("AWS_ACCESS_KEY_ID", access_key),
                    ("AWS_SECRET_ACCESS_KEY", secret_key),
                    ("AWS_ENDPOINT_URL", format!("http://{S3_HOST}:{S3_PORT}")),
                ]
            });
        all.map(|(name, value)| (name.into(), value))
    }

    /// The same version in another state.
    pub fn in_state(&self, state: State) -> Self {
        Self {
            state,
            ..self.clone()
        }
    }

    /// Without any right, and without a key.
    pub fn uninstalled(self) -> Self {
        Self {
            name: self.name,
            version: self.version,
            user: self.user,
            state: State::Stopped,
            ..Self::default()
        }
    }
}
