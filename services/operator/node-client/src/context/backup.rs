//! Both ends of the [connections of a backup](protocol::backup_access) through a tunnel.
//!
//! The packets travel unread. The descriptor of a block cannot travel, so the client gets a memory
//! file in place of a readable one, and a pipe in place of a writable one.

use super::{open, spawn};
use crate::output::warn;
use crate::progress::ProgressLine;
use console::report::format_bytes;
use protocol::backup_access::Access;
use protocol::block::BLOCK_BYTES_MAX;
use protocol::channel::ReceiveBuffer;
use protocol::{Channel, Packet};
use rustix::event::{PollFd, PollFlags};
use rustix::fs::{MemfdFlags, OFlags, fcntl_getfl, memfd_create};
use rustix::net::{RecvFlags, SendFlags, Shutdown, shutdown};
use serde::{Deserialize, Serialize};
use ssh_tunnel::{Stream, Target};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, PipeReader, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The position of the connection to the block-store.
const BLOCKS: usize = 1;

/// During [`with_progress`]: its line, and the bytes so far.
static PROGRESS: Mutex<Option<(ProgressLine, u64)>> = Mutex::new(None);

/// The header of a message, after the position of its connection.
#[derive(Serialize, Deserialize)]
enum Message {
    Packet,
    /// The next packet has a file with this payload.
    Readable,
    /// The next packet has a writable file with this number.
    Writable(i32),
    /// The client has written the payload to that file, and closed it.
    Written(i32),
}

struct Relay<'a> {
    stream: &'a Stream,
    connections: Vec<Channel>,
    /// On the node: the writable files.
    files: Mutex<BTreeMap<i32, File>>,
    /// On the client: their pipes, each with the thread that reads it.
    pipes: Mutex<Vec<(i32, PipeReader, JoinHandle<io::Result<Vec<u8>>>)>>,
}

/// Shows on a terminal how much a backup or a restore has transferred through the tunnel.
pub fn with_progress<T>(command: impl FnOnce() -> T) -> T {
    *lock(&PROGRESS) = super::is_selected().then(|| (ProgressLine::new(Duration::MAX), 0));
    let result = command();
    *lock(&PROGRESS) = None;
    result
}

fn count(payload: &[u8]) {
    if let Some((line, bytes)) = &mut *lock(&PROGRESS) {
        *bytes += payload.len() as u64;
        line.show(&format!("{} transferred", format_bytes(*bytes)));
    }
}

/// The client's end. The result behaves like a connection to the `backup` service.
pub(crate) fn connect_for_backup() -> io::Result<Channel> {
    let stream = open(&Target::Backup)?;
    stream.receive::<()>()?;
    let (access, metadata, blocks) = (Channel::pair()?, Channel::pair()?, Channel::pair()?);
    let descriptors = [metadata.1.as_fd(), blocks.1.as_fd()];
    let sent =
        access
            .0
            .send_message::<Access>(&Ok::<(), String>(()), &descriptors, SendFlags::empty());
    sent.map_err(io::Error::other)?;
    let connections = vec![metadata.0, blocks.0];
    spawn(move || {
        // The command itself only sees closed connections.
        Relay::run(&stream, connections, &|why| warn(&why));
    });
    Ok(access.1)
}

/// The node's end. `access` is connected to the `backup` service.
pub fn serve_backup(stream: &Stream, access: &Channel) -> io::Result<()> {
    let answer = access.receive_message::<Access, Result<(), String>>(
        &mut ReceiveBuffer::new(),
        RecvFlags::empty(),
    );
    let (answer, sockets) = answer
        .map_err(io::Error::other)?
        .ok_or(ErrorKind::ConnectionAborted)?;
    answer.map_err(io::Error::other)?;
    sockets
        .iter()
        .try_for_each(|socket| rustix::io::ioctl_fionbio(socket, false))?;
    stream.send(&(), &[])?;
    Relay::run(
        stream,
        sockets.into_iter().map(Channel::from).collect(),
        &|why| stream.refuse(&why),
    );
    Ok(())
}

