//! Unpacks one image for the containers that use it, and applies its configuration to them.
//!
//! Source: the image configuration of the OCI image specification.

use crate::options::{below_root, signal};
use crate::tree::{self, PATH, exposed_ports, string_list};
use container_spec::{Container, HealthCheck, Mount, Source};
use containers::{Account, Installed};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use unpacker::archives::UnpackOptions;

/// An image's volumes below these paths are not persisted, because the kernel or the sandbox
/// provides the content, or because it must not outlive the container.
const NOT_PERSISTED: [&str; 5] = ["/dev", "/proc", "/run", "/sys", "/tmp"];

/// A job for a separate process, which chroots into the unpacked image.
#[derive(Debug, Serialize, Deserialize)]
pub struct ImageJob {
    /// The image, as the operator wrote it.
    pub image: String,
    /// The archives to unpack, in order. Set by the caller.
    pub files: Vec<PathBuf>,
    /// The name of the image in an archive that has several. Set by the caller.
    pub name_in_file: Option<String>,
    pub(crate) number: usize,
    pub(crate) directory: PathBuf,
    /// The host user id that root in the containers maps to.
    pub(crate) first_id: u32,
    pub(crate) is_compose: bool,
    pub(crate) containers: BTreeMap<String, Container>,
}

impl ImageJob {
    /// Unpacks the image. This permanently chroots the process, like [`crate::unpack`].
    ///
    /// # Errors
    /// A file cannot be unpacked, or the image lacks a container's user or command.
    pub fn run(&self) -> Result<BTreeMap<String, Installed>, String> {
        let how = UnpackOptions {
            keeps_owners: true,
            name: self.name_in_file.as_deref(),
        };
        let config = tree::fill(&self.files, &self.directory, how)?.unwrap_or_default();
        let context = |why: String| format!("{}: {why}", self.image);
        let mut all = BTreeMap::new();
        for (name, container) in &self.containers {
            let installed = self.complete(name, container.clone(), &config);
            all.insert(name.clone(), installed.map_err(context)?);
        }
        let shifted = file_trees::shift_owners("/".as_ref(), self.first_id);
        shifted
            .map(|()| all)
            .map_err(|error| context(error.to_string()))
    }

    fn complete(
        &self,
        name: &str,
        mut settings: Container,
        config: &Value,
    ) -> Result<Installed, String> {
        let user = settings.user.clone().or(string_list(config, "User").pop());
        let account = Account::find(&user.unwrap_or_default(), &settings.groups)?;
        let command = command_of(&settings, config);
        if command.is_empty() {
            return Err(
                "the image has no command; specify one after the options: -- COMMAND".into(),
            );
        }
        (settings.entrypoint, settings.command) = (None, Some(command));
        let home = match &account.home {
            // For a standalone image, root's home directory is persistent, as with packages.
            Some(home) if self.is_compose || account.user != 0 => home,
            _ if self.is_compose => "/",
            _ => "/data",
        };
        let hostname = settings.hostname.as_deref().unwrap_or(name);
        let variables = string_list(config, "Env");
        let variables = variables.iter().filter_map(|one| one.split_once('='));
        let defaults = [("PATH", PATH), ("HOME", home), ("HOSTNAME", hostname)].into_iter();
        let defaults = defaults
            .chain(variables)
            .map(|(name, value)| (name.into(), value.into()));
        settings.environment = defaults.chain(settings.environment).collect();
        settings.directory = settings
            .directory
            .or(string_list(config, "WorkingDir").pop());
        let stop = settings
            .stop_signal
            .or(string_list(config, "StopSignal").pop());
        settings.stop_signal = stop
            .and_then(|name| signal(&name))
            .map(|number| number.to_string());
        settings.ports.extend(exposed_ports(config));
        settings.health_check = health_check_of(settings.health_check, config);
        self.add_volumes(name, &mut settings.mounts, config);
        let initial = |mount: &Mount| {
            let found = Path::new(&mount.target)
                .canonicalize()
                .ok()
                .filter(|path| path.is_dir())?;
            Some((
                mount.target.clone(),
                found.strip_prefix("/").ok()?.to_owned(),
            ))
        };
        Ok(Installed {
            initial: settings.mounts.iter().filter_map(initial).collect(),
            container: settings,
            image: self.number,
            account,
        })
    }

