//! Pulls images into files, through a cache in the store, so that a cluster downloads each layer
//! once.

use crate::host::PathError;
use crate::progress::{download, end_download, notice, warn};
use crate::{Context, Error, Result};
use fetcher::{Cache, Event, Reference};
use node_client::local_s3::LocalS3;
use s3_client::Bucket;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

const BUCKET: &str = "trousseau-images";

/// The images that one command has pulled. The files are removed on drop.
pub(super) struct Downloads<'a> {
    context: Context<'a>,
    registry_storage: &'a [String],
    directory: PathBuf,
    count: usize,
}

impl<'a> Downloads<'a> {
    /// `directory` may be left over from an interrupted command.
    pub(super) fn new(
        context: Context<'a>,
        registry_storage: &'a [String],
        directory: PathBuf,
    ) -> Self {
        Self {
            context,
            registry_storage,
            directory,
            count: 0,
        }
    }

    /// Pulls an image, and returns the path of its archive.
    pub(super) fn pull(&mut self, image: &Reference) -> Result<PathBuf> {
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
        let file = create().map_err(|error| PathError(path.clone(), error))?;
        let s3 = LocalS3::open(self.context.data)?;
        let cache = Layers(s3.private_bucket(BUCKET, true)?);
        notice(&format!("Pulling {image}\n"));
        let report = |event| match event {
            Event::Warning(text) => warn(&format!("{image}: {text}")),
            Event::Progress {
                done_bytes,
                total_bytes,
            } => download(done_bytes, total_bytes),
        };
        let announce = |to: &str| notice(&format!("  connected to {to}\n"));
        let pulled = fetcher::pull(
            image,
            self.context.registries,
            self.registry_storage,
            &cache,
            &file,
            report,
            announce,
        );
        end_download();
        let digest = pulled.map_err(|error| Error::Pull(image.to_string(), error))?;
        notice(&format!("  {digest}\n"));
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
