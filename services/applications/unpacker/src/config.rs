//! How an image's program is run. Source: the image configuration of the OCI image specification.

use container_spec::{HealthCheck, Port};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

/// The search path of an image that sets none.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The settings of an image. Its author chooses every value.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ImageConfig {
    /// `ENTRYPOINT`.
    pub entrypoint: Vec<String>,
    /// `CMD`.
    pub command: Vec<String>,
    /// `WORKDIR`.
    pub directory: Option<String>,
    /// `STOPSIGNAL`.
    pub stop_signal: Option<String>,
    /// `EXPOSE`.
    pub ports: BTreeSet<Port>,
    /// `HEALTHCHECK`.
    pub health_check: HealthCheck,
    pub(crate) user: Option<String>,
    variables: Vec<String>,
    volumes: Vec<String>,
}

impl From<Value> for ImageConfig {
    fn from(config: Value) -> Self {
        let list = |field| string_list(&config, field);
        Self {
            entrypoint: list("Entrypoint"),
            command: list("Cmd"),
            directory: list("WorkingDir").pop(),
            stop_signal: list("StopSignal").pop(),
            ports: exposed_ports(&config),
            health_check: health_check_of(&config),
            user: list("User").pop(),
            variables: list("Env"),
            volumes: list("Volumes"),
        }
    }
}

impl ImageConfig {
    /// The entry point with its arguments.
    pub fn command_line(&self) -> Vec<String> {
        [self.entrypoint.as_slice(), &self.command].concat()
    }

    /// The image's variables, which take precedence over `defaults`, but not over `chosen`.
    pub fn environment(
        &self,
        defaults: &[(&str, &str)],
        chosen: BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        let own = self.variables.iter().filter_map(|one| one.split_once('='));
        let all = defaults.iter().copied().chain(own);
        let all = all.map(|(name, value)| (name.into(), value.into()));
        all.chain(chosen).collect()
    }

    /// Each valid `VOLUME`, relative to `/`.
    pub fn volumes(&self) -> impl Iterator<Item = PathBuf> {
        self.volumes.iter().filter_map(below_root)
    }
}

/// The number of a signal, from its name or its number.
pub fn signal(text: &str) -> Option<i32> {
    use nix::sys::signal::Signal;
    let name = format!("SIG{}", text.to_ascii_uppercase().trim_start_matches("SIG"));
    let found = text
        .parse::<i32>()
        .map_or(Signal::from_str(&name), Signal::try_from);
    found.ok().map(|signal| signal as i32)
}

/// An absolute path without its leading slash.
pub fn below_root(path: impl AsRef<Path>) -> Option<PathBuf> {
    let parts = path.as_ref().strip_prefix("/").ok()?.components();
    let is_plain = parts
        .clone()
        .all(|part| matches!(part, Component::Normal(_)));
    Some(PathBuf::from_iter(parts)).filter(|path| is_plain && path.parent().is_some())
}

/// The ports of an image's `EXPOSE`.
fn exposed_ports(image: &Value) -> BTreeSet<Port> {
    let parse = |text: &String| {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (number, is_udp) = (number.parse().ok()?, protocol == "udp");
        Some(Port { number, is_udp })
    };
    string_list(image, "ExposedPorts")
        .iter()
        .filter_map(parse)
        .collect()
}

fn health_check_of(config: &Value) -> HealthCheck {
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
        command,
        interval_ms: ms("Interval"),
        timeout_ms: ms("Timeout"),
        start_period_ms: ms("StartPeriod"),
        retries: number("Retries").and_then(|count| count.try_into().ok()),
    }
}

/// A field of an image's configuration: a string, a list, or the keys of an object.
fn string_list(image: &Value, field: &str) -> Vec<String> {
    match image.get(field) {
        Some(Value::String(text)) if !text.is_empty() => vec![text.clone()],
        Some(Value::Array(list)) => list
            .iter()
            .filter_map(|one| Some(one.as_str()?.into()))
            .collect(),
        Some(Value::Object(object)) => object.keys().cloned().collect(),
        _ => Vec::new(),
    }
}
