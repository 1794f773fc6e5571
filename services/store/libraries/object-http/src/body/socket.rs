//! The client's socket as hyper sees it. The kernel sends file ranges; reads and writes are
//! recorded for the timeouts.

use super::client_stream::ClientStream;
use super::file_range::Placeholders;
use crate::activity::Activity;
use crate::interim;
use hyper::rt::ReadBufCursor;
use hyper_util::rt::TokioIo;
use rustix::net::SendFlags;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use tls_records::PLAIN_BYTES_MAX;
use tokio::io::Interest;

/// The maximum number of slices in one system call; hyper rarely has more than two.
const SLICES_MAX: usize = 16;

/// One accepted connection.
pub struct Socket {
    stream: ClientStream,
    placeholders: Rc<Placeholders>,
    activity: Rc<Activity>,
    /// The rest of an interim response, which precedes all other bytes.
    unsent_interim: &'static [u8],
}

impl Socket {
    /// Wraps `stream`. All file ranges written to the socket must come from `placeholders`.
    pub fn new(
        stream: ClientStream,
        placeholders: Rc<Placeholders>,
        activity: Rc<Activity>,
    ) -> Self {
        Self {
            stream,
            placeholders,
            activity,
            unsent_interim: &[],
        }
    }

    pub(crate) fn stream(&mut self) -> &mut ClientStream {
        &mut self.stream
    }

    /// Returns the connection, including any unread bytes.
    pub fn into_stream(self) -> ClientStream {
        self.stream
    }

    /// Tries to write without waiting: first the ordinary slices with sendmsg(2), then one file
    /// range with sendfile(2).
    fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let stream = &self.stream.tcp;
        let ordinary = slices
            .iter()
            .position(|slice| self.placeholders.is_placeholder(slice))
            .unwrap_or(slices.len());
        let (front, rest) = slices.split_at(ordinary);
        let front_bytes: usize = front.iter().map(|slice| slice.len()).sum();
        if front_bytes > 0 {
            // Send the response headers and the start of the file in one TCP segment.
            let mut flags = SendFlags::NOSIGNAL;
            flags.set(SendFlags::MORE, !rest.is_empty());
            let sent = rustix::net::sendmsg(stream, front, &mut Default::default(), flags)?;
            if sent < front_bytes {
                return Ok(sent);
            }
        }
        let Some(range) = rest.first() else {
            return Ok(front_bytes);
        };
        match self.placeholders.send(range, stream) {
            Some(Ok(sent)) => Ok(front_bytes + sent),
            // Report the bytes already sent first; the error recurs on the next attempt.
            Some(Err(_)) if front_bytes > 0 => Ok(front_bytes),
            Some(Err(error)) => Err(error),
            None => Ok(front_bytes),
        }
    }

    /// Encrypts the start of `slices` as one record, and sends as much of it as possible without
    /// waiting. Returns the record's plaintext length.
    fn write_record(
        &mut self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        let plain = record_plaintext(&self.placeholders, slices)?;
        self.write_sealed(context, &plain)
    }

    fn write_sealed(&mut self, context: &mut Context<'_>, plain: &[u8]) -> io::Result<usize> {
        self.stream.seal(plain)?;
        match self.poll_send(context) {
            Poll::Ready(Err(error)) => Err(error),
            _ => Ok(plain.len()),
        }
    }

    /// Like `poll_write`, but encrypts all of `bytes` and sends them in one system call. `bytes`
    /// must not be a placeholder.
    pub(crate) fn poll_write_records(
        &mut self,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.stream.tls.is_none() {
            return hyper::rt::Write::poll_write(Pin::new(self), context, bytes);
        }
        ready!(self.poll_send(context))?;
        Poll::Ready(self.write_sealed(context, bytes))
    }

    /// Sends the rest of an interim response.
    fn poll_interim(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent_interim.is_empty() {
            // Take the bytes out during the write, or the write would recurse into this function.
            let rest = std::mem::take(&mut self.unsent_interim);
            let written = hyper::rt::Write::poll_write(Pin::new(&mut *self), context, rest)?;
            self.unsent_interim = rest;
            self.unsent_interim = rest.get(ready!(written)..).unwrap_or_default();
        }
        Poll::Ready(Ok(()))
    }

    /// Flushes the TLS records queued by earlier writes.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.stream.is_sending() {
            return Poll::Ready(Ok(()));
        }
        let sent = self.stream.poll_send(context);
        match sent.is_ready() {
            true => self.activity.on_write(),
            false => self.activity.on_write_blocked(),
        }
        sent
    }
}

