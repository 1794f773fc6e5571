//! `trousseau install`, `update` and `withdraw`.

use crate::installer::{Installer, Plan, Refresh, Sources};
use crate::{Context, Result};
use app_commands::{InstallOptions, Right, UpdateOptions, WithdrawOptions};
use node_client::output::Output;
use serde_json::json;
use servers::Catalog;

pub(super) fn install(context: Context<'_>, mut options: InstallOptions) -> Result<Output> {
    (options.server.buckets, options.server.runtime) = (options.buckets, options.runtime);
    options.server.storage = options.storage;
    options.name = options
        .name
        .or(options.runtime.map(|one| one.as_str().into()));
    let mut sources = Sources::parse(context.host, &options.sources)?;
    if options.dry_run {
        let installed = Catalog(context.data).all()?;
        let plan = Plan::new(context, sources, options.name, options.server, &installed)?;
        let server = plan.preview(context, &installed)?;
        let (name, rights, list) = (&server.name, server.rights(), server.right_list());
        let text = console::report::printable(&format!("{name} would be allowed to:\n{rights}"));
        return Ok((
            text,
            json!({"name": name, "rights": list, "permissions": server.permissions()}),
        ));
    }
    let installer = Installer::open(context)?;
    if let (Some(declared), Some(name)) = (&options.server.declared, &options.name) {
        if options.sources.is_empty() {
            return installer.reinstall(name, options.server, Refresh::Nothing);
        }
        installer.complete_sources(name, declared, &mut sources);
        if let Some((user, key)) = declared.volume_key {
            installer.adopt_volume_key(name, user, key)?;
        }
    }
    let mut plan = Plan::new(
        context,
        sources,
        options.name,
        options.server,
        &installer.servers,
    )?;
    plan.installation.server.run_state.is_stopped = options.no_start;
    installer.install(plan, &options.registry_storage)
}

pub(super) fn update(context: Context<'_>, options: UpdateOptions) -> Result<Output> {
    let mut chosen = servers::Options::default();
    (chosen.wait, chosen.watch, chosen.yes) = (options.wait, options.watch, options.yes);
    chosen.restart_all = options.restart_all || !options.current_defaults;
    let refresh = Refresh::Sources(&options.registry_storage);
    Installer::open(context)?.reinstall(&options.name, chosen, refresh)
}

pub(super) fn withdraw(context: Context<'_>, options: &WithdrawOptions) -> Result<Output> {
    let right: &[&str] = match (&options.right, &options.right.server, &options.right.bucket) {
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
        (
            Right {
                one_site: Some(name),
                ..
            },
            ..,
        ) => &["--site", name],
        (Right { site: true, .. }, ..) => &["--site"],
        (Right { internet: true, .. }, ..) => &["--internet"],
        (Right { folder: true, .. }, ..) => &["--folder"],
        _ => &["--loopback-clients"],
    };
    Installer::open(context)?.withdraw(&options.name, right)
}
