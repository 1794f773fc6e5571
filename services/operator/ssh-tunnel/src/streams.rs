//! Byte streams over one connection of packets.
//!
//! Each stream has its own flow control, so receiving a packet never blocks. The channels of SSH
//! cannot do this: russh stops the whole connection while one channel has no reader.

use crate::{encode, pack, read, unpack};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind, Read, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// The maximum number of unread bytes of a stream.
const WINDOW_BYTES: usize = 2 << 20;
const PAYLOAD_BYTES_MAX: usize = 48 << 10;
/// `bucket import` has up to 64 connections to S3.
const STREAMS_MAX: usize = 80;
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// The header of a packet, after the number of its stream.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Signal {
    Open,
    Data,
    /// The sender has read this many more bytes.
    Credit(usize),
    Close,
}

/// One end of the connection. Only one of the two ends opens streams.
pub struct Tunnel {
    send: Box<dyn Fn(&[u8]) -> io::Result<()> + Send + Sync>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    streams: BTreeMap<u64, Buffer>,
    last_number: u64,
    /// Why the connection has ended.
    failure: Option<String>,
}

#[derive(Default)]
struct Buffer {
    unread: VecDeque<u8>,
    /// The bytes that were read here since the last credit.
    read_bytes: usize,
    /// The bytes that were written here, and have no credit yet.
    written_bytes: usize,
    is_closed: bool,
}

/// A stream in both directions, of bytes or of messages. Dropping it closes it.
pub struct Stream {
    tunnel: Arc<Tunnel>,
    number: u64,
    /// Keeps the messages of several threads apart.
    sending: Mutex<()>,
}

