//! `trousseau install`, `update`, `withdraw` and `uninstall`.

use crate::installer::{Installer, Plan, Sources};
use crate::output::{Error, Output};
use clap::Args;
use command_syntax::number;
use protocol::functions::Language;
use serde_json::json;
use servers::Catalog;
use std::path::Path;

#[derive(Args)]
pub(super) struct InstallOptions {
    /// A Compose file or an image in a registry, and files with images, packages or archives. The
    /// files of one server are unpacked in this order.
    #[arg(required = true, value_name = "SOURCE")]
    pub(super) sources: Vec<String>,
    /// The server's name. An installed server is updated, and omitted options keep their values.
    /// The default comes from the Compose file, --site or the image's name.
    #[arg(long)]
    name: Option<String>,
    /// Let it read and write this bucket, with a dedicated key in its environment.
    #[arg(long = "bucket", value_name = "BUCKET")]
    buckets: Vec<String>,
    /// Install these files as the function runtime for this language, instead of as a server:
    /// python or javascript.
    #[arg(long, value_name = "LANGUAGE")]
    runtime: Option<Language>,
    /// Print its rights, and change nothing. This needs neither a running node nor the images.
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    server: servers::Options,
    #[command(flatten)]
    storage: servers::StorageOptions,
}

impl InstallOptions {
    pub(super) fn run(mut self, data: &Path) -> Result<Output, Error> {
        (self.server.buckets, self.server.runtime) = (self.buckets, self.runtime);
        self.server.storage = self.storage;
        self.name = self.name.or(self.runtime.map(|one| one.as_str().into()));
        let sources = Sources::parse(&self.sources)?;
        if self.dry_run {
            let installed = Catalog(data).all()?;
            let plan = Plan::new(data, sources, self.name, self.server, &installed)?;
            let server = plan.preview(data, &installed)?;
            let (name, rights, list) = (&server.name, server.rights(), server.right_list());
            let text =
                console::report::printable(&format!("{name} would be allowed to:\n{rights}"));
            return Ok((text, json!({"name": name, "rights": list})));
        }
        let installer = Installer::open(data)?;
        let plan = Plan::new(data, sources, self.name, self.server, &installer.servers)?;
        Ok(installer.install(plan)?)
    }
}

#[derive(Args)]
pub(super) struct UpdateOptions {
    /// The server.
    pub(super) name: String,
    /// How long to wait until the new version is ready, as for `install`.
    #[arg(long, value_name = "SECONDS", value_parser = number(1..=u32::MAX))]
    wait: Option<u32>,
    /// How long an updated server must run without a crash before it is accepted. Its clients wait
    /// meanwhile. The default is 15.
    #[arg(long, value_name = "SECONDS", value_parser = number(0..=u32::MAX))]
    watch: Option<u32>,
    /// Skip the confirmation prompt, which appears only if its rights change.
    #[arg(long)]
    yes: bool,
}

impl UpdateOptions {
    pub(super) fn run(self, data: &Path) -> Result<Output, Error> {
        let installer = Installer::open(data)?;
        let (name, server) = (&self.name, installer.find(&self.name)?);
        if server.sources.is_empty() {
            let advice = format!("run `trousseau install SOURCE --name {name}`");
            return Err(format!("the source of {name} was not recorded; {advice}").into());
        }
        let mut options = servers::Options::default();
        (options.wait, options.watch, options.yes) = (self.wait, self.watch, self.yes);
        let sources = Sources::parse(&server.sources)?;
        let mut plan = Plan::new(data, sources, Some(self.name), options, &installer.servers)?;
        plan.installation.is_confirmed |= plan.installation.server.rights() == server.rights();
        Ok(installer.install(plan)?)
    }
}

#[derive(Args)]
pub(super) struct WithdrawOptions {
    /// The server.
    name: String,
    #[command(flatten)]
    right: Right,
}

#[derive(Args)]
#[group(required = true, multiple = false)]
struct Right {
    /// Close its listeners.
    #[arg(long)]
    listen: bool,
    /// Stop serving it as a web site.
    #[arg(long)]
    site: bool,
    /// Revoke its access to that server.
    #[arg(long = "use", value_name = "SERVER")]
    server: Option<String>,
    /// Revoke its access to this bucket.
    #[arg(long)]
    bucket: Option<String>,
    /// Revoke its access to this host.
    #[arg(long, value_name = "HOST:PORT")]
    connect: Option<String>,
    /// Revoke its access to the internet.
    #[arg(long)]
    internet: bool,
    /// Unmount its /folder.
    #[arg(long)]
    folder: bool,
    /// Show it the real addresses of its clients.
    #[arg(long)]
    loopback_clients: bool,
}

impl WithdrawOptions {
    pub(super) fn run(&self, data: &Path) -> Result<Output, Error> {
        let right: &[&str] = match (&self.right, &self.right.server, &self.right.bucket) {
            (_, Some(server), _) => &["--use", server],
            (_, _, Some(bucket)) => &["--bucket", bucket],
            (
                Right {
                    connect: Some(host),
                    ..
                },
                ..,
            ) => &["--connect", host],
            (Right { listen: true, .. }, ..) => &["--listen"],
            (Right { site: true, .. }, ..) => &["--site"],
            (Right { internet: true, .. }, ..) => &["--internet"],
            (Right { folder: true, .. }, ..) => &["--folder"],
            _ => &["--loopback-clients"],
        };
        Ok(Installer::open(data)?.withdraw(&self.name, right)?)
    }
}

pub(super) fn uninstall(data: &Path, name: &str) -> Result<Output, Error> {
    Ok(Installer::open(data)?.uninstall(name)?)
}
