//! The body of a visitor's request, in any version of HTTP.

use super::headers::{remove_all_spellings, remove_untrusted};
use crate::login::IDENTITY_HEADERS;
use hyper::body::{Body, Bytes, Frame, Incoming};
use object_http::http2::{Http2Body, InterimSender};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A request body. Its length, if known, is in the request's `Content-Length`.
pub(crate) enum RequestBody {
    Empty,
    Http1(Incoming),
    Http2(Http2Body),
}

impl RequestBody {
    /// `None` for HTTP/1.1, in which many clients mistake an interim response for the final one.
    pub(super) fn interim_sender(&self) -> Option<InterimSender> {
        match self {
            Self::Http2(body) => Some(body.interim_sender()),
            Self::Empty | Self::Http1(_) => None,
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let polled = match self.get_mut() {
            Self::Empty => Poll::Ready(None),
            Self::Http1(body) => Pin::new(body).poll_frame(context).map_err(io::Error::other),
            Self::Http2(body) => Pin::new(body).poll_frame(context).map_err(io::Error::other),
        };
        polled.map_ok(|mut frame| {
            // Some servers merge trailers into the headers.
            if let Some(trailers) = frame.trailers_mut() {
                remove_untrusted(trailers);
                remove_all_spellings(trailers, &IDENTITY_HEADERS);
            }
            frame
        })
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(body) => body.is_end_stream(),
        }
    }
}
