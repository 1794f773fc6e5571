//! Batches several messages into one packet. A packet costs two system calls and often wakes the
//! receiver, whatever its length. Between nodes, each message has its own frame, and a batch of
//! frames is one write.
//!
//! A sender queues its message. That wakes the connection task, which runs after all other ready
//! tasks and flushes the queue. No message waits for a timer or for the network.

use crate::channel::retry_while_full;
use crate::{AsyncChannel, Stream};
use protocol::channel::MessageError;
use protocol::wire::DecodeError;
use rustix::io::Errno;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::IoSlice;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The size limit of a batch. A single larger message is sent on its own.
const BATCH_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of messages in a batch. sendmsg(2) takes up to 1,024 slices.
pub(crate) const BATCH_MESSAGES_MAX: usize = 256;
/// Gathering ends after this many consecutive event loop iterations without a new message.
const GATHER_IDLE_ITERATIONS: u32 = 2;
/// Gathering also ends with the first iteration that finishes after this much time.
const GATHER_MAX: Duration = Duration::from_micros(500);

/// The send queue. Each message carries a `T` that is dropped once the message is sent.
pub(crate) struct Outgoing<T> {
    messages: RefCell<VecDeque<(Vec<u8>, T)>>,
    added: Notify,
}

impl<T> Default for Outgoing<T> {
    fn default() -> Self {
        Self {
            messages: RefCell::default(),
            added: Notify::new(),
        }
    }
}

impl<T> Outgoing<T> {
    pub(crate) fn add(&self, message: Vec<u8>, attached: T) {
        self.messages.borrow_mut().push_back((message, attached));
        self.added.notify_one();
    }

    /// Removes the messages for which `is_withdrawn` is true. They are never sent.
    pub(crate) fn withdraw(&self, mut is_withdrawn: impl FnMut(&T) -> bool) {
        let mut messages = self.messages.borrow_mut();
        messages.retain(|(_, attached)| !is_withdrawn(attached));
    }

    /// Waits until a message is queued.
    pub(crate) async fn queued(&self) {
        while self.messages.borrow().is_empty() {
            self.added.notified().await;
        }
    }

    /// Yields to the event loop while new messages keep arriving. Never sleeps. An iteration costs
    /// one system call, whereas an extra packet costs a wake-up on each side and cold caches.
    pub(crate) async fn gather(&self) {
        let (start, mut idle_iterations) = (Instant::now(), 0);
        loop {
            let before = self.messages.borrow().len();
            tokio::task::yield_now().await;
            let has_grown = self.messages.borrow().len() > before;
            idle_iterations = if has_grown { 0 } else { idle_iterations + 1 };
            if idle_iterations == GATHER_IDLE_ITERATIONS || start.elapsed() > GATHER_MAX {
                return;
            }
        }
    }

    /// Sends all messages. After an error, the failed batch stays queued.
    pub(crate) async fn send(&self, channel: &AsyncChannel) -> Result<(), MessageError> {
        match channel.is_remote() {
            true => self.send_frames(channel).await.map_err(MessageError::Send),
            false => retry_while_full(|| self.send_queued(channel)).await,
        }
    }

    async fn send_frames(&self, channel: &AsyncChannel) -> Result<(), Errno> {
        while !self.messages.borrow().is_empty() {
            // The batch leaves the queue with its first byte, because from then on the peer may
            // receive its messages.
            let begin = |stream: &Stream| {
                let mut messages = self.messages.borrow_mut();
                let batch: Vec<&[u8]> = next_batch(&messages).collect();
                stream.begin_all(&batch)?;
                let count = batch.len();
                let attached = messages.drain(..count).map(|(_, attached)| attached);
                Ok(attached.collect::<Vec<T>>())
            };
            channel.send_frames(begin).await?;
        }
        Ok(())
    }

    fn send_queued(&self, channel: &AsyncChannel) -> Result<(), Errno> {
        let mut messages = self.messages.borrow_mut();
        while !messages.is_empty() {
            let mut batch = Vec::with_capacity(messages.len().min(BATCH_MESSAGES_MAX));
            batch.extend(next_batch(&messages).map(IoSlice::new));
            channel.try_send(&batch, &[])?;
            let sent = batch.len();
            messages.drain(..sent);
        }
        Ok(())
    }
}

/// The messages at the front of the queue that fit into one batch, and at least the first one.
fn next_batch<T>(messages: &VecDeque<(Vec<u8>, T)>) -> impl Iterator<Item = &[u8]> {
    let mut bytes = 0;
    let messages = messages.iter().take(BATCH_MESSAGES_MAX).enumerate();
    messages.map_while(move |(number, (message, _))| {
        bytes += message.len();
        (number == 0 || bytes <= BATCH_BYTES_MAX).then_some(message.as_slice())
    })
}

/// Decodes the first message in a buffer, and returns it with the remaining bytes.
pub(crate) type Take<T> = fn(&[u8]) -> Result<(T, &[u8]), DecodeError>;

/// Decodes all messages of a packet. There is at least one.
pub(crate) fn messages<T>(mut packet: &[u8], take: Take<T>) -> Result<Vec<T>, DecodeError> {
    let mut messages = Vec::with_capacity(1);
    // A short message can decode to hundreds of bytes, so their number is limited.
    while messages.len() < BATCH_MESSAGES_MAX {
        let (message, rest) = take(packet)?;
        messages.push(message);
        if rest.is_empty() {
            return Ok(messages);
        }
        packet = rest;
    }
    Err(DecodeError::Long)
}
