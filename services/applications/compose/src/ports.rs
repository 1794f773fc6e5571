//! The ports of the services.

use crate::PUBLISHED_PORTS_MAX;
use crate::error::{Outcome, invalid, unsupported};
use crate::reader::Reader;
use crate::scalars::{self, NAME_BYTES_MAX};
use crate::yaml::Value;
use container_spec::{Port, PublishedPort};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;

/// The maximum number of ports that one service may declare.
const INNER_PORTS_MAX: usize = 2 * PUBLISHED_PORTS_MAX;

pub(crate) fn publish(reader: &mut Reader<'_>, item: &Value) -> Outcome {
    let (address, outer, inner, protocol) = if let Value::Text(text) = item {
        let (mapping, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let mut parts = mapping.rsplitn(3, ':');
        let (inner, outer) = (parts.next().unwrap_or(""), parts.next());
        (parts.next(), outer, inner, protocol)
    } else {
        item.allow_keys("target published host_ip protocol app_protocol mode name")?;
        let protocol = item.text_at("protocol")?.unwrap_or("tcp");
        let (address, outer) = (item.text_at("host_ip")?, item.text_at("published")?);
        (address, outer, item.required("target")?, protocol)
    };
    let inner = declare(reader, inner, protocol)?;
    let address: IpAddr = match address.map(|text| text.trim_matches(['[', ']'])) {
        None | Some("") => Ipv4Addr::UNSPECIFIED.into(),
        Some(text) => text
            .parse()
            .map_err(|_| invalid(format!("`{text}` is not an IP address")))?,
    };
    let outer = match outer {
        None | Some("" | "0") => return Ok(()),
        Some(_) if crate::networks::is_isolated(reader) => {
            reader.warn("not published: the service has only internal networks, or none");
            return Ok(());
        }
        Some(text) => range(text)?,
    };
    // With a single container port, a host range means any one port from that range.
    if inner.len() != 1 && inner.len() != outer.len() {
        return Err(invalid("the two ranges of ports differ in length"));
    }
    let (count, address) = (inner.len() as u16, SocketAddr::new(address, *outer.start()));
    let first = inner.first().copied();
    first.map_or(Ok(()), |inner| {
        add_published(
            reader,
            PublishedPort {
                address,
                inner,
                count,
            },
        )
    })
}

fn add_published(reader: &mut Reader<'_>, new: PublishedPort) -> Outcome {
    let (project, service) = (&mut reader.project, &reader.service.name);
    if project
        .published
        .get(service)
        .is_some_and(|own| own.contains(&new))
    {
        return Ok(());
    }
    if project.published_ports().count() + usize::from(new.count) > PUBLISHED_PORTS_MAX {
        let message = format!("more than {PUBLISHED_PORTS_MAX} published ports in one application");
        return Err(unsupported(message));
    }
    let is_taken = |other: &PublishedPort| {
        let offset = other.address.port().checked_sub(new.address.port());
        (other.address.ip(), other.inner.is_udp) == (new.address.ip(), new.inner.is_udp)
            && offset.is_some_and(|offset| offset < new.count)
    };
    if let Some(other) = project.published_ports().find(is_taken) {
        return Err(invalid(format!("{} is published twice", other.address)));
    }
    project
        .published
        .entry(service.clone())
        .or_default()
        .insert(new);
    Ok(())
}

impl crate::Project {
    /// Each single port that one of its services publishes.
    pub fn published_ports(&self) -> impl Iterator<Item = PublishedPort> {
        self.published
            .values()
            .flatten()
            .flat_map(|range| range.ports())
    }
}

pub(crate) fn expose(reader: &mut Reader<'_>, item: &Value) -> Outcome {
    let text = item.text()?;
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    declare(reader, ports, protocol).map(drop)
}

fn declare(reader: &mut Reader<'_>, ports: &str, protocol: &str) -> Outcome<Vec<Port>> {
    let is_udp = protocol.eq_ignore_ascii_case("udp");
    if !is_udp && !protocol.eq_ignore_ascii_case("tcp") {
        return Err(unsupported(format!("the protocol `{protocol}`")));
    }
    let (numbers, declared) = (range(ports)?, &mut reader.service.container.ports);
    if declared.len() + numbers.len() > INNER_PORTS_MAX {
        return Err(unsupported(format!("more than {INNER_PORTS_MAX} ports")));
    }
    let ports: Vec<_> = numbers.map(|number| Port { number, is_udp }).collect();
    declared.extend(&ports);
    Ok(ports)
}

fn range(text: &str) -> Outcome<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first @ 1..), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err(invalid(format!(
            "`{text}` is not a port or a range of ports"
        ))),
    }
}

/// Umbrel's files have a service without an image, whose environment specifies the web interface.
pub(crate) fn umbrel_proxy(reader: &mut Reader<'_>, environment: &Value) -> Outcome {
    reader.warn("it is replaced by `--site`, which asks for no login");
    if let Some(port) = environment.text_at("APP_PORT")?.filter(|p| !p.is_empty()) {
        reader.project.web_port = Some(*range(port)?.start());
    }
    // These files address each container as APPLICATION_SERVICE_1.
    let host = environment.text_at("APP_HOST")?.unwrap_or("");
    let containers = &mut reader.project.containers;
    let prefix = |name: &String| host.strip_suffix(&format!("_{name}_1"));
    if let Some(application) = containers.keys().filter_map(prefix).min() {
        for (name, container) in containers {
            let alias = scalars::name(&format!("{application}_{name}_1"), NAME_BYTES_MAX)?;
            container.aliases.insert(alias);
        }
    }
    Ok(())
}

/// Chooses the web port.
pub(crate) fn finish(reader: &mut Reader<'_>) {
    let web_ports = &reader.variables.web_ports;
    reader.project.web_port = reader.project.web_port.or(web_ports.first().copied());
    let mut warnings = Vec::new();
    if let Some(port) = reader.project.web_port
        && web_ports.iter().any(|other| *other != port)
    {
        let all = BTreeSet::from_iter(web_ports);
        warnings.push(format!(
            "the file has web interfaces on the ports {all:?}; the site forwards only to {port}, or \
             to `--port`"
        ));
    }
    warnings.iter().for_each(|warning| reader.warn(warning));
}
