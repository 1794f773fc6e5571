//! Implements the QUIC traits of h3 with quinn.
//!
//! The crate h3-quinn does the same, but it cannot filter frames ([`crate::frames`]), does not
//! report a cancelled request, and ends a failed response as if it were complete.

use crate::frames::Frames;
use crate::limits::INCOMPLETE_BYTES_MAX;
use bytes::{Buf, Bytes};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{FutureExt, StreamExt};
use h3::error::Code;
use h3::quic::{self, ConnectionErrorIncoming, StreamErrorIncoming, StreamId, WriteBuf};
use quinn::{ConnectionError, RecvStream, SendStream, VarInt};
use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::Semaphore;

type StreamResult<T> = Result<T, StreamErrorIncoming>;
/// The streams that the client opens, or that this side requests.
type Streams<T> = LocalBoxStream<'static, Result<T, ConnectionError>>;

/// Resolves when the client has acknowledged the whole response, or has cancelled it.
pub(crate) type StreamEnd = LocalBoxFuture<'static, ()>;

/// One QUIC connection.
pub(crate) struct Transport {
    quic: quinn::Connection,
    requests: Streams<(SendStream, RecvStream)>,
    incoming: Streams<RecvStream>,
    outgoing: Streams<SendStream>,
    /// See [`Frames`].
    memory: Rc<Semaphore>,
    /// The [`StreamEnd`] of the most recently accepted request stream.
    pub(crate) last_stream_end: Rc<Cell<Option<StreamEnd>>>,
}

/// The sending half of a stream.
pub(crate) struct Sender {
    id: StreamId,
    stream: SendStream,
    unwritten: Option<WriteBuf<Bytes>>,
    /// Whether dropping it must reset the stream, because the response may be incomplete.
    resets_on_drop: bool,
}

/// The receiving half of a stream.
pub(crate) struct Receiver {
    id: StreamId,
    chunks: LocalBoxStream<'static, io::Result<Bytes>>,
}

/// Both halves of a request stream.
pub(crate) struct Duplex(Sender, Receiver);

/// Asks the client to stop sending when dropped.
struct Reader(Frames<RecvStream>);

/// Converts an HTTP/3 error code to quinn's type.
pub(crate) fn code(value: u64) -> VarInt {
    VarInt::from_u64(value).unwrap_or(VarInt::MAX)
}

fn repeat<T, F: Future<Output = Result<T, ConnectionError>> + 'static>(
    quic: &quinn::Connection,
    next: impl Fn(quinn::Connection) -> F + 'static,
) -> Streams<T> {
    stream::repeat(quic.clone()).then(next).boxed_local()
}

fn poll_stream<T>(
    streams: &mut Streams<T>,
    context: &mut Context<'_>,
) -> Poll<Result<T, ConnectionErrorIncoming>> {
    let next = ready!(streams.poll_next_unpin(context));
    let next = next.unwrap_or(Err(ConnectionError::LocallyClosed));
    Poll::Ready(next.map_err(|error| ConnectionErrorIncoming::Undefined(Arc::new(error))))
}

fn stream_error(error: impl std::error::Error + Send + Sync + 'static) -> StreamErrorIncoming {
    StreamErrorIncoming::Unknown(Box::new(error))
}

/// Converts a quinn stream id to h3's type. Both libraries allow the same range.
fn stream_id(id: quinn::StreamId) -> Result<StreamId, ConnectionErrorIncoming> {
    let invalid = |_| ConnectionErrorIncoming::InternalError("invalid stream id".into());
    StreamId::try_from(u64::from(id)).map_err(invalid)
}

impl Transport {
    pub(crate) fn new(quic: quinn::Connection) -> Self {
        Self {
            requests: repeat(&quic, |quic| async move { quic.accept_bi().await }),
            incoming: repeat(&quic, |quic| async move { quic.accept_uni().await }),
            outgoing: repeat(&quic, |quic| async move { quic.open_uni().await }),
            quic,
            memory: Rc::new(Semaphore::new(INCOMPLETE_BYTES_MAX)),
            last_stream_end: Rc::default(),
        }
    }

    fn receiver(&self, stream: RecvStream) -> Result<Receiver, ConnectionErrorIncoming> {
        let (id, is_unidirectional) = (
            stream_id(stream.id())?,
            stream.id().dir() == quinn::Dir::Uni,
        );
        let reader = Reader(Frames::new(stream, self.memory.clone(), is_unidirectional));
        let chunks = stream::try_unfold(reader, |mut reader| async {
            Ok(reader.0.next().await?.map(|chunk| (chunk, reader)))
        });
        let chunks = chunks.fuse().boxed_local();
        Ok(Receiver { id, chunks })
    }
}

impl quic::Connection<Bytes> for Transport {
    type RecvStream = Receiver;
    type OpenStreams = Self;