/// Copies as much of `slices` as fits into one record. Stops after a short read from a file,
/// because later slices must come after the missing bytes.
fn record_plaintext(placeholders: &Placeholders, slices: &[IoSlice<'_>]) -> io::Result<Vec<u8>> {
    let mut plain = Vec::with_capacity(PLAIN_BYTES_MAX);
    for slice in slices {
        let room = PLAIN_BYTES_MAX - plain.len();
        let slice = slice.get(..room).unwrap_or(slice);
        let end = plain.len() + slice.len();
        match placeholders.read(slice, &mut plain) {
            None => plain.extend_from_slice(slice),
            Some(Ok(())) if plain.len() == end => {}
            Some(Ok(())) => break,
            // Return the bytes that precede the error first.
            Some(Err(_)) if !plain.is_empty() => break,
            Some(Err(error)) => return Err(error),
        }
    }
    Ok(plain)
}

impl hyper::rt::Read for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let read_ahead = &mut this.stream.read_ahead;
        if !read_ahead.is_empty() {
            let length = read_ahead.len().min(buffer.remaining());
            buffer.put_slice(&read_ahead.split_to(length));
            this.activity.on_read();
            return Poll::Ready(Ok(()));
        }
        if this.stream.tls.is_some() {
            let stream = &mut this.stream;
            return stream.poll_read_records(context, &mut buffer, &this.activity);
        }
        let read = Pin::new(&mut TokioIo::new(&mut this.stream.tcp)).poll_read(context, buffer);
        if read.is_ready() {
            this.activity.on_read();
        }
        read
    }
}

impl hyper::rt::Write for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let slices = slices.get(..SLICES_MAX).unwrap_or(slices);
        ready!(self.poll_interim(context))?;
        ready!(self.poll_send(context))?;
        // An unreadable range is always the first slice, because all earlier bytes were already
        // reported as written.
        let first = slices.first().map_or(&[][..], |slice| slice);
        if self.placeholders.is_replacement_pending(first)
            && !ready!(self.placeholders.poll_replacement(first, context))
        {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        loop {
            let written = if self.stream.tls.is_some() {
                self.write_record(context, slices)
            } else {
                let stream = &self.stream.tcp;
                let Poll::Ready(writable) = stream.poll_write_ready(context) else {
                    self.activity.on_write_blocked();
                    return Poll::Pending;
                };
                writable?;
                stream.try_io(Interest::WRITABLE, || self.try_write(slices))
            };
            match written {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    if !ready!(self.placeholders.poll_replacement(first, context)) {
                        return Poll::Ready(Err(error));
                    }
                }
                other => {
                    if !self.stream.is_sending() {
                        self.activity.on_write();
                    }
                    return Poll::Ready(other);
                }
            }
        }
    }

    // Makes hyper queue buffers as they are. Otherwise hyper would copy them into one buffer and
    // fault at the first placeholder.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // hyper flushes only after it has written its own buffer, so no message is incomplete.
        if self.activity.is_interim_due.take() && self.unsent_interim.is_empty() {
            self.unsent_interim = interim::RESPONSE;
        }
        ready!(self.poll_interim(context))?;
        ready!(self.poll_send(context))?;
        self.activity.on_flush();
        Poll::Ready(Ok(()))
    }

    /// Only flushes: the server closes connections itself ([`ClientStream::shutdown`]).
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(context)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use crate::body::file_range::FileRange;
    use bytes::Buf;
    use std::io::Write;

    #[test]
    fn nothing_follows_a_file_that_ends_early() {
        let placeholders = Placeholders::new(2).unwrap();
        let range = |end| {
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(b"0123").unwrap();
            let never = Box::new(|| Box::pin(std::future::ready(None)) as _);
            FileRange::new(&placeholders, Rc::new(file.into()), (0, end), never).unwrap()
        };
        let (whole, short) = (range(4), range(8));
        let read = |slices: [&[u8]; 4]| {
            let record = record_plaintext(&placeholders, &slices.map(IoSlice::new));
            String::from_utf8(record.unwrap()).unwrap()
        };
        let (whole, short) = (whole.chunk(), short.chunk());
        assert_eq!(read([b"a", whole, b"b", whole]), "a0123b0123");
        assert_eq!(read([b"a", short, b"b", whole]), "a0123");
    }
}
