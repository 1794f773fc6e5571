//! Datagrams to and from one UDP peer. The bus holds the UDP socket, and forwards them.

use runtime::{Bus, CallError};
use rustix::io::Errno;
use std::io;
use std::net::SocketAddr;
use tokio::net::UnixDatagram;

/// The service's end of the socket pair.
#[derive(Debug)]
pub struct OutsideDatagrams {
    socket: UnixDatagram,
    /// The local address of the UDP socket.
    pub source: SocketAddr,
}

impl OutsideDatagrams {
    /// Opens a socket that can exchange datagrams only with the named address. `kind` is the `kind`
    /// in the manifest's `dials` section.
    ///
    /// # Errors
    /// The bus refuses, or the system has run out of sockets.
    pub async fn connect(bus: &Bus, kind: &str, name: &str) -> Result<Self, CallError> {
        let (socket, source) = bus.dial_udp(kind, name).await?;
        let socket = UnixDatagram::from_std(socket.into()).or(Err(CallError::Lost))?;
        Ok(Self { socket, source })
    }

    /// Sends one datagram, which must not be empty.
    ///
    /// # Errors
    /// The bus has closed the socket.
    pub async fn send(&self, datagram: &[u8]) -> io::Result<()> {
        self.socket.send(datagram).await.map(drop)
    }

    /// Receives one datagram, truncated to the size of `buffer`, and returns its length.
    ///
    /// # Errors
    /// The peer is unreachable, or the bus has closed the socket.
    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.socket.recv(buffer).await? {
            0 => Err(Errno::CONNREFUSED.into()),
            length => Ok(length),
        }
    }

    /// Drops the datagrams that have already arrived.
    pub fn discard_received(&self) {
        while let Ok(1) = self.socket.try_recv(&mut [0]) {}
    }
}
