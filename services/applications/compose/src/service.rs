//! The keys that describe the process of a service: its command, environment, limits and life
//! cycle.

use crate::error::{Outcome, invalid, needs_host_access, unsupported};
use crate::keys::NO_DEVICES;
use crate::reader::Reader;
use crate::scalars::{self, HOST_NAME_BYTES_MAX, bytes, milliseconds, number};
use crate::variables::{is_site_variable, site_port};
use crate::yaml::{Value, is_listed};
use container_spec::{Architecture, Condition, Port, Privileges, Restart, Schedule};

/// Capabilities that programs only need for tuning or for optional features such as ping.
const CAPABILITIES_DISPENSABLE: &str = "AUDIT_WRITE BLOCK_SUSPEND DAC_READ_SEARCH IPC_LOCK LEASE \
    MKNOD NET_BROADCAST NET_RAW SYS_NICE SYS_RESOURCE WAKE_ALARM";
const CAPABILITIES_REFUSED: &str = "ALL AUDIT_CONTROL AUDIT_READ BPF CHECKPOINT_RESTORE IPC_OWNER \
    LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE NET_ADMIN PERFMON SYSLOG SYS_ADMIN SYS_BOOT SYS_MODULE \
    SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_TIME SYS_TTY_CONFIG";

pub(crate) fn image(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    let image = value.text()?;
    reader.service.container.image = image.to_owned();
    let is_valid = image.starts_with(|c: char| c.is_ascii_alphanumeric())
        && image.ends_with(|c| !":/@".contains(c))
        && image.chars().all(|c| c.is_ascii_graphic());
    let message = || format!("`{image}` is not the name of an image");
    is_valid.ok_or_else(|| invalid(message()))
}

pub(crate) fn build(reader: &mut Reader<'_>, _: &Value) -> Outcome {
    if reader.service.container.image.is_empty() {
        return Err(unsupported(
            "building; build the image, and name it in `image`",
        ));
    }
    reader.warn("no effect: the image is not built");
    Ok(())
}

pub(crate) fn platform(_: &mut Reader<'_>, value: &Value) -> Outcome {
    let platform = value.text()?;
    let mut parts = platform.split('/').take(2);
    if parts.all(|part| part == "linux" || Architecture::HOST.matches(part)) {
        return Ok(());
    }
    let host = Architecture::HOST.image_name();
    Err(unsupported(format!(
        "`{platform}`; only linux/{host} runs on this node"
    )))
}

/// `entrypoint` and `command`.
pub(crate) fn arguments(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    let arguments = match value {
        Value::Text(line) => {
            let (words, operator) = crate::words::split(line)?;
            if let Some(operator) = operator {
                reader.warn(&format!(
                    "no shell runs, so it ends before the `{operator}`; use `sh -c '…'`"
                ));
            }
            words
        }
        list => strings(list.items())?,
    };
    let container = &mut reader.service.container;
    match reader.key {
        "entrypoint" => container.entrypoint = Some(arguments),
        _ => container.command = Some(arguments),
    }
    Ok(())
}

fn strings(items: &[Value]) -> Outcome<Vec<String>> {
    items
        .iter()
        .map(|item| Ok(item.text()?.to_owned()))
        .collect()
}

pub(crate) fn env_file(reader: &mut Reader<'_>, item: &Value) -> Outcome {
    let path = item.text().or_else(|_| {
        item.allow_keys("path required format")?;
        item.required("path")
    });
    let path = scalars::project_path(path?)?;
    let is_raw = match item.text_at("format")? {
        None => false,
        Some("raw") => true,
        Some(other) => return Err(invalid(format!("unknown format `{other}`"))),
    };
    let service = &mut reader.service;
    let (all, fixed) = (&mut service.container.environment, &service.fixed_variables);
    if !reader.variables.apply_file(&path, is_raw, all, fixed)? && item.flag_at("required", true)? {
        return Err(invalid(format!("`{path}` does not exist")));
    }
    Ok(())
}

pub(crate) fn environment(reader: &mut Reader<'_>, item: &Value) -> Outcome {
    if let Value::Text(text) = item {
        let (name, value) = text.split_once('=').unzip();
        return set_variable(reader, name.unwrap_or(text), value);
    }
    item.entries()?
        .iter()
        .try_for_each(|(name, value)| match value {
            Value::Null => set_variable(reader, name, None),
            Value::Text(value) => set_variable(reader, name, Some(value)),
            _ => Err(invalid(format!("the value of {name} must be a string"))),
        })
}

fn set_variable(reader: &mut Reader<'_>, name: &str, value: Option<&str>) -> Outcome {
    if name.is_empty() || name.contains(['=', '\0']) {
        return Err(invalid(format!("`{name}` is not the name of a variable")));
    }
    let value = match value {
        None => reader.variables.value_or_secret(name),
        // In Coolify's templates, this value is a path relative to the site URL.
        Some(path) if is_site_variable(name) && (path.is_empty() || path.starts_with('/')) => {
            let site = reader.variables.value(name);
            site.map(|site| site + path.trim_end_matches('/'))
        }
        Some(value) => Some(value.to_owned()),
    };
    reader.service.fixed_variables.insert(name.to_owned());
    let container = &mut reader.service.container;
    let is_udp = false;
    container
        .ports
        .extend(site_port(name).map(|number| Port { number, is_udp }));
    match value {
        Some(value) => container.environment.insert(name.to_owned(), value),
        None => container.environment.remove(name),
    };
    Ok(())
}

