//! Reads a directory, and finds the line of each mistake.

use crate::format::{Cluster, FILE, Named, SecretName};
use crate::secrets::Secrets;
use crate::{Error, Input, Result, at};
use app_commands::recipe::Recipe;
use node_client::text_file;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::{Path, PathBuf};

const FILE_BYTES_MAX: usize = 32 << 20;

/// Everything that the operator has stated.
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    pub(crate) cluster: Cluster,
    pub(crate) secrets: Secrets,
    pub(crate) prunes: bool,
    /// By the name of the application.
    pub(crate) recipes: Named<Recipe>,
    /// They count as declared. Without a table of their own, they keep their settings.
    pub(crate) recipe_buckets: BTreeSet<String>,
    text: String,
}

impl Directory {
    pub(crate) fn read(input: &Input, secrets: Secrets) -> Result<Self> {
        Ok(Self {
            secrets,
            prunes: input.prune,
            ..Self::parse(&input.directory, read_text(&input.directory.join(FILE))?)?
        })
    }

    pub(crate) fn parse(path: &Path, text: String) -> Result<Self> {
        Ok(Self {
            path: path.into(),
            cluster: parse_toml(&path.join(FILE), &text)?,
            secrets: Secrets::default(),
            prunes: false,
            recipes: Named::new(),
            recipe_buckets: BTreeSet::new(),
            text,
        })
    }

    /// An error at the line of the last of these nested keys or indices that the file has.
    pub(crate) fn mistake(&self, keys: &[&str], why: impl Display) -> Error {
        let (document, mut offset) = (toml_edit::Document::parse(&self.text).ok(), 0);
        let mut item = document.as_ref().map(toml_edit::Document::as_item);
        for key in keys {
            let span = item.and_then(|table| table.as_table_like()?.key(key)?.span());
            item =
                item.and_then(|one| one.get(key).or_else(|| one.get(key.parse::<usize>().ok()?)));
            offset = span
                .or_else(|| item?.span())
                .map_or(offset, |span| span.start);
        }
        Error::Mistake(
            self.path.join(FILE),
            line_at(&self.text, offset),
            why.to_string(),
        )
    }

    pub(crate) fn missing_secret(&self, keys: &[&str], name: &SecretName) -> Error {
        self.mistake(
            keys,
            format!(
                "the secret {:?} needs a value in the file of --secrets",
                name.secret
            ),
        )
    }
}

pub(crate) fn read_text(path: &Path) -> Result<String> {
    let bytes =
        std::fs::File::open(path).and_then(|file| text_file::read_transcoded(file, FILE_BYTES_MAX));
    match bytes.map_err(at(path))? {
        bytes if bytes.len() > FILE_BYTES_MAX => {
            Err(at(path)(std::io::ErrorKind::FileTooLarge.into()))
        }
        bytes => Ok(text_file::decode(bytes, path.display())?),
    }
}

/// An error does not quote the line, which can have a secret.
pub(crate) fn parse_toml<T: DeserializeOwned>(path: &Path, text: &str) -> Result<T> {
    toml::from_str(text).map_err(|error| {
        let line = line_at(text, error.span().unwrap_or_default().start);
        let why = match error.message() {
            why if why.contains("SecretName") => "expected { secret = \"NAME\" }".into(),
            why => why.into(),
        };
        Error::Mistake(path.into(), line, why)
    })
}

fn line_at(text: &str, offset: usize) -> usize {
    1 + text
        .bytes()
        .take(offset)
        .filter(|byte| *byte == b'\n')
        .count()
}