impl<'a> Relay<'a> {
    /// Runs until the stream or one of the connections ends.
    fn run(stream: &'a Stream, connections: Vec<Channel>, on_error: &dyn Fn(String)) {
        let relay = &Self {
            stream,
            connections,
            files: Mutex::default(),
            pipes: Mutex::default(),
        };
        std::thread::scope(|threads| {
            for (position, connection) in relay.connections.iter().enumerate() {
                threads.spawn(move || {
                    let mut buffer = ReceiveBuffer::new();
                    while let Ok(Some(packet)) = connection.receive(&mut buffer, RecvFlags::empty())
                        && relay.send(position, packet).is_ok()
                    {}
                    stream.close();
                });
            }
            let Err(error) = relay.deliver();
            if !matches!(
                error.kind(),
                ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
            ) {
                on_error(error.to_string());
            }
            stream.close();
            for connection in &relay.connections {
                let _ = shutdown(connection, Shutdown::Both);
            }
        });
    }

    fn send(&self, position: usize, packet: Packet) -> io::Result<()> {
        let send = |message: Message, payload: &[u8]| {
            count(payload);
            self.stream.send(&(position, message), payload)
        };
        if position == BLOCKS {
            // First, because the packet may commit one of these blocks.
            let closed =
                Vec::from_iter(lock(&self.pipes).extract_if(.., |(_, pipe, _)| is_closed(pipe)));
            for (number, _, reader) in closed {
                send(
                    Message::Written(number),
                    &reader.join().or(Err(ErrorKind::Other))??,
                )?;
            }
        }
        for file in packet.descriptors.into_iter().map(File::from) {
            if fcntl_getfl(&file)?.contains(OFlags::WRONLY) {
                let number = file.as_raw_fd();
                lock(&self.files).insert(number, file);
                send(Message::Writable(number), &[])?;
            } else {
                // The client reports an empty block as unreadable, and continues with the next.
                send(Message::Readable, &read_block(file).unwrap_or_default())?;
            }
        }
        send(Message::Packet, &packet.bytes)
    }

    fn deliver(&self) -> io::Result<!> {
        let mut attached: [Option<OwnedFd>; 2] = [None, None];
        loop {
            let ((position, message), payload) = self.stream.receive::<(usize, Message)>()?;
            count(&payload);
            let found = self
                .connections
                .get(position)
                .zip(attached.get_mut(position));
            let (connection, attached) = found.ok_or(ErrorKind::InvalidData)?;
            match message {
                Message::Packet => {
                    // Until this copy of a pipe is dropped, `send` would not see that it is closed.
                    let _pipes = attached.is_some().then(|| lock(&self.pipes));
                    let file = attached.take();
                    connection.send(
                        &payload,
                        file.as_ref().map(AsFd::as_fd).as_slice(),
                        SendFlags::empty(),
                    )?;
                }
                Message::Readable => {
                    let file = File::from(memfd_create("block", MemfdFlags::CLOEXEC)?);
                    file.write_all_at(&payload, 0)?;
                    *attached = Some(file.into());
                }
                Message::Writable(number) => {
                    let (reader, writer) = io::pipe()?;
                    lock(&self.pipes).push((
                        number,
                        reader.try_clone()?,
                        spawn(|| read_block(reader)),
                    ));
                    *attached = Some(writer.into());
                }
                Message::Written(number) => {
                    let file = lock(&self.files).remove(&number);
                    file.ok_or(ErrorKind::InvalidData)?.write_all(&payload)?;
                }
            }
        }
    }
}

fn read_block(from: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(BLOCK_BYTES_MAX)
        .read_to_end(&mut bytes)
        .map(|_| bytes)
}

fn is_closed(pipe: &PipeReader) -> bool {
    let mut set = [PollFd::new(pipe, PollFlags::HUP)];
    runtime::wait_on(&mut set, Instant::now()).is_ok()
        && set.iter().any(|one| !one.revents().is_empty())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
