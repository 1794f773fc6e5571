//! The steps of a pull: each document and layer comes from the cache, or else from the registry.

use crate::archive::{Archive, Layer};
use crate::manifest::{Digest, Image, Manifest, OCI_MANIFEST, check_platform};
use crate::registry::{Registry, append_bounded};
use crate::{Cache, Error, Event};
use serde_json::json;
use std::fs::File;
use std::io::{self, Read, Write};
use std::time::Duration;

/// The maximum nesting depth of indexes.
const INDEXES_MAX: usize = 4;
/// The maximum number of attempts for one document, or for one layer while it makes no progress.
const ATTEMPTS_MAX: u32 = 5;
/// The maximum `Retry-After` delay. A longer one fails the pull immediately.
const RETRY_AFTER_S_MAX: u64 = 10;

pub(crate) struct Puller<'a> {
    registry: Registry<'a>,
    cache: &'a dyn Cache,
    report: &'a mut dyn FnMut(Event),
    /// The size of the finished layers.
    done_bytes: u64,
    total_bytes: u64,
}

impl<'a> Puller<'a> {
    pub(crate) fn new(
        registry: Registry<'a>,
        cache: &'a dyn Cache,
        report: &'a mut dyn FnMut(Event),
    ) -> Self {
        Self {
            registry,
            cache,
            report,
            done_bytes: 0,
            total_bytes: 0,
        }
    }

