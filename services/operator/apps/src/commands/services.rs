//! `trousseau run` and `stop`: the operator's custom services, on a running node.

use crate::host::{Host, Request};
use crate::installer::replicated::services::check_local;
use crate::stored_services::StoredServices;
use crate::{Context, Error, Result, extra_services};
use manifests::{EndpointRange, Manifest, Policy};
use node_client::output::Output;
use node_client::running_node::{READY_TIMEOUT, ServiceList, reload, wait_ready};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Reads and checks each manifest and its program. This needs no node.
pub(crate) fn read(host: &dyn Host, manifests: &[PathBuf]) -> Result<Vec<extra_services::Service>> {
    let mut new = Vec::new();
    for path in manifests {
        let text = node_client::text_file::read(&host.local(Request::File, path)?)?;
        let mut service = extra_services::parse(path, text)?;
        service.program = Some(host.local(Request::File, service.path()?)?);
        service.check_program()?;
        new.push(service);
    }
    Ok(new)
}

/// Like [`read`], within the rights of the caller.
pub(crate) fn read_permitted(
    context: Context<'_>,
    manifests: &[PathBuf],
) -> Result<Vec<extra_services::Service>> {
    let new = read(context.host, manifests)?;
    for service in new.iter().filter(|_| context.is_remote) {
        crate::remote::check_manifest(&Manifest::parse(&service.file, &service.manifest)?)?;
    }
    Ok(new)
}

/// Checks that the node can run the `new` services beside its other guests, and returns its policy.
pub(crate) fn check_addition(
    context: Context<'_>,
    new: &[extra_services::Service],
) -> Result<Policy> {
    let Context { data, built_in, .. } = context;
    let running = ServiceList::fetch(data)?;
    let stored = StoredServices::of(data);
    let (mut others, _) = stored.read();
    for service in new {
        if !stored.has(&service.name) && running.get(&service.name).is_some() {
            let (file, name) = (service.file.clone(), service.name.clone());
            return Err(Error::ServiceExists(file, name));
        }
    }
    others.retain(|other| new.iter().all(|service| service.name != other.name));
    others.extend(new.iter().cloned());
    extra_services::check_sizes(&others)?;
    let policy = extra_services::policy_with(built_in, &others)?;
    if let Some(service) = new
        .iter()
        .find(|one| policy.replaced().contains(&one.name) && !stored.has(&one.name))
    {
        return Err(Error::BuiltInName(service.file.clone()));
    }
    Ok(policy)
}

pub(super) fn run(context: Context<'_>, manifests: &[PathBuf]) -> Result<Output> {
    let (data, new) = (context.data, read_permitted(context, manifests)?);
    let stored = StoredServices::of(data);
    new.iter()
        .try_for_each(|one| check_local(data, &one.name))?;
    let policy = check_addition(context, &new)?;
    for service in &new {
        stored.store(service)?;
    }
    let node = reload(data)?;
    let states: Result<Vec<Output>> = new
        .iter()
        .map(|service| wait_started(data, &node, &policy, &service.name))
        .collect();
    let (texts, fields): (Vec<String>, Vec<Value>) = states?.into_iter().unzip();
    Ok((texts.concat(), json!({"running": fields})))
}

/// Checks that no other guest of the node depends on these services.
pub(crate) fn check_removal(context: Context<'_>, names: &[String]) -> Result<()> {
    let Context { data, built_in, .. } = context;
    let (mut others, _) = StoredServices::of(data).read();
    let were_consistent = extra_services::policy_with(built_in, &others).is_ok();
    others.retain(|other| !names.contains(&other.name));
    if let (true, Err(error)) = (
        were_consistent,
        extra_services::policy_with(built_in, &others),
    ) {
        return Err(Error::HasDependents(error));
    }
    Ok(())
}

pub(super) fn stop(context: Context<'_>, names: &[String]) -> Result<Output> {
    let (data, stored) = (context.data, StoredServices::of(context.data));
    if let Some(name) = names.iter().find(|name| !stored.has(name)) {
        return Err(Error::NoService(name.clone()));
    }
    names.iter().try_for_each(|name| check_local(data, name))?;
    check_removal(context, names)?;
    names.iter().try_for_each(|name| stored.remove(name))?;
    reload(data)?;
    let text = format!("Removed {}. Any stored data is kept.\n", names.join(", "));
    Ok((text, json!({"stopped": names})))
}

/// Waits until `service` is ready, and reports its address.
fn wait_started(data: &Path, node: &ServiceList, policy: &Policy, name: &str) -> Result<Output> {
    wait_ready(data, node, name, READY_TIMEOUT)
        .map_err(|why| Error::ServiceNotReady(why, name.into()))?;
    let addresses = policy
        .get(name)
        .into_iter()
        .flat_map(Manifest::own_addresses);
    Ok(report_running(name, addresses))
}

/// Reports that a service is running.
pub(crate) fn report_running(
    name: &str,
    addresses: impl IntoIterator<Item = EndpointRange>,
) -> Output {
    let addresses = Vec::from_iter(addresses.into_iter().map(|at| at.to_string()));
    let text = match addresses.as_slice() {
        [] => format!("{name} is running\n"),
        all => format!("{name} is running, listening on {}\n", all.join(" and ")),
    };
    (text, json!({"name": name, "addresses": addresses}))
}
