//! One exchange with a program in HTTP/1.1.

use super::socket::ProgramSocket;
use super::{Outcome, RESPONSE_HEAD_BYTES_MAX, RequestBody, ResponseSender};
use http::header::{CONNECTION, CONTENT_LENGTH, HeaderValue, TRANSFER_ENCODING};
use http::{Method, Request, Response, StatusCode, Version};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use object_http::hop_by_hop;
use std::future::pending;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of header lines in a response.
const RESPONSE_HEADERS_MAX: usize = 1_000;
/// Further interim responses to a request are dropped.
const INTERIM_RESPONSES_MAX: usize = 5;

/// Sends the request and relays the response.
pub(super) async fn relay(
    socket: ProgramSocket<'_>,
    mut request: Request<RequestBody>,
    visitor: ResponseSender<'_>,
) -> Outcome {
    set_framing(&mut request);
    let handshake = Builder::new()
        .max_buf_size(RESPONSE_HEAD_BYTES_MAX)
        .max_header_size(RESPONSE_HEAD_BYTES_MAX)
        .max_headers(RESPONSE_HEADERS_MAX)
        // A proxy repairs these two forms (RFC 9112, 5.1 and 5.2).
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        // Browsers skip such lines, too. The visitor gets new framing, so they cannot affect it.
        .ignore_invalid_headers_in_responses(true)
        .handshake(TokioIo::new(socket));
    let Ok((sender, connection)) = handshake.await else {
        return Outcome::Failed;
    };
    let (send_buffered, buffered_bytes) = oneshot::channel();
    let relay_response = async move {
        let (head, body) = match send(sender, request).await {
            Ok(response) => response.into_parts(),
            Err(error) if error.is_user() => return Outcome::InvalidRequest,
            Err(_) => return Outcome::Failed,
        };
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            let mut head = Response::from_parts(head, ());
            *head.version_mut() = Version::HTTP_11;
            let switched = |bytes| Outcome::Switched(head, bytes);
            return buffered_bytes.await.map_or(Outcome::Failed, switched);
        }
        let length = body.size_hint().exact();
        // A program that refuses an upload closes with unread bytes, which causes a reset.
        let may_end_with_reset = head.status.as_u16() >= 400
            && length.is_none()
            && !head.headers.contains_key(TRANSFER_ENCODING);
        match visitor.send(head, body, length).await {
            Outcome::Failed if may_end_with_reset => Outcome::Complete,
            outcome => outcome,
        }
    };
    let drive_connection = async {
        match connection.without_shutdown().await {
            // Copied, because a slice would keep the whole buffer.
            Ok(parts) => drop(send_buffered.send(parts.read_buf.to_vec())),
            Err(_) => drop(send_buffered), // `relay_response` gets the error
        }
        pending().await
    };
    tokio::select! {
        biased;
        outcome = relay_response => outcome,
        never = drive_connection => never,
    }
}

fn set_framing(request: &mut Request<RequestBody>) {
    *request.version_mut() = Version::HTTP_11;
    let has_body = !request.body().is_end_stream();
    let needs_length = matches!(
        *request.method(),
        Method::POST | Method::PUT | Method::PATCH
    );
    let headers = request.headers_mut();
    headers
        .entry(CONNECTION)
        .or_insert(HeaderValue::from_static("close"));
    if headers.contains_key(CONTENT_LENGTH) {
        return;
    }
    if has_body {
        // Otherwise hyper would drop the body of a GET.
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    } else if needs_length {
        // Otherwise some servers respond with 411.
        headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
}

/// Returns the final response, and passes on interim ones such as `103 Early Hints`.
async fn send(
    mut sender: SendRequest<RequestBody>,
    mut request: Request<RequestBody>,
) -> hyper::Result<Response<Incoming>> {
    let Some(visitor) = request.body().interim_sender() else {
        return sender.send_request(request).await;
    };
    // The callback must be `Send`, so it cannot own `visitor`.
    let (queue, mut queued) = mpsc::channel(INTERIM_RESPONSES_MAX);
    hyper::ext::on_informational(&mut request, move |interim| {
        if interim.status() != StatusCode::CONTINUE {
            let _ = queue.try_send(Box::new((interim.status(), interim.headers().clone())));
        }
    });
    let relay_interim = async move {
        for _ in 0..INTERIM_RESPONSES_MAX {
            let Some(interim) = queued.recv().await else {
                break;
            };
            let (status, mut headers) = *interim;
            hop_by_hop::remove(&mut headers);
            crate::login::cookies::remove_from_response(&mut headers);
            headers.remove(CONTENT_LENGTH);
            visitor.send(status, headers);
        }
        drop(queued);
        pending().await
    };
    tokio::select! {
        biased;
        never = relay_interim => never,
        response = sender.send_request(request) => response,
    }
}
