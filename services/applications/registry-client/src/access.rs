//! The operator's logins, CAs and proxy.

use crate::{Credentials, Error, Reference};
use dialled_http::destination;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use ureq::Proxy;

/// Several times the size of a system's CA bundle.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Everything that a pull takes from its environment. An unusable file fails only a pull that
/// needs it. Does not implement `Debug`, to keep passwords out of logs.
#[derive(Clone, Serialize, Deserialize)]
pub struct Access {
    /// The logins, or why their file is unusable.
    credentials: Result<Credentials, String>,
    pub(crate) ca_file: Option<CaFile>,
    pub(crate) authorities: String,
    proxy_url: Option<String>,
    no_proxy: String,
}

/// The file in `SSL_CERT_FILE`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CaFile {
    pub(crate) path: String,
    /// PEM, or why the file is unreadable.
    pub(crate) content: Result<Vec<u8>, String>,
}

impl CaFile {
    pub(crate) fn read(path: String) -> Self {
        let content = read(path.as_ref()).map_err(|error| error.to_string());
        Self { path, content }
    }
}

impl Access {
    /// The variables that [`Access::from_variables`] asks for.
    pub const VARIABLES: [&str; 11] = [
        "HOME",
        "DOCKER_CONFIG",
        "SSL_CERT_FILE",
        "NO_PROXY",
        "no_proxy",
        "ALL_PROXY",
        "all_proxy",
        "HTTPS_PROXY",
        "https_proxy",
        "HTTP_PROXY",
        "http_proxy",
    ];

    /// Reads the files that the variables name. `authorities`: CAs in PEM that are trusted in
    /// addition to Mozilla's.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>, authorities: &str) -> Self {
        let [
            home,
            docker,
            ca_file,
            no_proxy,
            lower_no_proxy,
            proxies @ ..,
        ] = Self::VARIABLES.map(variable);
        let home = home.filter(|path| !path.is_empty()).map(PathBuf::from);
        let in_home = || Some(home.or_else(host_network::home_directory)?.join(".docker"));
        let docker = docker.map(PathBuf::from).or_else(in_home);
        let config = docker.map(|directory| directory.join("config.json"));
        Self {
            credentials: match config.filter(|file| file.exists()) {
                Some(file) => {
                    read_logins(&file).map_err(|why| format!("{}: {why}", file.display()))
                }
                None => Ok(Credentials::default()),
            },
            ca_file: ca_file.filter(|path| !path.is_empty()).map(CaFile::read),
            authorities: authorities.into(),
            proxy_url: proxies
                .into_iter()
                .flatten()
                .find(|url| Proxy::new(url).is_ok()),
            no_proxy: no_proxy.or(lower_no_proxy).unwrap_or_default(),
        }
    }

    /// A copy without the logins of other registries than that of `image`.
    pub fn only_for(&self, image: &Reference) -> Self {
        let mut access = self.clone();
        if let Ok(credentials) = &mut access.credentials {
            credentials.retain(&image.registry);
        }
        access
    }

    /// The `HOST:PORT` of the proxy.
    pub fn proxy_destination(&self) -> Option<String> {
        self.proxy().map(|proxy| destination(proxy.uri()))
    }

    pub(crate) fn credentials(&self) -> Result<Credentials, Error> {
        self.credentials.clone().map_err(Error::LoginFile)
    }

    pub(crate) fn proxy(&self) -> Option<Proxy> {
        let url = Proxy::new(self.proxy_url.as_ref()?).ok()?;
        // Only the builder accepts exceptions.
        let mut proxy = Proxy::builder(url.protocol())
            .host(url.host())
            .port(url.port())
            .force_tunnel(true);
        if let Some(user) = url.username() {
            proxy = proxy
                .username(user)
                .password(url.password().unwrap_or_default());
        }
        for host in self.no_proxy.split(',') {
            proxy = proxy.no_proxy(host.trim());
        }
        proxy.build().ok()
    }
}

fn read_logins(file: &Path) -> Result<Credentials, Box<dyn std::error::Error>> {
    let text = text_file::decode(read(file)?, "encoding")?;
    Ok(Credentials::from_docker_config(&text)?)
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match File::open(path)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)? as u64
    {
        ..=FILE_BYTES_MAX => Ok(bytes),
        _ => Err(io::ErrorKind::FileTooLarge.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_gets_only_the_login_of_its_registry() {
        let directory = tempfile::tempdir().unwrap();
        let json = r#"{"auths": {"a.test": {"auth": "YTpi"}, "b.test": {"auth": "YTpj"}}}"#;
        // As PowerShell writes it.
        let utf16 = [0xfeff].into_iter().chain(json.encode_utf16());
        let bytes = Vec::from_iter(utf16.flat_map(u16::to_le_bytes));
        std::fs::write(directory.path().join("config.json"), bytes).unwrap();
        let variable =
            |name: &str| (name == "DOCKER_CONFIG").then(|| directory.path().display().to_string());
        let access = Access::from_variables(variable, "").only_for(&"a.test/app".parse().unwrap());
        let logins = access.credentials().unwrap();
        assert_eq!(
            (logins.basic("a.test"), logins.basic("b.test")),
            (Some("Basic YTpi"), None)
        );
    }
}
