//! Iterates over all records of all packs, in order. Slow, and meant for background work.

use super::{Pack, Packs, RecordSearch, WalkStep};
use crate::disk::Disk;
use crate::index::PackPosition;
use crate::pack_format::Header;
use protocol::block::BlockError;
use std::rc::Rc;

/// The state of a walk.
pub(crate) struct RecordWalk<F> {
    /// A lower bound for the number of the next pack.
    next: Option<u32>,
    /// The current pack, and the next page in it.
    current: Option<(Rc<Pack<F>>, u32)>,
    /// The position where the walk begins.
    from: PackPosition,
    /// Whether it has skipped an unreadable page or a damaged pack.
    pub(crate) has_skipped: bool,
}

impl<F> From<PackPosition> for RecordWalk<F> {
    /// A walk from this position on.
    fn from(from: PackPosition) -> Self {
        let (next, current) = (Some(from.0), None);
        Self {
            next,
            current,
            from,
            has_skipped: false,
        }
    }
}

impl<F> Default for RecordWalk<F> {
    fn default() -> Self {
        (0, 0).into()
    }
}

impl<D: Disk> Packs<D> {
    /// The next record of a walk: its pack, its page and its header. Skips packs that were removed,
    /// and damaged ones, which the scrub reports.
    ///
    /// After an error the walk can continue at the same position. [`BlockError::Refused`] means
    /// that descriptors ran out, which may be temporary.
    pub(crate) async fn next_record(
        &self,
        walk: &mut RecordWalk<D::File>,
    ) -> Result<Option<(u32, u32, Header)>, BlockError> {
        loop {
            if let Some((pack, page)) = &mut walk.current {
                let mut search = RecordSearch::unlimited();
                let step = self.find_record(pack, *page, &mut search).await?;
                walk.has_skipped |= search.has_skipped;
                if let WalkStep::Record(found, header) = step {
                    *page = found + header.pages();
                    return Ok(Some((pack.number, found, header)));
                }
                walk.current = None;
            }
            let Some(number) = walk.next.and_then(|next| self.first_number_from(next)) else {
                return Ok(None);
            };
            match self.pack(number).await {
                Ok(pack) => {
                    let (first, page) = walk.from;
                    let page = if number == first { page } else { 0 };
                    walk.current = Some((pack, page));
                }
                Err(BlockError::NoSuchBlock) => {}
                Err(BlockError::Damaged) => walk.has_skipped = true,
                Err(error) => return Err(error),
            }
            walk.next = number.checked_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::testing::TestDisk;
    use crate::tests::{Node, limit_descriptors, put_small, run, take_all_descriptors};

    #[test]
    fn walk_skips_no_pack_when_descriptors_run_out() {
        if !limit_descriptors("walk_skips_no_pack") {
            return;
        }
        run(async {
            let data = tempfile::tempdir().unwrap();
            let node = Node::start(data.path(), TestDisk::default()).await;
            put_small(&node.connect(), b"small").await.unwrap();
            let packs = &node.store.packs;
            packs.cache.borrow_mut().packs.clear();
            let mut walk = RecordWalk::default();
            let all = take_all_descriptors();
            let refused = packs.next_record(&mut walk).await.err();
            assert!(
                matches!(refused, Some(BlockError::Refused(_))),
                "{refused:?}"
            );
            drop(all);
            let found = packs.next_record(&mut walk).await.unwrap();
            let (pack, _, header) = found.unwrap();
            assert_eq!((pack, header.length), (0, 5));
            assert!(packs.next_record(&mut walk).await.unwrap().is_none());
        });
    }
}
