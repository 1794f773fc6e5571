//! The contexts in the user's configuration directory.

use crate::text_file;
use serde::{Deserialize, Serialize};
use std::fmt::{self, Display};
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::net::Ipv6Addr;
use std::num::NonZeroU16;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const FILE: &str = "context.toml";
/// Has the name that `context use` has chosen. It is not a valid name itself.
const DEFAULT_FILE: &str = ".default";
const NAME_BYTES_MAX: usize = 63;

/// A named cluster.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// Its name on this computer.
    #[serde(skip)]
    pub name: String,
    /// Has its definition, its host keys, and what commands remember about this computer's files.
    #[serde(skip)]
    pub directory: PathBuf,
    /// The absolute path of the ssh key.
    pub identity: Option<PathBuf>,
    /// In the order in which they are tried.
    pub nodes: Vec<Node>,
}

/// A node of a context.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// Its name in the cluster.
    pub name: String,
    /// The address of its ssh service.
    pub address: Address,
    /// Its public key in the cluster, which shows whether another node is in the same one.
    #[serde(default)]
    pub key: String,
}

/// `HOST[:PORT]`. The host can be an alias in ssh's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Address {
    pub(super) host: String,
    pub(super) port: Option<NonZeroU16>,
}

impl Context {
    /// A context without nodes. Nothing is read or written.
    pub fn named(name: &str) -> Result<Self, String> {
        if !is_name(name) || name.len() > NAME_BYTES_MAX {
            return Err(format!(
                "{name:?}: the name of a context has up to {NAME_BYTES_MAX} letters, digits, dots, dashes and underscores"
            ));
        }
        Ok(Self {
            name: name.into(),
            directory: root()?.join(name),
            ..Self::default()
        })
    }

    /// Whether it was saved.
    pub fn exists(&self) -> bool {
        self.directory.join(FILE).exists()
    }

    /// Reads a context. It has at least one node.
    pub fn load(name: &str) -> Result<Self, String> {
        let empty = Self::named(name)?;
        if !empty.exists() {
            return Err(format!(
                "there is no context {name}; see `trousseau context list`"
            ));
        }
        let file = empty.directory.join(FILE);
        let Self {
            identity, nodes, ..
        } = toml::from_str(&text_file::read(&file)?).map_err(at(&file))?;
        match nodes.is_empty() {
            true => Err(at(&file)("it has no nodes")),
            false => Ok(Self {
                identity,
                nodes,
                ..empty
            }),
        }
    }

    /// The names of all contexts, in order.
    pub fn names() -> Result<Vec<String>, String> {
        let entries = root()?.read_dir().into_iter().flatten().flatten();
        let mut names =
            Vec::from_iter(entries.filter_map(|entry| entry.file_name().into_string().ok()));
        names.retain(|name| Self::named(name).is_ok_and(|one| one.exists()));
        names.sort();
        Ok(names)
    }

    /// Removes the node with this name, and returns it.
    pub fn take_node(&mut self, name: &str) -> Result<Node, String> {
        let names = Vec::from_iter(self.nodes.iter().map(|node| node.name.as_str()));
        match names.iter().position(|one| *one == name) {
            Some(position) => Ok(self.nodes.remove(position)),
            None => Err(format!(
                "the context {} has no node {name:?}; it has {}",
                self.name,
                names.join(", ")
            )),
        }
    }

    /// Creates its directory, which ssh needs for the host keys.
    pub fn create_directory(&self) -> Result<(), String> {
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory);
        created.map_err(at(&self.directory))
    }

    /// Replaces its definition atomically.
    pub fn save(&self) -> Result<(), String> {
        let file = self.directory.join(FILE);
        write(&file, &toml::to_string(self).map_err(at(&file))?)
    }

    /// Removes its directory. It is then no longer the default.
    pub fn remove(&self) -> Result<(), String> {
        if Self::default_name()?.as_ref() == Some(&self.name) {
            Self::set_default(None)?;
        }
        fs::remove_dir_all(&self.directory).map_err(at(&self.directory))
    }

    /// The name that `context use` has chosen.
    pub fn default_name() -> Result<Option<String>, String> {
        let file = root().ok().map(|root| root.join(DEFAULT_FILE));
        let text = file
            .filter(|file| file.exists())
            .map(|file| text_file::read(&file));
        Ok(text.transpose()?.map(|text| text.trim().into()))
    }

    /// Changes [`Context::default_name`].
    pub fn set_default(name: Option<&str>) -> Result<(), String> {
        let file = root()?.join(DEFAULT_FILE);
        match name {
            Some(name) => write(&file, name),
            None => match fs::remove_file(&file) {
                Err(error) if error.kind() != ErrorKind::NotFound => Err(at(&file)(error)),
                _ => Ok(()),
            },
        }
    }

    /// The file with the host keys of one address.
    pub fn known_hosts(&self, address: &Address) -> PathBuf {
        let port = address.port.map_or(0, NonZeroU16::get);
        self.directory
            .join(format!("{}-{port}.known_hosts", address.host))
    }
}

impl TryFrom<String> for Address {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let invalid = || format!("{text:?}: expected HOST or HOST:PORT");
        let is_ipv6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !is_ipv6(&text) && !text.ends_with(']') => {
                (host, Some(port.parse().map_err(|_| invalid())?))
            }
            _ => (text.as_str(), None),
        };
        let host = host.trim_matches(['[', ']']);
        match is_name(host) || is_ipv6(host) {
            true => Ok(Self {
                host: host.into(),
                port,
            }),
            false => Err(invalid()),
        }
    }
}

impl Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.host, self.port) {
            (host, Some(port)) if host.contains(':') => write!(f, "[{host}]:{port}"),
            (host, Some(port)) => write!(f, "{host}:{port}"),
            (host, None) => write!(f, "{host}"),
        }
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.to_string()
    }
}

/// Such a text is neither an option of ssh nor a path.
fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|one| one.is_ascii_alphanumeric() || "._-".contains(one))
}

fn root() -> Result<PathBuf, String> {
    let base = std::env::var_os("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
        .or_else(|| Some(host_network::home_directory()?.join(".config")));
    Ok(base
        .ok_or("contexts need the variable HOME or XDG_CONFIG_HOME")?
        .join("trousseau/contexts"))
}

fn write(file: &Path, text: &str) -> Result<(), String> {
    servers::replace(file, |new| fs::write(new, text)).map_err(at(file))
}

fn at<E: Display>(path: &Path) -> impl Fn(E) -> String {
    move |error| format!("{}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_a_host_with_an_optional_port() {
        let parse = |text: &str| Address::try_from(text.to_owned()).map(String::from);
        for text in [
            "attic",
            "attic.example.org:2222",
            "192.0.2.1:22",
            "2001:db8::1",
            "[::1]:22",
        ] {
            assert_eq!(parse(text).as_deref(), Ok(text));
        }
        for text in [
            "", ":22", "a:", "a:0", "a:65536", "-v", "a b", "../a", "ssh://a",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
