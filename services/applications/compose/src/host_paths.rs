//! `--map-path`, which replaces a path of the host in the mounts of a Compose file.

use crate::error::{Outcome, Reason, invalid, needs_host_access};
use crate::reader::Reader;
use crate::scalars::{self, NAME_BYTES_MAX, project_path};
use container_spec::Source;
use std::path::{Component, Path, PathBuf};

/// Parses `PATH=VOLUME` or `PATH=./FILE` into an entry of [`crate::Settings::mapped_paths`].
///
/// # Errors
/// One of the two sides is missing or invalid.
pub fn path_mapping(text: &str) -> Result<(String, String), Reason> {
    let sides = text.rsplit_once('=').filter(|(path, _)| is_host_path(path));
    let (path, replacement) = sides.ok_or_else(|| {
        invalid("expected a path of the host and a volume, such as /srv/data=data")
    })?;
    source(replacement, "")?;
    Ok((normalised(path).display().to_string(), replacement.into()))
}

pub(crate) fn is_host_path(path: &str) -> bool {
    path.starts_with(['/', '~']) || path.split('/').any(|part| part == "..")
}

/// The replacement for a path of the host. The mapping of its nearest ancestor applies.
pub(crate) fn resolve(reader: &mut Reader<'_>, text: &str) -> Outcome<Source> {
    let path = normalised(text);
    // In reverse order, a path comes before its ancestors.
    for (ancestor, replacement) in reader.settings.mapped_paths.iter().rev() {
        if let Some(rest) = path.strip_prefix(ancestor).ok().and_then(Path::to_str)
            && rest.split('/').all(|part| part != "..")
        {
            reader.unused_mappings.remove(ancestor);
            return source(replacement, rest);
        }
    }
    // From the whole path, so that `/a/data` and `/b/data` do not end up in one volume.
    let words = text.split(|c: char| !c.is_ascii_alphanumeric());
    let name = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    let name = if name.is_empty() { "host" } else { &name };
    let quoted = text.replace('\'', r"'\''");
    Err(needs_host_access(format!(
        "`{text}` is a path of the host; replace it or a parent by a volume, as in \
         `--map-path '{quoted}={name}'`, or use the source `/folder` with `--folder`"
    )))
}

fn normalised(path: &str) -> PathBuf {
    let parts = Path::new(path).components();
    parts.filter(|part| *part != Component::CurDir).collect()
}

/// The relative path `rest`, which may be empty, below a volume or a file of the project.
fn source(replacement: &str, rest: &str) -> Outcome<Source> {
    let path = || project_path(&format!("{replacement}/{rest}"));
    if replacement.starts_with("./") {
        return path().map(Source::Project);
    }
    scalars::name(replacement, NAME_BYTES_MAX)?;
    path().map(Source::Volume)
}
