//! The arguments of `trousseau backup` and `trousseau restore`.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};

/// The help text of both commands.
pub const HELP: &str = "  backup TARGET [--bucket B]... [--keep N] [--new]
                                      copy what is new since the last backup; keep only the N newest;
                                      --new: accept a target whose earlier backups are gone
  backup list TARGET                  list the backups
  backup check TARGET                 read everything, and report what is damaged or missing
  backup delete TARGET --backup NAME  remove a backup, and what only it needs
  restore TARGET [--backup NAME] [--bucket B]... [--as NAME] [--with-keys] [--dry-run]
                                      bring back what is missing, from the newest backup or that of
                                      a time (2027-01-15); --as: a bucket under another name;
                                      --with-keys: also keys and rights, on a node that is in use
  backup --server NAME [--keep N [--former-nodes]]
                                      copy an installed server with its data into the store; keep N backups of
                                      this node, or of this node and of former members
  restore NAME --at TIME|now [--yes]  run it on this node as it was at that time (UTC); also takes rights as `install`
  TARGET is a directory or s3://BUCKET/PREFIX. --passphrase-file FILE encrypts the backup with the
  first line of FILE.
";

const PASSPHRASE_BYTES_MAX: usize = 64 * 1024;

/// The parsed arguments.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Arguments {
    pub(crate) target: String,
    /// Sorted and deduplicated.
    pub(crate) buckets: Vec<String>,
    pub(crate) keep: Option<usize>,
    pub(crate) backup: Option<String>,
    /// The new name of the only bucket.
    pub(crate) name: Option<String>,
    pub(crate) passphrase: Option<String>,
    pub(crate) is_new: bool,
    pub(crate) is_dry_run: bool,
    pub(crate) with_keys: bool,
}

pub(crate) fn usage(mistake: &str) -> String {
    format!("{mistake}usage:\n{}", HELP.trim_end())
}

/// `known`: the options of the command, besides `--passphrase-file`.
pub(crate) fn parse(words: &[&str], known: &[&str]) -> Result<Arguments, String> {
    let mut arguments = Arguments::default();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if !word.starts_with("--") {
            if !arguments.target.is_empty() {
                return Err(usage(&format!("{word:?} is one argument too many\n")));
            }
            arguments.target = (*word).into();
            continue;
        }
        if *word != "--passphrase-file" && !known.contains(word) {
            return Err(usage(&format!("{word} is not an option here\n")));
        }
        let flag = match *word {
            "--new" => Some(&mut arguments.is_new),
            "--dry-run" => Some(&mut arguments.is_dry_run),
            "--with-keys" => Some(&mut arguments.with_keys),
            _ => None,
        };
        if let Some(flag) = flag {
            *flag = true;
            continue;
        }
        let value = words
            .next()
            .ok_or_else(|| format!("{word} needs a value"))?;
        match *word {
            "--bucket" => arguments.buckets.push((*value).into()),
            "--backup" => arguments.backup = Some((*value).into()),
            "--as" => arguments.name = Some((*value).into()),
            "--keep" => {
                let count = value.parse().ok().filter(|count| *count > 0);
                let wrong = || format!("--keep {value:?}: expected a number from 1");
                arguments.keep = Some(count.ok_or_else(wrong)?);
            }
            _ => {
                arguments.passphrase =
                    Some(passphrase(value).map_err(|why| format!("{value}: {why}"))?);
            }
        }
    }
    if arguments.target.is_empty() {
        return Err(usage("name the place of the backup\n"));
    }
    arguments.buckets.sort_unstable();
    arguments.buckets.dedup();
    if arguments.name.is_some() && arguments.buckets.len() != 1 {
        return Err("--as needs exactly one --bucket".into());
    }
    Ok(arguments)
}

/// The first line of a file.
fn passphrase(file: &str) -> Result<String, String> {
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
