//! Makes a program trust the CAs of the cluster's OpenID Connect provider, in addition to its own.
//!
//! Node and Python's requests ignore the system's bundle, and libcurl ignores the environment. So
//! both are changed.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

/// The file in the sandbox with the additional CAs in PEM. It exists only with `--login`.
pub const AUTHORITIES_FILE: &str = "/run/.authorities.pem";
/// All CAs of a package, whose root filesystem is read-only.
pub const PROGRAM_BUNDLE: &str = "/run/.ca-bundle.pem";
/// The system's bundle on Debian and Alpine.
pub const SYSTEM_BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";
/// All CAs of a container. No volume can hide this path.
pub(crate) const CONTAINER_BUNDLE: &str = "/.ca-bundle.pem";

const SYSTEM_BUNDLES: [&str; 5] = [
    SYSTEM_BUNDLE,
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// The files of Debian's `ca-certificates`. Only its maintainer script would create the bundle.
const PACKAGED_ROOTS: &str = "/usr/share/ca-certificates/mozilla";
/// Some entry points run update-ca-certificates(8), which rebuilds the bundle with this file.
const LOCAL_ROOTS: &str = "/usr/local/share/ca-certificates/trousseau.crt";
const VARIABLES: [&str; 4] = [
    "CURL_CA_BUNDLE",
    "NODE_EXTRA_CA_CERTS",
    "REQUESTS_CA_BUNDLE",
    "SSL_CERT_FILE",
];
/// Mozilla's roots have about 220 KiB.
const BUNDLE_BYTES_MAX: u64 = 4 << 20;

/// The content of [`AUTHORITIES_FILE`].
pub(crate) struct Authorities(String);

impl Authorities {
    /// Call this while the sandbox is the root directory.
    pub(crate) fn read() -> Option<Self> {
        read(AUTHORITIES_FILE.as_ref()).map(Self)
    }

    pub(crate) fn add_to_program(&self) {
        if let Some(bundle) = self.bundle() {
            replace(PROGRAM_BUNDLE, &bundle);
        }
    }

    /// Call this in the container's root, before its volumes are mounted, so that they stay unchanged.
    pub(crate) fn add_to_container(&self) {
        let Some(bundle) = self.bundle() else {
            return;
        };
        for path in SYSTEM_BUNDLES {
            match read(path.as_ref()) {
                Some(own) if !own.contains(&self.0) => replace(path, &(own + "\n" + &self.0)),
                None if path == SYSTEM_BUNDLE => replace(path, &bundle),
                _ => {}
            }
        }
        replace(LOCAL_ROOTS, &self.0);
        replace(CONTAINER_BUNDLE, &bundle);
    }

    /// The system's CAs and the additional ones. `None` if that adds nothing to the system's bundle.
    fn bundle(&self) -> Option<String> {
        let own = match SYSTEM_BUNDLES
            .into_iter()
            .find_map(|path| read(path.as_ref()))
        {
            Some(_) if self.0.is_empty() => return None,
            Some(own) => own + "\n",
            None => {
                let files = fs::read_dir(PACKAGED_ROOTS).into_iter().flatten().flatten();
                files
                    .filter_map(|file| Some(read(&file.path())? + "\n"))
                    .collect()
            }
        };
        Some(own + &self.0).filter(|all| !all.is_empty())
    }
}

/// The variables that name `bundle`, if it exists.
pub(crate) fn environment(bundle: &str) -> impl Iterator<Item = (&str, &str)> {
    let all = Path::new(bundle).exists().then_some(VARIABLES);
    all.into_iter().flatten().map(move |name| (name, bundle))
}

fn read(path: &Path) -> Option<String> {
    let found = path.metadata().ok()?;
    let is_fit = found.is_file() && found.len() <= BUNDLE_BYTES_MAX;
    let bytes = is_fit.then(|| fs::read(path))?.ok()?;
    Some(String::from_utf8_lossy(&bytes).into())
}

/// A failure is only logged, because the program may not need this file.
fn replace(path: &str, text: &str) {
    let file = Path::new(path);
    let written = fs::create_dir_all(file.parent().unwrap_or(file))
        .and_then(|()| file_trees::remove(file))
        .and_then(|()| fs::write(file, text));
    if let Err(error) = written {
        let _ = writeln!(
            io::stderr(),
            "cannot add the issuer's CA to {path}: {error}"
        );
    }
}
