//! A connection that the bus has opened: TCP, or TLS over it.

use protocol::bus::BusError;
use protocol::text::os_error;
use runtime::{Bus, CallError};
use rustix::net::Shutdown;
use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// A connection that is shut down before it is closed: the bus holds a duplicate of the descriptor,
/// which would otherwise keep the connection open.
#[derive(Debug)]
pub struct OutsideStream(Layer);

#[derive(Debug)]
enum Layer {
    Tcp(TcpStream),
    Tls(Box<TlsStream<OutsideStream>>),
}

trait Duplex: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

impl OutsideStream {
    /// Connects to the address with this name. `kind` is the `kind` in the manifest's `dials`
    /// section.
    ///
    /// # Errors
    /// A message for the log if the bus refuses or the connection fails.
    pub async fn connect(bus: &Bus, kind: &str, name: &str) -> Result<Self, String> {
        let why = match bus.dial(kind, name).await {
            Ok(socket) => match Self::connected(socket).await {
                Ok(stream) => return Ok(stream),
                Err(error) => os_error(&error),
            },
            Err(error) => dial_error(error),
        };
        Err(format!("no connection: {why}"))
    }

    /// Waits until a socket from [`Bus::dial`] is connected.
    ///
    /// # Errors
    /// The error of connect(2).
    pub async fn connected(socket: OwnedFd) -> io::Result<Self> {
        let dialled = Self(Layer::Tcp(TcpStream::from_std(socket.into())?));
        // connect(2): a nonblocking connect has finished when the socket is writable; SO_ERROR
        // holds its result.
        dialled.socket().writable().await?;
        dialled.socket().take_error()?.map_or(Ok(dialled), Err)
    }

    /// Sends one DNS message and returns the response (RFC 1035, 4.2.2).
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn query_dns(mut self, message: &[u8]) -> io::Result<Vec<u8>> {
        let length = u16::try_from(message.len()).map_err(io::Error::other)?;
        self.write_all(&[&length.to_be_bytes(), message].concat())
            .await?;
        let mut answer = vec![0; self.read_u16().await?.into()];
        self.read_exact(&mut answer).await?;
        Ok(answer)
    }

    fn socket(&self) -> &TcpStream {
        match &self.0 {
            Layer::Tcp(socket) => socket,
            Layer::Tls(stream) => stream.get_ref().0.socket(),
        }
    }

    fn layer(&mut self) -> Pin<&mut dyn Duplex> {
        match &mut self.0 {
            Layer::Tcp(socket) => Pin::new(socket),
            Layer::Tls(stream) => Pin::new(stream),
        }
    }
}

/// Why [`Bus::dial`] has failed, as a message for the operator.
pub fn dial_error(error: CallError) -> String {
    match error {
        CallError::Bus(BusError::System(errno)) => os_error(&io::Error::from_raw_os_error(errno)),
        // The host name does not resolve.
        CallError::Bus(BusError::Unreachable(why)) => why,
        error => error.to_string(),
    }
}

impl From<TlsStream<Self>> for OutsideStream {
    fn from(stream: TlsStream<Self>) -> Self {
        Self(Layer::Tls(stream.into()))
    }
}

impl Drop for OutsideStream {
    fn drop(&mut self) {
        // The connection below a TLS stream is dropped after it.
        if let Layer::Tcp(socket) = &self.0 {
            // The peer may have closed the connection already; then shutdown fails, which is
            // harmless.
            let _ = rustix::net::shutdown(socket, Shutdown::Both);
        }
    }
}

impl AsyncRead for OutsideStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.layer().poll_read(context, into)
    }
}

impl AsyncWrite for OutsideStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.layer().poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.layer().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.layer().poll_shutdown(context)
    }
}

#[cfg(feature = "mail")]
impl lettre::transport::smtp::client::AsyncTokioStream for OutsideStream {
    fn peer_addr(&self) -> io::Result<std::net::SocketAddr> {
        Err(io::ErrorKind::Unsupported.into()) // only the bus knows it
    }
}
