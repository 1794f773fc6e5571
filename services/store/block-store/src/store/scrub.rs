//! The scrub: reads all blocks slowly, from the disk instead of the page cache, to find damaged
//! ones before a client needs them.
//!
//! It runs in sessions, after each start and once a day. A session reads the steps that are due
//! (see [`super::scrub_schedule`]), and at least [`SESSION_BYTES_MIN`].
//!
//! Disk errors tend to be correlated. As soon as any read finds a damaged block, the whole disk is
//! scrubbed at a higher rate, so that the other damage is repaired while other nodes still have the
//! blocks.
//!
//! Extra disks have their own schedule: see [`super::disk_scrub`].

use super::scrub_schedule::Schedule;
use crate::check::{CHUNK_BYTES, Checks, Throttle};
use crate::data_dir::{DATA_DIRECTORY, DiskNumber};
use crate::disk::{Disk, DiskFile};
use crate::packs::{Packs, RecordSearch, WalkStep};
use crate::store::Store;
use futures_util::FutureExt;
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef};
use protocol::text::{count, os_error};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// Delay after startup in seconds, because other tasks are more urgent then.
const START_DELAY_S: u64 = 60;
/// Delay after descriptors, memory or space ran out, in seconds.
const RETRY_DELAY_S: u64 = 10;
/// Interval between session starts, in seconds. A longer session delays the next one.
const SCRUB_INTERVAL_S: u64 = 24 * 3_600;
/// A store up to this size is read completely in each session.
const SESSION_BYTES_MIN: u64 = 256 << 20;
/// The rate in bytes per second, which covers 14 GiB an hour. It takes about 0.3 % of a core for
/// large blocks, and a tenth of a core for the smallest.
const BYTES_PER_SECOND: u64 = 4 * 1024 * 1024;
/// The rate after a block was found damaged, and while the scrub is late.
pub(super) const BYTES_PER_SECOND_AFTER_DAMAGE: u64 = 8 * BYTES_PER_SECOND;
/// Pause between two directories or packs, in milliseconds.
const BATCH_DELAY_MS: u64 = 20;

impl<D: Disk> Store<D> {
    /// Loads the time of the last complete scrub. An incomplete file is ignored, and an unreadable
    /// one is only logged.
    pub(crate) async fn load_scrub_time(&self) {
        let read = match self.shared.data_dir.open_scrub_time() {
            Ok(None) => return,
            Ok(Some(file)) => {
                let file = self.files.disk.adopt(file);
                let (read, bytes) = file.read_at(Vec::new(), 0, size_of::<u64>()).await;
                read.map(|()| bytes)
            }
            Err(errno) => Err(errno),
        };
        match read {
            Ok(bytes) => {
                if let Ok(bytes) = bytes.try_into() {
                    self.shared.scrubbed_ms.set(u64::from_le_bytes(bytes));
                }
            }
            Err(errno) => runtime::warn!(
                "cannot read the time of the last scrub: {}",
                os_error(&errno)
            ),
        }
    }

    /// Saves the time of a complete scrub. A failure is only logged.
    pub(crate) async fn save_scrub_time(&self, now_ms: u64) {
        self.shared.scrubbed_ms.set(now_ms);
        let saved = match self.shared.data_dir.create_scrub_time() {
            Ok(file) => {
                let file = self.files.disk.adopt(file);
                file.write_at(now_ms.to_le_bytes().into(), 0).await.0
            }
            Err(errno) => Err(errno),
        };
        if let Err(errno) = saved {
            runtime::warn!("cannot save the time of the scrub: {}", os_error(&errno));
        }
    }
}

