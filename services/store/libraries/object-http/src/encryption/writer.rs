//! Encrypts the bytes of one object or part, if required, and stores them as blocks.

use super::{StreamKey, internal_error};
use crate::blocks::{BlockWriter, StoredData};
use crate::worker::Worker;
use object_encryption::{Sealer, sealed_bytes};
use protocol::block::HashKey;
use s3_wire::error::S3Error;
use std::rc::Rc;

/// A [`BlockWriter`] that can encrypt.
pub struct ObjectWriter {
    blocks: BlockWriter,
    /// Boxed, because its key is large and most writers have none.
    sealer: Option<Box<Sealer>>,
}

impl ObjectWriter {
    /// Creates a writer for exactly `bytes` bytes; encrypts if `stream` is set. See
    /// [`BlockWriter::new`].
    ///
    /// # Errors
    /// None in practice: keys and salts have the right length.
    pub fn new(
        worker: &Rc<Worker>,
        key: HashKey,
        bytes: u64,
        may_inline: bool,
        stream: Option<&StreamKey>,
    ) -> Result<Self, S3Error> {
        Ok(Self {
            blocks: BlockWriter::new(worker, key, stored(bytes, stream), may_inline),
            sealer: sealer(stream, bytes)?,
        })
    }

    /// Creates a writer for at most `bytes_max` bytes. See [`BlockWriter::open_ended`].
    ///
    /// # Errors
    /// As [`ObjectWriter::new`].
    pub fn open_ended(
        worker: &Rc<Worker>,
        key: HashKey,
        bytes_max: u64,
        stream: Option<&StreamKey>,
    ) -> Result<Self, S3Error> {
        Ok(Self {
            blocks: BlockWriter::open_ended(worker, key, stored(bytes_max, stream)),
            sealer: sealer(stream, bytes_max)?,
        })
    }

    /// Writes the next bytes.
    ///
    /// # Errors
    /// The errors of [`BlockWriter::write`].
    pub async fn write(&mut self, mut data: &[u8]) -> Result<(), S3Error> {
        let Some(sealer) = &mut self.sealer else {
            return self.blocks.write(data).await;
        };
        while let Some(chunk) = sealer.update(&mut data).map_err(internal_error)? {
            self.blocks.write(&chunk).await?;
        }
        Ok(())
    }

    /// Waits until every block is on disk.
    ///
    /// # Errors
    /// The errors of [`BlockWriter::finish`].
    pub async fn finish(mut self) -> Result<StoredData, S3Error> {
        if let Some(sealer) = self.sealer.take()
            && let Some(chunk) = sealer.finish().map_err(internal_error)?
        {
            self.blocks.write(&chunk).await?;
        }
        self.blocks.finish().await
    }
}

fn stored(bytes: u64, stream: Option<&StreamKey>) -> u64 {
    match stream {
        Some(_) => sealed_bytes(bytes),
        None => bytes,
    }
}

fn sealer(stream: Option<&StreamKey>, bytes: u64) -> Result<Option<Box<Sealer>>, S3Error> {
    let sealer = |stream: &StreamKey| Sealer::new(&stream.secret, &stream.salt.0, bytes);
    let sealer = stream.map(sealer).transpose().map_err(internal_error)?;
    Ok(sealer.map(Box::new))
}