    pub(crate) fn pull(mut self, to: &File) -> Result<String, Error> {
        let (manifest, image) = self.find_image()?;
        let config = self.document("blobs", &image.config.digest, Some(image.config.size))?;
        check_platform(&config)?;

        let digest = Digest::of(&manifest).to_string();
        let name = self.registry.reference.to_string();
        let index = json!({"schemaVersion": 2, "manifests": [{
            "mediaType": image.media_type.as_deref().unwrap_or(OCI_MANIFEST),
            "digest": digest,
            "size": manifest.len(),
            "annotations": {"org.opencontainers.image.ref.name": name},
        }]});
        let mut archive = Archive::new(to);
        archive.add("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#)?;
        archive.add("index.json", index.to_string().as_bytes())?;
        archive.add_blob(&manifest)?;
        archive.add_blob(&config)?;
        self.total_bytes = image.layers.iter().map(|layer| layer.size).sum();
        for descriptor in &image.layers {
            self.fill_layer(&mut archive.begin_layer(descriptor)?)?;
            self.done_bytes += descriptor.size;
        }
        archive.finish()?;
        Ok(digest)
    }

    /// The manifest for this platform, as bytes and parsed.
    fn find_image(&mut self) -> Result<(Vec<u8>, Image), Error> {
        let reference = self.registry.reference;
        let mut content = match &reference.digest {
            Some(digest) => self.document("manifests", digest, None)?,
            None => self.tagged_manifest(reference.tag.as_deref().unwrap_or_default())?,
        };
        for _ in 0..=INDEXES_MAX {
            let entry = match Manifest::parse(&content)? {
                Manifest::Image(image) => return Ok((content, image)),
                Manifest::Index(entry) => entry,
            };
            content = self.document("manifests", &entry.digest, Some(entry.size))?;
        }
        let why = format!("it has more than {INDEXES_MAX} nested indexes");
        Err(Error::Unsupported(why))
    }

    /// Always downloads the manifest, because a tag can move.
    fn tagged_manifest(&mut self, tag: &str) -> Result<Vec<u8>, Error> {
        let (content, announced) = self.download_document(&format!("manifests/{tag}"))?;
        // Parsed first: the digest of Docker's schema 1 does not cover the whole document.
        Manifest::parse(&content)?;
        let digest = Digest::of(&content);
        if let Some(announced) = announced.filter(|announced| *announced != digest) {
            return Err(Error::Mismatch(announced.to_string()));
        }
        if self.cached_document(&digest).is_none() {
            self.store(&digest, &mut content.as_slice(), content.len() as u64);
        }
        Ok(content)
    }

    /// Fetches and verifies a document. `kind` is `manifests` or `blobs`.
    fn document(&mut self, kind: &str, id: &Digest, size: Option<u64>) -> Result<Vec<u8>, Error> {
        let cached = self.cached_document(id);
        let is_cached = cached.is_some();
        let content = match cached {
            Some(content) => content,
            None => self.download_document(&format!("{kind}/{id}"))?.0,
        };
        let bytes = content.len() as u64;
        if Digest::of(&content) != *id || size.is_some_and(|size| size != bytes) {
            return Err(Error::Mismatch(id.to_string()));
        }
        if !is_cached {
            self.store(id, &mut content.as_slice(), bytes);
        }
        Ok(content)
    }

    fn cached_document(&mut self, digest: &Digest) -> Option<Vec<u8>> {
        let mut content = Vec::new();
        let mut to = Sink(|chunk: &[u8]| append_bounded(&mut content, chunk));
        let found = self.cache.get(digest.as_str(), &mut to);
        let is_intact = Digest::of(&content) == *digest;
        self.is_hit(digest, found, is_intact).then_some(content)
    }

    /// Downloads a document, and returns it with its `Docker-Content-Digest`.
    fn download_document(&mut self, path: &str) -> Result<(Vec<u8>, Option<Digest>), Error> {
        let mut failures = 0;
        loop {
            let attempt = self.registry.get(path, 0).and_then(|mut response| {
                let announced = response.header("docker-content-digest");
                let announced = announced.and_then(Digest::parse);
                Ok((response.document()?, announced))
            });
            match attempt {
                Ok(found) => return Ok(found),
                Err(error) => self.back_off(error, &mut failures)?,
            }
        }
    }

    fn fill_layer(&mut self, layer: &mut Layer) -> Result<(), Error> {
        let (cache, descriptor) = (self.cache, layer.descriptor);
        let mut to = Sink(|chunk: &[u8]| self.append(layer, chunk));
        let found = cache.get(descriptor.digest.as_str(), &mut to);
        if self.is_hit(&descriptor.digest, found, layer.is_intact()) {
            return Ok(());
        }
        layer.restart();
        let (mut failures, mut written_max) = (0, 0);
        while let Err(error) = self.download_rest(layer) {
            if layer.written > written_max {
                (failures, written_max) = (0, layer.written);
            }
            self.back_off(error, &mut failures)?;
        }
        if !layer.is_intact() {
            return Err(Error::Mismatch(descriptor.digest.to_string()));
        }
        self.store(&descriptor.digest, &mut layer.content()?, descriptor.size);
        Ok(())
    }

    fn download_rest(&mut self, layer: &mut Layer) -> Result<(), Error> {
        if layer.is_complete() {
            return Ok(());
        }
        let path = format!("blobs/{}", layer.descriptor.digest);
        let mut response = self.registry.get(&path, layer.written)?;
        if response.status() == 200 {
            layer.restart(); // The server does not support ranges.
        }
        response.stream(|chunk| self.append(layer, chunk))?;
        // Without a length, the end of the body could be a broken connection.
        match layer.is_complete() || response.header("content-length").is_some() {
            true => Ok(()),
            false => Err(Error::Connection {
                host: self.registry.reference.registry.clone(),
                why: "a layer ended early".into(),
            }),
        }
    }

    fn append(&mut self, layer: &mut Layer, chunk: &[u8]) -> Result<(), Error> {
        if !layer.append(chunk)? {
            return Err(Error::Mismatch(layer.descriptor.digest.to_string()));
        }
        (self.report)(Event::Progress {
            done_bytes: self.done_bytes + layer.written,
            total_bytes: self.total_bytes,
        });
        Ok(())
    }

    /// Waits before the next attempt, or returns the error if it must not be retried.
    fn back_off(&mut self, error: Error, failures: &mut u32) -> Result<(), Error> {
        let pause_s = match &error {
            Error::Connection { .. } => 0,
            Error::Status {
                status: 408 | 500 | 502..=504,
                ..
            } => 0,
            Error::RateLimited { retry_after_s, .. } => retry_after_s.unwrap_or(0),
            _ => return Err(error),
        };
        let delay = self.registry.settings.retry_delay * (1 << *failures);
        *failures += 1;
        if *failures == ATTEMPTS_MAX || pause_s > RETRY_AFTER_S_MAX {
            return Err(error);
        }
        (self.report)(Event::Warning(format!("{error}; retrying")));
        std::thread::sleep(delay.max(Duration::from_secs(pause_s)));
        Ok(())
    }

    /// Checks the result of [`Cache::get`], and warns about anything other than a hit or a miss.
    fn is_hit(&mut self, digest: &Digest, found: io::Result<bool>, is_intact: bool) -> bool {
        let warning = match found {
            Ok(false) => return false,
            Ok(true) if is_intact => return true,
            Ok(true) => format!("the cached copy of {digest} is damaged"),
            Err(why) => format!("cannot read {digest} from the cache: {why}"),
        };
        (self.report)(Event::Warning(warning));
        false
    }

    fn store(&mut self, digest: &Digest, content: &mut dyn Read, bytes: u64) {
        if let Err(why) = self.cache.put(digest.as_str(), content, bytes) {
            (self.report)(Event::Warning(format!("cannot cache {digest}: {why}")));
        }
    }
}

/// Passes cached content to a function.
struct Sink<F>(F);

impl<F: FnMut(&[u8]) -> Result<(), Error>> Write for Sink<F> {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        match self.0(chunk) {
            Ok(()) => Ok(chunk.len()),
            Err(Error::Archive(error)) => Err(error),
            Err(_) => Err(io::Error::other("it is larger than expected")),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
