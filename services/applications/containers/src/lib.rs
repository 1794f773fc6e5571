//! The containers of one application, inside its sandbox.
//!
//! `trousseau install` writes an [`Application`] into the server's root filesystem. The server's
//! init, which is root in the application's user namespace, runs a [`Supervisor`] for it. Each
//! container gets its own mount, PID, UTS, cgroup and [`network`] namespaces, and loses the rights
//! needed to create them. The security boundary is the sandbox around all containers: nothing here
//! grants access to the host.
//!
//! | path in the sandbox | content |
//! |---|---|
//! | `/images/N` | an unpacked image, read-only |
//! | `/project` | the files next to the Compose file, read-only |
//! | `/.orders/versions/N` | both of them, after a partial update to version N |
//! | `/data/volumes` | everything that persists |
//! | `/volume/volumes` | the same, for a replicated application |
//! | `/data/log` or `/volume/log` | the [`log`] |
//! | `/data/scratch` | the writable layers and the caches, emptied at each start |
//! | `/data/control.sock` | the socket for CLI [`requests`] |
//!
//! No container sees `/data` itself. A package is the exception: see [`program`].
#![forbid(unsafe_code)]

mod accounts;
mod child;
mod health;
mod launch;
mod lifecycle;
pub mod log;
pub mod network;
mod operations;
mod pause;
mod program;
pub mod requests;
mod root;
mod run_state;
mod special_files;
mod supervisor;
mod trust;
mod update;
mod volumes;
mod writable_layer;

pub use accounts::Account;
pub use launch::{LAUNCH, launch};
pub use pause::{PAUSE_FILE, wait_while_paused};
pub use program::{INITIAL, START_FILE, Start};
pub use run_state::RunState;
pub use special_files::{FileCapabilities, SPECIAL_FILES_MAX, SpecialFile, SpecialFiles};
pub use supervisor::{State, Supervisor};
pub use trust::{AUTHORITIES_FILE, PROGRAM_BUNDLE, SYSTEM_BUNDLE};
pub use update::{VERSION_FILE, VERSIONS, current_version, version_directory};
pub use volumes::{is_copied_once, volumes};
pub use writable_layer::mount_overlay;

use container_spec::Container;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

/// The file in the root filesystem that holds the [`Application`] as JSON.
pub const APPLICATION_FILE: &str = ".application.json";
/// The directory in the root filesystem that holds the images.
pub const IMAGES: &str = "images";
/// The root filesystem directory for the files of [`container_spec::Source::Project`].
pub const PROJECT: &str = "project";
/// The data subdirectory that holds the application's volumes.
pub const VOLUMES: &str = "volumes";
/// The data subdirectory for disposable files, which need not be copied.
pub const SCRATCH: &str = "scratch";
/// The address of the name server, which some images hard-code in their configuration.
pub const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The default of [`Container::stop_timeout_ms`].
pub const STOP_TIMEOUT_MS: u64 = 10_000;

/// The socket in the sandbox that containers see as `/dev/log`.
const SYSLOG: &str = "/run/syslog";
/// A container counts as started after running this long, if nothing else shows that it is ready.
const STARTUP_DELAY: Duration = Duration::from_secs(1);

/// All containers of one installed version.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Application {
    /// The containers by name.
    pub containers: BTreeMap<String, Installed>,
    /// The S3 endpoint and credential variables for all containers. A container's own variables
    /// override them.
    pub environment: BTreeMap<String, String>,
    /// If set, only these containers get `environment`.
    #[serde(default)]
    pub key_holders: Option<BTreeSet<String>>,
    /// The variables of `--login` and `--ldap` that the installer has added to each container.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub login_variables: BTreeMap<String, String>,
    /// Set if the only container is the sandbox itself.
    #[serde(skip)]
    program: Option<program::Program>,
    /// See [`current_version`].
    #[serde(skip)]
    version: Option<u32>,
}

/// One container with its image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installed {
    /// The container with the image's defaults applied: `command` is the whole command line, and
    /// `entrypoint` is unused.
    pub container: Container,
    /// How many words of the command line are the entry point. Release 0.3 did not record it.
    #[serde(default)]
    pub entry_point_words: usize,
    /// The number that names its image's directory in [`IMAGES`].
    pub image: usize,
    /// Identifies the partial update that has last changed it.
    #[serde(default)]
    pub revision: u64,
    /// Its user.
    pub account: Account,
    /// `None` if release 0.3 installed it. Such a container never gains privileges, because that
    /// release did not store `no-new-privileges`.
    pub special_files: Option<SpecialFiles>,
    /// For each mount target that is a directory in the image: its canonical path, relative to the
    /// image.
    pub initial: BTreeMap<String, PathBuf>,
}

impl Application {
    /// The application of a sandbox that has an [`APPLICATION_FILE`].
    ///
    /// # Errors
    /// Its file is damaged.
    pub fn read() -> io::Result<Self> {
        let version = current_version("/".as_ref())?;
        let bytes = std::fs::read(version_directory("/".as_ref(), version).join(APPLICATION_FILE))?;
        let mut application = Self {
            version,
            ..serde_json::from_slice(&bytes)?
        };
        if let Some(holders) = &application.key_holders {
            let variables = std::mem::take(&mut application.environment);
            for (_, one) in application
                .containers
                .iter_mut()
                .filter(|(name, _)| holders.contains(*name))
            {
                let own = std::mem::replace(&mut one.container.environment, variables.clone());
                one.container.environment.extend(own);
            }
        }
        Ok(application)
    }

    /// The containers by name.
    pub fn definitions(&self) -> impl Iterator<Item = (&String, &Container)> + Clone {
        self.containers
            .iter()
            .map(|(name, one)| (name, &one.container))
    }

    fn directory(&self) -> PathBuf {
        version_directory("/".as_ref(), self.version)
    }

    fn image_directory(&self, installed: &Installed) -> PathBuf {
        self.directory()
            .join(format!("{IMAGES}/{}", installed.image))
    }
}

/// Prefixes an error with `what`.
fn context<E: Into<io::Error>>(what: impl std::fmt::Display) -> impl FnOnce(E) -> io::Error {
    move |error| io::Error::other(format!("{what}: {}", error.into()))
}
