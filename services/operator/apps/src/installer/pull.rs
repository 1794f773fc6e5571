//! Pulls images into files, through a cache in the store, so that a cluster downloads each layer
//! once.

use crate::local_s3::LocalS3;
use crate::output::warn;
use console::report::format_bytes;
use fetcher::{Access, Cache, Event, Reference};
use s3_client::Bucket;
use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

const BUCKET: &str = "trousseau-images";
const BAR_WIDTH: u64 = 30;

/// The images that one command has pulled. The files are removed on drop.
pub(super) struct Downloads<'a> {
    data: &'a Path,
    directory: PathBuf,
    count: usize,
}

impl<'a> Downloads<'a> {
    /// `directory` may be left over from an interrupted command.
    pub(super) fn new(data: &'a Path, directory: PathBuf) -> Self {
        Self {
            data,
            directory,
            count: 0,
        }
    }

    /// Pulls an image, and returns the path of its archive.
    pub(super) fn pull(&mut self, image: &Reference) -> Result<PathBuf, String> {
        self.count += 1;
        let path = self.directory.join(format!("{}.tar", self.count));
        let create = || {
            fs::create_dir_all(&self.directory)?;
            File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(true)
                .open(&path)
        };
        let file = create().map_err(|error| format!("{}: {error}", path.display()))?;
        let s3 = LocalS3::open(self.data)?;
        let cache = Layers(s3.private_bucket(BUCKET, true)?);
        eprintln!("Pulling {image}");
        let (mut last_progress, is_terminal) = (None, std::io::stderr().is_terminal());
        let report = |event| match event {
            Event::Warning(text) => warn(&format!("{image}: {text}")),
            Event::Progress {
                done_bytes,
                total_bytes,
            } => {
                let done =
                    (done_bytes.saturating_mul(BAR_WIDTH) / total_bytes.max(1)).min(BAR_WIDTH);
                if is_terminal && last_progress.replace(done) != Some(done) {
                    let (bar, width) = ("#".repeat(done as usize), BAR_WIDTH as usize);
                    eprint!("\r  [{bar:width$}] {}\r", format_bytes(total_bytes));
                }
            }
        };
        let authorities = std::env::var(init::server_command::AUTHORITIES).unwrap_or_default();
        let access = Access::from_variables(|name| std::env::var(name).ok(), &authorities);
        let announce = |to: &str| eprintln!("  connected to {to}");
        let pulled = fetcher::pull(image, &access, &cache, &file, report, announce);
        if last_progress.is_some() {
            eprintln!();
        }
        eprintln!("  {}", pulled.map_err(|error| format!("{image}: {error}"))?);
        Ok(path)
    }
}

impl Drop for Downloads<'_> {
    fn drop(&mut self) {
        let _ = file_trees::remove(&self.directory);
    }
}

struct Layers(Bucket);

impl Cache for Layers {
    fn get(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.0.get(name, None).map_err(io::Error::other)
    }

    fn put(&self, name: &str, content: &[u8]) -> io::Result<()> {
        self.0.put(name, content).map_err(io::Error::other)
    }
}
