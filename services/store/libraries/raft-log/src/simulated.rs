//! A simulated disk that fails as real disks do: it loses unsynced data page by page, and drops
//! writes whose sync failed.

use crate::files::{Directory, File};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The unit of an atomic write, in bytes.
pub const PAGE_BYTES: usize = 4096;

/// The disk. Clones share their content.
#[derive(Clone, Default)]
pub struct Disk {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    files: BTreeMap<String, Arc<Mutex<Content>>>,
    syncs_until_failure: Option<u32>,
}

#[derive(Default, Clone)]
struct Content {
    /// The content as reads see it.
    cache: Vec<u8>,
    disk: Vec<u8>,
    /// Pages of the cache that are not on the disk yet.
    dirty: BTreeSet<usize>,
    is_unreadable: bool,
}

/// An open file.
pub struct OpenFile {
    disk: Disk,
    content: Arc<Mutex<Content>>,
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Content {
    fn write_page(&mut self, page: usize) {
        let from = page * PAGE_BYTES;
        let to = (from + PAGE_BYTES).min(self.cache.len());
        if self.disk.len() < to {
            self.disk.resize(to, 0);
        }
        if let (Some(disk), Some(cache)) = (self.disk.get_mut(from..to), self.cache.get(from..to)) {
            disk.copy_from_slice(cache);
        }
    }
}

impl Disk {
    /// Simulates a power failure: an unsynced page survives only if `survives` returns true.
    pub fn cut_power(&self, mut survives: impl FnMut() -> bool) {
        for content in lock(&self.state).files.values() {
            let mut content = lock(content);
            for page in std::mem::take(&mut content.dirty) {
                if survives() {
                    content.write_page(page);
                }
            }
            content.cache = content.disk.clone();
        }
    }

    /// Makes one sync fail after this many successful ones: its pages then count as clean, but
    /// never reach the disk.
    pub fn fail_sync_after(&self, syncs: u32) {
        lock(&self.state).syncs_until_failure = Some(syncs);
    }

    /// Sets whether [`File::read_disk`] fails with `EIO` for this file.
    pub fn set_unreadable(&self, name: &str, is_unreadable: bool) {
        if let Some(content) = lock(&self.state).files.get(name) {
            lock(content).is_unreadable = is_unreadable;
        }
    }

    /// The names and contents of all files.
    pub fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let state = lock(&self.state);
        let files = state.files.iter();
        let files = files.map(|(name, content)| (name.clone(), lock(content).cache.clone()));
        files.collect()
    }

    /// Sets the content of a file; `None` removes the file.
    pub fn put(&self, name: &str, bytes: Option<Vec<u8>>) {
        let mut state = lock(&self.state);
        match bytes {
            None => drop(state.files.remove(name)),
            Some(bytes) => {
                let content = Content {
                    cache: bytes.clone(),
                    disk: bytes,
                    ..Content::default()
                };
                state
                    .files
                    .insert(name.into(), Arc::new(Mutex::new(content)));
            }
        }
    }
}

impl Directory for Disk {
    type File = OpenFile;

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(lock(&self.state).files.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<OpenFile> {
        let content = lock(&self.state).files.get(name).cloned();
        Ok(OpenFile {
            disk: self.clone(),
            content: content.ok_or(io::ErrorKind::NotFound)?,
        })
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<OpenFile> {
        let bytes = usize::try_from(bytes).map_err(io::Error::other)?;
        self.put(name, Some(vec![0; bytes]));
        self.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = lock(&self.state);
        let content = state.files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        state.files.insert(to.into(), content);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.put(name, None);
        Ok(())
    }
}

impl File for OpenFile {
    fn write(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        let at = usize::try_from(at).map_err(io::Error::other)?;
        let mut content = lock(&self.content);
        let end = at + bytes.len();
        if content.cache.len() < end {
            content.cache.resize(end, 0);
        }
        if let Some(buffer) = content.cache.get_mut(at..end) {
            buffer.copy_from_slice(bytes);
        }
        content
            .dirty
            .extend(at / PAGE_BYTES..end.div_ceil(PAGE_BYTES));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let fails = {
            let until = &mut lock(&self.disk.state).syncs_until_failure;
            let fails = *until == Some(0);
            *until = until.and_then(|until| until.checked_sub(1));
            fails
        };
        let mut content = lock(&self.content);
        for page in std::mem::take(&mut content.dirty) {
            if !fails {
                content.write_page(page);
            }
        }
        if fails {
            return Err(io::Error::other("simulated sync failure"));
        }
        Ok(())
    }

    fn read(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        let at = usize::try_from(at).map_err(io::Error::other)?;
        let content = lock(&self.content);
        let end = (at + length).min(content.cache.len());
        Ok(content.cache.get(at..end).unwrap_or_default().to_vec())
    }

    fn read_disk(&self) -> io::Result<Vec<u8>> {
        let mut content = lock(&self.content);
        if content.is_unreadable {
            return Err(rustix::io::Errno::IO.into());
        }
        // Like direct I/O on Linux: dirty pages are written first, clean ones are bypassed.
        for page in std::mem::take(&mut content.dirty) {
            content.write_page(page);
        }
        content.cache = content.disk.clone();
        Ok(content.disk.clone())
    }
}
