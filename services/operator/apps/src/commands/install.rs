//! `trousseau install`, `update` and `withdraw`.

use super::recipes::with_notes;
use crate::installer::{Installer, Plan, Refresh, Sources, describe_new_buckets};
use crate::{Context, Result, recipes};
use app_commands::recipe::Lists;
use app_commands::{InstallOptions, UpdateOptions, WithdrawOptions};
use node_client::output::Output;
use serde_json::json;
use servers::Catalog;

pub(super) fn install(context: Context<'_>, mut options: InstallOptions) -> Result<Output> {
    options.server = options.take_options();
    options.name = options
        .name
        .or(options.runtime.map(|one| one.as_str().into()));
    let recipe = options
        .recipe
        .as_ref()
        .map(|one| recipes::find(context, one))
        .transpose()?;
    let mut sources = Sources::parse(context.host, &options.sources)?;
    if let Some(recipe) = recipe {
        sources.set_recipe(recipe, Lists::Replace)?;
    }
    if options.dry_run {
        let installed = Catalog(context.data).all()?;
        let plan = Plan::new(context, sources, options.name, options.server, &installed)?;
        let new_buckets = plan.installation.new_buckets.clone();
        let server = plan.preview(context, &installed)?;
        let (name, rights, list) = (&server.name, server.rights(), server.right_list());
        let buckets = describe_new_buckets(&new_buckets);
        let text =
            console::report::printable(&format!("{name} would be allowed to:\n{rights}{buckets}"));
        return Ok((
            text,
            json!({"name": name, "rights": list, "permissions": server.permissions(), "new_buckets": new_buckets}),
        ));
    }
    let installer = Installer::open(context)?;
    if let (Some(declared), Some(name)) = (&options.server.declared, &options.name) {
        if options.sources.is_empty() && options.recipe.is_none() {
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
    let recipe = plan.installation.server.recipe.clone();
    let output = installer.install(plan, &options.registry_storage)?;
    Ok(match recipe {
        Some(recipe) => with_notes(output, &recipe.notes),
        None => output,
    })
}

pub(super) fn update(context: Context<'_>, options: UpdateOptions) -> Result<Output> {
    let mut chosen = servers::Options::default();
    (chosen.wait, chosen.watch, chosen.yes) = (options.wait, options.watch, options.yes);
    chosen.restart_all = options.restart_all || !options.current_defaults;
    let refresh = Refresh::Sources(&options.registry_storage);
    Installer::open(context)?.reinstall(&options.name, chosen, refresh)
}

pub(super) fn withdraw(context: Context<'_>, options: &WithdrawOptions) -> Result<Output> {
    let right = &options.right;
    let flag = |is_set: bool| is_set.then(Vec::new);
    let value = |one: &Option<String>| one.clone().map(|one| vec![one]);
    let all = [
        ("--use", value(&right.server)),
        ("--bucket", value(&right.bucket)),
        ("--connect", value(&right.connect)),
        ("--listen", flag(right.listen)),
        ("--site", value(&right.one_site).or(flag(right.site))),
        ("--internet", flag(right.internet)),
        ("--folder", flag(right.folder)),
        ("--loopback-clients", flag(right.loopback_clients)),
        ("--login", right.login.clone()),
        ("--login-public", flag(right.login_public)),
        ("--login-exempt", value(&right.login_exempt)),
        ("--ldap", right.ldap.clone()),
    ];
    let mut words = Vec::new();
    if let Some((option, Some(values))) = all.iter().find(|(_, values)| values.is_some()) {
        words.push(*option);
        words.extend(values.iter().map(String::as_str));
    }
    Installer::open(context)?.withdraw(&options.name, &words)
}
