//! An index file and its two summaries. The index file has the piece lists of several packs. Each
//! summary has only the fingerprints of one [`Class`] of these pieces, and can be rebuilt from it.

use super::Class;
use super::fingerprints::{Fingerprint, fingerprint_of};
use crate::files::{BLOCK_SUMMARIES, Files, INDEX, LIST_SUMMARIES, decode, encode};
use crate::packs::{Pack, PackSummary, Piece};
use crate::secret::Format;
use crate::{Result, with_context};

pub(super) type Summary = Vec<(PackSummary, Vec<Fingerprint>)>;

pub(super) fn fingerprints(pieces: &[Piece], class: Class) -> Vec<Fingerprint> {
    let pieces = pieces.iter().filter(|piece| Class::of(piece) == class);
    pieces.map(|piece| fingerprint_of(&piece.id)).collect()
}

pub(super) fn summarize(packs: &[Pack], class: Class) -> Summary {
    let entry = |pack: &Pack| (pack.summary(), fingerprints(&pack.pieces, class));
    packs.iter().map(entry).collect()
}

/// The name of a summary of the index file `name`.
fn summary_name(name: &str, class: Class) -> String {
    let folder = match class {
        Class::Doubled => LIST_SUMMARIES,
        Class::Single => BLOCK_SUMMARIES,
    };
    name.replacen(INDEX, folder, 1)
}

/// The names of an index file and of its summaries.
pub(super) fn with_summaries(name: &str) -> [String; 3] {
    let [doubled, single] = Class::ALL.map(|class| summary_name(name, class));
    [name.into(), doubled, single]
}

/// Reads an index file. `None` if no copy is intact.
pub(super) fn read_packs(files: &Files, name: &str) -> Result<Option<(Format, Vec<Pack>)>> {
    let Some((format, content)) = files.read_one_copy(name)? else {
        return Ok(None);
    };
    let packs = Pack::from_index(format, &content).map_err(with_context(name))?;
    Ok(Some((format, packs)))
}

/// Reads a summary. `None` if no copy is intact, or a release before 0.4 wrote the index file.
pub(super) fn read_summary(files: &Files, name: &str, class: Class) -> Result<Option<Summary>> {
    let name = summary_name(name, class);
    if !files.has(&name) {
        return Ok(None);
    }
    let content = files.read_one_copy(&name)?;
    let summary = content.map(|(_, content)| decode(&content));
    summary.transpose().map_err(with_context(name))
}

/// Writes an index file and its summaries, unless they exist. Returns its name.
pub(super) fn write(files: &mut Files, packs: &[Pack]) -> Result<String> {
    let content = encode(&packs)?;
    let name = format!("{INDEX}/{}", hex::encode(files.secret.id_of(&content)));
    if !files.is_intact(&name) {
        files.write(&name, &content)?;
    }
    write_summaries(files, &name, packs)?;
    Ok(name)
}

/// Rebuilds the summaries of an index file, if they are missing or known to be damaged.
pub(super) fn repair(files: &mut Files, name: &str) -> Result<()> {
    let is_intact = |class: &Class| files.is_intact(&summary_name(name, *class));
    if !Class::ALL.iter().all(is_intact)
        && let Some((_, packs)) = read_packs(files, name)?
    {
        write_summaries(files, name, &packs)?;
    }
    Ok(())
}

fn write_summaries(files: &mut Files, name: &str, packs: &[Pack]) -> Result<()> {
    for class in Class::ALL {
        let name = summary_name(name, class);
        if !files.is_intact(&name) {
            files.write(&name, &encode(&summarize(packs, class))?)?;
        }
    }
    Ok(())
}

/// Reads all copies of an index file and of its summaries, and notes any damage.
pub(super) fn verify(files: &Files, name: &str) -> Result<()> {
    let names = with_summaries(name);
    let mut present = names.iter().filter(|name| files.has(name));
    present.try_for_each(|name| files.read(name).map(drop))
}

/// Whether a copy of an index file or of its summaries is known to be damaged.
pub(super) fn is_damaged(files: &Files, name: &str) -> bool {
    let names = with_summaries(name);
    names.iter().any(|name| files.has_damaged_copy(name))
}
