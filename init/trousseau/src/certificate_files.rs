//! The certificates of `--certificate`. The node cannot open the operator's files, so the launcher
//! reads them, at the start and when they change, and adds them as `trousseau certificate add`
//! does.

use crate::control::{self, Answer, Request};
use rustix::net::RecvFlags;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The interval between checks of the files. Renewal tools replace them weeks before they expire.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The files, and which of their contents the node has.
pub(crate) struct CertificateFiles {
    paths: Vec<PathBuf>,
    /// What the node has accepted.
    added: String,
    /// What was sent or refused last, so that the same text is not retried endlessly.
    sent: String,
    pub(crate) request: Option<Request>,
    /// The time of the next check; `None` before the node is ready, or if there are no files.
    pub(crate) next: Option<Instant>,
    last_problem: String,
}

impl CertificateFiles {
    pub(crate) fn new(paths: &[PathBuf]) -> Self {
        Self {
            paths: paths.to_vec(),
            added: String::new(),
            sent: String::new(),
            request: None,
            next: None,
            last_problem: String::new(),
        }
    }

    /// The node accepts commands from now on.
    pub(crate) fn node_is_ready(&mut self) {
        self.next = (!self.paths.is_empty()).then(Instant::now);
    }

    /// Checks the files when a check is due, and reads the node's response.
    pub(crate) fn proceed(&mut self, data: &Path) {
        if self.next.is_some_and(|next| next <= Instant::now()) {
            self.next = Some(Instant::now() + LOOK_EVERY);
            match control::read_files(&self.paths) {
                Ok(text) if text != self.added && self.request.is_none() => {
                    let words = ["certificate".to_owned(), "add".to_owned()];
                    match Request::send(data, &words, false, Some(text.clone())) {
                        Ok(request) => (self.sent, self.request) = (text, Some(request)),
                        Err(why) => self.tell(&why),
                    }
                }
                Ok(_) => {}
                Err(why) => self.tell(&why),
            }
        }
        let Some(request) = &mut self.request else {
            return;
        };
        match request.receive(RecvFlags::DONTWAIT) {
            Ok(Answer::Pending | Answer::Partial) => return,
            Ok(Answer::Complete(0, text)) => {
                self.added = std::mem::take(&mut self.sent);
                self.last_problem.clear();
                eprint!("trousseau: {text}");
            }
            Ok(Answer::Complete(_, text)) => self.tell(text.trim_end()),
            Err(why) => self.tell(&why),
        }
        self.request = None;
    }

    /// Reports a problem once.
    fn tell(&mut self, why: &str) {
        let why = why.trim_start_matches("trousseau: ");
        if self.last_problem != why {
            eprintln!("trousseau: --certificate: {why}");
            why.clone_into(&mut self.last_problem);
        }
    }
}