/// Runs until the store exits.
pub(crate) async fn scrub<D: Disk>(store: Rc<Store<D>>) {
    // Counts the blocks first. This is part of startup, but no call waits for it.
    for partition in 0..=u8::MAX {
        while let Err(error) = store.files.count_partition(partition) {
            if matches!(error, BlockError::Disk(_)) {
                return;
            }
            tokio::time::sleep(Duration::from_secs(RETRY_DELAY_S)).await;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let damage_signal = store.shared.damage.borrow().damage_signal();
    let mut schedule = store.load_scrub_schedule(runtime::unix_ms()).await;
    let mut next = Instant::now() + Duration::from_secs(START_DELAY_S);
    loop {
        let is_due = tokio::time::sleep_until(next);
        let after_damage = tokio::select! {
            () = is_due => false,
            () = damage_signal.notified() => true,
        };
        next = Instant::now() + Duration::from_secs(SCRUB_INTERVAL_S);
        let before = store.shared.damage.borrow().total_found();
        let session = Session::new(&store, if after_damage { 0 } else { before });
        match session
            .run(&mut schedule, SESSION_BYTES_MIN, runtime::unix_ms)
            .await
        {
            Ok(blocks) => {
                let damaged = store.shared.damage.borrow().total_found() - before;
                if damaged > 0 {
                    runtime::error!(
                        "scrub: checked {}, found {damaged} newly damaged",
                        count(blocks, "block")
                    );
                }
            }
            // The disk has failed, and the store is about to exit.
            Err(BlockError::Disk(_)) => return,
            Err(error) => {
                runtime::warn!("scrub interrupted, will retry: {error}");
                next = Instant::now() + Duration::from_secs(RETRY_DELAY_S);
            }
        }
        // Damage that was found during this round does not trigger another round.
        let _ = damage_signal.notified().now_or_never();
    }
}

/// One session of the scrub.
pub(crate) struct Session<'a, D: Disk> {
    store: &'a Store<D>,
    /// As soon as the count of damaged blocks exceeds this, the session reads the whole disk.
    damaged_before: u64,
    is_late: Cell<bool>,
    bytes: Cell<u64>,
    unthrottled_bytes: Cell<u64>,
}

impl<'a, D: Disk> Session<'a, D> {
    pub(crate) fn new(store: &'a Store<D>, damaged_before: u64) -> Self {
        Self {
            store,
            damaged_before,
            is_late: Cell::new(false),
            bytes: Cell::new(0),
            unthrottled_bytes: Cell::new(0),
        }
    }

    /// Scrubs the due steps and at least `bytes_min`, but no step twice. Returns the number of
    /// blocks.
    pub(crate) async fn run(
        &self,
        schedule: &mut Schedule,
        bytes_min: u64,
        now_ms: impl Fn() -> u64,
    ) -> Result<u64, BlockError> {
        let checks = Checks::new(1); // its buffer is freed after this session
        let mut blocks = 0;
        for _ in 0..=u8::MAX {
            if self.bytes.get() >= bytes_min && !schedule.is_due(now_ms()) && !self.has_damage() {
                break;
            }
            self.is_late.set(schedule.is_late(now_ms()));
            let in_step = scrub_step(self.store, schedule.step, &checks, self).await?;
            blocks += in_step;
            schedule.advance(now_ms());
            if schedule.step == 0 {
                self.store.save_scrub_time(now_ms()).await;
            }
            if in_step > 0 {
                self.store.save_scrub_schedule(*schedule).await;
            }
        }
        self.store.save_scrub_schedule(*schedule).await;
        Ok(blocks)
    }

    fn has_damage(&self) -> bool {
        self.store.shared.damage.borrow().total_found() > self.damaged_before
    }

    fn bytes_per_second(&self) -> u64 {
        match self.has_damage() || self.is_late.get() {
            true => BYTES_PER_SECOND_AFTER_DAMAGE,
            false => BYTES_PER_SECOND,
        }
    }
}

impl<D: Disk> Throttle for Session<'_, D> {
    async fn after_read(&self, bytes: usize) {
        self.bytes.update(|all| all + bytes as u64);
        let total = self.unthrottled_bytes.get() + bytes as u64;
        if total < CHUNK_BYTES as u64 {
            self.unthrottled_bytes.set(total);
            return;
        }
        self.unthrottled_bytes.set(0);
        tokio::time::sleep(Duration::from_millis(
            total * 1_000 / self.bytes_per_second(),
        ))
        .await;
    }

    async fn between_batches(&self) {
        tokio::time::sleep(Duration::from_millis(BATCH_DELAY_MS)).await;
    }
}

