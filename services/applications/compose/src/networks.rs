//! The networks of the services, and their names in them.

use crate::error::{Outcome, needs_host_access, unsupported};
use crate::reader::Reader;
use crate::scalars::{self, NAME_BYTES_MAX};
use crate::service::start_after;
use crate::yaml::{Value, is_listed};

const NO_HOST_NETWORK: &str = "a container has no access to the host's network; use `ports`";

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
    for (_, options) in item.named()? {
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
        for name in options.get("aliases").map_or(&[][..], Value::items) {
            alias(reader, name)?;
        }
    }
    Ok(())
}

/// The top-level `networks`.
pub(crate) fn declared_networks(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    if value.entries()?.len() > 1 {
        reader.warn("no isolation: all containers of the application share one network");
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
        if network.get("external").is_some_and(|flag| !flag.is_off()) {
            reader.warn(&format!("`{name}` is not shared with other applications"));
        }
    }
    Ok(())
}

pub(crate) fn network_mode(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    let mode = value.text()?;
    match mode.split_once(':').unwrap_or((mode, "")) {
        ("bridge" | "default", "") => {}
        ("none", "") => reader.warn("no effect: all containers share one network"),
        ("service", name) => start_after(reader, name),
        ("host", "") => return Err(needs_host_access(NO_HOST_NETWORK)),
        _ => return Err(unsupported(format!("`{mode}` is outside the application"))),
    }
    Ok(())
}
