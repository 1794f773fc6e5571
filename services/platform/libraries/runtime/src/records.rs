//! The TLS records of a connection to another node, for a service that has its session keys.

use protocol::stream::Frames;
use protocol::tls::SessionKeys;
use rustix::io::Errno;
use std::io::IoSlice;
use tls_records::{Opened, Opener, Sealer};

/// The state of both directions. After an error the connection must be closed.
pub(crate) struct Records {
    sealer: Sealer,
    opener: Opener,
    /// The beginning of an incomplete record.
    partial: Vec<u8>,
    /// Whether the peer has sent close_notify.
    is_closed: bool,
}

impl Records {
    /// `None` if the keys are invalid.
    pub(crate) fn new(keys: &SessionKeys) -> Option<Self> {
        Some(Self {
            sealer: Sealer::new(&keys.seal)?,
            opener: Opener::new(&keys.open)?,
            partial: Vec::new(),
            is_closed: false,
        })
    }

    /// Encrypts the concatenation of `parts`.
    pub(crate) fn seal(&mut self, parts: &[IoSlice<'_>]) -> Result<Vec<u8>, Errno> {
        let mut records = Vec::new();
        let sealed = self.sealer.seal_all(parts, &mut records);
        sealed.map(|()| records).map_err(|_| Errno::KEYEXPIRED)
    }

    /// The record that ends the outgoing direction; `None` after the first call.
    pub(crate) fn close_notify(&mut self) -> Option<Vec<u8>> {
        let mut record = Vec::new();
        (self.sealer.is_open() && self.sealer.close(&mut record).is_ok()).then_some(record)
    }

    /// Calls `receive` once, and adds the data of all complete records to `frames`. `chunk` is the
    /// read buffer, and must be larger than a record. Returns the number of received bytes, or 0 at
    /// the end of the stream.
    ///
    /// # Errors
    /// Those of `receive`. `EBADMSG` for an invalid record, and `ECONNRESET` if the stream ends
    /// within a record.
    pub(crate) fn read(
        &mut self,
        chunk: &mut [u8],
        frames: &mut Frames,
        receive: impl FnOnce(&mut [u8]) -> Result<usize, Errno>,
    ) -> Result<usize, Errno> {
        if self.is_closed {
            return Ok(0);
        }
        let kept = self.partial.len();
        let (start, room) = chunk.split_at_mut_checked(kept).ok_or(Errno::MSGSIZE)?;
        let count = receive(room)?;
        if count == 0 && kept > 0 {
            return Err(Errno::CONNRESET);
        }
        start.copy_from_slice(&self.partial);
        let received = chunk.get_mut(..kept + count).unwrap_or_default();
        let mut consumed = 0;
        while !self.is_closed
            && let Some(rest) = received.get_mut(consumed..)
            && let Some((opened, length)) = self.opener.open(rest).map_err(|_| Errno::BADMSG)?
        {
            consumed += length;
            match opened {
                Opened::Data(plain) => frames.push(plain),
                Opened::Closed => self.is_closed = true,
            }
        }
        self.partial = received.get(consumed..).unwrap_or_default().to_vec();
        Ok(count)
    }
}
