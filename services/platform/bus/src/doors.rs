//! The doors through which the bus delivers connections to running servers.

use crate::connections::{HANG_UP, have_events};
use protocol::Channel;
use protocol::bus::{Accept, Door, Origin};
use protocol::channel::MessageError;
use protocol::tls::SessionKeys;
use rustix::net::SendFlags;
use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};

/// The doors, keyed by server name.
#[derive(Default)]
pub(crate) struct Doors {
    all: BTreeMap<String, Channel>,
}

impl Doors {
    /// Sets the door of a newly started server, and closes the old one.
    pub(crate) fn open(&mut self, server: &str, door: Channel) {
        self.all.insert(server.into(), door);
    }

    pub(crate) fn has(&self, server: &str) -> bool {
        self.all.contains_key(server)
    }

    /// Delivers the connection `end` to `server`. If the server's queue is full, it has stopped
    /// accepting connections and is treated as dead.
    pub(crate) fn deliver(
        &mut self,
        server: &str,
        accept: &Accept,
        end: &Channel,
    ) -> Result<(), MessageError> {
        self.deliver_with_keys(server, accept, end, None)
    }

    /// Like [`Doors::deliver`]. With `keys`, the server handles the TLS records of `end`.
    pub(crate) fn deliver_with_keys(
        &mut self,
        server: &str,
        accept: &Accept,
        end: &Channel,
        keys: Option<SessionKeys>,
    ) -> Result<(), MessageError> {
        let Some(door) = self.all.get(server) else {
            return Err(MessageError::Send(rustix::io::Errno::PIPE));
        };
        let (ends, flags) = ([end.as_fd()], SendFlags::DONTWAIT);
        let sent = match keys {
            Some(keys) => door.send_message::<Door>(&(accept, keys), &ends, flags),
            None => door.send_message::<Door>(accept, &ends, flags),
        };
        if sent.is_err() {
            self.all.remove(server);
        }
        sent
    }

    /// Opens the bus's own connection to `server`.
    pub(crate) fn connect(
        &mut self,
        server: &str,
        conversation: &str,
    ) -> Result<Channel, MessageError> {
        let (ours, theirs) = Channel::pair().map_err(MessageError::Send)?;
        let accept = Accept {
            client: "bus".into(),
            conversation: conversation.into(),
            origin: Origin::Here,
        };
        self.deliver(server, &accept, &theirs)?;
        Ok(ours)
    }

    /// Removes the doors of servers that have exited, and returns their names.
    pub(crate) fn take_closed(&mut self) -> Vec<String> {
        let mut closed = have_events(self.descriptors(), HANG_UP).into_iter();
        let ended = self.all.extract_if(.., |_, _| closed.next() == Some(true));
        ended.map(|(server, _)| server).collect()
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.all.values().map(AsFd::as_fd)
    }
}
