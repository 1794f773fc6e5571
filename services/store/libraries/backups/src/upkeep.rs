//! Lists and checks backups, and removes old ones.

use crate::backup::pieces;
use crate::records::Backup;
use crate::repository::{Id, Repository};
use crate::{Failure, Result};
use protocol::metadata::VaultEntry;
use std::collections::HashSet;

/// The names of all backups, the oldest first.
pub(crate) fn names(repository: &Repository) -> Result<Vec<String>> {
    let files = repository.storage.list("backups")?;
    let names = files
        .iter()
        .filter_map(|file| file.strip_prefix("backups/"));
    Ok(names.map(str::to_owned).collect())
}

/// Reads the backup with this name. The start of a name means the newest one that begins with it,
/// and nothing means the newest.
pub(crate) fn find(repository: &Repository, name: Option<&str>) -> Result<(String, Backup)> {
    let names = names(repository)?;
    let start = name.unwrap_or_default();
    let found = names.iter().rfind(|known| known.starts_with(start));
    let Some(found) = found else {
        return Err(Failure(match name {
            Some(name) => format!("no backup {name:?}; `trousseau backup list` shows all"),
            None => "there is no complete backup yet".into(),
        }));
    };
    Ok((found.clone(), read(repository, found)?))
}

pub(crate) fn read(repository: &Repository, name: &str) -> Result<Backup> {
    let file = format!("backups/{name}");
    match repository.read_named::<(Backup, Vec<VaultEntry>)>(&file) {
        Ok((backup, vault)) => Ok(Backup { vault, ..backup }),
        Err(_) => repository.read_named(&file),
    }
}

/// What a check has found.
pub(crate) struct Checked {
    pub(crate) backups: usize,
    pub(crate) pieces: u64,
    pub(crate) wrong: Vec<Failure>,
}

/// Reads everything, and looks for everything that the backups need.
pub(crate) fn check(repository: &mut Repository) -> Result<Checked> {
    let mut read_bytes = 0;
    let mut told = 0;
    let (checked, mut wrong) = repository.check_packs(|bytes| {
        read_bytes += bytes;
        if read_bytes >> 30 > told {
            told = read_bytes >> 30;
            eprintln!("{told} GiB checked so far");
        }
    })?;
    let names = names(repository)?;
    for name in &names {
        let backup = read(repository, name);
        let needed = backup.and_then(|backup| pieces(repository, &backup));
        match needed {
            Err(error) => wrong.push(Failure(format!("backup {name}: {error}"))),
            Ok(needed) => {
                let missing = needed.iter().filter(|id| !repository.has(id)).count();
                if missing > 0 {
                    wrong.push(Failure(format!(
                        "backup {name}: {missing} pieces are missing"
                    )));
                }
            }
        }
    }
    Ok(Checked {
        backups: names.len(),
        pieces: checked,
        wrong,
    })
}

/// Removes all backups except the newest `keep`, and what only they needed. Returns how many were
/// removed, and the bytes that became free.
pub(crate) fn forget(repository: &mut Repository, keep: usize) -> Result<(usize, u64)> {
    forget_with(repository, keep, |repository, name| {
        let backup = read(repository, name)?;
        Ok(pieces(repository, &backup)?.into_iter().collect())
    })
}

/// The same for any kind of backups. `pieces_of` tells what one of them needs.
pub(crate) fn forget_with(
    repository: &mut Repository,
    keep: usize,
    pieces_of: impl Fn(&mut Repository, &str) -> Result<Vec<Id>>,
) -> Result<(usize, u64)> {
    let mut names = names(repository)?;
    let kept = names.split_off(names.len().saturating_sub(keep));
    if names.is_empty() {
        return Ok((0, 0));
    }
    // Read before anything is removed: a backup that cannot be read ends the command here.
    let mut needed = HashSet::new();
    for name in &kept {
        needed.extend(pieces_of(repository, name)?);
    }
    for name in &names {
        repository.storage.remove(&format!("backups/{name}"))?;
    }
    Ok((names.len(), repository.tidy(&needed)?))
}
