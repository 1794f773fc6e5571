//! The certificates of `--certificate`. The node cannot open the operator's files, so the launcher
//! reads them, at startup and when they change, and adds them as `trousseau certificate add` does.

use crate::control::{self, Request, Response};
use rustix::net::RecvFlags;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The interval between checks of the files. This is often enough, because renewal tools replace
/// certificates weeks before they expire.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The watched files, and the contents last loaded into the node.
#[derive(Default)]
pub(crate) struct CertificateFiles {
    paths: Vec<PathBuf>,
    /// The contents that the node last accepted.
    added: String,
    /// The contents last sent, which become `added` if the node accepts them.
    sent: String,
    pub(crate) request: Option<Request>,
    /// The time of the next check; `None` before the node is ready, or if there are no files.
    pub(crate) next: Option<Instant>,
    last_error: String,
}

impl CertificateFiles {
    pub(crate) fn new(paths: &[PathBuf]) -> Self {
        Self {
            paths: paths.to_vec(),
            ..Self::default()
        }
    }

    /// Starts the periodic checks, now that the node accepts commands.
    pub(crate) fn node_is_ready(&mut self) {
        self.next = (!self.paths.is_empty()).then(Instant::now);
    }

    /// Checks the files when a check is due, and reads the node's response.
    pub(crate) fn advance(&mut self, data: &Path) {
        if self.next.is_some_and(|next| next <= Instant::now()) {
            self.next = Some(Instant::now() + CHECK_INTERVAL);
            match control::read_files(&self.paths) {
                Ok(text) if text != self.added && self.request.is_none() => {
                    let args = ["certificate", "add"];
                    match Request::send(data, &args, false, Some(text.clone())) {
                        Ok(request) => (self.sent, self.request) = (text, Some(request)),
                        Err(why) => self.report(&why),
                    }
                }
                Ok(_) => {}
                Err(why) => self.report(&why),
            }
        }
        let Some(request) = &mut self.request else {
            return;
        };
        match request.receive(RecvFlags::DONTWAIT) {
            Ok(Response::Pending | Response::Partial) => return,
            Ok(Response::Complete(0, text)) => {
                self.added = std::mem::take(&mut self.sent);
                self.last_error.clear();
                eprint!("trousseau: {text}");
            }
            Ok(Response::Complete(_, text)) => self.report(text.trim_end()),
            Err(why) => self.report(&why),
        }
        self.request = None;
    }

    /// Reports a problem once.
    fn report(&mut self, why: &str) {
        let why = why.trim_start_matches("trousseau: ");
        if self.last_error != why {
            crate::output::warn(&format!("--certificate: {why}"));
            why.clone_into(&mut self.last_error);
        }
    }
}
