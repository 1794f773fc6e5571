//! The job `archive-reader`: finds out what files contain, before anything is unpacked.

use crate::{Error, archives, open_input};
use jobs::standalone::{self, Calling};
use jobs::{Grants, Task};
use runtime::Given;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::path::PathBuf;

/// The job's manifest.
pub const MANIFEST: &str = include_str!("../archive-reader.toml");

/// What a file contains. An unreadable file contains nothing.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Contents {
    /// The names of its images; `None` if it is not an image.
    pub image_names: Option<Vec<String>>,
    compose_file: Option<usize>,
}

impl Contents {
    /// Parses the file in this process, which must be the job or a fuzzer. Others use [`describe`].
    pub fn of(file: File) -> Self {
        Self {
            image_names: archives::image_names(&file),
            compose_file: archives::compose_file_in(&file),
        }
    }

    /// The name of the Compose file at the top of an uncompressed tar archive.
    pub fn compose_file(&self) -> Option<&'static str> {
        archives::COMPOSE_FILES.get(self.compose_file?).copied()
    }
}

#[derive(Serialize, Deserialize)]
struct Describe {
    file_count: usize,
}

impl Task for Describe {
    const MANIFEST: &'static str = MANIFEST;
    type Output = Vec<Contents>;
}

impl Calling for Describe {
    /// The index of a file.
    type Call = usize;
}

/// The contents of each file, in the same order.
pub fn describe(files: &[PathBuf]) -> Result<Vec<Contents>, Error> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    let (file_count, open) = (files.len(), |index| open_input(files, index));
    Ok(standalone::run(
        &Describe { file_count },
        Grants::default(),
        None,
        open,
    )?)
}

/// The entry point of the job.
pub fn run(given: Given) -> Result<(), jobs::Error> {
    standalone::serve(given, |task: Describe, starter| {
        let files = (0..task.file_count).map(|index| starter.open(&index).map(File::from));
        Vec::from_iter(files.map(|file| file.map(Contents::of).unwrap_or_default()))
    })
}
