//! Several messages in one packet. A packet costs two system calls and often wakes the receiver,
//! whatever its length.
//!
//! A sender adds its message to the open batch, and lets every other task that is ready have one
//! turn. The first to continue sends the batch. So no message waits for a timer or for the network.

use protocol::wire::DecodeError;
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::Poll;

/// A batch takes no message that would make it longer.
const BATCH_BYTES_MAX: usize = 32 * 1024;

/// The batch that takes further messages. It belongs to its senders, and ends with the last one.
#[derive(Default)]
pub(crate) struct Outgoing(RefCell<Weak<Batch>>);

/// Messages that are sent together or not at all.
pub(crate) struct Batch {
    bytes: RefCell<Vec<u8>>,
    result: Cell<Option<Result<(), Errno>>>,
}

impl Outgoing {
    /// Adds a message, and returns its batch after the turn of the other tasks.
    pub(crate) async fn add(&self, message: Vec<u8>) -> Rc<Batch> {
        let open = self.0.borrow().upgrade().filter(|batch| {
            let bytes = batch.bytes.borrow().len() + message.len();
            batch.result.get().is_none() && bytes <= BATCH_BYTES_MAX
        });
        let batch = match open {
            Some(batch) => {
                batch.bytes.borrow_mut().extend_from_slice(&message);
                batch
            }
            None => {
                let batch = Rc::new(Batch {
                    bytes: message.into(),
                    result: Cell::new(None),
                });
                self.0.replace(Rc::downgrade(&batch));
                batch
            }
        };
        let_others_run().await;
        batch
    }
}

impl Batch {
    /// Calls `send`, unless another sender has done so with a result other than `EAGAIN`.
    pub(crate) fn send_once(
        &self,
        send: impl FnOnce(&[u8]) -> Result<(), Errno>,
    ) -> Result<(), Errno> {
        let result = self.result.get();
        let result = result.unwrap_or_else(|| send(&self.bytes.borrow()));
        if result != Err(Errno::AGAIN) {
            self.result.set(Some(result));
        }
        result
    }
}

/// Lets every other task that is ready have one turn. Unlike tokio's `yield_now`, this makes no
/// system call to look for events.
pub async fn let_others_run() {
    let mut has_waited = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Decodes the first message of some bytes, and returns the rest.
pub(crate) type Take<T> = fn(&[u8]) -> Result<(T, &[u8]), DecodeError>;

/// The messages of the last packet that nobody has asked for yet.
#[derive(Default)]
pub(crate) struct Incoming {
    bytes: Vec<u8>,
    taken: usize,
    /// The peer has sent a batch, so it can read one.
    pub(crate) has_seen_batch: bool,
}

impl Incoming {
    /// Returns the first message of a packet, and keeps the others.
    pub(crate) fn first<T>(&mut self, packet: &[u8], take: Take<T>) -> Result<T, DecodeError> {
        let (message, rest) = take(packet)?;
        (self.bytes, self.taken) = (rest.to_vec(), 0);
        self.has_seen_batch |= !rest.is_empty();
        Ok(message)
    }

    /// Returns a further message of the last packet.
    pub(crate) fn next<T>(&mut self, take: Take<T>) -> Result<Option<T>, DecodeError> {
        let bytes = self.bytes.get(self.taken..).unwrap_or_default();
        if bytes.is_empty() {
            (self.bytes, self.taken) = (Vec::new(), 0); // frees the memory of idle connections
            return Ok(None);
        }
        let (message, rest) = take(bytes)?;
        self.taken += bytes.len() - rest.len();
        Ok(Some(message))
    }
}
