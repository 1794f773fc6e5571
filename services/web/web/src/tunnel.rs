//! WebSockets and other protocols that begin with an HTTP/1.1 upgrade (RFC 9110, 7.8): the headers
//! of the handshake, and the bytes between visitor and server afterwards.

use crate::forward::Connection;
use crate::login::{Visitor, wait_for_revocation};
use crate::sites::Admission;
use http::header::{CONNECTION, HeaderValue, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, Version};
use hyper_util::rt::TokioIo;
use object_http::connections::Upstream;
use object_http::hop_by_hop;
use object_http::response::{Response, ResponseBody};
use object_http::upgrade::{Upgraded, poll_chunk};
use runtime::send_some;
use rustix::net::{Shutdown, shutdown, sockopt};
use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd;
use std::rc::Rc;
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::net::unix::ReadHalf;

/// These protocols carry further HTTP requests, in which a visitor could forge `X-Forwarded-For`.
const REFUSED_PROTOCOLS: [&str; 4] = ["h2c", "h2", "http", "tls"];

/// The connection to a server that has switched protocols, and the connection slots that it holds.
pub(crate) struct Tunnel {
    pub(crate) connection: Connection,
    pub(crate) admission: Admission,
    /// The tunnel ends when they lose their access.
    pub(crate) user: Option<Rc<Visitor>>,
    pub(crate) _upstream: Upstream,
}

/// The `Upgrade` header of a request, if the server may switch to these protocols.
pub(crate) fn requested_protocols(head: &Parts) -> Option<&HeaderValue> {
    let protocols = head.headers.get(UPGRADE)?;
    let is_refused = |protocol: &str| {
        let name = protocol.split('/').next().unwrap_or_default().trim();
        REFUSED_PROTOCOLS
            .iter()
            .any(|refused| name.eq_ignore_ascii_case(refused))
    };
    let mut options = hop_by_hop::elements(&head.headers, &CONNECTION);
    let is_valid = head.version == Version::HTTP_11
        && options.any(|option| option.eq_ignore_ascii_case("upgrade"))
        && !protocols.to_str().ok()?.split(',').any(is_refused);
    is_valid.then_some(protocols)
}

/// Sets the two hop-by-hop headers of a handshake.
pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocols: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, protocols);
}

impl Tunnel {
    /// The response that hands the visitor's connection to this tunnel. The server has sent `head`
    /// and then `buffered_bytes`.
    pub(crate) fn into_response(
        self,
        mut head: http::Response<()>,
        buffered_bytes: Vec<u8>,
    ) -> Response {
        let protocol = head.headers().get(UPGRADE).cloned();
        hop_by_hop::remove(head.headers_mut());
        if let Some(protocol) = protocol {
            set_upgrade(head.headers_mut(), protocol);
        }
        // Without TCP_NODELAY, a small message can wait 40 ms for a delayed acknowledgement.
        let _ = sockopt::set_tcp_nodelay(&self.connection.stream, true);
        head.map(|()| {
            ResponseBody::upgrading(Box::new(|visitor| {
                Box::pin(self.run(visitor, buffered_bytes))
            }))
        })
    }

    /// Copies bytes until both directions have ended, a side has failed, or the site is removed.
    async fn run(mut self, visitor: &Upgraded, buffered_bytes: Vec<u8>) {
        let (from, to) = self.connection.stream.split();
        let copied = async {
            tokio::try_join!(
                copy_to_server(visitor, to.as_ref()),
                copy_to_visitor(from, visitor, buffered_bytes),
            )
        };
        tokio::select! {
            biased;
            () = self.admission.0.wait_for_removal() => {}
            () = wait_for_revocation(self.user.as_deref()) => {}
            _ended = copied => {}
        }
    }
}

async fn copy_to_server(visitor: &Upgraded, server: &UnixStream) -> io::Result<()> {
    loop {
        let chunk = visitor.read().await?;
        // If the server has closed its connection, its last bytes must still reach the visitor.
        if chunk.is_empty() || write(server, &chunk).await.is_err() {
            let _ = shutdown(server, Shutdown::Write);
            return Ok(());
        }
    }
}

async fn copy_to_visitor(
    server: ReadHalf<'_>,
    visitor: &Upgraded,
    buffered_bytes: Vec<u8>,
) -> io::Result<()> {
    visitor.write(&buffered_bytes).await?;
    drop(buffered_bytes);
    let mut server = TokioIo::new(server);
    loop {
        let chunk = poll_fn(|context| poll_chunk(&mut server, context)).await?;
        if chunk.is_empty() {
            return visitor.shutdown().await;
        }
        visitor.write(&chunk).await?;
    }
}

/// Uses sendmsg(2), because the profile does not allow the sendto(2) of tokio's `write`.
async fn write(server: &UnixStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let send = || Ok(send_some(server.as_fd(), &[bytes])?);
        let sent = server.async_io(Interest::WRITABLE, send).await?;
        bytes = bytes.get(sent..).unwrap_or_default();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_request_for_a_safe_protocol_upgrades() {
        for (version, connection, upgrade, expected) in [
            (Version::HTTP_11, "Upgrade", "websocket", true),
            (Version::HTTP_11, "keep-alive, upgrade", "DERP", true),
            (Version::HTTP_11, "keep-alive", "websocket", false),
            (Version::HTTP_10, "Upgrade", "websocket", false),
            (Version::HTTP_11, "Upgrade", "websocket, H2C", false),
            (Version::HTTP_11, "Upgrade", "HTTP/2.0", false),
        ] {
            let request = http::Request::builder().version(version);
            let request = request
                .header(CONNECTION, connection)
                .header(UPGRADE, upgrade);
            let (head, ()) = request.body(()).unwrap().into_parts();
            assert_eq!(requested_protocols(&head).is_some(), expected, "{head:?}");
        }
    }
}
