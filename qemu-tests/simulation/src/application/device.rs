//! The kernel's side of a FUSE connection, on a socket pair.

use super::ledger::PAGES;
use crate::world::fail;
use protocol::Channel;
use protocol::applications::VOLUME_BLOCK_BYTES as PAGE_BYTES;
use runtime::AsyncChannel;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use tokio::sync::oneshot;

/// The size of the largest request, which must fit into one packet.
pub(super) const REQUEST_PAGES_MAX: usize = 16;

const ROW_BYTES: usize = 128;

const READ: u64 = 15;
const WRITE: u64 = 16;
const FSYNC: u64 = 20;
const FALLOCATE: u64 = 43;
const PUNCH_HOLE: u64 = 2;
const FILE_NODE: u64 = 2;
const REQUEST_HEADER_BYTES: usize = 80;
const REPLY_HEADER_BYTES: usize = 16;

/// A volume whose pages contain numbered values. The value 0 is a page of zeros. A request never
/// returns if the volume service has died.
pub(super) struct Device {
    channel: AsyncChannel,
    last_request: Cell<u64>,
    /// The requests in progress, by number.
    waiting: RefCell<BTreeMap<u64, oneshot::Sender<Vec<u8>>>>,
}

impl Device {
    /// Also returns the volume service's end.
    pub(super) fn new() -> (Self, Channel) {
        let (ours, theirs) = Channel::pair().expect("a socket pair");
        rustix::io::ioctl_fionbio(&theirs, true).expect("a non-blocking socket");
        let device = Self {
            channel: AsyncChannel::new(ours).expect("registering a socket"),
            last_request: Cell::new(0),
            waiting: RefCell::default(),
        };
        (device, theirs)
    }

    /// Must run while requests are in progress.
    pub(super) async fn receive_replies(&self) -> ! {
        while let Ok(Some(mut reply)) = self.channel.receive().await {
            let data = reply.bytes.split_off(REPLY_HEADER_BYTES);
            let number = u64::from_le_bytes(*reply.bytes.last_chunk().expect("a header"));
            if reply.bytes[4..8] != [0; 4] {
                fail("the volume is intact", "a request got an I/O error");
            }
            let caller = self.waiting.borrow_mut().remove(&number);
            let _ = caller.expect("one reply for each request").send(data);
        }
        std::future::pending().await
    }

    pub(super) async fn read_all(&self) -> Vec<u64> {
        let mut values = Vec::new();
        for pages in requests(0..PAGES) {
            values.extend(self.read(pages).await);
        }
        values
    }

    /// The value of each page. Compares all bytes.
    pub(super) async fn read(&self, pages: Range<usize>) -> Vec<u64> {
        let bytes = self.call(READ, &pages, &[]).await;
        assert_eq!(bytes.len(), pages.len() * PAGE_BYTES, "the size of a read");
        let decode = |(page, bytes): (usize, &[u8])| {
            let value = u64::from_le_bytes(*bytes.first_chunk().expect("a page"));
            if bytes != contents(page, value) {
                let details = format_args!("page {page} is not value {value}");
                fail("each page is a value that was written", details);
            }
            value
        };
        pages.zip(bytes.chunks(PAGE_BYTES)).map(decode).collect()
    }

    /// Writes a value to each page, or discards the pages if all values are 0.
    pub(super) async fn write(&self, pages: Range<usize>, values: &[u64]) {
        if values.iter().all(|value| *value == 0) {
            self.call(FALLOCATE, &pages, &[]).await;
        } else {
            let bytes = Vec::from_iter(
                pages
                    .clone()
                    .zip(values)
                    .map(|(page, value)| contents(page, *value)),
            );
            self.call(WRITE, &pages, &bytes.concat()).await;
        }
    }

    pub(super) async fn flush(&self) {
        self.call(FSYNC, &(0..0), &[]).await;
    }

    /// The arguments of all four requests have compatible layouts.
    async fn call(&self, opcode: u64, pages: &Range<usize>, data: &[u8]) -> Vec<u8> {
        let length = (REQUEST_HEADER_BYTES + data.len()) as u64;
        let [offset, size] = [pages.start, pages.len()].map(|pages| (pages * PAGE_BYTES) as u64);
        let mode = if opcode == FALLOCATE { PUNCH_HOLE } else { 0 };
        self.last_request.update(|number| number + 1);
        let (number, (caller, reply)) = (self.last_request.get(), oneshot::channel());
        self.waiting.borrow_mut().insert(number, caller);
        let header = [length | opcode << 32, number, FILE_NODE, 0, 0];
        let arguments = [0, offset, size, mode, 0];
        let words = header.into_iter().chain(arguments);
        let mut request = Vec::from_iter(words.flat_map(u64::to_le_bytes));
        request.extend_from_slice(data);
        let _ = self.channel.send(&request, &[]).await;
        reply.await.expect("the device keeps the sender")
    }
}

/// Splits a range of pages into requests.
pub(super) fn requests(pages: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    let end = pages.end;
    let starts = pages.step_by(REQUEST_PAGES_MAX);
    starts.map(move |start| start..end.min(start + REQUEST_PAGES_MAX))
}

fn contents(page: usize, value: u64) -> Vec<u8> {
    let fill = |bytes: &mut [u8], seed: u64| {
        blake3::Hasher::new()
            .update(&seed.to_le_bytes())
            .update(&page.to_le_bytes())
            .finalize_xof()
            .fill(bytes);
    };
    let mut bytes = vec![0; PAGE_BYTES];
    match value as usize % 8 {
        _ if value == 0 => {}
        // Only the start is random, so that compressed objects are inline, packed or files.
        kind @ 0..3 => fill(&mut bytes[..[32, 400, 2_000][kind]], value),
        // The page is incompressible, but its values differ in one row only, which suits deltas.
        _ => {
            fill(&mut bytes, 0);
            fill(
                &mut bytes[value as usize * ROW_BYTES % PAGE_BYTES..][..ROW_BYTES],
                value,
            );
        }
    }
    bytes[..8].copy_from_slice(&value.to_le_bytes());
    bytes
}