/// Scrubs all steps, beginning with `start`. Returns the number of blocks.
#[cfg(test)]
pub(crate) async fn scrub_all<D: Disk>(
    store: &Store<D>,
    start: u8,
    throttle: &impl Throttle,
) -> Result<u64, BlockError> {
    let (checks, mut blocks) = (Checks::new(1), 0);
    for step in 0..=u8::MAX {
        blocks += scrub_step(store, start.wrapping_add(step), &checks, throttle).await?;
    }
    Ok(blocks)
}

/// Scrubs the partition `step`, and the packs whose numbers end with that byte. Returns the number
/// of blocks.
async fn scrub_step<D: Disk>(
    store: &Store<D>,
    step: u8,
    checks: &Checks,
    throttle: &impl Throttle,
) -> Result<u64, BlockError> {
    // A record with a damaged header is removed with its pack. The audit relies on this count.
    let mut ids = store.files.count_partition(step)?;
    let data_dir = &store.shared.data_dir;
    ids.retain(|id| !matches!(data_dir.find_extra(id), Ok(Some(_))));
    let mut blocks = scrub_blocks(store, DATA_DIRECTORY, ids, checks, throttle).await?;
    throttle.between_batches().await;
    for number in packs_of_step(&store.files.packs, step) {
        store.files.packs.check_unindexed(number).await?;
        throttle.between_batches().await;
    }
    for number in packs_of_step(&store.packs, step) {
        blocks += scrub_pack(store, number, throttle).await?;
        throttle.between_batches().await;
    }
    Ok(blocks)
}

fn packs_of_step<D: Disk>(packs: &Packs<D>, step: u8) -> impl Iterator<Item = u32> {
    let next = |number: &u32| packs.first_number_from(number.checked_add(1)?);
    std::iter::successors(packs.first_number_from(0), next)
        .filter(move |number| *number as u8 == step)
}

/// Scrubs those of `ids` that are on `disk`, and repairs damaged ones. Returns their number.
pub(super) async fn scrub_blocks<D: Disk>(
    store: &Store<D>,
    disk: DiskNumber,
    ids: Vec<BlockId>,
    checks: &Checks,
    throttle: &impl Throttle,
) -> Result<u64, BlockError> {
    let mut blocks = 0;
    for id in ids {
        match store.files.scrub_block(disk, &id, checks, throttle).await {
            Ok(_) => blocks += 1,
            Err(BlockError::Damaged) => {
                blocks += 1;
                store.replication.repair(&id).await;
            }
            // Moved or removed meanwhile, or descriptors ran out.
            Err(BlockError::NoSuchBlock | BlockError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(blocks)
}

/// Scrubs the records of a pack.
async fn scrub_pack<D: Disk>(
    store: &Store<D>,
    number: u32,
    throttle: &impl Throttle,
) -> Result<u64, BlockError> {
    let pack = match store.packs.pack(number).await {
        Ok(pack) => pack,
        Err(BlockError::NoSuchBlock | BlockError::Damaged | BlockError::Refused(_)) => {
            return Ok(0);
        }
        Err(error) => return Err(error),
    };
    pack.drop_page_cache();
    let mut records = 0;
    let mut page = 0;
    loop {
        let mut search = RecordSearch::unlimited();
        let WalkStep::Record(found, header) =
            store.packs.find_record(&pack, page, &mut search).await?
        else {
            return Ok(records);
        };
        page = found + header.pages();
        records += 1;
        match store
            .packs
            .read(&header.id, header.length, number, found)
            .await
        {
            Ok(_) | Err(BlockError::NoSuchBlock | BlockError::Refused(_)) => {}
            Err(BlockError::Damaged) => {
                let (id, length, pack, page) = (header.id, header.length, number, found);
                let place = BlockLocation::Packed { pack, page };
                let block = BlockRef { id, length, place };
                store.replication.record_unreadable(&block);
            }
            Err(error) => return Err(error),
        }
        throttle.after_read(header.length as usize).await;
    }
}
