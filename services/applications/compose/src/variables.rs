//! The values of variables, and their interpolation.

use crate::dotenv::{self, Assignment};
use crate::error::{Outcome, Reason, invalid, unsupported};
use crate::yaml::Value;
use crate::{FILE_BYTES_MAX, ProjectContext, Settings, generated};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

/// The maximum total size of all files and interpolated strings. Variables that refer to each other
/// can grow exponentially.
const EXPANDED_BYTES_MAX: usize = 8 * FILE_BYTES_MAX;
const NESTING_MAX: usize = 16;
const GENERATED_MAX: usize = 256;
/// The URL of an application without a web site.
pub(crate) const DEFAULT_URL: &str = "http://localhost";

pub(crate) type Environment = BTreeMap<String, String>;

pub(crate) struct Variables<'a> {
    context: &'a dyn ProjectContext,
    settings: &'a Settings,
    dotenv: Environment,
    /// While an environment file is read: the variables that its service has so far.
    scope: Environment,
    /// The variables that the earlier lines of that file name.
    earlier_lines: BTreeSet<String>,
    /// The default of `COMPOSE_PROJECT_NAME`.
    pub(crate) project_name: String,
    /// The variables of `--env` that nothing has referred to.
    pub(crate) unused: BTreeSet<String>,
    /// The variables that a line of an `env_file` sets, or would take from its service.
    pub(crate) assigned: BTreeSet<String>,
    expanded_bytes: usize,
    pub(crate) generated: Environment,
    /// The variables that were unset and expanded to an empty string.
    pub(crate) unset: BTreeSet<String>,
    /// The most recent unset variable, which can explain an invalid value.
    pub(crate) last_unset: Option<String>,
    /// The ports in `SERVICE_URL_*` and `SERVICE_FQDN_*` variable names, in order of use.
    pub(crate) web_ports: Vec<u16>,
    pub(crate) has_used_default_url: bool,
    /// Interpolation continues after a problem, so that one run reports all missing variables.
    pub(crate) problems: Vec<Reason>,
}

impl<'a> Variables<'a> {
    pub(crate) fn new(
        context: &'a dyn ProjectContext,
        settings: &'a Settings,
        generated: Environment,
    ) -> Self {
        Self {
            context,
            settings,
            dotenv: Environment::new(),
            scope: Environment::new(),
            earlier_lines: BTreeSet::new(),
            project_name: settings.application.clone(),
            unused: settings
                .variables
                .keys()
                .filter(|name| !settings.supplied.contains(name))
                .cloned()
                .collect(),
            assigned: BTreeSet::new(),
            expanded_bytes: 0,
            generated,
            unset: BTreeSet::new(),
            last_unset: None,
            web_ports: Vec::new(),
            has_used_default_url: false,
            problems: Vec::new(),
        }
    }

    pub(crate) fn load_dotenv(&mut self) -> Outcome {
        for (name, template) in self.assignments(".env", false)?.unwrap_or_default() {
            if let Some(template) = template
                && !self.settings.variables.contains_key(&name)
            {
                let value = self.expand(&template, 0);
                self.dotenv.insert(name, value);
            }
        }
        Ok(())
    }

    /// The text of a file next to the Compose file, without BOM and CRLF.
    pub(crate) fn file(&mut self, path: &str) -> Outcome<Option<String>> {
        self.charge(0)?;
        let text = self.context.read(path);
        let text = text.map_err(|error| invalid(format!("cannot read `{path}`: {error}")))?;
        let Some(text) = text else { return Ok(None) };
        self.charge(text.len())?;
        if text.len() > FILE_BYTES_MAX {
            let message = format!("`{path}` has more than {FILE_BYTES_MAX} bytes");
            return Err(unsupported(message));
        }
        let text = text.trim_start_matches('\u{feff}');
        Ok(Some(text.replace("\r\n", "\n")))
    }

    fn assignments(&mut self, path: &str, is_raw: bool) -> Outcome<Option<Vec<Assignment>>> {
        let Some(text) = self.file(path)? else {
            return Ok(None);
        };
        let assignments = dotenv::parse(&text, is_raw)
            .map_err(|line| invalid(format!("line {line} of `{path}` is not NAME=VALUE")))?;
        let is_damaged = |value: &String| value.contains(char::REPLACEMENT_CHARACTER);
        match assignments
            .iter()
            .find(|(_, value)| value.iter().any(is_damaged))
        {
            Some((name, _)) => Err(invalid(format!("{name} in `{path}` is not in UTF-8"))),
            None => Ok(Some(assignments)),
        }
    }

