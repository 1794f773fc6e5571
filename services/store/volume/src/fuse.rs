//! A FUSE file system with one file: the device. It uses no FUSE library, because they all spawn
//! threads, and only ten request types are needed.
//!
//! Source: fuse(4), and `include/uapi/linux/fuse.h` of the kernel, protocol version 7.31.

use crate::Error;
use crate::disk::Disk;
use crate::objects::Objects;
use crate::report::Reporter;
use futures_util::stream::{FuturesUnordered, StreamExt};
use protocol::applications::{VOLUME_BLOCK_BYTES, VOLUME_FILE, VOLUME_MB_MAX};
use runtime::AsyncChannel;
use rustix::io::Errno;
use std::io::IoSlice;
use std::rc::Rc;

const LOOKUP: u32 = 1;
const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const STATFS: u32 = 17;
const FSYNC: u32 = 20;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;
const FALLOCATE: u32 = 43;

/// `ASYNC_READ`, `BIG_WRITES`, `ASYNC_DIO` and `MAX_PAGES`.
const INIT_FLAGS: u32 = 1 | 1 << 5 | 1 << 15 | 1 << 22;

/// `FOPEN_DIRECT_IO`: the file system above caches the data already.
const OPEN_FLAGS: u64 = 1;

/// `FALLOC_FL_PUNCH_HOLE` and `FALLOC_FL_ZERO_RANGE`.
const ZEROING_MODES: u32 = 0x02 | 0x10;

/// The size of `fuse_in_header`, and also of `fuse_write_in`.
const HEADER_BYTES: usize = 40;

const TRANSFER_BYTES_MAX: u32 = 256 << 10;

/// The number of requests that the kernel sends without waiting.
const BACKGROUND_MAX: u32 = 32;

const ROOT_NODE: u64 = 1;
const FILE_NODE: u64 = 2;

/// How long the kernel may cache names and attributes, in seconds. They never change.
const VALID_S: u64 = 1 << 30;

const BLOCK_BYTES: u64 = VOLUME_BLOCK_BYTES as u64;
const DEVICE_BYTES: u64 = (VOLUME_MB_MAX as u64) << 20;

/// Answers requests until the store fails. After the unmount, it waits forever.
pub(crate) async fn serve<O: Objects>(
    device: AsyncChannel,
    disk: Rc<Disk<O>>,
    reporter: &Reporter,
) -> Result<!, Error> {
    let mut buffer = vec![0; TRANSFER_BYTES_MAX as usize + VOLUME_BLOCK_BYTES];
    // The requests in progress. The kernel limits their number.
    let mut running = FuturesUnordered::new();
    loop {
        let received = tokio::select! {
            received = device.readable(|device| rustix::io::read(device, buffer.as_mut_slice())) => received,
            Some(result) = running.next() => {
                result?;
                continue;
            }
        };
        match received {
            Ok(count) => running.push(answer(
                &device,
                &disk,
                reporter,
                buffer.split_at(count).0.to_vec(),
            )),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NODEV) => {
                return std::future::pending().await;
            }
            Err(error) => return Err(Error::Fuse(error)),
        }
        tokio::task::consume_budget().await;
    }
}