impl Tunnel {
    /// `send` passes a packet to [`Tunnel::receive`] of the other end. It may block.
    pub fn new(send: impl Fn(&[u8]) -> io::Result<()> + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            send: Box::new(send),
            state: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    /// Opens a stream, without waiting for the other end.
    pub fn open(self: &Arc<Self>) -> io::Result<Stream> {
        let mut state = self.state();
        state.last_number += 1;
        let stream = self.add(state.last_number, &mut state)?;
        drop(state);
        stream.signal(Signal::Open, &[]).map(|()| stream)
    }

    /// Handles a packet, and returns the stream that it opens. An error must end the connection.
    pub fn receive(self: &Arc<Self>, packet: &[u8]) -> io::Result<Option<Stream>> {
        let ((number, signal), payload) = unpack(packet)?;
        let mut state = self.state();
        match (signal, state.streams.get_mut(&number)) {
            (Signal::Open, None) => return self.add(number, &mut state).map(Some),
            (_, None) => {}
            (Signal::Data, Some(buffer)) if buffer.unread.len() + payload.len() <= WINDOW_BYTES => {
                buffer.unread.extend(payload);
            }
            (Signal::Credit(bytes), Some(buffer)) if bytes <= buffer.written_bytes => {
                buffer.written_bytes -= bytes;
            }
            (Signal::Close, Some(buffer)) => buffer.is_closed = true,
            _ => return Err(ErrorKind::InvalidData.into()),
        }
        self.changed.notify_all();
        Ok(None)
    }

    /// Makes all streams fail. The first reason stays.
    pub fn fail(&self, why: String) {
        self.state().failure.get_or_insert(why);
        self.changed.notify_all();
    }

    /// The reason that [`Tunnel::fail`] was given.
    pub fn failure(&self) -> Option<String> {
        self.state().failure.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(self: &Arc<Self>, number: u64, state: &mut State) -> io::Result<Stream> {
        if state.streams.len() >= STREAMS_MAX {
            return Err(io::Error::other("too many concurrent requests"));
        }
        state.streams.insert(number, Buffer::default());
        Ok(Stream {
            tunnel: self.clone(),
            number,
            sending: Mutex::default(),
        })
    }
}

impl Stream {
    /// Sends a message.
    pub fn send(&self, header: &impl Serialize, payload: &[u8]) -> io::Result<()> {
        self.send_result(Ok(header), payload)
    }

    /// Makes [`Stream::receive`] of the other end fail with this text.
    pub fn refuse(&self, why: &str) {
        let _ = self.send_result(Err::<(), _>(why), &[]);
    }

    fn send_result(&self, header: Result<impl Serialize, &str>, payload: &[u8]) -> io::Result<()> {
        let _turn = self.sending.lock();
        { self }.write_all(&encode(&header, payload)?)
    }

    /// Waits for a message, and returns its header and its payload.
    pub fn receive<H: DeserializeOwned>(&self) -> io::Result<(H, Vec<u8>)> {
        let (header, payload) = read::<Result<H, String>>(self, MESSAGE_BYTES_MAX)?;
        Ok((header.map_err(io::Error::other)?, payload))
    }

    /// Ends both directions. Each end can still read the bytes that have arrived.
    pub fn close(&self) {
        let was_closed = self.wait(|buffer| Some(std::mem::replace(&mut buffer.is_closed, true)));
        self.tunnel.changed.notify_all();
        if let Ok(false) = was_closed {
            let _ = self.signal(Signal::Close, &[]);
        }
    }

    /// Whether one end has closed it, or the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.tunnel.failure().is_some()
            || self.wait(|buffer| Some(buffer.is_closed)).unwrap_or(true)
    }

    fn signal(&self, signal: Signal, payload: &[u8]) -> io::Result<()> {
        (self.tunnel.send)(&pack(&(self.number, signal), payload)?)
    }

    /// Repeats `attempt` after each change, until it has a result or the connection has ended.
    fn wait<T>(&self, mut attempt: impl FnMut(&mut Buffer) -> Option<T>) -> io::Result<T> {
        let mut state = self.tunnel.state();
        loop {
            if let Some(result) = state.streams.get_mut(&self.number).and_then(&mut attempt) {
                return Ok(result);
            }
            if let Some(why) = &state.failure {
                return Err(io::Error::other(why.clone()));
            }
            state = self
                .tunnel
                .changed
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Read for &Stream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let (count, credit) = self.wait(|buffer| {
            if buffer.unread.is_empty() && !buffer.is_closed {
                return None;
            }
            let count = buffer.unread.read(bytes).ok()?;
            buffer.read_bytes += count;
            let is_due = buffer.read_bytes >= WINDOW_BYTES / 8;
            Some((
                count,
                is_due.then(|| std::mem::take(&mut buffer.read_bytes)),
            ))
        })?;
        credit.map_or(Ok(()), |bytes| self.signal(Signal::Credit(bytes), &[]))?;
        Ok(count)
    }
}

impl Write for &Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let payload = bytes.get(..PAYLOAD_BYTES_MAX).unwrap_or(bytes);
        self.wait(|buffer| match buffer.written_bytes + payload.len() {
            _ if buffer.is_closed => Some(Err(ErrorKind::BrokenPipe)),
            total @ ..=WINDOW_BYTES => {
                buffer.written_bytes = total;
                Some(Ok(()))
            }
            _ => None,
        })??;
        self.signal(Signal::Data, payload).map(|()| payload.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.close();
        self.tunnel.state().streams.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::sync::{OnceLock, mpsc};

    /// The end that opens streams, and the streams at the other end.
    fn connect() -> (Arc<Tunnel>, mpsc::Receiver<Stream>) {
        let (client, (accept, accepted)) =
            (Arc::new(OnceLock::<Arc<Tunnel>>::new()), mpsc::channel());
        let peer = client.clone();
        let server = Tunnel::new(move |packet| peer.wait().receive(packet).map(drop));
        let send = move |packet: &[u8]| {
            server
                .receive(packet)?
                .into_iter()
                .try_for_each(|one| accept.send(one).map_err(io::Error::other))
        };
        (client.get_or_init(|| Tunnel::new(send)).clone(), accepted)
    }

    #[test]
    fn unread_stream_does_not_block_another() {
        let (tunnel, accepted) = connect();
        let [full, other] = [(); 2].map(|()| (tunnel.open().unwrap(), accepted.recv().unwrap()));
        let large = Vec::from_iter((0..3 * WINDOW_BYTES).map(|at| (at % 251) as u8));
        std::thread::scope(|threads| {
            threads.spawn(|| full.0.send(&1, &large).unwrap());
            threads.spawn(|| other.0.send(&2, &large).unwrap());
            assert!(other.1.receive().unwrap() == (2, large.clone()));
            assert!(full.1.receive().unwrap() == (1, large.clone()));
        });
    }

    #[test]
    fn lost_connection_is_not_the_end_of_a_stream() {
        let (tunnel, accepted) = connect();
        let (closed, cut) = (tunnel.open().unwrap(), tunnel.open().unwrap());
        (&accepted.recv().unwrap()).write_all(b"last").unwrap();
        tunnel.fail("lost".into());
        assert_eq!(io::read_to_string(&closed).unwrap(), "last");
        assert_eq!(io::read_to_string(&cut).unwrap_err().to_string(), "lost");
    }

    proptest! {
        #[test]
        fn peer_cannot_exceed_the_window(packets in prop::collection::vec((0..2u64, 0..4usize, 0..WINDOW_BYTES), 0..16)) {
            let (tunnel, mut streams) = (Tunnel::new(|_| Ok(())), Vec::new());
            for (number, kind, bytes) in packets {
                let signal = &[Signal::Open, Signal::Data, Signal::Credit(bytes), Signal::Close][kind];
                streams.push(tunnel.receive(&pack(&(number, signal), &vec![0; bytes]).unwrap()));
            }
            prop_assert!(tunnel.state().streams.values().all(|one| one.unread.len() <= WINDOW_BYTES));
        }
    }
}