/// The keys whose value is one scalar.
pub(crate) fn setting(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    let text = value.text()?;
    let container = &mut reader.service.container;
    match reader.key {
        // The result of `${UID}:${GID}` when both variables are unset.
        "user" if text == ":" => {}
        "user" => container.user = Some(text.trim_end_matches(':').to_owned()),
        "working_dir" if text.starts_with('/') => container.directory = Some(text.to_owned()),
        "working_dir" => return Err(invalid("it must be an absolute path")),
        "hostname" => container.hostname = Some(scalars::name(text, HOST_NAME_BYTES_MAX)?),
        "init" => container.has_init = value.flag()?,
        "read_only" => container.is_read_only = value.flag()?,
        "shm_size" => container.shm_bytes = bytes(text)?,
        "stop_signal" => container.stop_signal = Some(text.to_owned()),
        "stop_grace_period" => container.stop_timeout_ms = Some(milliseconds(text)?),
        "restart" => container.restart = restart(text)?,
        "exclude_from_hc" => reader.service.is_unmonitored = value.flag()?,
        "mem_limit" => limit_memory(reader, text)?,
        "scale" => replicas(text)?,
        _ if is_listed(text, "runc crun") => {}
        _ => {
            return Err(needs_host_access(format!(
                "`{text}` is a program of the host"
            )));
        }
    }
    Ok(())
}

fn restart(policy: &str) -> Outcome<Restart> {
    match policy.split(':').next() {
        Some("no" | "none" | "false") => Ok(Restart::Never),
        Some("on-failure") => Ok(Restart::OnFailure),
        Some("always" | "unless-stopped" | "any") => Ok(Restart::Always),
        _ => Err(invalid(format!("unknown restart policy `{policy}`"))),
    }
}

fn limit_memory(reader: &mut Reader<'_>, size: &str) -> Outcome {
    let limit = bytes(size)?.map(|bytes| (reader.service.name.clone(), bytes));
    reader.project.memory_bytes.extend(limit);
    Ok(())
}

fn replicas(count: &str) -> Outcome {
    match number::<u32>(count)? {
        1 => Ok(()),
        _ => Err(unsupported(format!(
            "{count} replicas; a service runs exactly once"
        ))),
    }
}

pub(crate) fn deploy(reader: &mut Reader<'_>, deploy: &Value) -> Outcome {
    deploy.allow_keys(
        "endpoint_mode labels mode placement replicas resources restart_policy rollback_config \
         update_config",
    )?;
    let part = |path| deploy.at(path).unwrap_or(&Value::Null);
    part("resources").allow_keys("limits reservations")?;
    part("resources.limits").allow_keys("cpus memory pids")?;
    part("restart_policy").allow_keys("condition delay max_attempts window")?;
    if !part("resources.reservations.devices").is_off() {
        return Err(needs_host_access(NO_DEVICES));
    }
    if !part("resources.limits.cpus").is_off() || !part("resources.limits.pids").is_off() {
        reader.warn("of the limits, only `memory` has an effect");
    }
    if let Some(size) = deploy.text_at("resources.limits.memory")? {
        limit_memory(reader, size)?;
    }
    if let Some(policy) = deploy.get("restart_policy") {
        reader.service.container.restart = restart(policy.text_at("condition")?.unwrap_or("any"))?;
    }
    replicas(deploy.text_at("replicas")?.unwrap_or("1"))
}

pub(crate) fn group(reader: &mut Reader<'_>, item: &Value) -> Outcome {
    reader
        .service
        .container
        .groups
        .push(item.text()?.to_owned());
    Ok(())
}

/// `cap_add` and `cap_drop`.
pub(crate) fn capability(reader: &mut Reader<'_>, item: &Value) -> Outcome {
    let name = item.text()?.to_ascii_uppercase();
    let name = name.trim_start_matches("CAP_");
    let is_dispensable = is_listed(name, CAPABILITIES_DISPENSABLE);
    let is_refused = is_listed(name, CAPABILITIES_REFUSED);
    if !(Privileges::is_available(name) || is_dispensable || is_refused) {
        return Err(invalid(format!("unknown capability `{name}`")));
    }
    let privileges = &mut reader.service.container.privileges;
    if reader.key == "cap_drop" {
        privileges.dropped.insert(name.into());
    } else if is_dispensable {
        reader.warn(&format!(
            "{name} is not granted; most programs work without it"
        ));
    } else if is_refused {
        return Err(needs_host_access(format!(
            "no container gets the capability {name}"
        )));
    } else {
        privileges.added.insert(name.into());
    }
    Ok(())
}

