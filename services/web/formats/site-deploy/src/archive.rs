//! Unpacks an untrusted tar, tar.gz or zip archive into memory.

use crate::Result;
use crate::ignore::{IGNORE_FILE, IgnoreRules};
use crate::source::{Content, Source, check_length, hidden_part};
use flate2::bufread::DeflateDecoder;
use rawzip::extra_fields::ExtraFieldId;
use rawzip::{CompressionMethod, ZipArchive, ZipFileHeaderRecord};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Read;
use std::sync::Arc;
use stored_sites::{ARCHIVE_BYTES_MAX, FILES_MAX};
use tar::EntryType;
use text_file::code_pages::{oem_850, utf8_or_windows_1252};

/// The size limit of an archive's content.
const UNPACKED_BYTES_MAX: u64 = 128 << 20;
/// The maximum number of entries, including folders and hidden files.
const ENTRIES_MAX: usize = 4 * FILES_MAX;
const TAR_BLOCK_BYTES: u64 = 512;
/// The size limit for one entry's headers, which `tar` keeps in memory.
const TAR_HEADER_BYTES_MAX: u64 = 1 << 20;
/// A name counts this many times towards the size limit, because a deploy holds copies of it.
const NAME_COPIES: u64 = 8;

#[derive(Default)]
struct Unpacker {
    source: Source,
    /// The path of each link, and its target relative to the archive's root.
    links: Vec<(String, String)>,
    entries: usize,
    bytes: u64,
}

impl Source {
    /// Reads an archive. Detects the format from the first bytes.
    pub fn of_archive(bytes: &[u8]) -> Result<Self> {
        if bytes.len() as u64 > ARCHIVE_BYTES_MAX {
            return Err(format!(
                "the archive is larger than {} MiB",
                ARCHIVE_BYTES_MAX >> 20
            ));
        }
        let mut unpacker = Unpacker::default();
        match bytes {
            [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] => unpacker.zip(bytes)?,
            [0x1f, 0x8b, ..] => unpacker.tar(padded_gzip::Decoder::new(bytes))?,
            tar if tar.get(257..262) == Some(b"ustar") => unpacker.tar(tar)?,
            _ => return Err("this is not a tar, tar.gz or zip archive".into()),
        }
        unpacker.finish()
    }

    fn exclude(&mut self, ignore_file: Option<&Content>) -> Result<()> {
        let Some(content) = ignore_file else {
            return Ok(());
        };
        let rules = IgnoreRules::parse(&content.read()?)?;
        for (path, content) in std::mem::take(&mut self.files) {
            match rules.excluded_part(&path, false)? {
                Some(part) => _ = self.ignored.insert(part),
                None => self.add(path, content)?,
            }
        }
        Ok(())
    }
}

/// Whether `path` is the ignore file of the archive, or of a folder that may be the site's root.
fn is_ignore_file(path: &str) -> bool {
    path.split_once('/').map_or(path, |(_, name)| name) == IGNORE_FILE
}

fn damaged(error: impl Display) -> String {
    format!("the archive is damaged: {error}")
}

fn too_large() -> String {
    format!(
        "the archive unpacks to more than {} MiB",
        UNPACKED_BYTES_MAX >> 20
    )
}

/// Like [`Read::take`], with a limit that can change while `tar` owns the reader.
struct Limited<'a, R>(R, &'a Cell<u64>);

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let Self(reader, limit) = self;
        if limit.get() == 0 {
            return Err(std::io::Error::other("the header of an entry is too large"));
        }
        let length = reader.take(limit.get()).read(buffer)?;
        limit.set(limit.get() - length as u64);
        Ok(length)
    }
}

/// The name of an entry. Some programs add its UTF-8 form in an extra field (APPNOTE.TXT, 4.6.9).
fn zip_name(entry: &ZipFileHeaderRecord<'_>) -> Vec<u8> {
    let name = entry.file_path();
    let name: &[u8] = name.as_ref();
    let field = entry
        .extra_fields()
        .find(|(id, _)| *id == ExtraFieldId::INFO_ZIP_UNICODE_PATH);
    let unicode = field.and_then(|(_, field)| {
        field
            .strip_prefix(&[1])?
            .strip_prefix(&rawzip::crc32(name).to_le_bytes())
    });
    unicode
        .filter(|name| !name.is_empty())
        .unwrap_or(name)
        .into()
}

