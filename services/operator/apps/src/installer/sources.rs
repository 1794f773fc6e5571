//! The arguments of `install`: a Compose file, an image in a registry, and archives.

use super::from_recipe::RecipeSource;
use crate::host::{Host, HostPath, Request};
use crate::{Error, Result};
use fetcher::Reference;
use servers::KeptSources;
use std::io;
use std::path::{Path, PathBuf};

/// An argument with one of these extensions is never the name of an image.
const FILE_EXTENSIONS: [&str; 8] = [
    ".deb", ".gz", ".tar", ".tgz", ".xz", ".yaml", ".yml", ".zst",
];

/// The sources of a server installation.
#[derive(Default)]
pub(crate) struct Sources {
    pub(super) compose: Option<ComposeFile>,
    /// The recipe that has supplied `compose`.
    pub(super) recipe: Option<RecipeSource>,
    /// An image in a registry, which is unpacked before `files`.
    pub(super) reference: Option<Reference>,
    pub(super) files: Vec<PathBuf>,
    /// What each of `files` contains.
    contents: Vec<unpacker::Contents>,
    /// All sources, in a form that is independent of the working directory.
    pub(crate) recorded: Vec<String>,
    /// The installed version, which stands in for the archives that are not among `files`.
    pub(super) kept: Option<KeptSources>,
    /// Whether it also stands in for registries.
    pub(super) is_frozen: bool,
}

pub(super) struct ComposeFile {
    argument: PathBuf,
    pub(super) path: HostPath,
    /// Set if the file and its directory are copies.
    kept: Option<KeptSources>,
}

impl ComposeFile {
    /// The copy of the file that was installed from the path `name`.
    pub(super) fn copy_in(kept: &KeptSources, name: &str) -> Option<Self> {
        Some(Self {
            argument: name.into(),
            path: HostPath {
                name: name.into(),
                local: kept.compose_file()?,
            },
            kept: Some(kept.clone()),
        })
    }

    /// The path with which this process opens an entry of the file's directory, if it exists.
    pub(super) fn find(&self, host: &dyn Host, path: &str) -> io::Result<Option<PathBuf>> {
        if let Some(kept) = &self.kept {
            return Ok(kept.project_file(path));
        }
        let (compose, path) = (self.argument.clone(), path.into());
        let found = host.request(Request::ProjectFile { compose, path })?;
        Ok(found.map(|found| found.local))
    }
}

impl Sources {
    pub(crate) fn parse(host: &dyn Host, arguments: &[String]) -> Result<Self> {
        let mut all = Self::default();
        for (index, argument) in arguments.iter().cloned().enumerate() {
            let found = host.find(Request::File((&argument).into()));
            let name = found.as_ref().map(|path| path.name.display().to_string());
            all.recorded.push(name.unwrap_or(argument.clone()));
            match (found, index) {
                (Err(_), 0) if is_image_name(&argument) => {
                    let parsed = argument.parse();
                    all.reference = Some(parsed.map_err(|why| Error::Reference(argument, why))?);
                }
                (Err(error), _) => return Err(Error::Source(argument, error)),
                (Ok(path), _) if !is_compose_file(&path.name) => all.files.push(path.local),
                (Ok(path), 0) => {
                    let argument = argument.into();
                    all.compose = Some(ComposeFile {
                        argument,
                        path,
                        kept: None,
                    });
                }
                (Ok(_), _) => return Err(Error::LateComposeFile(argument)),
            }
        }
        all.contents = unpacker::describe(&all.files)?;
        Ok(all)
    }

    /// Whether the server comes from a single image.
    pub(crate) fn has_image(&self) -> bool {
        let mut files = self.contents.iter();
        self.reference.is_some() || files.any(|file| file.image_names.is_some())
    }

    pub(super) fn are_image_archives(&self) -> bool {
        self.compose.is_none()
            && self.reference.is_none()
            && self.contents.iter().all(|file| file.image_names.is_some())
    }

    /// Copies the Compose file and the recipe into a new root filesystem.
    pub(super) fn keep(&self, tree: &KeptSources) -> io::Result<()> {
        if let Some(file) = &self.compose {
            tree.set_compose_file(&file.path.local)?;
        }
        if let Some(source) = &self.recipe {
            tree.set_recipe_files(&source.recipe.files)?;
        }
        Ok(())
    }

    /// The server's name if `--name` is absent. `site` is the value of `--site`.
    pub(crate) fn default_name(&self, site: Option<&str>) -> Option<String> {
        let site = site.and_then(|site| site.split('.').next());
        let compose = self.compose.as_ref().map(|file| &file.path);
        let directory_name = || compose?.name.parent()?.file_name()?.to_str();
        let declared = compose.and_then(|file| declared_name(&file.local));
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
pub fn is_image_name(argument: &str) -> bool {
    argument.contains([':', '/'])
        && !argument.starts_with(['.', '/'])
        && !FILE_EXTENSIONS
            .iter()
            .any(|suffix| argument.ends_with(suffix))
}

/// Whether a source is a Compose file.
pub fn is_compose_file(path: &Path) -> bool {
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
            let (data, backup) = (Path::new(""), None);
            let parsed =
                Sources::parse(&crate::host::OwnFiles { data, backup }, &[argument.into()]);
            assert_eq!(
                parsed.is_ok_and(|all| all.reference.is_some()),
                is_image,
                "{argument}"
            );
        }
    }
}
