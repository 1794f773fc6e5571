//! One installed server: everything that the operator has chosen for it.

use serde::{Deserialize, Serialize};
use server_init::{Right, S3_HOST, S3_PORT, Start};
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
    /// The web site whose requests it gets.
    pub site: Option<String>,
    /// The directory of the host that it may read.
    pub folder: Option<String>,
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
    pub(crate) disk_mb_per_s: Option<u32>,
    pub(crate) cpu_weight: Option<u32>,
    pub(crate) processes: Option<u32>,
    /// What overrides the image.
    pub(crate) start: Start,
}

/// Whether a server runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// With all its rights.
    #[default]
    Serves,
    /// Its clients wait, so that nothing is lost if its data is dropped.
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
            self.site
                .as_ref()
                .map(|site| format!("answer all visitors of the web site {site}")),
            self.folder
                .as_ref()
                .map(|path| format!("read everything in {path}")),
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

    /// The rights that its init can end while it runs.
    pub(crate) fn connections(&self) -> BTreeSet<Right> {
        let s3 = (!self.buckets.is_empty()).then(|| S3_HOST.into());
        let hosts = self.uses.iter().cloned().chain(s3).map(Right::Use);
        hosts
            .chain(self.listen.map(|_| Right::Listen))
            .chain(self.internet.then_some(Right::Internet))
            .collect()
    }

    /// Takes away the right that these options of `install` give. Returns whether it had it.
    pub fn withdraw(&mut self, right: &[&str]) -> bool {
        match right {
            ["--listen"] => self.listen.take().is_some(),
            ["--site"] => self.site.take().is_some(),
            ["--folder"] => self.folder.take().is_some(),
            ["--internet"] => std::mem::take(&mut self.internet),
            ["--use", other] => self.uses.remove(*other),
            ["--bucket", bucket] => self.buckets.remove(*bucket),
            _ => false,
        }
    }

    /// The next version, without a key.
    pub fn next(&self) -> Self {
        Self {
            version: self.version + 1,
            key: None,
            ..self.in_state(State::Serves)
        }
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
