//! Upgrades an SMTP connection to TLS (RFC 3207). Nothing but EHLO and STARTTLS is sent in
//! plaintext.
//!
//! lettre upgrades only the connections that it has opened itself.

use lettre::transport::smtp::client::AsyncTokioStream;
use lettre::transport::smtp::commands::{Ehlo, Starttls};
use lettre::transport::smtp::extension::{ClientId, Extension, ServerInfo};
use lettre::transport::smtp::response::Response;
use outside::OutsideStream;
use protocol::text::os_error;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

/// The maximum size of one reply, with all its lines.
const REPLY_BYTES_MAX: usize = 8 * 1024;
const READY: u16 = 220;
const OK: u16 = 250;

/// Returns when the relay expects the TLS handshake.
///
/// # Errors
/// A message for the log. The connection must not be used afterwards.
pub(crate) async fn request(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> Result<(), String> {
    exchange(stream, "", READY).await?;
    let features = exchange(stream, &Ehlo::new(ClientId::default()).to_string(), OK).await?;
    let server = ServerInfo::from_response(&features);
    if !server.is_ok_and(|server| server.supports_feature(Extension::StartTls)) {
        return Err("it does not offer STARTTLS, and mail is never sent unencrypted".into());
    }
    exchange(stream, &Starttls.to_string(), READY).await?;
    Ok(())
}

/// Sends a command and reads its reply. It reads single bytes, so that text injected after the last
/// reply breaks the handshake instead of staying in a buffer.
async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    command: &str,
    expected: u16,
) -> Result<Response, String> {
    let failed = |error: io::Error| format!("before STARTTLS: {}", os_error(&error));
    stream.write_all(command.as_bytes()).await.map_err(failed)?;
    let (mut reply, mut line_start) = (Vec::new(), 0);
    while reply.len() < REPLY_BYTES_MAX {
        reply.push(stream.read_u8().await.map_err(failed)?);
        if !reply.ends_with(b"\n") {
            continue;
        }
        // A hyphen after the code announces another line (RFC 5321, 4.2.1).
        if reply.get(line_start + 3) != Some(&b'-') {
            break;
        }
        line_start = reply.len();
    }
    match String::from_utf8_lossy(&reply).parse::<Response>() {
        Ok(reply) if reply.has_code(expected) => Ok(reply),
        Ok(reply) => Err(format!(
            "before STARTTLS: it replied with code {}",
            reply.code()
        )),
        Err(_) => Err("before STARTTLS: invalid SMTP reply".into()),
    }
}

/// The connection after the handshake. lettre waits for a greeting, which the relay does not
/// repeat, so this wrapper supplies a fake greeting first.
#[derive(Debug)]
pub(crate) struct Upgraded {
    greeting: &'static [u8],
    stream: OutsideStream,
}

impl Upgraded {
    pub(crate) fn new(stream: OutsideStream) -> Self {
        let greeting = b"220 ready\r\n";
        Self { greeting, stream }
    }
}

impl AsyncRead for Upgraded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.greeting.is_empty() {
            true => Pin::new(&mut self.stream).poll_read(context, into),
            false => Pin::new(&mut self.greeting).poll_read(context, into),
        }
    }
}

impl AsyncWrite for Upgraded {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl AsyncTokioStream for Upgraded {
    fn peer_addr(&self) -> io::Result<std::net::SocketAddr> {
        self.stream.peer_addr()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use proptest::prelude::*;

    const OFFER: &str = "220-a\r\n220 b\r\n250-relay\r\n250-STARTTLS\r\n250 AUTH PLAIN\r\n";

    /// The result, the commands that were sent, and the unread part of the replies.
    fn run(replies: &str) -> (Result<(), String>, String, String) {
        let mut stream = tokio::io::join(replies.as_bytes(), Vec::new());
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let result = runtime.unwrap().block_on(request(&mut stream));
        let (unread, sent) = stream.into_inner();
        let sent = String::from_utf8(sent).unwrap();
        let commands = Vec::from_iter(sent.lines().filter_map(|line| line.split(' ').next()));
        (
            result,
            commands.join(" "),
            String::from_utf8_lossy(unread).into(),
        )
    }

    #[test]
    fn text_after_the_last_reply_is_left_to_the_handshake() {
        let done = run(&format!("{OFFER}220 go\r\n235 injected\r\n"));
        assert_eq!(
            done,
            (Ok(()), "EHLO STARTTLS".into(), "235 injected\r\n".into())
        );
    }

    #[test]
    fn relay_without_tls_is_refused() {
        for (replies, expected) in [
            ("220 a\r\n250-relay\r\n250 AUTH PLAIN\r\n", "does not offer"),
            (&format!("{OFFER}454 not now\r\n"), "code 454"),
            ("554 no\r\n", "code 554"),
            (&"220-a\r\n".repeat(2_000), "invalid"),
            (OFFER, "before STARTTLS"),
        ] {
            let why = run(replies).0.unwrap_err();
            assert!(why.contains(expected), "{why}");
        }
    }

    proptest! {
        #[test]
        fn starttls_is_required(replies in "((220|250|454)[ -]?(STARTTLS|\\PC{0,5})\r?\n){0,8}") {
            let (result, commands, _) = run(&replies);
            prop_assert!("EHLO STARTTLS".starts_with(&commands));
            prop_assert!(result.is_err() || replies.contains("STARTTLS"));
        }
    }
}
