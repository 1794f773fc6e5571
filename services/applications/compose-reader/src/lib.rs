//! compose-reader: the job that parses a Compose file.
//!
//! It has no file system, and asks its starter for each file that the Compose file refers to.
#![forbid(unsafe_code)]

use compose::{FILE_BYTES_MAX, Project, ProjectContext, Settings};
use jobs::standalone::{self, Calling, Starter};
use jobs::{Grants, Task};
use ring::rand::{SecureRandom, SystemRandom};
use runtime::Given;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;

/// The job's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// A Compose file, and the values of its [`ProjectContext`].
#[derive(Serialize, Deserialize)]
pub struct Input {
    /// From [`read_text`].
    pub text: String,
    /// The choices of the operator.
    pub settings: Settings,
    /// The values that an earlier installation has generated.
    pub generated: BTreeMap<String, String>,
    /// The URL of the application's web site.
    pub site_url: Option<String>,
}

/// Why a Compose file was not read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file is refused.
    #[error(transparent)]
    Refused(#[from] compose::Error),
    /// The job has no valid result.
    #[error(transparent)]
    Job(#[from] jobs::Error),
}

impl Task for Input {
    const MANIFEST: &'static str = MANIFEST;
    type Output = Result<Project, compose::Error>;
}

impl Calling for Input {
    /// The path of a file.
    type Call = String;
}

/// Runs [`compose::parse`] in a job. `open` gets relative paths without `.` or `..`, and returns
/// `None` for a file that does not exist.
pub fn parse(
    input: &Input,
    mut open: impl FnMut(&str) -> io::Result<Option<File>>,
) -> Result<Project, Error> {
    let respond = |path: String| match compose::is_project_path(&path) {
        true => match open(&path)? {
            // The descriptor of a directory would lead out of the job's root.
            Some(file) if file.metadata()?.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
            file => Ok(file.map(Into::into)),
        },
        false => Err(io::ErrorKind::InvalidInput.into()),
    };
    let project = standalone::run(input, Grants::default(), None, respond)??;
    match project.is_well_formed() {
        true => Ok(project),
        false => Err(jobs::Error::Malformed.into()),
    }
}

/// Reads at most one byte beyond the size limit, so that the parser rejects a truncated file.
pub fn read_text(file: File) -> io::Result<String> {
    let bytes = text_file::read_transcoded(file, FILE_BYTES_MAX)?;
    text_file::decode(bytes, "line").map_err(io::Error::other)
}

/// The parser rejects invalid bytes in values, and ignores them in comments.
fn read_lossily(file: File) -> io::Result<String> {
    let bytes = text_file::read_transcoded(file, FILE_BYTES_MAX)?;
    Ok(String::from_utf8_lossy(&bytes).into())
}

/// The entry point of the job.
pub fn run(given: Given) -> Result<(), jobs::Error> {
    standalone::serve(given, |input, starter| {
        let context = Context { input, starter };
        let text = &context.input.text;
        compose::parse(text, &context).map_err(|error| error.with_lines(text))
    })
}

struct Context {
    input: Input,
    starter: Starter<Input>,
}

impl ProjectContext for Context {
    fn settings(&self) -> Settings {
        self.input.settings.clone()
    }

    fn read(&self, path: &str) -> Result<Option<String>, String> {
        let file = self.starter.call(&path.into());
        let text = file.and_then(|file| file.map(File::from).map(read_lossily).transpose());
        text.map_err(|error| error.to_string())
    }

    fn previously_generated(&self, name: &str) -> Option<String> {
        self.input.generated.get(name).cloned()
    }

    fn random(&self, bytes: &mut [u8]) {
        let filled = SystemRandom::new().fill(bytes);
        assert!(filled.is_ok(), "cannot get random bytes for passwords");
    }

    fn site_url(&self) -> Option<String> {
        self.input.site_url.clone()
    }
}
