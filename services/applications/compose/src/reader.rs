//! Walks a Compose file, and collects its containers, warnings and problems.

use crate::error::{Outcome, Reason, invalid, needs_host_access, unsupported, with_location};
use crate::keys::{Action, Handler, KEYS};
use crate::scalars::{self, HOST_NAME_BYTES_MAX, NAME_BYTES_MAX};
use crate::variables::{DEFAULT_URL, Environment, Variables};
use crate::yaml::{Value, is_listed};
use crate::{
    Error, Problem, Project, ProjectContext, SERVICES_MAX, Settings, documents, mounts, networks,
    ports,
};
use container_spec::{Condition, Container};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

/// The maximum number of problems, and of warnings. No real file comes close.
const MESSAGES_MAX: usize = 1000;

pub(crate) struct Reader<'a> {
    pub(crate) root: &'a Value,
    pub(crate) settings: &'a Settings,
    pub(crate) variables: Variables<'a>,
    pub(crate) project: Project,
    /// The `internal` flag of each top-level network.
    pub(crate) is_network_internal: BTreeMap<String, bool>,
    /// The paths of `--map-path` that no mount has used.
    pub(crate) unused_mappings: BTreeSet<String>,
    /// The service and the key that are being read.
    pub(crate) service: Service,
    pub(crate) key: &'a str,
    problems: Vec<Problem>,
}

/// A container, with its unresolved references to other services.
#[derive(Default)]
pub(crate) struct Service {
    pub(crate) name: String,
    pub(crate) container: Container,
    /// The variables that `environment` names.
    pub(crate) fixed_variables: BTreeSet<String>,
    /// The dependencies that may be absent.
    pub(crate) optional: BTreeSet<String>,
    /// Maps each alias to the service that it refers to.
    pub(crate) links: BTreeMap<String, String>,
    /// The services whose mounts it shares, and whether they are read-only.
    pub(crate) volumes_from: BTreeMap<String, bool>,
    pub(crate) is_unmonitored: bool,
    /// The service is skipped, because none of its profiles is active.
    pub(crate) is_skipped: bool,
}

pub(crate) fn read(
    text: &str,
    context: &dyn ProjectContext,
    generated: Environment,
) -> Result<Project, Error> {
    let (settings, mut root) = (context.settings(), None);
    let mut reader = Reader {
        root: &Value::Null,
        settings: &settings,
        variables: Variables::new(context, &settings, generated),
        project: Project::default(),
        is_network_internal: BTreeMap::new(),
        unused_mappings: settings.mapped_paths.keys().cloned().collect(),
        service: Service::default(),
        key: "",
        problems: Vec::new(),
    };
    reader.step(".env", |reader| reader.variables.load_dotenv());
    reader.step("", |reader| {
        root = Some(documents::load(reader, text)?);
        Ok(())
    });
    if let Some(root) = &root {
        reader.root = root;
        reader.top_level();
        reader.step("services", Reader::services);
    }
    reader.finish()
}

impl<'a> Reader<'a> {
    /// Runs `action`, and records its problems under `key`.
    pub(crate) fn step(&mut self, key: &'a str, action: impl FnOnce(&mut Self) -> Outcome) {
        let outer = std::mem::replace(&mut self.key, key);
        let mut error = action(self).err();
        let last_unset = self.variables.last_unset.take();
        if let (Some(Reason::Invalid(message)), Some(name)) = (&mut error, last_unset) {
            *message = format!("{message} ({name} is not set)");
        }
        let mut reasons = take(&mut self.variables.problems);
        // Suppresses errors that merely follow from a failed interpolation.
        reasons.extend(error.filter(|_| reasons.is_empty()));
        for reason in reasons {
            let problem = Problem::new(&self.service.name, key, reason);
            if self.problems.len() < MESSAGES_MAX && !self.problems.contains(&problem) {
                self.problems.push(problem);
            }
        }
        self.key = outer;
    }

