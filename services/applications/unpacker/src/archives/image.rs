//! Finds the configuration and the layers of an image, in the OCI layout or as `docker save` writes
//! it.

use super::absolute;
use super::digest::{Digest, Verifier};
use super::tar_limit::HeaderLimit;
use container_spec::Architecture;
use serde_json::Value;
use std::fs::File;
use std::io::{self, BufReader, Error, Read, Seek, SeekFrom};

const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
/// The maximum nesting depth of indexes.
const INDEXES_MAX: usize = 4;

/// An image for this CPU architecture.
pub(super) struct Image {
    /// How its program is run.
    pub(super) config: Value,
    /// The name of each [`member`], and the digest of its decompressed content.
    pub(super) layers: Vec<(String, Option<Digest>)>,
}

impl Image {
    /// Reads the image called `name` (one of the file's [`names`]), or else the first image. `None`
    /// if the file is not an image.
    pub(super) fn read(file: &File, name: Option<&str>) -> io::Result<Option<Self>> {
        let Some((config, layers)) = member_names(file, name)? else {
            return Ok(None);
        };
        let config = document(file, &config)?;
        if !Architecture::HOST.matches(text(&config, "/architecture")) {
            let host = Architecture::HOST.image_name();
            return Err(Error::other(format!("the image is not built for {host}")));
        }
        let digests = list(&config, "/rootfs/diff_ids");
        if !digests.is_empty() && digests.len() != layers.len() {
            return Err(Error::other(format!(
                "the image has {} layers, but its configuration lists {}",
                layers.len(),
                digests.len()
            )));
        }
        let mut digests = digests.iter().map(|one| Digest::parse(text(one, "")));
        let layers = layers
            .into_iter()
            .map(|name| Ok((name, digests.next().transpose()?)));
        Ok(Some(Self {
            layers: layers.collect::<io::Result<_>>()?,
            config: config.get("config").cloned().unwrap_or_default(),
        }))
    }
}

/// The content of one regular file in an archive that is not compressed. If its name contains a
/// digest, the content is verified before anything parses it.
pub(super) fn member<'a>(file: &'a File, name: &str) -> io::Result<io::Take<&'a File>> {
    find_member(file, name, true)
}

/// May follow one link, because `docker save` stores a duplicate layer as a link to the first copy.
fn find_member<'a>(
    mut file: &'a File,
    name: &str,
    may_be_link: bool,
) -> io::Result<io::Take<&'a File>> {
    let limit = HeaderLimit::default();
    file.rewind()?;
    for entry in limit.apply(limit.archive(file).entries_with_seek()?) {
        let entry = entry?;
        if absolute(&entry.path()?) != absolute(name.as_ref()) {
            continue;
        }
        if let (Some(target), true) = (entry.link_name()?, may_be_link) {
            return find_member(
                file,
                target.to_string_lossy().trim_start_matches("../"),
                false,
            );
        } else if !entry.header().entry_type().is_file() {
            continue;
        }
        let mut content = || {
            let start = file.seek(SeekFrom::Start(entry.raw_file_position()));
            start.map(|_| file.take(entry.size()))
        };
        if let Some(digest) = Digest::in_name(name)? {
            Verifier::new(content()?, Some(digest)).finish()?;
        }
        return content();
    }
    Err(Error::other(format!("the image lacks {name:?}")))
}

/// The names of all images in a file; `None` if it is not an image.
pub(crate) fn names(file: &File) -> Option<Vec<String>> {
    let entries = match document(file, "manifest.json") {
        Ok(Value::Array(saved)) => saved,
        _ => {
            member(file, "oci-layout").ok()?;
            list(&document(file, "index.json").ok()?, "/manifests").to_vec()
        }
    };
    Some(
        entries
            .iter()
            .flat_map(names_of)
            .map(str::to_owned)
            .collect(),
    )
}

/// The names in an entry of `manifest.json` or of an index.
fn names_of(entry: &Value) -> impl Iterator<Item = &str> {
    let tags = list(entry, "/RepoTags").iter().map(|tag| text(tag, ""));
    let annotations = [
        "/annotations/io.containerd.image.name",
        "/annotations/org.opencontainers.image.ref.name",
    ];
    tags.chain(annotations.map(|path| text(entry, path)))
        .filter(|name| !name.is_empty())
}

/// The archive member names of the configuration and the layers; `None` if the file is not an
/// image.
fn member_names(file: &File, name: Option<&str>) -> io::Result<Option<(String, Vec<String>)>> {
    let is_named = |entry: &Value, name: Option<&str>| {
        name.is_none_or(|name| names_of(entry).any(|one| one == name))
    };
    if let Ok(Value::Array(saved)) = document(file, "manifest.json") {
        let saved = saved
            .iter()
            .find(|one| is_named(one, name))
            .unwrap_or(&Value::Null);
        let layers = list(saved, "/Layers").iter();
        let layers = layers.map(|name| text(name, "").into()).collect();
        return Ok(Some((text(saved, "/Config").into(), layers)));
    }
    if member(file, "oci-layout").is_err() {
        return Ok(None);
    }
    let blob = |value: &Value, path| format!("blobs/{}", text(value, path).replace(':', "/"));
    let mut found = document(file, "index.json")?;
    for depth in 0..INDEXES_MAX {
        let fits = |one: &&Value| {
            is_named(one, name.filter(|_| depth == 0))
                && Architecture::HOST.matches(text(one, "/platform/architecture"))
        };
        let Some(next) = list(&found, "/manifests").iter().find(fits) else {
            break;
        };
        found = document(file, &blob(next, "/digest"))?;
    }
    let layers = list(&found, "/layers").iter();
    let layers: Vec<_> = layers.map(|one| blob(one, "/digest")).collect();
    match layers.is_empty() {
        true => Err(Error::other(format!(
            "it has no image for {}",
            Architecture::HOST.image_name()
        ))),
        false => Ok(Some((blob(&found, "/config/digest"), layers))),
    }
}

fn document(file: &File, name: &str) -> io::Result<Value> {
    let content = member(file, name)?;
    if content.limit() > DOCUMENT_BYTES_MAX {
        let why = format!("{name:?} has more than {DOCUMENT_BYTES_MAX} bytes");
        return Err(Error::other(why));
    }
    Ok(serde_json::from_reader(BufReader::new(content))?)
}

fn list<'a>(value: &'a Value, path: &str) -> &'a [Value] {
    let found = value.pointer(path).and_then(Value::as_array);
    found.map_or(&[], Vec::as_slice)
}

fn text<'a>(value: &'a Value, path: &str) -> &'a str {
    value
        .pointer(path)
        .and_then(Value::as_str)
        .unwrap_or_default()
}
