//! The local socket at either end of a tunnel's stream.

use crate::datagrams::Flow;
use rustix::net::{Shutdown, shutdown};
use std::io;
use tokio::net::TcpStream;

/// The size of one read, which is also the most that a stream transfers per round trip.
const READ_BYTES_MAX: usize = 512 << 10;

pub(crate) enum Socket {
    Tcp(TcpStream),
    Udp(Flow),
}

impl Socket {
    pub(crate) async fn read(&self) -> io::Result<Vec<u8>> {
        match self {
            Self::Tcp(socket) => read(socket).await,
            Self::Udp(flow) => flow.read_batch().await,
        }
    }

    pub(crate) async fn write(&self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Tcp(socket) => write(socket, bytes).await?,
            Self::Udp(flow) => flow.write_batch(bytes),
        }
        Ok(())
    }
}

/// Reads the available bytes; empty at the end of the stream. An idle stream has no buffer.
async fn read(socket: &TcpStream) -> io::Result<Vec<u8>> {
    loop {
        socket.readable().await?;
        let mut bytes = Vec::with_capacity(
            (rustix::io::ioctl_fionread(socket)? as usize).clamp(1, READ_BYTES_MAX),
        );
        match socket.try_read_buf(&mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result.map(|_| bytes),
        }
    }
}

/// Writes all bytes. An empty buffer shuts down the sending direction.
async fn write(socket: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    if bytes.is_empty() {
        shutdown(socket, Shutdown::Write)?;
    }
    while !bytes.is_empty() {
        socket.writable().await?;
        match socket.try_write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => bytes = bytes.split_at(result?).1,
        }
    }
    Ok(())
}