    pub(crate) fn warn(&mut self, message: &str) {
        let warning = with_location(&self.service.name, self.key, message);
        let warnings = &mut self.project.warnings;
        if warnings.len() < MESSAGES_MAX && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    fn top_level(&mut self) {
        let root = self.root;
        let known = "version name services volumes networks configs secrets include models";
        self.step("", |_| root.allow_keys(known));
        for (key, value) in root.entries().unwrap_or_default() {
            let action = match key.as_str() {
                "name" => Action::Whole(|reader, name| {
                    let name = scalars::name(name.text()?, NAME_BYTES_MAX)?;
                    reader.variables.project_name = name.to_ascii_lowercase();
                    reader.project.name = Some(name);
                    Ok(())
                }),
                "networks" => Action::Whole(networks::declared_networks),
                "include" => Action::Unsupported("copy the services into this file"),
                "models" => Action::Unsupported("it needs a Docker engine"),
                _ => Action::Ignore,
            };
            self.apply(key, action, value);
        }
    }

    fn services(&mut self) -> Outcome {
        let definitions = self.root.get("services").unwrap_or(&Value::Null);
        let mut services = Vec::new();
        let mut proxy = None;
        for (name, definition) in definitions.entries()? {
            self.service.name.clone_from(name);
            if name == "app_proxy" && definition.get("image").is_none() {
                proxy = definition.get("environment");
                self.service.is_skipped = true;
            } else {
                self.step("", |reader| reader.read_service(definition));
            }
            services.extend(Some(take(&mut self.service)).filter(|s| !s.is_skipped));
            if services.len() > SERVICES_MAX {
                return Err(unsupported(format!("more than {SERVICES_MAX} services")));
            }
        }
        if services.is_empty() {
            return Err(invalid("the file has no service to run"));
        }
        self.connect(services);
        if let Some(environment) = proxy {
            let action = Action::Whole(ports::umbrel_proxy);
            self.apply("services.app_proxy", action, environment);
        }
        Ok(())
    }

    fn read_service(&mut self, definition: &Value) -> Outcome {
        definition.entries()?;
        if let Some(profiles) = definition.get("profiles") {
            self.apply("profiles", Action::Whole(select_by_profile), profiles);
        }
        if self.service.is_skipped {
            return Ok(());
        }
        for (keys, action) in KEYS {
            for key in keys.split(' ') {
                if let Some(value) = definition.get(key) {
                    self.apply(key, *action, value);
                }
            }
        }
        let known: Vec<_> = KEYS.iter().map(|(keys, _)| *keys).collect();
        self.step("", |_| definition.allow_keys(&known.join(" ")));
        let has = |key| definition.get(key).is_some();
        if !has("image") && !has("build") {
            self.step("image", |_| Err(invalid("it is missing")));
        }
        scalars::name(&self.service.name, HOST_NAME_BYTES_MAX).map(drop)
    }

    fn apply(&mut self, key: &'a str, action: Action, value: &Value) {
        let interpolated = |reader: &mut Self, handler: Handler, value: &Value| {
            reader.step(key, |reader| match reader.variables.interpolate(value) {
                // An unset variable keeps the default, unless an empty value is significant.
                Value::Text(text)
                    if text.is_empty() && !is_listed(key, "image build entrypoint command") =>
                {
                    Ok(())
                }
                value => handler(reader, &value),
            });
        };
        match action {
            Action::Whole(handler) => interpolated(self, handler, value),
            Action::Each(handler) => {
                for item in value.items() {
                    interpolated(self, handler, item);
                }
            }
            Action::Raw(handler) => {
                for item in value.items() {
                    self.step(key, |reader| handler(reader, item));
                }
            }
            Action::Ignore => {}
            _ => self.step(key, |reader| {
                match (reader.variables.interpolate(value).is_off(), action) {
                    (false, Action::NeedsHostAccess(reason)) => {
                        return Err(needs_host_access(reason));
                    }
                    (false, Action::Unsupported(reason)) => return Err(unsupported(reason)),
                    (false, Action::Warn(reason)) => reader.warn(&format!("no effect: {reason}")),
                    _ => {}
                }
                Ok(())
            }),
        }
    }

    /// Resolves the references between services, and moves them into the project.
    fn connect(&mut self, mut services: Vec<Service>) {
        let names: BTreeSet<_> = services.iter().map(|s| s.name.clone()).collect();
        let mut health_dependencies = BTreeSet::new();
        for service in &mut services {
            self.service.name.clone_from(&service.name);
            service.container.depends_on.retain(|name, condition| {
                if *condition == Condition::Healthy {
                    health_dependencies.insert(name.clone());
                }
                if !names.contains(name) && !service.optional.contains(name) {
                    let message = format!("the service `{name}` does not exist, or is left out");
                    self.step("depends_on", |_| Err(invalid(message)));
                }
                names.contains(name)
            });
        }
        // Dependencies first, so that `volumes_from` and `network_mode` find complete containers.
        while let Some(ready) = services.iter().position(|service| {
            let mut dependencies = service.container.depends_on.keys();
            dependencies.all(|name| self.project.containers.contains_key(name))
        }) {
            self.service = services.remove(ready);
            self.step("volumes_from", mounts::finish);
            self.step("network_mode", networks::finish);
            let mut service = take(&mut self.service);
            if service.is_unmonitored && !health_dependencies.contains(&service.name) {
                service.container.health_check.command = Some(Vec::new());
            }
            let containers = &mut self.project.containers;
            for (alias, name) in service.links {
                if let Some(container) = containers.get_mut(&name) {
                    container.aliases.insert(alias);
                }
            }
            containers.insert(service.name, service.container);
        }
        self.service = Service::default();
        if !services.is_empty() {
            let names: Vec<_> = services.iter().map(|s| s.name.as_str()).collect();
            let message = format!("a cycle keeps these from starting: {}", names.join(", "));
            self.step("depends_on", |_| Err(invalid(message)));
        }
    }

    fn finish(mut self) -> Result<Project, Error> {
        if !self.problems.is_empty() {
            let problems = self.problems;
            return Err(Error { problems });
        }
        ports::finish(&mut self);
        if self.settings.has_shared_network {
            self.project.share_network();
        }
        if self.variables.has_used_default_url {
            self.warn(&format!(
                "without `--site`, the application's URL is {DEFAULT_URL}"
            ));
        }
        let unset = Vec::from_iter(take(&mut self.variables.unset));
        for names in unset.chunks(8).map(|names| names.join(", ")) {
            self.warn(&format!(
                "these variables are not set, and are empty: {names}"
            ));
        }
        for path in take(&mut self.unused_mappings) {
            self.warn(&format!(
                "`--map-path {path}` has no effect: no service mounts this path"
            ));
        }
        for name in take(&mut self.variables.unused) {
            self.warn(&format!(
                "`--env {name}` has no effect: no setting refers to ${{{name}}}; to pass it to a \
                 container, list {name} in its `environment`"
            ));
        }
        for name in take(&mut self.variables.assigned) {
            if self.variables.generated.contains_key(&name) {
                self.warn(&format!(
                    "${{{name}}} is a generated password, not the value in an `env_file` or in \
                     `environment`; to choose it, set it in `.env`"
                ));
            }
        }
        self.project.generated = self.variables.generated;
        Ok(self.project)
    }
}

fn select_by_profile(reader: &mut Reader<'_>, profiles: &Value) -> Outcome {
    let profiles = profiles.items().iter().map(Value::text);
    let profiles = profiles.collect::<Outcome<Vec<_>>>()?;
    let Some(first) = profiles.first() else {
        return Ok(());
    };
    let active = reader.variables.value("COMPOSE_PROFILES");
    let active = active.unwrap_or_default().replace(',', " ");
    if active != "*" && !profiles.iter().any(|name| is_listed(name, &active)) {
        reader.service.is_skipped = true;
        reader.warn(&format!(
            "the service is left out; `--env COMPOSE_PROFILES={first}` includes it"
        ));
    }
    Ok(())
}
