//! The options of `install`, `update` and `withdraw`.

use command_syntax::number;
use protocol::functions::Language;
use serde::{Deserialize, Serialize};
use std::mem::take;

/// The options of `install`.
#[derive(clap::Args, Serialize, Deserialize)]
pub struct InstallOptions {
    /// A Compose file or an image in a registry, and files with images, packages or archives. The
    /// files of one application are unpacked in this order.
    #[arg(required_unless_present = "recipe", value_name = "SOURCE")]
    pub sources: Vec<String>,
    /// Install this recipe; see `app recipe list`. --env answers its questions, and other options
    /// replace its defaults. Each SOURCE is then an archive of its images.
    #[arg(long, value_name = "NAME|./DIRECTORY", conflicts_with = "runtime")]
    pub recipe: Option<String>,
    /// Whether the uploaded file precedes `sources`.
    #[arg(skip)]
    pub takes_upload: bool,
    /// The application's name. An installed application is updated, and omitted options keep their
    /// values. The default comes from the recipe, the Compose file, --site or the image's name.
    #[arg(long)]
    pub name: Option<String>,
    /// Let it read and write this bucket, with a dedicated key in its environment.
    #[arg(long = "bucket", value_name = "[CONTAINERS=]BUCKET")]
    pub buckets: Vec<String>,
    /// Install these files as the function runtime for this language, instead of as an application:
    /// python or javascript.
    #[arg(long, value_name = "LANGUAGE")]
    pub runtime: Option<Language>,
    /// Let the registry refer to this server, although its address is more private.
    #[arg(long, value_name = "HOST:PORT")]
    pub registry_storage: Vec<String>,
    /// Print its rights, and change nothing. This needs neither a running node nor the images.
    #[arg(long)]
    pub dry_run: bool,
    /// Leave it stopped, so that `app run` can prepare its data before `app start`.
    #[arg(long, conflicts_with = "runtime")]
    #[serde(default)]
    pub no_start: bool,
    /// Its rights, limits and start settings.
    #[command(flatten)]
    pub server: servers::Options,
    /// Where its data is stored.
    #[command(flatten)]
    pub storage: servers::StorageOptions,
}

impl InstallOptions {
    /// Takes out the options that define the application.
    pub fn take_options(&mut self) -> servers::Options {
        let mut options = take(&mut self.server);
        (options.buckets, options.storage) = (take(&mut self.buckets), take(&mut self.storage));
        options.runtime = self.runtime;
        options
    }
}

/// The options of `update`.
#[derive(clap::Args, Serialize, Deserialize)]
pub struct UpdateOptions {
    /// The application.
    pub name: String,
    /// How long to wait until the new version is ready, as for `app install`.
    #[arg(long, value_name = "SECONDS", value_parser = number(1..=u32::MAX))]
    pub wait: Option<u32>,
    /// How long an updated application must run without a crash before it is accepted. Its clients
    /// wait meanwhile. The default is 15.
    #[arg(long, value_name = "SECONDS", value_parser = number(0..=u32::MAX))]
    pub watch: Option<u32>,
    /// Let the registry refer to this server, although its address is more private.
    #[arg(long, value_name = "HOST:PORT")]
    pub registry_storage: Vec<String>,
    /// Update it with a trial that restarts all containers, even unchanged ones.
    #[arg(long)]
    #[serde(default)]
    pub restart_all: bool,
    /// Implied by the spelling `app update`. Without it, everything restarts, as in release 0.3.
    #[arg(long, hide = true)]
    #[serde(default)]
    pub current_defaults: bool,
    /// Skip the confirmation prompt, which appears only if its rights change.
    #[arg(long)]
    pub yes: bool,
}

/// The options of `withdraw`.
#[derive(clap::Args, Serialize, Deserialize)]
pub struct WithdrawOptions {
    /// The application.
    pub name: String,
    /// The right to revoke.
    #[command(flatten)]
    pub right: Right,
}

/// Exactly one right of a server.
#[derive(clap::Args, Serialize, Deserialize)]
#[group(required = true, multiple = false)]
pub struct Right {
    /// Close its listeners.
    #[arg(long)]
    pub listen: bool,
    /// Stop serving all its web sites.
    #[arg(long)]
    pub site: bool,
    /// Stop serving this web site, or this path of it.
    #[arg(long, value_name = "NAME[/PATH]")]
    pub one_site: Option<String>,
    /// Revoke its access to that application.
    #[arg(long = "use", value_name = "APPLICATION")]
    pub server: Option<String>,
    /// Revoke its access to this bucket.
    #[arg(long)]
    pub bucket: Option<String>,
    /// Revoke its access to this host.
    #[arg(long, value_name = "HOST:PORT")]
    pub connect: Option<String>,
    /// Revoke its access to the internet.
    #[arg(long)]
    pub internet: bool,
    /// End the logins of this group, or of all groups.
    #[arg(long, value_name = "GROUP", num_args = 0..=1, action = clap::ArgAction::Set)]
    pub login: Option<Vec<String>>,
    /// Require its secret for each login again.
    #[arg(long)]
    #[serde(default)]
    pub login_public: bool,
    /// Require a login for this path again.
    #[arg(long, value_name = "PATH")]
    pub login_exempt: Option<String>,
    /// Revoke its LDAP access to this group, or to all groups.
    #[arg(long, value_name = "GROUP", num_args = 0..=1, action = clap::ArgAction::Set)]
    pub ldap: Option<Vec<String>>,
    /// Unmount its /folder.
    #[arg(long)]
    pub folder: bool,
    /// Show it the real addresses of its clients.
    #[arg(long)]
    pub loopback_clients: bool,
}
