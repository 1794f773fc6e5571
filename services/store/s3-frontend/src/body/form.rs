//! The body of a form upload: first its fields, then the file.

use super::frames::Frames;
use super::incoming::content_length;
use bytes::Bytes;
use s3_wire::body::{BodyChecks, BodySummary};
use s3_wire::checksum::{Algorithm, Expected};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::form::{Event, Fields, FormReader, boundary};
use s3_wire::headers::{Headers, single};
use s3_wire::sigv4::PayloadHash;

/// A form that is being received.
pub(crate) struct FormUpload<'a> {
    body: &'a mut Frames,
    reader: FormReader,
    /// Bytes of the body that have not arrived.
    left: u64,
}

/// The part of a form that precedes the file content.
pub(crate) struct FormHead {
    /// All fields but the file.
    pub(crate) fields: Fields,
    /// The file name that the browser sent.
    pub(crate) filename: String,
    /// The content type that the browser guessed.
    pub(crate) content_type: Option<String>,
}

impl<'a> FormUpload<'a> {
    /// Reads the form's length and boundary from the headers.
    ///
    /// # Errors
    /// `MissingContentLength`, and the errors of [`boundary`].
    pub(crate) fn new(body: &'a mut Frames, headers: &dyn Headers) -> Result<Self, S3Error> {
        let left = content_length(headers)?.ok_or(ErrorCode::MissingContentLength)?;
        let content_type = single(headers, "content-type")?.unwrap_or_default();
        Ok(Self {
            body,
            reader: FormReader::new(&boundary(content_type)?),
            left,
        })
    }

    async fn event(&mut self) -> Result<Event, S3Error> {
        loop {
            if let Some(event) = self.reader.next_event()? {
                return Ok(event);
            }
            match self.body.next().await? {
                Some(data) => {
                    self.left = self.left.saturating_sub(data.len() as u64);
                    self.reader.push(&data);
                }
                None => return Err(ErrorCode::IncompleteBody.into()),
            }
        }
    }

    /// Reads the form up to the start of the file.
    ///
    /// # Errors
    /// The errors of [`FormReader::next`] and [`Fields::add`].
    pub(crate) async fn head(&mut self) -> Result<FormHead, S3Error> {
        let mut fields = Fields::default();
        loop {
            match self.event().await? {
                Event::Field { name, value } => fields.add(&name, value)?,
                Event::File {
                    filename,
                    content_type,
                } => {
                    return Ok(FormHead {
                        fields,
                        filename,
                        content_type,
                    });
                }
                Event::Data(_) | Event::End => return Err(ErrorCode::MalformedPOSTRequest.into()),
            }
        }
    }

    /// The maximum size of the file. A form does not state the exact size.
    pub(crate) fn file_bytes_max(&self) -> u64 {
        let rest = self.left.saturating_add(self.reader.buffered());
        rest.saturating_sub(self.reader.tail_bytes_min())
    }

    /// The next bytes of the file; `None` at EOF.
    ///
    /// # Errors
    /// `RequestTimeout`, `IncompleteBody`.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, S3Error> {
        match self.event().await? {
            Event::Data(data) => Ok(Some(data)),
            _ => Ok(None),
        }
    }
}

/// Compares the digests of a file with those in the form's fields.
pub(crate) struct FileChecks(BodyChecks);

impl FileChecks {
    /// Starts the comparison with `digests`; `default` is the checksum to compute if the client
    /// chose none.
    pub(crate) fn new(digests: Expected, default: Algorithm) -> Self {
        Self(BodyChecks::new(
            digests,
            PayloadHash::Unsigned,
            Some(default),
        ))
    }

    /// Hashes `data` and enforces the file size limit `bytes_max`.
    ///
    /// # Errors
    /// `EntityTooLarge`.
    pub(crate) fn update(&mut self, data: &[u8], bytes_max: u64) -> Result<(), S3Error> {
        self.0.update(data);
        match self.0.bytes() > bytes_max {
            true => Err(S3Error::new(ErrorCode::EntityTooLarge)
                .and("ProposedSize", self.0.bytes().to_string())
                .and("MaxSizeAllowed", bytes_max.to_string())),
            false => Ok(()),
        }
    }

    /// Checks the size and all announced digests.
    ///
    /// # Errors
    /// `EntityTooSmall`, and the errors of [`BodyChecks::finish`].
    pub(crate) fn finish(self, bytes_min: u64) -> Result<BodySummary, S3Error> {
        if self.0.bytes() < bytes_min {
            return Err(S3Error::new(ErrorCode::EntityTooSmall)
                .and("ProposedSize", self.0.bytes().to_string())
                .and("MinSizeAllowed", bytes_min.to_string()));
        }
        self.0.finish(None)
    }
}