impl Unpacker {
    fn tar(&mut self, stream: impl Read) -> Result<()> {
        // This limit also covers headers, long names and the entries that are skipped.
        let mut rest = stream.take(UNPACKED_BYTES_MAX);
        let unpacked = self.tar_entries(&mut rest);
        // Reading to the end verifies gzip's checksum.
        let padding =
            unpacked.and_then(|()| std::io::copy(&mut rest, &mut std::io::sink()).map_err(damaged));
        match padding {
            _ if rest.limit() == 0 => Err(too_large()),
            // An archive ends with two empty blocks, of which `tar` has read one.
            Ok(bytes) if bytes < TAR_BLOCK_BYTES => Err(damaged("it is truncated")),
            other => other.map(drop),
        }
    }

    fn tar_entries(&mut self, stream: impl Read) -> Result<()> {
        let limit = Cell::new(TAR_HEADER_BYTES_MAX);
        let mut archive = tar::Archive::new(Limited(stream, &limit));
        for entry in archive.entries().map_err(damaged)? {
            let mut entry = entry.map_err(damaged)?;
            limit.set(u64::MAX);
            self.tar_entry(&mut entry)?;
            std::io::copy(&mut entry, &mut std::io::sink()).map_err(damaged)?;
            limit.set(TAR_HEADER_BYTES_MAX);
        }
        Ok(())
    }

    fn tar_entry(&mut self, entry: &mut tar::Entry<'_, impl Read>) -> Result<()> {
        let kind = entry.header().entry_type();
        // `tar` reads a sparse file's extents in quadratic time, and the holes can have any size.
        if kind.is_gnu_sparse() {
            return Err(
                "sparse files are not supported; create the archive without --sparse".into(),
            );
        }
        let name = self
            .source
            .decode_name(&entry.path_bytes(), utf8_or_windows_1252);
        let Some(path) = self.path(&name)? else {
            return Ok(());
        };
        let target = entry.link_name_bytes().unwrap_or_default().into_owned();
        match kind {
            EntryType::Directory | EntryType::XGlobalHeader => Ok(()),
            EntryType::Symlink => self.link(path, &target, true),
            EntryType::Link => self.link(path, &target, false),
            EntryType::Regular | EntryType::Continuous => {
                let bytes = self.read(entry.size(), entry)?;
                self.source.add(path, Content::Bytes(Arc::new(bytes)))
            }
            _ => Err(format!("{path}: not a regular file")),
        }
    }

    fn zip(&mut self, bytes: &[u8]) -> Result<()> {
        let archive = ZipArchive::from_slice(bytes).map_err(damaged)?;
        let mut entries = archive.entries();
        while let Some(entry) = entries.next_entry().map_err(damaged)? {
            // Some Windows programs use backslashes as path separators.
            let name = self
                .source
                .decode_name(&zip_name(&entry), oem_850)
                .replace('\\', "/");
            let Some(path) = self.path(&name)?.filter(|_| !name.ends_with('/')) else {
                continue;
            };
            if entry.flags().is_encrypted() {
                return Err("the archive has a password; create it without one".into());
            }
            let stored = archive.get_entry(entry.wayfinder()).map_err(damaged)?;
            let reader: Box<dyn Read> = match entry.compression_method() {
                CompressionMethod::STORE => Box::new(stored.data()),
                CompressionMethod::DEFLATE => Box::new(DeflateDecoder::new(stored.data())),
                _ => {
                    return Err(format!(
                        "{path}: only the zip methods store and deflate are supported"
                    ));
                }
            };
            let bytes = self.read(
                entry.uncompressed_size_hint(),
                stored.verifying_reader(reader),
            )?;
            match entry.mode().is_symlink() {
                true => self.link(path, &bytes, true)?,
                false => self.source.add(path, Content::Bytes(Arc::new(bytes)))?,
            }
        }
        Ok(())
    }

