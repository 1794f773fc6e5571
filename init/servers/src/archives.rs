//! Unpacks Debian's packages, images and tar archives into `/`, which the caller has changed to the
//! tree.
//!
//! Sources: deb(5); the image layout, configuration and layers of the OCI image specification.

use crate::installed::paths_in;
use file_trees::remove;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, Error, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use tar::EntryType;

const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
/// An index can lead to another one.
const INDEXES_MAX: usize = 4;

/// Unpacks one file. Returns the configuration, if it is an image.
pub(crate) fn unpack(file: &File) -> io::Result<Option<Value>> {
    let mut magic = [0; 8];
    file.read_exact_at(&mut magic, 0)?;
    if magic == *b"!<arch>\n" {
        return package(file).map(|()| None);
    }
    let Some((config, layers)) = image(file)? else {
        return packages_or_layer(file).map(|()| None);
    };
    let mut config = document(file, &config)?;
    if config
        .get("architecture")
        .is_some_and(|name| name != "amd64")
    {
        return Err(Error::other(
            "the image is for another processor than amd64",
        ));
    }
    layers
        .iter()
        .try_for_each(|name| layer(member(file, name)?))?;
    Ok(config.get_mut("config").map(Value::take))
}

/// A tar archive with nothing but packages stands for them.
fn packages_or_layer(mut file: &File) -> io::Result<()> {
    let is_package = |path: &Path| path.extension().is_some_and(|end| end == "deb");
    file.rewind()?;
    let has_packages = tar::Archive::new(file)
        .entries_with_seek()?
        .all(|entry| entry.is_ok_and(|entry| entry.path().is_ok_and(|path| is_package(&path))));
    file.rewind()?;
    match has_packages {
        true => tar::Archive::new(file)
            .entries()?
            .try_for_each(|entry| package(entry?)),
        false => layer(file),
    }
}

fn package(file: impl Read) -> io::Result<()> {
    // Packages expect a merged /usr, which the installer of a system makes.
    for name in ["bin", "sbin", "lib", "lib64"] {
        if Path::new(name).symlink_metadata().is_err() {
            fs::create_dir_all(format!("usr/{name}"))?;
            symlink(format!("usr/{name}"), name)?;
        }
    }
    let mut archive = ar::Archive::new(file);
    while let Some(entry) = archive.next_entry() {
        let entry = entry?;
        if entry.header().identifier().starts_with(b"data.tar") {
            return layer(entry);
        }
    }
    Err(Error::other("the package has no data.tar"))
}

/// The members with the configuration and the layers; `None` if the file is no image.
fn image(file: &File) -> io::Result<Option<(String, Vec<String>)>> {
    let list = |of: &Value, path| {
        of.pointer(path)
            .and_then(Value::as_array)
            .cloned()
            .unwrap_or_default()
    };
    let text = |of: &Value, path| {
        of.pointer(path)
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };
    // As `docker save` writes it.
    if let Ok(saved @ Value::Array(_)) = document(file, "manifest.json") {
        let layers = list(&saved, "/0/Layers")
            .iter()
            .map(|name| text(name, ""))
            .collect();
        return Ok(Some((text(&saved, "/0/Config"), layers)));
    }
    if member(file, "oci-layout").is_err() {
        return Ok(None);
    }
    let blob = |of: &Value, path| format!("blobs/{}", text(of, path).replace(':', "/"));
    let mut found = document(file, "index.json")?;
    for _ in 0..INDEXES_MAX {
        let fits = |one: &Value| matches!(&*text(one, "/platform/architecture"), "" | "amd64");
        let Some(next) = list(&found, "/manifests").into_iter().find(fits) else {
            break;
        };
        found = document(file, &blob(&next, "/digest"))?;
    }
    let layers: Vec<_> = list(&found, "/layers")
        .iter()
        .map(|one| blob(one, "/digest"))
        .collect();
    match layers.is_empty() {
        true => Err(Error::other("it has no image for amd64")),
        false => Ok(Some((blob(&found, "/config/digest"), layers))),
    }
}

fn document(file: &File, name: &str) -> io::Result<Value> {
    Ok(serde_json::from_reader(BufReader::new(
        member(file, name)?.take(DOCUMENT_BYTES_MAX),
    ))?)
}

/// The content of one regular file in an archive that is not compressed.
fn member<'a>(mut file: &'a File, name: &str) -> io::Result<io::Take<&'a File>> {
    file.rewind()?;
    for entry in tar::Archive::new(file).entries_with_seek()? {
        let entry = entry?;
        if absolute(&entry.path()?) == absolute(name.as_ref())
            && entry.header().entry_type().is_file()
        {
            file.seek(SeekFrom::Start(entry.raw_file_position()))?;
            return Ok(file.take(entry.size()));
        }
    }
    Err(Error::other(format!("the image lacks {name:?}")))
}

fn absolute(path: &Path) -> PathBuf {
    Path::new("/").join(path).components().collect()
}

/// Unpacks a tar archive, which may be compressed.
fn layer(input: impl Read) -> io::Result<()> {
    let mut input = BufReader::new(input);
    let input: Box<dyn Read> = match input.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
        [0xfd, b'7', b'z', ..] => Box::new(lzma_rust2::XzReader::new(input, true)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            Box::new(ruzstd::decoding::StreamingDecoder::new(input).map_err(Error::other)?)
        }
        _ => Box::new(input),
    };
    let (mut archive, mut written) = (tar::Archive::new(input), BTreeSet::new());
    for entry in archive.entries()? {
        let mut entry =
            entry.map_err(|_| Error::other("damaged, or no package, image or tar archive"))?;
        let path = absolute(&entry.path()?);
        let added = add(&mut entry, &path, &written);
        added.map_err(|error| Error::other(format!("{path:?}: {}", cause(&error))))?;
        written.extend(path.ancestors().map(Path::to_owned));
    }
    // The checksum of the compression comes last.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
}

/// The innermost error, because the crate `tar` hides that of the system behind its own.
fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}

/// Adds one entry, readable for the server's user, without owner and set-user-ID. Devices are left
/// out. `written`: the paths of this layer so far.
fn add(
    entry: &mut tar::Entry<'_, impl Read>,
    path: &Path,
    written: &BTreeSet<PathBuf>,
) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Ok(());
    };
    fs::create_dir_all(parent)?;
    match (
        entry.header().entry_type(),
        name.to_str().and_then(|name| name.strip_prefix(".wh.")),
    ) {
        (_, Some(".wh..opq")) => paths_in(parent).try_for_each(|path| hide(&path, written)),
        (_, Some(name)) => hide(&parent.join(name), written),
        _ if path == Path::new("/oci-layout") => Err(Error::other("decompress the image first")),
        (EntryType::Directory, _) if path.is_dir() => Ok(()),
        (EntryType::Directory, _) => remove(path).and_then(|()| fs::create_dir(path)),
        (EntryType::Symlink | EntryType::Link, _) => {
            remove(path).and_then(|()| entry.unpack(path)).map(drop)
        }
        (EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse, _) => {
            remove(path)?;
            entry.unpack(path)?;
            let mode = if entry.header().mode()? & 0o111 == 0 {
                0o644
            } else {
                0o755
            };
            fs::set_permissions(path, Permissions::from_mode(mode))
        }
        _ => Ok(()),
    }
}

/// Removes what lower layers have put at a path.
fn hide(path: &Path, written: &BTreeSet<PathBuf>) -> io::Result<()> {
    match written.contains(path) {
        true if path.is_symlink() => Ok(()),
        true => paths_in(path).try_for_each(|path| hide(&path, written)),
        false => remove(path),
    }
}
