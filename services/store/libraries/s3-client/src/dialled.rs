//! Connections for the blocking client in a confined service, which gets its sockets from the bus.

use http::Uri;
use rustix::event::{PollFd, PollFlags};
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use ureq::Error;
use ureq::config::Config;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};

/// The longest wait if ureq sets no timeout.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// Returns a non-blocking TCP socket to the store, which may still be connecting.
pub type Dial = Arc<dyn Fn() -> Result<OwnedFd, String> + Send + Sync>;

/// Replaces ureq's name resolution and its sockets.
#[derive(Clone)]
pub(crate) struct Dialler(pub(crate) Dial);

impl fmt::Debug for Dialler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialler")
    }
}

impl Resolver for Dialler {
    /// The bus resolves the name, but ureq requires an address.
    fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        let mut addresses = self.empty();
        addresses.push((Ipv4Addr::UNSPECIFIED, 0).into());
        Ok(addresses)
    }
}

impl Connector for Dialler {
    type Out = Connection;

    fn connect(
        &self,
        details: &ConnectionDetails,
        _: Option<()>,
    ) -> Result<Option<Connection>, Error> {
        let config = details.config;
        let connection = Connection {
            socket: (self.0)().map_err(io::Error::other)?.into(),
            buffers: LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size()),
        };
        // A socket that is still connecting blocks the first write, which then returns the error
        // of connect(2).
        when_ready(
            &connection.socket,
            PollFlags::OUT,
            details.timeout,
            |mut socket| socket.write(&[]),
        )?;
        Ok(Some(connection))
    }
}

#[derive(Debug)]
pub(crate) struct Connection {
    socket: TcpStream,
    buffers: LazyBuffers,
}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let mut rest = self.buffers.output().get(..amount).unwrap_or_default();
        while !rest.is_empty() {
            let write = |mut socket: &TcpStream| socket.write(rest);
            let written = when_ready(&self.socket, PollFlags::OUT, timeout, write)?;
            rest = rest.get(written..).unwrap_or_default();
        }
        Ok(())
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        let input = self.buffers.input_append_buf();
        let read = |mut socket: &TcpStream| socket.read(input);
        let amount = when_ready(&self.socket, PollFlags::IN, timeout, read)?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        let read = self.socket.read(&mut [0]);
        read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Closing is not enough, because the bus holds a duplicate.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

/// Repeats a read or write until it no longer blocks, or the time is up.
fn when_ready(
    socket: &TcpStream,
    event: PollFlags,
    timeout: NextTimeout,
    mut transfer: impl FnMut(&TcpStream) -> io::Result<usize>,
) -> Result<usize, Error> {
    let until = Instant::now() + timeout.not_zero().map_or(WAIT_MAX, |time| *time);
    loop {
        match transfer(socket) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => return Ok(result?),
        }
        if Instant::now() >= until {
            return Err(Error::Timeout(timeout.reason));
        }
        runtime::wait_for([PollFd::new(socket, event)], until).map_err(io::Error::from)?;
    }
}