    fn poll_accept_recv(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Receiver, ConnectionErrorIncoming>> {
        poll_stream(&mut self.incoming, context).map(|stream| self.receiver(stream?))
    }

    fn poll_accept_bidi(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Duplex, ConnectionErrorIncoming>> {
        let (send, receive) = ready!(poll_stream(&mut self.requests, context))?;
        self.last_stream_end
            .set(Some(send.stopped().map(drop).boxed_local()));
        Poll::Ready(Ok(Duplex(Sender::new(send)?, self.receiver(receive)?)))
    }

    fn opener(&self) -> Self {
        Self::new(self.quic.clone())
    }
}

impl quic::OpenStreams<Bytes> for Transport {
    type BidiStream = Duplex;
    type SendStream = Sender;

    fn poll_open_bidi(&mut self, _: &mut Context<'_>) -> Poll<StreamResult<Duplex>> {
        Poll::Ready(Err(stream_error(io::Error::other(
            "a server sends no requests",
        ))))
    }

    fn poll_open_send(&mut self, context: &mut Context<'_>) -> Poll<StreamResult<Sender>> {
        let opened = ready!(poll_stream(&mut self.outgoing, context)).and_then(Sender::new);
        Poll::Ready(opened.map_err(|connection_error| {
            StreamErrorIncoming::ConnectionErrorIncoming { connection_error }
        }))
    }

    fn close(&mut self, error: Code, reason: &[u8]) {
        self.quic.close(code(error.value()), reason);
    }
}

impl Sender {
    fn new(stream: SendStream) -> Result<Self, ConnectionErrorIncoming> {
        Ok(Self {
            id: stream_id(stream.id())?,
            stream,
            unwritten: None,
            resets_on_drop: true,
        })
    }
}

impl quic::SendStream<Bytes> for Sender {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<StreamResult<()>> {
        while let Some(bytes) = self
            .unwritten
            .as_mut()
            .filter(|bytes| bytes.has_remaining())
        {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes.chunk()));
            bytes.advance(written.map_err(stream_error)?);
        }
        self.unwritten = None;
        Poll::Ready(Ok(()))
    }

    fn send_data<T: Into<WriteBuf<Bytes>>>(&mut self, data: T) -> StreamResult<()> {
        match self.unwritten.replace(data.into()) {
            None => Ok(()),
            Some(_) => Err(stream_error(io::Error::other("a write was abandoned"))),
        }
    }

    fn poll_finish(&mut self, _: &mut Context<'_>) -> Poll<StreamResult<()>> {
        self.resets_on_drop = false;
        Poll::Ready(self.stream.finish().map_err(stream_error))
    }

    fn reset(&mut self, error: u64) {
        let _ = self.stream.reset(code(error));
    }

    fn send_id(&self) -> StreamId {
        self.id
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        if self.resets_on_drop {
            let _ = self.stream.reset(code(Code::H3_INTERNAL_ERROR.value()));
        }
    }
}

impl quic::RecvStream for Receiver {
    type Buf = Bytes;

    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<StreamResult<Option<Bytes>>> {
        let chunk = ready!(self.chunks.poll_next_unpin(context));
        Poll::Ready(chunk.transpose().map_err(stream_error))
    }

    fn stop_sending(&mut self, _: u64) {
        self.chunks = stream::empty().boxed_local();
    }

    fn recv_id(&self) -> StreamId {
        self.id
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let _ = self.0.stream.stop(code(Code::H3_NO_ERROR.value()));
    }
}

impl quic::BidiStream<Bytes> for Duplex {
    type SendStream = Sender;
    type RecvStream = Receiver;

    fn split(self) -> (Sender, Receiver) {
        (self.0, self.1)
    }
}

impl quic::SendStream<Bytes> for Duplex {
    /// Only h3 writes to a stream before it is split. It sends a complete 431 response, and then
    /// drops the stream.
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<StreamResult<()>> {
        ready!(self.0.poll_ready(context))?;
        self.0.resets_on_drop = false;
        Poll::Ready(Ok(()))
    }

    fn send_data<T: Into<WriteBuf<Bytes>>>(&mut self, data: T) -> StreamResult<()> {
        self.0.send_data(data)
    }

    fn poll_finish(&mut self, context: &mut Context<'_>) -> Poll<StreamResult<()>> {
        self.0.poll_finish(context)
    }

    fn reset(&mut self, error: u64) {
        self.0.reset(error);
    }

    fn send_id(&self) -> StreamId {
        self.0.id
    }
}

impl quic::RecvStream for Duplex {
    type Buf = Bytes;

    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<StreamResult<Option<Bytes>>> {
        self.1.poll_data(context)
    }

    fn stop_sending(&mut self, error: u64) {
        self.1.stop_sending(error);
    }

    fn recv_id(&self) -> StreamId {
        self.1.id
    }
}
