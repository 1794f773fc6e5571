//! Pulls images into files, through a cache in the store, so that a cluster downloads each layer
//! once.

use crate::local_s3::LocalS3;
use crate::output::warn;
use console::report::format_bytes;
use registry_client::{Cache, Credentials, Event, Reference};
use s3_client::Bucket;
use std::fs::{self, File};
use std::io::{IsTerminal, Read, Write};
use std::path::{Path, PathBuf};

const BUCKET: &str = "trousseau-images";
/// Layers are stored in chunks of this size. The last chunk is always shorter.
const CHUNK_BYTES: u64 = 8 << 20;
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
        let mut file = create().map_err(|error| format!("{}: {error}", path.display()))?;
        let s3 = LocalS3::open(self.data)?;
        let cache = Layers(s3.private_bucket(BUCKET, true)?);
        eprintln!("Pulling {image}");
        let (mut last_progress, is_terminal) = (None, std::io::stderr().is_terminal());
        let mut report = |event| match event {
            Event::Warning(text) => warn(&format!("{image}: {text}")),
            Event::Progress {
                done_bytes,
                total_bytes,
            } => {
                let done = (done_bytes * BAR_WIDTH / total_bytes.max(1)).min(BAR_WIDTH);
                if is_terminal && last_progress.replace(done) != Some(done) {
                    let (bar, width) = ("#".repeat(done as usize), BAR_WIDTH as usize);
                    eprint!("\r  [{bar:width$}] {}\r", format_bytes(total_bytes));
                }
            }
        };
        let authorities = std::env::var(init::server_command::AUTHORITIES).unwrap_or_default();
        let pulled = registry_client::pull(
            image,
            &credentials()?,
            &authorities,
            &cache,
            &mut file,
            &mut report,
        );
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

/// The credentials saved by `docker login`.
fn credentials() -> Result<Credentials, String> {
    let in_home = || Some(std::env::home_dir()?.join(".docker"));
    let directory = std::env::var_os("DOCKER_CONFIG")
        .map(PathBuf::from)
        .or_else(in_home);
    let Some(file) = directory
        .map(|one| one.join("config.json"))
        .filter(|file| file.exists())
    else {
        return Ok(Credentials::default());
    };
    Credentials::from_docker_config(&crate::text_file::read(&file)?)
        .map_err(|error| format!("{}: {error}", file.display()))
}

struct Layers(Bucket);

fn chunk_name(digest: &str, number: u64) -> String {
    format!("{}/{number:06}", digest.replace(':', "/"))
}

impl Cache for Layers {
    fn get(&self, digest: &str, to: &mut dyn Write) -> Result<bool, String> {
        for number in 0.. {
            let chunk = match (self.0.get(&chunk_name(digest, number), None)?, number) {
                (Some(chunk), _) => chunk,
                (None, 0) => return Ok(false),
                (None, _) => return Err(format!("piece {number} is missing")),
            };
            to.write_all(&chunk).map_err(|error| error.to_string())?;
            if (chunk.len() as u64) < CHUNK_BYTES {
                break;
            }
        }
        Ok(true)
    }

    fn put(&self, digest: &str, content: &mut dyn Read, bytes: u64) -> Result<(), String> {
        let mut next = || {
            let mut chunk = Vec::new();
            let read = content.take(CHUNK_BYTES).read_to_end(&mut chunk);
            read.map(|_| chunk).map_err(|error| error.to_string())
        };
        let first = next()?;
        for number in 1..=bytes / CHUNK_BYTES {
            self.0.put(&chunk_name(digest, number), &next()?)?;
        }
        // Write the first chunk last, so that an interrupted upload is a cache miss.
        Ok(self.0.put(&chunk_name(digest, 0), &first)?)
    }
}
