//! The kernel's side of a FUSE connection, on a socket pair. It sends one request at a time.

use crate::world::fail;
use protocol::Channel;
use protocol::applications::VOLUME_BLOCK_BYTES as PAGE_BYTES;
use runtime::AsyncChannel;
use std::ops::Range;

/// The size of the largest request, which must fit into one packet.
pub(super) const REQUEST_PAGES_MAX: usize = 16;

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
pub(super) struct Device(AsyncChannel);

impl Device {
    /// Also returns the volume service's end.
    pub(super) fn new() -> (Self, Channel) {
        let (ours, theirs) = Channel::pair().expect("a socket pair");
        rustix::io::ioctl_fionbio(&theirs, true).expect("a non-blocking socket");
        let ours = AsyncChannel::new(ours).expect("registering a socket");
        (Self(ours), theirs)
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

    /// Writes `value` to each page, or discards the pages if it is 0.
    pub(super) async fn write(&self, pages: Range<usize>, value: u64) {
        if value == 0 {
            self.call(FALLOCATE, &pages, &[]).await;
        } else {
            let bytes = Vec::from_iter(pages.clone().map(|page| contents(page, value)));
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
        let header = [length | opcode << 32, 1, FILE_NODE, 0, 0];
        let arguments = [0, offset, size, mode, 0];
        let words = header.into_iter().chain(arguments);
        let mut request = Vec::from_iter(words.flat_map(u64::to_le_bytes));
        request.extend_from_slice(data);
        if self.0.send(&request, &[]).await.is_ok()
            && let Ok(Some(mut reply)) = self.0.receive().await
        {
            assert_eq!(reply.bytes[4..8], [0; 4], "a volume reports no I/O error");
            return reply.bytes.split_off(REPLY_HEADER_BYTES);
        }
        std::future::pending().await
    }
}

/// Only the start of a page is random, so that compressed objects are inline, packed or files.
fn contents(page: usize, value: u64) -> Vec<u8> {
    let mut bytes = vec![0; PAGE_BYTES];
    if value != 0 {
        let random_bytes = [32, 400, 2_000][(value % 3) as usize];
        blake3::Hasher::new()
            .update(&value.to_le_bytes())
            .update(&page.to_le_bytes())
            .finalize_xof()
            .fill(&mut bytes[..random_bytes]);
        bytes[..8].copy_from_slice(&value.to_le_bytes());
    }
    bytes
}