async fn answer<O: Objects>(
    device: &AsyncChannel,
    disk: &Disk<O>,
    reporter: &Reporter,
    request: Vec<u8>,
) -> Result<(), Error> {
    let (header, body) = request.split_at(HEADER_BYTES.min(request.len()));
    let (opcode, unique, node) = (u32_at(header, 4), u64_at(header, 8), u64_at(header, 16));
    let blocks = |length: u64| {
        let offset = u64_at(body, 8);
        let is_valid = (offset | length).is_multiple_of(BLOCK_BYTES)
            && offset.saturating_add(length) <= DEVICE_BYTES;
        is_valid
            .then_some((offset / BLOCK_BYTES, length / BLOCK_BYTES))
            .ok_or(Errno::INVAL)
    };
    let size = u32_at(body, 16);
    let reply = match opcode {
        FORGET | BATCH_FORGET | INTERRUPT => return Ok(()),
        READ => match blocks(size.into()) {
            Ok((start, count)) => match disk.read(start, count).await {
                Err(Error::Damaged(key)) => {
                    runtime::error!("{}", Error::Damaged(key.clone()));
                    reporter.record_failed_read(start, count, key);
                    Err(Errno::IO)
                }
                read => Ok(read?),
            },
            Err(errno) => Err(errno),
        },
        WRITE => match (blocks(size.into()), body.get(HEADER_BYTES..)) {
            (Ok((start, count)), Some(data)) if data.len() == size as usize => {
                reporter
                    .measure_write(size, disk.write(start, count, data))
                    .await;
                Ok(words(&[size.into()]))
            }
            _ => Err(Errno::INVAL),
        },
        FALLOCATE => match blocks(u64_at(body, 16)) {
            Ok((start, count)) if u32_at(body, 24) & ZEROING_MODES != 0 => {
                disk.write(start, count, &[]).await;
                Ok(Vec::new())
            }
            _ => Err(Errno::OPNOTSUPP),
        },
        FSYNC => {
            reporter.measure_flush(disk.flush()).await;
            Ok(Vec::new())
        }
        _ => describe(opcode, node, body),
    };
    let (error, payload) = reply.map_or_else(
        |errno| (-errno.raw_os_error(), Vec::new()),
        |payload| (0, payload),
    );
    let header = words(&[
        pair(16 + payload.len() as u32, error.cast_unsigned()),
        unique,
    ]);
    // This fails only if the kernel no longer waits for the reply.
    let _ = rustix::io::writev(device, &[IoSlice::new(&header), IoSlice::new(&payload)]);
    Ok(())
}

/// Answers the requests that need no data. The kernel treats `ENOSYS` as success for the others.
fn describe(opcode: u32, node: u64, body: &[u8]) -> Result<Vec<u8>, Errno> {
    let (block, pages) = (
        VOLUME_BLOCK_BYTES as u32,
        TRANSFER_BYTES_MAX / VOLUME_BLOCK_BYTES as u32,
    );
    // `fuse_attr`: inode, size, blocks, three times, their nanoseconds, mode, links, owner, block size.
    let attributes = |node| {
        let (size, mode) = if node == ROOT_NODE {
            (0, 0o40_700)
        } else {
            (DEVICE_BYTES, 0o100_600)
        };
        [node, size, 0, 0, 0, 0, 0, pair(0, mode), 1, 0, block.into()]
    };
    Ok(words(&match opcode {
        INIT => vec![
            pair(7, 31),
            pair(0, u32_at(body, 12) & INIT_FLAGS),
            pair(BACKGROUND_MAX | BACKGROUND_MAX << 16, TRANSFER_BYTES_MAX),
            pair(1, pages),
            0,
            0,
            0,
            0,
        ],
        LOOKUP if body.strip_suffix(b"\0") == Some(VOLUME_FILE.as_bytes()) => [
            &[FILE_NODE, 0, VALID_S, VALID_S, 0],
            &attributes(FILE_NODE)[..],
        ]
        .concat(),
        LOOKUP => return Err(Errno::NOENT),
        GETATTR => [&[VALID_S, 0], &attributes(node)[..]].concat(),
        OPEN => vec![0, OPEN_FLAGS],
        // The loop device takes its discard granularity from the block size.
        STATFS => vec![
            DEVICE_BYTES / BLOCK_BYTES,
            0,
            0,
            1,
            0,
            pair(block, 255),
            block.into(),
            0,
            0,
            0,
        ],
        _ => return Err(Errno::NOSYS),
    }))
}

/// Two consecutive 32-bit fields, on a little-endian machine.
fn pair(first: u32, second: u32) -> u64 {
    u64::from(first) | u64::from(second) << 32
}

fn words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

/// A field of a request; 0 if the request is shorter.
fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    pair(u32_at(bytes, offset), u32_at(bytes, offset + 4))
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    let field = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    field.map_or(0, |field| u32::from_le_bytes(*field))
}