    /// Adds the lines of an `env_file` to a service's `environment`, which they can refer to.
    /// The variables in `fixed` stay as they are. Returns whether the file exists.
    pub(crate) fn apply_file(
        &mut self,
        path: &str,
        is_raw: bool,
        environment: &mut Environment,
        fixed: &BTreeSet<String>,
    ) -> Outcome<bool> {
        let Some(assignments) = self.assignments(path, is_raw)? else {
            return Ok(false);
        };
        self.scope = take(environment);
        for (name, template) in assignments {
            self.assigned
                .extend(template.as_ref().map(|_| name.clone()));
            if fixed.contains(&name) {
                continue;
            }
            // A container that gets `.env` as its `env_file` must see the same password as one
            // that gets it by interpolation.
            let is_overridden = path == ".env" && self.settings.variables.contains_key(&name);
            let value = match template {
                Some(template) if !is_overridden => Some(self.expand(&template, 0)),
                _ => self.value(&name),
            };
            self.earlier_lines.insert(name.clone());
            self.scope.extend(value.map(|value| (name, value)));
        }
        *environment = take(&mut self.scope);
        self.earlier_lines.clear();
        Ok(true)
    }

    /// The value of a variable that is set, or that has been generated before.
    pub(crate) fn value(&mut self, name: &str) -> Option<String> {
        self.unused.remove(name);
        let sources = [&self.settings.variables, &self.dotenv];
        let value = sources.iter().find_map(|all| all.get(name)).cloned();
        let value = value.or_else(|| self.value_in_scope(name));
        let value = value.or_else(|| match name {
            "COMPOSE_PROJECT_NAME" => Some(self.project_name.clone()),
            "PWD" => Some(".".into()),
            _ => None,
        });
        let value = value.or_else(|| self.site(name));
        let value = value.or_else(|| self.generated.get(name).cloned());
        let value = value.or_else(|| self.keep(name, self.context.previously_generated(name)?));
        let value =
            value.or_else(|| self.keep(name, generated::for_template(name, self.context)?))?;
        self.fits(value.len()).then_some(value)
    }

    /// A generated password may have initialised a database, so it overrides the values from the
    /// service's other files and from its `environment`.
    fn value_in_scope(&mut self, name: &str) -> Option<String> {
        let value = self.scope.get(name)?.clone();
        let generated = self.generated.get(name).cloned();
        match generated.or_else(|| self.context.previously_generated(name)) {
            Some(password) if password != value && !self.earlier_lines.contains(name) => {
                self.assigned.insert(name.into());
                self.keep(name, password)
            }
            _ => Some(value),
        }
    }

    /// The value of a variable without a default. Generates a password if the variable is an unset
    /// secret.
    pub(crate) fn value_or_secret(&mut self, name: &str) -> Option<String> {
        let value = self.value(name);
        value.or_else(|| self.keep(name, generated::for_secret(name, self.context)?))
    }

    fn keep(&mut self, name: &str, value: String) -> Option<String> {
        if self.generated.len() >= GENERATED_MAX {
            let message = format!("more than {GENERATED_MAX} generated passwords");
            self.problems.push(unsupported(message));
            return None;
        }
        self.generated.insert(name.to_owned(), value.clone());
        Some(value)
    }

    fn site(&mut self, name: &str) -> Option<String> {
        if !is_site_variable(name) {
            return None;
        }
        self.web_ports.extend(site_port(name));
        let url = self.context.site_url();
        self.has_used_default_url |= url.is_none();
        let url = url.unwrap_or_else(|| DEFAULT_URL.to_owned());
        if name.starts_with("SERVICE_URL_") {
            return Some(url);
        }
        let host = url.rsplit("://").next()?.split([':', '/']).next();
        host.map(str::to_owned)
    }

    pub(crate) fn charge(&mut self, bytes: usize) -> Outcome {
        self.expanded_bytes = self.expanded_bytes.saturating_add(bytes);
        if self.expanded_bytes > EXPANDED_BYTES_MAX {
            let message = format!("the file expands to more than {EXPANDED_BYTES_MAX} bytes");
            return Err(unsupported(message));
        }
        Ok(())
    }

    fn fits(&mut self, bytes: usize) -> bool {
        let outcome = self.charge(bytes);
        outcome.map_err(|error| self.problems.push(error)).is_ok()
    }

