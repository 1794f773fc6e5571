//! Watches the size of a server's data. This stops a program that goes wrong; a hostile one can hide
//! files from it.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const DATA: &str = "/data";
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The files are counted this often, and when the disk has lost as much as the server has left.
const COUNT_EVERY: Duration = Duration::from_secs(600);
/// An empty file counts this much, because it takes an inode.
const FILE_BYTES_MIN: u64 = 4_096;

/// Returns when the data has more than `bytes_max`.
pub(crate) async fn exceeds(bytes_max: u64) {
    let (sender, exceeded) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        loop {
            let (mut before, counted) = (free_bytes(), Instant::now());
            let Some(left) = bytes_max.checked_sub(used_bytes()) else {
                return sender.send(());
            };
            std::thread::sleep(LOOK_EVERY);
            while before.saturating_sub(free_bytes()) <= left && counted.elapsed() < COUNT_EVERY {
                before = before.max(free_bytes()); // others have deleted files
                std::thread::sleep(LOOK_EVERY);
            }
        }
    });
    let _ = exceeded.await;
}

fn free_bytes() -> u64 {
    let disk = rustix::fs::statvfs(DATA);
    disk.map_or(0, |disk| {
        (disk.f_bfree * disk.f_frsize).saturating_add(disk.f_ffree.saturating_mul(FILE_BYTES_MIN))
    })
}

fn used_bytes() -> u64 {
    let (mut directories, mut bytes) = (vec![PathBuf::from(DATA)], 0);
    while let Some(directory) = directories.pop() {
        for entry in directory.read_dir().into_iter().flatten().flatten() {
            let Ok(facts) = entry.metadata() else {
                continue;
            };
            bytes += (facts.blocks() * 512 / facts.nlink().max(1)).max(FILE_BYTES_MIN);
            directories.extend(facts.is_dir().then(|| entry.path()));
        }
    }
    bytes
}
