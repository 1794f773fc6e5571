//! The networks of the services, and their names in them.

use crate::Project;
use crate::error::{Outcome, invalid, needs_host_access, unsupported};
use crate::reader::Reader;
use crate::scalars::{self, NAME_BYTES_MAX};
use crate::service::start_after;
use crate::yaml::{Value, is_listed};
use container_spec::{Attachment, DEFAULT_NETWORK, NetworkMode};
use std::collections::BTreeMap;

/// The maximum number of top-level networks.
const NETWORKS_MAX: usize = 64;
const NO_HOST_NETWORK: &str = "a container has no access to the host's network; use `ports`";

impl Project {
    /// Prepares the containers for one network namespace, and warns about the consequences.
    pub(crate) fn share_network(&mut self) {
        let (mut owners, mut has_isolation) = (BTreeMap::new(), false);
        for (name, container) in &mut self.containers {
            has_isolation |= container.network_mode == NetworkMode::None;
            for (network, attachment) in &container.networks {
                has_isolation |= network != DEFAULT_NETWORK || attachment.is_internal;
                container.aliases.extend(attachment.aliases.clone());
            }
            let mut conflict = None;
            for port in &container.ports {
                conflict = conflict.or(owners.insert(*port, name).map(|other| (other, port)));
            }
            self.warnings.extend(conflict.map(|(other, port)| {
                format!(
                    "{other} and {name} both declare port {port}, but only one can listen on it"
                )
            }));
        }
        let warning = "networks: no isolation: all containers of the application share one network";
        self.warnings.extend(has_isolation.then(|| warning.into()));
    }
}

pub(crate) fn alias(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    let alias = scalars::name(value.text()?, NAME_BYTES_MAX)?;
    reader.service.container.aliases.insert(alias);
    Ok(())
}

pub(crate) fn link(reader: &mut Reader<'_>, item: &Value) -> Outcome {
    let text = item.text()?;
    let (name, alias) = text.split_once(':').unwrap_or((text, text));
    start_after(reader, name);
    if alias != name {
        let alias = scalars::name(alias, NAME_BYTES_MAX)?;
        reader.service.links.insert(alias, name.to_owned());
    }
    Ok(())
}

pub(crate) fn networks(reader: &mut Reader<'_>, item: &Value) -> Outcome {
    for (name, options) in item.named()? {
        options.allow_keys(
            "aliases driver_opts gw_priority interface_name ipv4_address ipv6_address \
             link_local_ips mac_address priority",
        )?;
        if options
            .get("ipv4_address")
            .or(options.get("ipv6_address"))
            .is_some()
        {
            reader.warn("a fixed address has no effect: use the name of the service");
        }
        let attachment = attach(reader, name)?;
        for alias in options.get("aliases").map_or(&[][..], Value::items) {
            let alias = scalars::name(alias.text()?, NAME_BYTES_MAX)?;
            attachment.aliases.insert(alias);
        }
    }
    Ok(())
}

fn attach<'a>(reader: &'a mut Reader<'_>, name: &str) -> Outcome<&'a mut Attachment> {
    let declared = reader.is_network_internal.get(name).copied();
    // Release 0.3 accepts any name, and its applications must remain updatable.
    let is_implicit = name == DEFAULT_NETWORK || reader.settings.has_shared_network;
    let is_internal = declared
        .or(is_implicit.then_some(false))
        .ok_or_else(|| invalid(format!("`{name}` is not in the top-level `networks`")))?;
    let networks = &mut reader.service.container.networks;
    let attachment = networks.entry(name.to_owned()).or_default();
    attachment.is_internal = is_internal;
    Ok(attachment)
}

/// The top-level `networks`.
pub(crate) fn declared_networks(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    if value.entries()?.len() > NETWORKS_MAX {
        return Err(unsupported(format!("more than {NETWORKS_MAX} networks")));
    }
    // All names first, so that a refused network does not make the later ones undefined.
    for (name, network) in value.entries()? {
        let name = scalars::name(name, NAME_BYTES_MAX)?;
        let is_internal = network.flag_at("internal", false)?;
        reader.is_network_internal.insert(name, is_internal);
    }
    for (name, network) in value.entries()? {
        network.allow_keys(
            "attachable driver driver_opts enable_ipv4 enable_ipv6 external internal ipam labels \
             name",
        )?;
        let driver = network.text_at("driver")?.unwrap_or("bridge");
        if is_listed(driver, "host macvlan ipvlan") || network.text_at("name")? == Some("host") {
            return Err(needs_host_access(format!("`{name}`: {NO_HOST_NETWORK}")));
        }
        if network.get("ipam").is_some_and(|ipam| !ipam.is_off()) {
            reader.warn(&format!(
                "`ipam` of `{name}` has no effect: the node chooses the addresses"
            ));
        }
        if network.get("external").is_some_and(|flag| !flag.is_off()) {
            reader.warn(&format!("`{name}` is not shared with other applications"));
        }
    }
    Ok(())
}

pub(crate) fn network_mode(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    let mode = value.text()?;
    reader.service.container.network_mode = match mode.split_once(':').unwrap_or((mode, "")) {
        ("bridge" | "default", "") => NetworkMode::Own,
        ("none", "") => NetworkMode::None,
        ("service", name) => {
            start_after(reader, name);
            reader.service.optional.remove(name);
            NetworkMode::Service(name.to_owned())
        }
        ("host", "") => return Err(needs_host_access(NO_HOST_NETWORK)),
        _ => return Err(unsupported(format!("`{mode}` is outside the application"))),
    };
    Ok(())
}

/// Whether the service has no route to the outside, so that Docker would publish none of its ports.
pub(crate) fn is_isolated(reader: &Reader<'_>) -> bool {
    let container = &reader.service.container;
    match container.network_mode {
        _ if reader.settings.has_shared_network => false,
        NetworkMode::None => true,
        NetworkMode::Service(_) => false,
        NetworkMode::Own if container.networks.is_empty() => {
            reader.is_network_internal.get(DEFAULT_NETWORK) == Some(&true)
        }
        NetworkMode::Own => container.networks.values().all(|one| one.is_internal),
    }
}

/// Resolves a chain of `service:` modes, and applies the options of the default network. The
/// service's dependencies must be in the project.
pub(crate) fn finish(reader: &mut Reader<'_>) -> Outcome {
    let container = &mut reader.service.container;
    match (&container.network_mode, container.networks.is_empty()) {
        (NetworkMode::Service(_) | NetworkMode::None, false)
            if !reader.settings.has_shared_network =>
        {
            return Err(invalid("it cannot be combined with `networks`"));
        }
        (NetworkMode::Service(name), _) => {
            if let Some(other) = reader.project.containers.get(name)
                && matches!(other.network_mode, NetworkMode::Service(_))
            {
                container.network_mode = other.network_mode.clone();
            }
        }
        (NetworkMode::Own, true) if reader.is_network_internal.contains_key(DEFAULT_NETWORK) => {
            attach(reader, DEFAULT_NETWORK)?;
        }
        _ => {}
    }
    Ok(())
}