    /// Replaces the variables in all values, but not in keys.
    pub(crate) fn interpolate(&mut self, value: &Value) -> Value {
        match value {
            // The declaration of a volume is interpolated again for each use.
            Value::Map(_) if !self.fits(value.bytes()) => Value::Null,
            Value::Null => Value::Null,
            Value::Text(text) => Value::Text(self.expand(text, 0)),
            Value::List(items) => Value::List(items.iter().map(|v| self.interpolate(v)).collect()),
            Value::Map(entries) => {
                let entry = |(key, value): &(String, _)| (key.clone(), self.interpolate(value));
                Value::Map(entries.iter().map(entry).collect())
            }
        }
    }

    fn expand(&mut self, text: &str, depth: usize) -> String {
        if depth > NESTING_MAX {
            return self.fail(format!("variables are nested more than {NESTING_MAX} deep"));
        }
        if text.contains('\0') {
            return self.fail("a value contains a NUL character".to_owned());
        }
        let (mut result, mut rest) = (String::new(), text);
        let mut bytes = text.len();
        while self.fits(take(&mut bytes)) {
            let Some((before, after)) = rest.split_once('$') else {
                return result + rest;
            };
            let (value, tail) = if let Some(inner) = after.strip_prefix('{') {
                let Some((inner, tail)) = split_at_closing_brace(inner) else {
                    return self.fail("a `${` has no `}`; write `$$` for a dollar sign".to_owned());
                };
                (self.substitute(inner, depth), tail)
            } else if let Some((name, tail)) = split_name(after) {
                (self.substitute(name, depth), tail)
            } else {
                ("$".to_owned(), after.trim_prefix('$'))
            };
            result.extend([before, &value]);
            rest = tail;
        }
        String::new()
    }

    /// The value of `${expression}`.
    fn substitute(&mut self, expression: &str, depth: usize) -> String {
        let (name, rest) = split_name(expression).unwrap_or(("", "invalid"));
        if rest.is_empty() {
            return self.value_or_secret(name).unwrap_or_else(|| {
                self.unset.insert(name.to_owned());
                self.last_unset = Some(name.to_owned());
                String::new()
            });
        }
        let is_set = |value: &String| !(rest.starts_with(':') && value.is_empty());
        match rest.trim_prefix(':').split_at_checked(1) {
            Some(("-", default)) => {
                let value = self.value(name).filter(is_set);
                value.unwrap_or_else(|| self.expand(default, depth + 1))
            }
            Some(("+", replacement)) => {
                let value = self.value(name).filter(is_set);
                value.map_or_else(String::new, |_| self.expand(replacement, depth + 1))
            }
            Some(("?", hint)) => self.require(name, hint, is_set),
            _ => self.fail(format!(
                "`${{{expression}}}` is not a valid substitution; write `$$` for a dollar sign"
            )),
        }
    }

    pub(crate) fn require(
        &mut self,
        name: &str,
        hint: &str,
        is_set: impl Fn(&String) -> bool,
    ) -> String {
        self.value_or_secret(name)
            .filter(is_set)
            .unwrap_or_else(|| {
                let hint = (!hint.is_empty()).then(|| format!(" ({hint})"));
                let (name, hint) = (name.to_owned(), hint.unwrap_or_default());
                self.problems.push(Reason::Unset { name, hint });
                String::new()
            })
    }

    fn fail(&mut self, message: String) -> String {
        self.problems.push(invalid(message));
        String::new()
    }
}

pub(crate) fn is_site_variable(name: &str) -> bool {
    name.starts_with("SERVICE_URL_") || name.starts_with("SERVICE_FQDN_")
}

/// The port in a name such as `SERVICE_URL_GHOST_2368`.
pub(crate) fn site_port(name: &str) -> Option<u16> {
    let port = name.rsplit('_').next()?.parse().ok()?;
    (is_site_variable(name) && port != 0).then_some(port)
}

/// The name of a variable at the start of `text`, and the rest.
pub(crate) fn split_name(text: &str) -> Option<(&str, &str)> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
    let name = text.strip_suffix(rest)?;
    let is_name = name.starts_with(|c: char| !c.is_ascii_digit());
    is_name.then_some((name, rest))
}

fn split_at_closing_brace(text: &str) -> Option<(&str, &str)> {
    let mut depth = 1;
    text.split_once(|c| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        depth == 0
    })
    // As in `${NAME:-{}`.
    .or_else(|| text.rsplit_once('}'))
}