    /// The path of an entry in the site; `None` if it is skipped.
    fn path(&mut self, name: &str) -> Result<Option<String>> {
        self.entries += 1;
        if self.entries > ENTRIES_MAX {
            return Err(format!("the archive has more than {ENTRIES_MAX} entries"));
        }
        self.charge(NAME_COPIES * name.len() as u64)?;
        // Dropbox adds an entry for the root.
        if name == "/" {
            return Ok(None);
        }
        let inside = resolve("", name).filter(|_| name.split('/').all(|part| part != ".."));
        let path = inside
            .ok_or_else(|| format!("{name:.200}: a path must not begin with / or contain .."))?;
        let is_needed = !path.is_empty() && (self.source.admits(&path) || is_ignore_file(&path));
        Ok(is_needed.then_some(path))
    }

    /// Reads an entry that claims to have `size` bytes.
    fn read(&mut self, size: u64, entry: impl Read) -> Result<Vec<u8>> {
        self.charge(size)?;
        let mut bytes = Vec::with_capacity(size as usize);
        match entry
            .take(size + 1)
            .read_to_end(&mut bytes)
            .map_err(damaged)? as u64
            == size
        {
            true => Ok(bytes),
            false => Err(damaged("a file does not have its declared size")),
        }
    }

    fn charge(&mut self, bytes: u64) -> Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        (self.bytes <= UNPACKED_BYTES_MAX).ok_or_else(too_large)
    }

    fn link(&mut self, path: String, target: &[u8], is_symbolic: bool) -> Result<()> {
        check_length(&path)?;
        self.charge(NAME_COPIES * target.len() as u64)?;
        let folder = path.rsplit_once('/').filter(|_| is_symbolic);
        let target = resolve(folder.unwrap_or_default().0, &utf8_or_windows_1252(target));
        let target =
            target.ok_or_else(|| format!("{path}: this link points outside the archive"))?;
        self.links.push((path, target));
        Ok(())
    }

    fn finish(mut self) -> Result<Source> {
        for (path, target) in std::mem::take(&mut self.links) {
            self.copy_target(&path, &target)?;
        }
        let mut source = self.source;
        // A link to a folder may have copied an ignore file to any depth.
        let hidden = source
            .files
            .extract_if(.., |path, _| hidden_part(path).is_some());
        let ignore_files = BTreeMap::from_iter(hidden);
        source.exclude(ignore_files.get(IGNORE_FILE))?;
        // `tar cf site.tar public` and `zip -r site.zip public` put the site into a folder.
        let first = source
            .files
            .keys()
            .next()
            .and_then(|path| path.split_once('/'));
        if let Some(folder) = first.map(|(folder, _)| format!("{folder}/"))
            && source.files.keys().all(|path| path.starts_with(&folder))
            && source.files.contains_key(&format!("{folder}index.html"))
        {
            let files = std::mem::take(&mut source.files).into_iter();
            source.files = files
                .map(|(mut path, file)| (path.split_off(folder.len()), file))
                .collect();
            source.exclude(ignore_files.get(&format!("{folder}{IGNORE_FILE}")))?;
            source.notes.push(format!(
                "Using the archive's only folder as the site root: {folder}"
            ));
        }
        source.finish()
    }

    /// Adds a copy of the file or folder `target` at `path`.
    fn copy_target(&mut self, path: &str, target: &str) -> Result<()> {
        let (files, folder) = (&self.source.files, format!("{target}/"));
        let below = files
            .range(folder.clone()..)
            .take_while(|(name, _)| name.starts_with(&folder));
        let found = files.get_key_value(target).into_iter().chain(below);
        let copy = |name: &str| format!("{path}{}", name.split_at(target.len()).1);
        let copies: Vec<_> = found
            .map(|(name, file)| (copy(name), file.clone()))
            .collect();
        if copies.is_empty() {
            return Err(format!("{path}: the site has no file at the link's target"));
        }
        for (name, content) in copies {
            // Each copy is hashed, so many links to one file could also act as a decompression
            // bomb.
            self.charge(content.read()?.len() as u64 + NAME_COPIES * name.len() as u64)?;
            self.source.add(name, content)?;
        }
        Ok(())
    }
}

/// Resolves `path` against `folder`. `None` if it is absolute or escapes the root.
fn resolve(folder: &str, path: &str) -> Option<String> {
    let mut names = Vec::new();
    for name in folder.split('/').chain(path.split('/')) {
        match name {
            "" | "." => {}
            ".." => _ = names.pop()?,
            name => names.push(name),
        }
    }
    (!path.starts_with('/')).then(|| names.join("/"))
}
