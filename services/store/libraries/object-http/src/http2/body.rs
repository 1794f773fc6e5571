//! The body of an HTTP/2 response. The frames of different streams interleave, and h2 copies short
//! ones, so files are read in chunks instead of being sent with sendfile(2).

use super::streams::Stream;
use crate::limits::STREAM_CHUNK_BYTES;
use crate::response::{Chunk, Response, ResponseBody};
use bytes::{Buf, Bytes};
use http::StatusCode;
use http::header::CONTENT_LENGTH;
use hyper::body::{Body, Frame, SizeHint};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

pub(super) struct StreamBody {
    body: ResponseBody,
    /// The rest of the chunk that is being sent.
    chunk: Option<Chunk>,
    stream: Rc<Stream>,
}

/// At most [`STREAM_CHUNK_BYTES`] of a body. It keeps its stream open while h2 queues it.
pub(super) struct FrameData {
    bytes: Bytes,
    stream: Rc<Stream>,
}

/// Adapts the handler's response for `stream`.
pub(super) fn for_stream(
    mut response: Response,
    stream: Rc<Stream>,
    is_head: bool,
) -> http::Response<StreamBody> {
    stream.on_response(response.body_mut().take_reservation());
    let length = response.body().size_hint().exact();
    if stream.is_proxied() || length.is_none() {
        stream.end_turn();
    }
    // hyper omits these bodies only in HTTP/1.1.
    let status = response.status();
    if is_head || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
        *response.body_mut() = ResponseBody::empty();
    }
    if let Some(length) = length.filter(|length| is_head && *length > 0) {
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
    response.map(|body| StreamBody {
        body,
        chunk: None,
        stream,
    })
}

impl Body for StreamBody {
    type Data = FrameData;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<FrameData>>>> {
        let this = self.get_mut();
        if this.chunk.is_none() {
            let frame = ready!(Pin::new(&mut this.body).poll_frame(context)?);
            this.chunk = frame.and_then(|frame| frame.into_data().ok());
        }
        let bytes = match &mut this.chunk {
            None => return Poll::Ready(None),
            Some(Chunk::Bytes(bytes)) => bytes.split_to(bytes.len().min(STREAM_CHUNK_BYTES)),
            Some(Chunk::File(range)) => ready!(range.poll_read(context, STREAM_CHUNK_BYTES))?,
        };
        this.chunk.take_if(|chunk| !chunk.has_remaining());
        this.stream.on_queued(bytes.len());
        let stream = this.stream.clone();
        Poll::Ready(Some(Ok(Frame::data(FrameData { bytes, stream }))))
    }

    fn is_end_stream(&self) -> bool {
        self.chunk.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let in_chunk = self.chunk.as_ref().map_or(0, Buf::remaining) as u64;
        let rest = self.body.size_hint().exact();
        rest.map_or_else(SizeHint::new, |rest| SizeHint::with_exact(in_chunk + rest))
    }
}

impl Buf for FrameData {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.stream.on_written(count);
    }
}
