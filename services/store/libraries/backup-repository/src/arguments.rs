//! The arguments of `trousseau backup` and `trousseau restore`.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};

const PASSPHRASE_BYTES_MAX: usize = 64 * 1024;

/// The arguments of a command. Each command uses only some of the fields.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Arguments {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub target: String,
    /// Sorted and deduplicated; empty for all buckets.
    pub buckets: Vec<String>,
    /// The number of backups to keep.
    pub keep: Option<usize>,
    /// The name of a backup.
    pub backup: Option<String>,
    /// The new name for the bucket, when restoring a single one.
    pub name: Option<String>,
    /// The passphrase of an encrypted target.
    pub passphrase: Option<String>,
    /// Accept a target whose earlier backups are gone.
    pub is_new: bool,
    /// The command runs on another computer than the node.
    pub is_remote: bool,
    /// The output goes to a terminal, so long lists may be shortened.
    pub is_terminal: bool,
    /// Only list the changes.
    pub is_dry_run: bool,
    /// Also restore access keys.
    pub with_keys: bool,
    /// The command is `backups restore`, which has no `--with-keys`. It gives a bucket that it
    /// creates back to the users, groups and keys that still exist.
    pub is_console: bool,
}

/// Reads the passphrase from the first line of a file.
pub fn read_passphrase(file: &str) -> Result<String, String> {
    let file = File::open(file).map_err(|error| error.to_string())?;
    let mut line = Vec::new();
    BufReader::new(file.take(PASSPHRASE_BYTES_MAX as u64 + 1))
        .read_until(b'\n', &mut line)
        .map_err(|error| error.to_string())?;
    if line.len() > PASSPHRASE_BYTES_MAX {
        return Err("its first line is longer than 64 KiB".into());
    }
    let line = String::from_utf8(line).map_err(|_| "its first line is not UTF-8")?;
    let first = line.trim_start_matches('\u{feff}').lines().next();
    let first = first.filter(|line| !line.is_empty());
    Ok(first.ok_or("its first line is empty")?.into())
}
