//! The arguments of `install`: a Compose file, an image in a registry, and archives.

use fetcher::Reference;
use std::path::{Path, PathBuf};

/// An argument with one of these extensions is never the name of an image.
const FILE_EXTENSIONS: [&str; 8] = [
    ".deb", ".gz", ".tar", ".tgz", ".xz", ".yaml", ".yml", ".zst",
];

/// The sources of a server installation.
pub(crate) struct Sources {
    /// The absolute path of the Compose file.
    pub(crate) compose: Option<PathBuf>,
    /// An image in a registry, which is unpacked before `files`.
    pub(super) reference: Option<Reference>,
    pub(super) files: Vec<PathBuf>,
    /// What each of `files` contains.
    contents: Vec<unpacker::Contents>,
    /// All sources, in a form that is independent of the working directory.
    pub(crate) recorded: Vec<String>,
}

impl Sources {
    pub(crate) fn parse(arguments: &[String]) -> Result<Self, String> {
        let mut all = Self {
            compose: None,
            reference: None,
            files: Vec::new(),
            contents: Vec::new(),
            recorded: Vec::new(),
        };
        for argument in arguments {
            let context = |error: &dyn std::fmt::Display| format!("{argument}: {error}");
            let path = std::path::absolute(argument).map_err(|error| context(&error))?;
            let mut recorded = path.display().to_string();
            match (path.metadata(), all.recorded.is_empty()) {
                (Err(_), true) if is_image_name(argument) => {
                    all.reference = Some(argument.parse().map_err(|error| context(&error))?);
                    recorded.clone_from(argument);
                }
                (Err(error), _) => {
                    let advice =
                        "an image in a registry comes first, and needs its tag, as in nginx:latest";
                    return Err(format!("{} ({advice})", context(&error)));
                }
                (Ok(_), true) if is_compose_file(&path) => all.compose = Some(path),
                (Ok(_), false) if is_compose_file(&path) => {
                    return Err(context(&"only the first argument can be a Compose file"));
                }
                (Ok(_), _) => all.files.push(path),
            }
            all.recorded.push(recorded);
        }
        all.contents = unpacker::describe(&all.files).map_err(|error| error.to_string())?;
        Ok(all)
    }

    /// Whether the server comes from a single image.
    pub(crate) fn has_image(&self) -> bool {
        let mut files = self.contents.iter();
        self.reference.is_some() || files.any(|file| file.image_names.is_some())
    }

    /// The server's name if `--name` is absent. `site` is the value of `--site`.
    pub(crate) fn default_name(&self, site: Option<&str>) -> Option<String> {
        let site = site.and_then(|site| site.split('.').next());
        let directory_name = || self.compose.as_ref()?.parent()?.file_name()?.to_str();
        let declared = self.compose.as_deref().and_then(declared_name);
        let image_name = || self.reference.as_ref().map(Reference::short_name);
        let name = declared
            .as_deref()
            .or(site)
            .or_else(directory_name)
            .or_else(image_name)?;
        Some(name.to_ascii_lowercase().replace(['_', '.', ' '], "-"))
    }

    /// The archive that contains `image`, and the image's name in that archive.
    pub(super) fn file_with(&self, image: &Reference) -> Option<(&Path, String)> {
        let mut files = self.files.iter().zip(&self.contents);
        files.find_map(|(file, contents)| {
            let mut names = contents.image_names.iter().flatten();
            let name =
                names.find(|name| name.parse::<Reference>().is_ok_and(|one| one == *image))?;
            Some((file.as_path(), name.clone()))
        })
    }
}

/// Whether an argument that names no existing file is an image reference.
pub(crate) fn is_image_name(argument: &str) -> bool {
    argument.contains([':', '/'])
        && !argument.starts_with(['.', '/'])
        && !FILE_EXTENSIONS
            .iter()
            .any(|suffix| argument.ends_with(suffix))
}

fn is_compose_file(path: &Path) -> bool {
    let suffix = path.extension().unwrap_or_default();
    suffix.eq_ignore_ascii_case("yaml") || suffix.eq_ignore_ascii_case("yml")
}

/// The top-level `name` of a Compose file, if it is a plain word. The file cannot be parsed yet,
/// because its variables include those stored for the server of that name.
fn declared_name(file: &Path) -> Option<String> {
    let text = node_client::text_file::read(file).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix("name:"))?;
    let word = value.split_whitespace().next()?.trim_matches(['"', '\'']);
    (!word.contains('$')).then(|| word.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_file_is_never_pulled() {
        for (argument, is_image) in [
            ("postgres:16", true),
            ("registry.example.org/team/app", true),
            ("nginx", false),
            ("packages/nginx.deb", false),
            ("./app", false),
            ("cloud/compose.yaml", false),
        ] {
            let parsed = Sources::parse(&[argument.into()]);
            assert_eq!(
                parsed.is_ok_and(|all| all.reference.is_some()),
                is_image,
                "{argument}"
            );
        }
    }
}
