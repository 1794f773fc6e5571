//! Lets the uploads of one thread compute their MD5 together ([`md5_lanes`]).
//!
//! An upload queues its piece, and lets every other task that is ready have one turn. The first to
//! continue hashes the whole queue. So no upload ever waits for the client of another one.

use bytes::Bytes;
use md5_lanes::Md5;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// A shorter piece costs less than the turn.
const PIECE_BYTES_MIN: usize = 2 * 1024;

/// A digest, its next piece, and the place for the result.
type Job = (Md5, Bytes, Rc<Cell<Option<Md5>>>);

thread_local! {
    static QUEUE: Rc<RefCell<Vec<Job>>> = Rc::default();
}

/// One upload's access to the queue of its thread.
pub(super) struct Lane(Rc<RefCell<Vec<Job>>>);

impl Lane {
    pub(super) fn new() -> Self {
        Self(QUEUE.with(Rc::clone))
    }

    /// Adds a piece to a digest.
    pub(super) async fn update(&self, md5: &mut Md5, piece: &Bytes) {
        if piece.len() < PIECE_BYTES_MIN {
            return md5.update(piece);
        }
        let result = Rc::default();
        self.0
            .borrow_mut()
            .push((*md5, piece.clone(), Rc::clone(&result)));
        // The thread has one reference, and each upload another.
        if Rc::strong_count(&self.0) > 2 {
            tokio::task::yield_now().await;
        } else {
            // Small uploads never meet otherwise: each is received in one turn.
            runtime::let_others_run().await;
        }
        *md5 = loop {
            match result.get() {
                Some(done) => break done,
                None => self.hash_queue(),
            }
        };
    }

    fn hash_queue(&self) {
        let mut jobs = self.0.borrow_mut();
        Md5::update_all(jobs.iter_mut().map(|(md5, piece, _)| (md5, &**piece)));
        for (md5, _, result) in jobs.drain(..) {
            result.set(Some(md5));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn upload(byte: u8, pieces: usize) {
        let (lane, mut together, mut alone) = (Lane::new(), Md5::default(), Md5::default());
        for number in 0..pieces {
            let piece = Bytes::from(vec![byte; 5_001 >> (number % 3)]);
            lane.update(&mut together, &piece).await;
            alone.update(&piece);
        }
        assert_eq!(together.finish(), alone.finish());
    }

    #[tokio::test]
    async fn each_upload_gets_its_digest_beside_silent_and_ended_ones() {
        let _silent = Lane::new();
        tokio::select! {
            biased;
            () = upload(9, 1) => panic!("it has not waited for its turn"),
            () = async {} => {}
        }
        tokio::join!(upload(1, 9), upload(2, 3), upload(3, 20));
    }
}
