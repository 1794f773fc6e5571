//! A UDP socket that the bus has opened.

use runtime::{Bus, CallError};
use rustix::net::{Shutdown, shutdown};
use std::io;
use std::ops::Deref;
use tokio::net::UdpSocket;

/// A socket that is shut down before it is closed, because the bus holds a duplicate.
#[derive(Debug)]
pub struct OutsideDatagrams(UdpSocket);

impl OutsideDatagrams {
    /// Opens a socket that can exchange datagrams only with the named address. `kind` is the `kind`
    /// in the manifest's `dials` section.
    ///
    /// # Errors
    /// The bus refuses, or the system has run out of sockets.
    pub async fn connect(bus: &Bus, kind: &str, name: &str) -> Result<Self, CallError> {
        let socket = bus.dial(kind, name).await?;
        let lost = |_: io::Error| CallError::Lost;
        Ok(Self(UdpSocket::from_std(socket.into()).map_err(lost)?))
    }
}

impl Deref for OutsideDatagrams {
    type Target = UdpSocket;

    fn deref(&self) -> &UdpSocket {
        &self.0
    }
}

impl Drop for OutsideDatagrams {
    fn drop(&mut self) {
        // An error means that the network is down.
        let _ = shutdown(&self.0, Shutdown::Both);
    }
}