    /// Adds a volume for each `VOLUME` of the image that no mount covers.
    fn add_volumes(&self, name: &str, mounts: &mut Vec<Mount>, config: &Value) {
        for path in string_list(config, "Volumes")
            .iter()
            .filter_map(|one| below_root(one))
        {
            let target = Path::new("/").join(&path);
            let is_covered = |mount: &Mount| match self.is_compose {
                true => target == Path::new(&mount.target),
                false => target.starts_with(&mount.target),
            };
            if mounts.iter().any(is_covered)
                || NOT_PERSISTED.iter().any(|one| target.starts_with(one))
            {
                continue;
            }
            let volume = match self.is_compose {
                true => format!(".anonymous/{name}/{}", path.display()),
                false => path.display().to_string(),
            };
            mounts.push(volume_at(&target.display().to_string(), volume));
        }
    }
}

pub(crate) fn volume_at(target: &str, name: String) -> Mount {
    Mount {
        target: target.into(),
        source: Source::Volume(name),
        is_read_only: false,
    }
}

fn command_of(settings: &Container, config: &Value) -> Vec<String> {
    let image_command = || {
        settings
            .entrypoint
            .is_none()
            .then(|| string_list(config, "Cmd"))
    };
    let arguments = settings
        .command
        .clone()
        .or_else(image_command)
        .unwrap_or_default();
    let entrypoint = settings
        .entrypoint
        .clone()
        .unwrap_or_else(|| string_list(config, "Entrypoint"));
    // `entrypoint: [""]` clears the image's entry point.
    let words = entrypoint.into_iter().skip_while(String::is_empty);
    words.chain(arguments).collect()
}

fn health_check_of(settings: HealthCheck, config: &Value) -> HealthCheck {
    let image = config.get("Healthcheck").unwrap_or(&Value::Null);
    let number = |field| image.get(field)?.as_u64().filter(|number| *number > 0);
    let ms = |field| number(field).map(|ns| ns / 1_000_000);
    let command = match string_list(image, "Test").split_first() {
        Some((kind, words)) if kind == "CMD" => Some(words.to_vec()),
        Some((kind, words)) if kind == "CMD-SHELL" => {
            Some(vec!["/bin/sh".into(), "-c".into(), words.join(" ")])
        }
        _ => None,
    };
    HealthCheck {
        command: settings.command.or(command),
        interval_ms: settings.interval_ms.or(ms("Interval")),
        timeout_ms: settings.timeout_ms.or(ms("Timeout")),
        start_period_ms: settings.start_period_ms.or(ms("StartPeriod")),
        retries: settings
            .retries
            .or(number("Retries").and_then(|count| count.try_into().ok())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn custom_entry_point_discards_the_image_command() {
        let config = json!({"Entrypoint": ["entry"], "Cmd": ["serve"]});
        let words =
            |text: Option<&str>| text.map(|text| text.split(' ').map(String::from).collect());
        for (entrypoint, command, expected) in [
            (None, None, "entry serve"),
            (None, Some("work"), "entry work"),
            (Some("sh"), None, "sh"),
            (Some("sh -c"), Some("job"), "sh -c job"),
            (Some(""), Some("job"), "job"),
        ] {
            let settings = Container {
                entrypoint: words(entrypoint),
                command: words(command),
                ..Container::default()
            };
            assert_eq!(command_of(&settings, &config).join(" "), expected);
        }
    }

    #[test]
    fn health_check_keeps_the_parts_that_are_not_overridden() {
        let check = json!({"Test": ["CMD-SHELL", "ping"], "Interval": 5_000_000_000_u64, "Timeout": 0, "Retries": 2});
        let settings = HealthCheck {
            retries: Some(9),
            ..HealthCheck::default()
        };
        let merged = health_check_of(settings, &json!({"Healthcheck": check}));
        assert_eq!(merged.command.unwrap(), ["/bin/sh", "-c", "ping"]);
        assert_eq!(
            (merged.interval_ms, merged.timeout_ms, merged.retries),
            (Some(5_000), None, Some(9))
        );
    }
}
