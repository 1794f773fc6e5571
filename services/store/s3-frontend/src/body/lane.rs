//! Computes the MD5 digests of one thread's uploads in parallel ([`md5_lanes`]).
//!
//! Most uploads wait for the disk most of the time, so few have a new chunk at the same moment.
//! Therefore an upload keeps its chunks as a *backlog*, and continues. The chunks are hashed when
//! all lanes have work, when the backlog is full, or when an upload needs its digest. So an upload
//! never waits for another upload's client.

use bytes::{Buf, Bytes};
use md5_lanes::{LANES, Md5};
use object_http::budget::{Budget, Share};
use object_http::limits::{BACKLOG_CHUNK_KIB, BACKLOG_CHUNKS_MAX};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

/// Shorter chunks are hashed at once, which is cheaper than queueing them.
const CHUNK_BYTES_MIN: usize = 2 * 1024;

#[derive(Default)]
struct Stream {
    md5: Md5,
    /// The chunks not yet hashed. A chunk without a budget share is hashed before its upload
    /// continues.
    backlog: VecDeque<(Bytes, Option<Share>)>,
}

thread_local! {
    /// The streams with a backlog.
    static BACKLOGGED: RefCell<Vec<Weak<RefCell<Stream>>>> = RefCell::default();
}

/// The MD5 of one upload.
pub(super) struct Lane<'a> {
    stream: Rc<RefCell<Stream>>,
    budget: &'a Budget,
}

impl<'a> Lane<'a> {
    pub(super) fn new(budget: &'a Budget) -> Self {
        let stream = Rc::default();
        Self { stream, budget }
    }

    /// Adds a chunk.
    pub(super) async fn update(&self, chunk: &Bytes) {
        let before = self.chunks();
        if before == 0 {
            if chunk.len() < CHUNK_BYTES_MIN {
                return self.stream.borrow_mut().md5.update(chunk);
            }
            BACKLOGGED.with_borrow_mut(|backlogged| backlogged.push(Rc::downgrade(&self.stream)));
        }
        let share = self.budget.take_spare(BACKLOG_CHUNK_KIB);
        let chunks_max = match share {
            None => 0,
            Some(_) if BACKLOGGED.with_borrow(Vec::len) >= LANES => before,
            Some(_) => BACKLOG_CHUNKS_MAX,
        };
        let chunk = (chunk.clone(), share);
        self.stream.borrow_mut().backlog.push_back(chunk);
        self.catch_up(chunks_max).await;
    }

    /// The digest of all chunks.
    pub(super) async fn finish(&self) -> Md5 {
        self.catch_up(0).await;
        self.stream.borrow().md5
    }

    fn chunks(&self) -> usize {
        self.stream.borrow().backlog.len()
    }

    /// Hashes until the backlog has at most `chunks_max` chunks. Other tasks run before each chunk.
    async fn catch_up(&self, chunks_max: usize) {
        while self.chunks() > chunks_max {
            tokio::task::yield_now().await;
            let chunks = self.chunks();
            while chunks > chunks_max && self.chunks() == chunks {
                BACKLOGGED.with_borrow_mut(|backlogged| self.hash_with(backlogged));
            }
        }
    }

    /// Hashes the first chunk of this stream and of other streams, up to the length of the
    /// shortest.
    fn hash_with(&self, backlogged: &mut Vec<Weak<RefCell<Stream>>>) {
        let others = backlogged.iter().filter_map(Weak::upgrade);
        let others = others.filter(|other| !Rc::ptr_eq(other, &self.stream));
        let chosen: Vec<_> = others.take(LANES - 1).collect();
        let chosen = chosen.iter().chain([&self.stream]);
        let mut streams: Vec<_> = chosen.map(|stream| stream.borrow_mut()).collect();
        let first_chunks = streams.iter().filter_map(|stream| stream.backlog.front());
        let bytes = first_chunks
            .map(|(chunk, _)| chunk.len())
            .min()
            .unwrap_or(0);
        Md5::update_all(streams.iter_mut().filter_map(|stream| {
            let Stream { md5, backlog } = &mut **stream;
            Some((md5, backlog.front()?.0.get(..bytes)?))
        }));
        for mut stream in streams {
            match stream.backlog.front_mut() {
                Some((chunk, _)) if chunk.len() > bytes => chunk.advance(bytes),
                _ => drop(stream.backlog.pop_front()),
            }
        }
        backlogged.retain(|one| {
            one.upgrade()
                .is_some_and(|one| !one.borrow().backlog.is_empty())
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;

    /// Returns the peak backlog length.
    async fn upload(budget: &Budget, byte: u8) -> usize {
        let (lane, mut expected, mut chunks_max) = (Lane::new(budget), Md5::default(), 0);
        for number in 0..usize::from(byte) * 3 {
            let length = (5_001 + usize::from(byte)) >> (number % 3);
            let chunk: Bytes = (0..length).map(|at| (at + number) as u8 ^ byte).collect();
            lane.update(&chunk).await;
            expected.update(&chunk);
            chunks_max = chunks_max.max(lane.chunks());
        }
        assert_eq!(lane.finish().await.finish(), expected.finish());
        chunks_max
    }

    #[tokio::test]
    async fn each_upload_gets_its_digest_with_any_spare_memory() {
        for chunks in [0, 1, 5, 1_000] {
            let budget = Budget::new(3 * chunks * BACKLOG_CHUNK_KIB);
            let longest = join_all((0..20).map(|byte| upload(&budget, byte))).await;
            let limit = BACKLOG_CHUNKS_MAX.min(chunks as usize);
            assert!(longest.iter().all(|longest| *longest <= limit));
            assert_eq!(upload(&budget, 20).await, limit);
        }
    }

    #[tokio::test]
    async fn upload_hashes_idle_streams_but_not_dropped_ones() {
        let budget = Budget::new(1 << 20);
        let (idle, dropped) = (Lane::new(&budget), Lane::new(&budget));
        let chunk = Bytes::from(vec![7; 4_000]);
        idle.update(&chunk).await;
        dropped.update(&chunk).await;
        assert_eq!((idle.chunks(), dropped.chunks()), (1, 1));
        drop(dropped);
        assert!(!chunk.is_unique());
        upload(&budget, 1).await;
        assert!(chunk.is_unique(), "no backlog still holds the chunk");
        let mut expected = Md5::default();
        expected.update(&chunk);
        assert_eq!(idle.finish().await.finish(), expected.finish());
    }
}
