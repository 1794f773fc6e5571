//! The end of the tunnels on the node that runs a replicated application.

use crate::network::Network;
use protocol::bus::Accept;
use protocol::tunnel::{Client, Tunnel, TunnelAnswer, TunnelCall};
use runtime::Serve;
use rustix::net::{Shutdown, shutdown};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

/// The size of one read, which is what a stream carries in one round trip.
const READ_BYTES_MAX: usize = 512 << 10;

/// The streams of one connection from another node.
#[derive(Default)]
pub(crate) struct Streams {
    open: RefCell<BTreeMap<u64, Rc<Stream>>>,
    count: Cell<u64>,
}

struct Stream {
    socket: TcpStream,
    /// Counts it as a client.
    _slot: Option<OwnedSemaphorePermit>,
}

impl Serve<Tunnel> for Network {
    type Session = Streams;

    fn connected(&self, _: Accept) -> Streams {
        Streams::default()
    }

    async fn answer(
        &self,
        streams: &Streams,
        call: TunnelCall,
        _: Vec<OwnedFd>,
    ) -> (TunnelAnswer, Vec<OwnedFd>) {
        (
            streams
                .answer(self, call)
                .await
                .unwrap_or(TunnelAnswer::Failed),
            Vec::new(),
        )
    }

    fn disconnected(&self, streams: &Streams) {
        streams
            .open
            .take()
            .values()
            .for_each(|stream| stream.close());
    }
}

impl Streams {
    async fn answer(&self, network: &Network, call: TunnelCall) -> io::Result<TunnelAnswer> {
        let find = |number| {
            self.open
                .borrow()
                .get(&number)
                .cloned()
                .ok_or(io::ErrorKind::NotFound)
        };
        match call {
            TunnelCall::Open { client, port } => {
                return self
                    .open(network, client, port)
                    .await
                    .map(TunnelAnswer::Opened);
            }
            TunnelCall::Read(number) => {
                return read(&find(number)?.socket).await.map(TunnelAnswer::Bytes);
            }
            TunnelCall::Write(number, bytes) => write(&find(number)?.socket, &bytes).await?,
            TunnelCall::Close(number) => self
                .open
                .borrow_mut()
                .remove(&number)
                .iter()
                .for_each(|stream| stream.close()),
        }
        Ok(TunnelAnswer::Done)
    }

    async fn open(&self, network: &Network, client: Client, port: u16) -> io::Result<u64> {
        if !network.accepts(client, port) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let _slot = network.take_slot().await;
        let socket = network.connect_to_program(client, port).await?;
        socket.set_nodelay(true)?;
        self.count.update(|count| count + 1);
        self.open
            .borrow_mut()
            .insert(self.count.get(), Rc::new(Stream { socket, _slot }));
        Ok(self.count.get())
    }
}

impl Stream {
    /// Also ends a read or write in progress.
    fn close(&self) {
        let _ = shutdown(&self.socket, Shutdown::Both);
    }
}

/// The bytes that have arrived; none at the end of the stream. An idle stream has no buffer.
pub(crate) async fn read(socket: &TcpStream) -> io::Result<Vec<u8>> {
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

/// Writes all bytes. Without any, it ends the sending direction.
pub(crate) async fn write(socket: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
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
