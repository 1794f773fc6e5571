//! Unpacks one image for the containers that use it, and applies its configuration to them.

use crate::KeptImage;
use container_spec::{Container, HealthCheck, Mount, Source};
use containers::{Account, Installed};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use unpacker::{Image, ImageConfig, PATH, Purpose, Unpacked, signal};

/// The prefix of the volumes that only the image of a Compose service declares.
pub(crate) const IMAGE_VOLUMES: &str = ".anonymous/";

/// An image's volumes below these paths are not persisted, because the kernel or the sandbox
/// provides the content, or because it must not outlive the container.
const NOT_PERSISTED: [&str; 5] = ["/dev", "/proc", "/run", "/sys", "/tmp"];

/// An unpacked image in the bucket of a replicated server. Several versions can share it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredImage {
    /// Identifies its content, whichever node has unpacked it.
    pub digest: String,
    /// The key prefix of its parts, below that of the version that has uploaded it.
    pub prefix: String,
    /// The hash of its parts.
    pub hash: String,
}

/// An image, and the containers that use it.
pub struct ImageJob {
    /// The image, as the operator wrote it.
    pub image: String,
    /// The archives to unpack, in order. Set by the caller.
    pub files: Vec<PathBuf>,
    /// The name of the image in an archive that has several. Set by the caller.
    pub name_in_file: Option<String>,
    /// An unpacked copy, which takes the place of `files`. Set by the caller.
    pub kept: Option<KeptImage>,
    /// Whether it comes from a registry. Set by the caller.
    pub is_pulled: bool,
    pub(crate) number: usize,
    pub(crate) directory: PathBuf,
    /// The host user id that root in the containers maps to.
    pub(crate) first_id: u32,
    pub(crate) is_compose: bool,
    pub(crate) containers: BTreeMap<String, Container>,
}

impl ImageJob {
    /// Unpacks the image.
    ///
    /// # Errors
    /// A file cannot be unpacked, or the image lacks a container's user or command.
    pub fn run(mut self) -> Result<BTreeMap<String, Installed>, String> {
        let kept = self.kept.take();
        let containers = || self.containers.values();
        let mounts = containers().flat_map(|one| &one.mounts);
        let image = Image {
            name: self.name_in_file.clone(),
            first_id: self.first_id,
            users: Vec::from_iter(containers().map(|one| (one.user.clone(), one.groups.clone()))),
            mount_targets: mounts.map(|mount| mount.target.clone()).collect(),
        };
        let context = |why: String| format!("{}: {why}", self.image);
        let unpacked = match kept {
            Some(kept) => kept.copy(&self.directory, image),
            None => unpacker::unpack(&self.files, &self.directory, Purpose::Image(image)),
        };
        let unpacked = unpacked.map_err(|error| match error {
            unpacker::Error::Content(why) => context(why.to_string()),
            other => other.to_string(),
        })?;
        let mut all = BTreeMap::new();
        for ((name, container), account) in self.containers.iter().zip(&unpacked.accounts) {
            let installed = self.complete(name, container.clone(), account.clone(), &unpacked);
            all.insert(name.clone(), installed.map_err(context)?);
        }
        KeptImage::record(&self, unpacked).map_err(|error| context(error.to_string()))?;
        Ok(all)
    }

    fn complete(
        &self,
        name: &str,
        mut settings: Container,
        account: Account,
        image: &Unpacked,
    ) -> Result<Installed, String> {
        let config = &image.config.clone().unwrap_or_default();
        let command = command_of(&settings, config);
        if command.is_empty() {
            return Err(
                "the image has no command; specify one after the options: -- COMMAND".into(),
            );
        }
        settings.command = Some(Vec::new());
        let entry_point_words = match settings.entrypoint {
            Some(_) if !self.is_compose => 0, // the whole command line of `app install`
            _ => command_of(&settings, config).len(),
        };
        (settings.entrypoint, settings.command) = (None, Some(command));
        let home = match &account.home {
            // For a standalone image, root's home directory is persistent, as with packages.
            Some(home) if self.is_compose || account.user != 0 => home,
            _ if self.is_compose => "/",
            _ => "/data",
        };
        let hostname = settings.hostname.as_deref().unwrap_or(name);
        let defaults = [("PATH", PATH), ("HOME", home), ("HOSTNAME", hostname)];
        settings.environment = config.environment(&defaults, settings.environment);
        settings.directory = settings.directory.or(config.directory.clone());
        let stop = settings.stop_signal.or(config.stop_signal.clone());
        settings.stop_signal = stop
            .and_then(|name| signal(&name))
            .map(|number| number.to_string());
        settings.ports.extend(&config.ports);
        settings.health_check = health_check_of(settings.health_check, config);
        self.add_volumes(name, &mut settings.mounts, config);
        let initial = |mount: &Mount| Some((mount.target.clone(), image.directory(&mount.target)?));
        Ok(Installed {
            initial: settings.mounts.iter().filter_map(initial).collect(),
            container: settings,
            entry_point_words,
            image: self.number,
            revision: 0,
            account,
            special_files: Some(image.special_files.clone()),
        })
    }

    /// Adds a volume for each `VOLUME` of the image that no mount covers.
    fn add_volumes(&self, name: &str, mounts: &mut Vec<Mount>, config: &ImageConfig) {
        for path in config.volumes() {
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
                true => format!("{IMAGE_VOLUMES}{name}/{}", path.display()),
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

fn command_of(settings: &Container, config: &ImageConfig) -> Vec<String> {
    let image_command = || {
        settings
            .entrypoint
            .is_none()
            .then(|| config.command.clone())
    };
    let arguments = settings
        .command
        .clone()
        .or_else(image_command)
        .unwrap_or_default();
    let entrypoint = settings
        .entrypoint
        .clone()
        .unwrap_or_else(|| config.entrypoint.clone());
    // `entrypoint: [""]` clears the image's entry point.
    let words = entrypoint.into_iter().skip_while(String::is_empty);
    words.chain(arguments).collect()
}

fn health_check_of(settings: HealthCheck, config: &ImageConfig) -> HealthCheck {
    let image = config.health_check.clone();
    HealthCheck {
        command: settings.command.or(image.command),
        interval_ms: settings.interval_ms.or(image.interval_ms),
        timeout_ms: settings.timeout_ms.or(image.timeout_ms),
        start_period_ms: settings.start_period_ms.or(image.start_period_ms),
        retries: settings.retries.or(image.retries),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn custom_entry_point_discards_the_image_command() {
        let config = json!({"Entrypoint": ["entry"], "Cmd": ["serve"]}).into();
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
        let merged = health_check_of(settings, &json!({"Healthcheck": check}).into());
        assert_eq!(merged.command.unwrap(), ["/bin/sh", "-c", "ping"]);
        assert_eq!(
            (merged.interval_ms, merged.timeout_ms, merged.retries),
            (Some(5_000), None, Some(9))
        );
    }
}
