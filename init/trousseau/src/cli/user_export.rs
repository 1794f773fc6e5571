//! `trousseau user export`: writes the records about a user and their files into a zip archive.

use crate::local_s3::LocalS3;
use crate::output::Output;
use crate::running_node::{field, query};
use console::report::{format_bytes, insert};
use http::{HeaderMap, HeaderValue, Method};
use protocol::text::count;
use rawzip::ZipArchiveWriter;
use rawzip::time::UtcDateTime;
use s3_client::{Bucket, ListedObject};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use store_commands::UserExportOptions;

/// A file is downloaded in pieces of this size.
const PIECE_BYTES: u64 = 16 << 20;

type Fallible<T> = Result<T, Box<dyn std::error::Error>>;

struct Archive {
    zip: ZipArchiveWriter<BufWriter<File>>,
    files: usize,
    bytes: u64,
    /// The original key of each file whose name in the archive differs.
    renamed: Map<String, Value>,
    /// Why each missing file is unreadable.
    missing: Vec<String>,
}

pub(super) fn run(options: UserExportOptions, data: &Path) -> Result<Output, String> {
    let user = options.user;
    let records = query(data, &["user", "export", &user, "--no-files"])?;
    let path = options.output.unwrap_or(format!("{user}.zip").into());
    let shown = path.display().to_string();
    if path.symlink_metadata().is_ok() {
        return Err(format!("{shown} exists; choose another file with --output"));
    }
    // An interrupted export must not look complete.
    let partial = PathBuf::from(format!("{shown}.{}.part", std::process::id()));
    let written = write(data, records, &partial).and_then(|totals| {
        fs::rename(&partial, &path)?;
        Ok(totals)
    });
    let (files, bytes, missing) = written.map_err(|error| {
        let _ = fs::remove_file(&partial);
        format!("cannot export to {shown}: {error}")
    })?;
    if let Some(first) = missing.first() {
        let lacking = count(missing.len(), "unreadable file");
        return Err(format!(
            "{shown} was written without {lacking}; see `missing` in its account.json. The first is {first}"
        ));
    }
    let (number, size) = (count(files, "file"), format_bytes(bytes));
    Ok((
        format!("Exported the account of {user} and {number} ({size}) to {shown}.\n"),
        json!({"user": user, "output": shown, "files": files, "bytes": bytes}),
    ))
}

/// Returns the number of files, their size, and those that are missing.
fn write(data: &Path, mut records: Value, path: &Path) -> Fallible<(usize, u64, Vec<String>)> {
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    let mut archive = Archive {
        zip: ZipArchiveWriter::new(BufWriter::new(file)),
        files: 0,
        bytes: 0,
        renamed: Map::new(),
        missing: Vec::new(),
    };
    let s3 = LocalS3::open(data)?;
    let buckets = records.get("buckets").and_then(Value::as_array);
    for name in buckets.into_iter().flatten().map(|one| field(one, "name")) {
        archive.add_bucket(name, &s3.bucket(name)?)?;
    }
    insert(&mut records, "renamed", archive.renamed.clone());
    insert(&mut records, "missing", archive.missing.clone());
    let mut text = std::iter::once(Ok(format!("{records:#}\n").into_bytes()));
    archive.add_file("account.json", runtime::unix_ms() / 1_000, &mut text)?;
    archive.zip.finish()?.into_inner()?.sync_all()?;
    Ok((archive.files, archive.bytes, archive.missing))
}

impl Archive {
    fn add_bucket(&mut self, bucket_name: &str, bucket: &Bucket) -> Fallible<()> {
        let objects = bucket.list_objects("")?;
        for (object, name) in objects.iter().zip(unique_names(&objects)) {
            let path = format!("files/{bucket_name}/{name}");
            if path.ends_with('/') {
                self.zip.new_dir(path.as_str()).create()?;
                continue;
            }
            let numbers = 0..object.bytes.div_ceil(PIECE_BYTES);
            let mut pieces = numbers.map(|at| read_piece(bucket, object, at)).peekable();
            // A policy may deny the file, or only its owner may have its encryption key.
            if let Some(Err(error)) = pieces.peek() {
                bucket.probe()?;
                self.missing.push(error.to_string());
                continue;
            }
            self.add_file(&path, object.modified_s, &mut pieces)?;
            (self.files, self.bytes) = (self.files + 1, self.bytes + object.bytes);
            if name != object.name {
                self.renamed.insert(path, object.name.clone().into());
            }
        }
        Ok(())
    }

    fn add_file(
        &mut self,
        path: &str,
        modified_s: u64,
        pieces: &mut dyn Iterator<Item = Fallible<Vec<u8>>>,
    ) -> Fallible<()> {
        let modified = UtcDateTime::from_unix(modified_s.try_into()?);
        let file = self.zip.new_file(path).last_modified(modified);
        let (mut entry, config) = file.unix_permissions(0o100_644).start()?;
        let mut writer = config.wrap(&mut entry);
        for piece in pieces {
            writer.write_all(&piece?)?;
        }
        let (_, descriptor) = writer.finish()?;
        entry.finish(descriptor)?;
        Ok(())
    }
}

/// Fails if the object has changed since it was listed.
fn read_piece(bucket: &Bucket, object: &ListedObject, number: u64) -> Fallible<Vec<u8>> {
    let start = number * PIECE_BYTES;
    let range = format!("bytes={start}-{}", start + PIECE_BYTES - 1);
    let date = s3_wire::dates::http_date(object.modified_s);
    let mut headers = HeaderMap::new();
    headers.insert("range", HeaderValue::from_str(&range)?);
    headers.insert("if-unmodified-since", HeaderValue::from_str(&date)?);
    Ok(bucket.request(Method::GET, Some(&object.name), "", headers, &[])?)
}

/// A name that cannot lead out of its folder on any system. Only a folder's ends with a slash.
fn safe_name(object: &ListedObject) -> String {
    let folder = object.name.strip_suffix('/').filter(|_| object.bytes == 0);
    let is_unsafe = |one: char| one.is_control() || matches!(one, '\\' | ':');
    let parts = folder.unwrap_or(&object.name).split('/');
    let parts = parts.map(|part| match part {
        "" | "." | ".." => "_".into(),
        _ => part.replace(is_unsafe, "_"),
    });
    Vec::from_iter(parts).join("/") + folder.map_or("", |_| "/")
}

/// The name of each object. A file gets a number if a folder or another file has its name.
fn unique_names(objects: &[ListedObject]) -> Vec<String> {
    let mut names = Vec::from_iter(objects.iter().map(safe_name));
    let mut taken = BTreeSet::new();
    for name in &names {
        let folders = name.match_indices('/').filter_map(|(at, _)| name.get(..at));
        taken.extend(folders.map(str::to_owned));
    }
    let mut number = 1;
    for name in names.iter_mut().filter(|name| !name.ends_with('/')) {
        let wanted = name.clone();
        while !taken.insert(name.clone()) {
            number += 1;
            *name = format!("{wanted} ({number})");
        }
    }
    names
}