pub(crate) fn security_option(reader: &mut Reader<'_>, item: &Value) -> Outcome {
    let option = item.text()?;
    let privileges = &mut reader.service.container.privileges;
    match option.split_once([':', '=']).unwrap_or((option, "true")) {
        ("no-new-privileges", value) => {
            privileges.no_new_privileges = match value.trim().to_ascii_lowercase().as_str() {
                "true" | "t" | "1" => true,
                "false" | "f" | "0" => false,
                _ => return Err(invalid("`no-new-privileges` must be true or false")),
            }
        }
        ("label", _) => {}
        _ => reader.warn(&format!(
            "`{option}` has no effect: every container has the same sandbox"
        )),
    }
    Ok(())
}

pub(crate) fn namespace(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    match (reader.key, value.text()?) {
        ("userns_mode", _) => reader.warn("no effect: the application has its own user namespace"),
        (_, "host") => {
            return Err(needs_host_access(
                "a container shares no namespace with the host",
            ));
        }
        (_, "private" | "shareable" | "none") => {}
        (_, mode) => return Err(unsupported(format!("`{mode}`; the namespace is private"))),
    }
    Ok(())
}

pub(crate) fn ulimits(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    for (name, limit) in value.entries()? {
        if name != "nofile" {
            reader.warn(&format!("`{name}` has no effect"));
            continue;
        }
        let soft = limit.text().or_else(|_| limit.required("soft"))?;
        reader.service.container.open_files = (soft != "-1").then(|| number(soft)).transpose()?;
    }
    Ok(())
}

pub(crate) fn health_check(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    value.allow_keys("test interval timeout retries start_period start_interval disable")?;
    let check = &mut reader.service.container.health_check;
    // Zero means the image's default.
    let setting = |key| Ok(value.text_at(key)?.filter(|text| !text.is_empty()));
    for (key, field) in [
        ("interval", &mut check.interval_ms),
        ("timeout", &mut check.timeout_ms),
        ("start_period", &mut check.start_period_ms),
    ] {
        let duration = setting(key)?.map(milliseconds).transpose()?;
        *field = duration.filter(|ms| *ms > 0).or(*field);
    }
    let retries = setting("retries")?.map(number::<u32>).transpose()?;
    check.retries = retries.filter(|count| *count > 0).or(check.retries);
    if value.flag_at("disable", false)? {
        check.command = Some(Vec::new());
    } else if let Some(test) = value.get("test") {
        check.command = Some(health_command(test)?);
    }
    Ok(())
}

fn health_command(test: &Value) -> Outcome<Vec<String>> {
    let shell =
        |arguments: &[String]| vec!["/bin/sh".to_owned(), "-c".to_owned(), arguments.join(" ")];
    match strings(test.items())?.as_slice() {
        line if test.text().is_ok() => Ok(shell(line)),
        [kind, ..] if kind == "NONE" => Ok(Vec::new()),
        [kind, arguments @ ..] if kind == "CMD" && !arguments.is_empty() => Ok(arguments.to_vec()),
        [kind, arguments @ ..] if kind == "CMD-SHELL" && !arguments.is_empty() => {
            Ok(shell(arguments))
        }
        _ => Err(invalid(
            "`test` must be NONE, or CMD or CMD-SHELL and a command",
        )),
    }
}

pub(crate) fn restart_unhealthy(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    reader.service.container.restarts_when_unhealthy = value.flag()?;
    Ok(())
}

pub(crate) fn schedule(reader: &mut Reader<'_>, value: &Value) -> Outcome {
    let text = value.text()?;
    let schedule = match text.strip_prefix("@every ").map(milliseconds).transpose()? {
        Some(..1_000) => return Err(invalid("the shortest interval is 1s")),
        Some(ms) => ms.try_into().ok().map(Schedule::Every),
        None => Schedule::parse_cron(text),
    };
    let container = &mut reader.service.container;
    container.schedule = schedule;
    match (schedule, container.restart) {
        (None, _) => Err(invalid(
            "expected the five fields of a crontab, `@daily` or `@every 10m`",
        )),
        (_, Restart::Never) => Ok(()),
        _ => Err(invalid("a scheduled job cannot have a restart policy")),
    }
}

pub(crate) fn depends_on(reader: &mut Reader<'_>, item: &Value) -> Outcome {
    for (name, options) in item.named()? {
        options.allow_keys("condition required restart")?;
        let condition = match options.text_at("condition")? {
            None | Some("service_started") => Condition::Started,
            Some("service_healthy") => Condition::Healthy,
            Some("service_completed_successfully") => Condition::Completed,
            Some(other) => return Err(invalid(format!("unknown condition `{other}`"))),
        };
        let service = &mut reader.service;
        service
            .container
            .depends_on
            .insert(name.to_owned(), condition);
        match options.flag_at("required", true)? {
            true => service.optional.remove(name),
            false => service.optional.insert(name.to_owned()),
        };
    }
    Ok(())
}

/// Adds the dependency that a reference to another service implies.
pub(crate) fn start_after(reader: &mut Reader<'_>, name: &str) {
    let dependencies = &mut reader.service.container.depends_on;
    dependencies
        .entry(name.to_owned())
        .or_insert(Condition::Started);
}
