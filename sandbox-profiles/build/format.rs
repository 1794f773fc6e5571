//! The file format of a profile, and its rules.
//!
//! A rule uses seccompiler's format (`syscall`, `args`, `comment`), but the comment is
//! mandatory.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The minimum length of a rule's comment, which must name the caller and the reason.
const COMMENT_BYTES_MIN: usize = 15;

/// MSG_NOSIGNAL: the sendmsg(2) flags of the child's report before exec.
const REPORT_FLAGS: u64 = 0x4000;

/// The action for a call without a rule.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DefaultAction {
    /// The call is passed to the supervisor (USER_NOTIF).
    Notify,
    /// The call fails with ENOSYS (TRACE without a tracer).
    Refuse,
    /// The call is passed to the supervisor, which logs it and makes it fail with ENOSYS.
    Report,
}

#[derive(Clone, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Condition {
    pub(crate) index: u8,
    #[serde(rename = "type")]
    pub(crate) width: Width,
    pub(crate) op: Op,
    pub(crate) val: u64,
    /// The value's name, for the reader.
    pub(crate) comment: String,
}

impl Condition {
    /// Whether this is a condition on the flags of sendmsg(2) that allows the child's report.
    fn allows_report(&self) -> bool {
        let holds = match self.op {
            Op::MaskedEq(mask) => REPORT_FLAGS & mask == self.val,
            _ => false,
        };
        self.index == 2 && holds
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Width {
    Dword,
    Qword,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Op {
    Eq,
    Ne,
    Ge,
    Gt,
    Le,
    Lt,
    MaskedEq(u64),
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Rule {
    pub(crate) syscall: String,
    #[serde(default)]
    pub(crate) args: Vec<Condition>,
    /// The error returned to the caller, EPERM by default. Valid only in `tolerate`.
    pub(crate) errno: Option<String>,
    /// The rule is needed only on other machines or in other builds, so learning mode does not
    /// report it as unused.
    #[serde(default)]
    pub(crate) elsewhere: bool,
    /// The include that defines this rule; empty for the profile's own rules.
    #[serde(skip)]
    pub(crate) include: String,
    pub(crate) comment: String,
}

impl Rule {
    /// The system call, if the rule has no argument conditions.
    fn unconditional_call(&self) -> Option<String> {
        self.args.is_empty().then(|| self.syscall.clone())
    }
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Operation {
    pub(crate) operation: String,
    pub(crate) comment: String,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Ring {
    pub(crate) rings_max: u32,
    pub(crate) entries_max: u32,
    pub(crate) operations: Vec<Operation>,
    pub(crate) comment: String,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Capability {
    pub(crate) capability: String,
    pub(crate) comment: String,
}

/// A profile's file before its includes are merged.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    about: String,
    default: DefaultAction,
    /// The base profile, from which this one inherits includes, children, capabilities, and `allow`
    /// and `tolerate` rules.
    extends: Option<String>,
    #[serde(default)]
    includes: Vec<String>,
    #[serde(default)]
    children: Vec<String>,
    #[serde(default)]
    capabilities: Vec<Capability>,
    #[serde(default)]
    allow: Vec<Rule>,
    #[serde(default)]
    tolerate: Vec<Rule>,
    #[serde(default)]
    start: Vec<Rule>,
    ring: Option<Ring>,
}

/// Rules that several profiles share because the same code makes the calls.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Include {
    #[serde(rename = "about")]
    _about: String,
    #[serde(default)]
    allow: Vec<Rule>,
    #[serde(default)]
    tolerate: Vec<Rule>,
    #[serde(default)]
    start: Vec<Rule>,
}

/// A profile with its includes merged and every rule checked.
pub(crate) struct Profile {
    pub(crate) name: String,
    pub(crate) about: String,
    pub(crate) default: DefaultAction,
    pub(crate) children: Vec<String>,
    pub(crate) capabilities: Vec<Capability>,
    pub(crate) allow: Vec<Rule>,
    pub(crate) tolerate: Vec<Rule>,
    pub(crate) start: Vec<Rule>,
    pub(crate) ring: Option<Ring>,
}

impl Profile {
    /// Reads and checks one profile; the error names the file.
    pub(crate) fn read(
        path: &Path,
        includes: &Path,
        calls: &Names,
        operations: &Names,
    ) -> Result<Self, String> {
        let name = path
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let mut file: File = parse(path)?;
        if let Some(base) = &file.extends {
            let base: File = parse(&path.with_file_name(base).with_extension("json"))?;
            file.includes.extend(base.includes);
            file.children.extend(base.children);
            file.capabilities.extend(base.capabilities);
            file.allow.extend(base.allow);
            file.tolerate.extend(base.tolerate);
        }
        let mut profile = Self {
            name,
            about: file.about,
            default: file.default,
            children: file.children,
            capabilities: file.capabilities,
            allow: file.allow,
            tolerate: file.tolerate,
            start: file.start,
            ring: file.ring,
        };
        for include in file.includes {
            let mut shared: Include = parse(&includes.join(&include).with_extension("json"))?;
            for rules in [&mut shared.allow, &mut shared.tolerate, &mut shared.start] {
                rules
                    .iter_mut()
                    .for_each(|rule| rule.include.clone_from(&include));
            }
            // A profile may allow a call that an include only tolerates.
            shared.tolerate.retain(|rule| {
                let is_same = |own: &Rule| own.syscall == rule.syscall && own.args == rule.args;
                !profile.allow.iter().any(is_same)
            });
            profile.allow.extend(shared.allow);
            profile.tolerate.extend(shared.tolerate);
            profile.start.extend(shared.start);
        }
        if !profile.children.is_empty() {
            // Tolerated calls would also fail in its children, and some children need them.
            profile.tolerate.clear();
        }
        // A call that is always allowed needs no rule in `start`.
        let allowed: BTreeSet<String> = profile
            .allow
            .iter()
            .filter_map(Rule::unconditional_call)
            .collect();
        profile
            .start
            .retain(|rule| !allowed.contains(&rule.syscall));
        if profile.default != DefaultAction::Notify {
            // Only `notify` profiles have a start phase.
            let start = std::mem::take(&mut profile.start);
            let bare_calls: BTreeSet<String> =
                start.iter().filter_map(Rule::unconditional_call).collect();
            profile
                .allow
                .retain(|rule| !bare_calls.contains(&rule.syscall));
            profile.allow.extend(start);
        }
        profile
            .check(calls, operations)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(profile)
    }

    fn check(&self, calls: &Names, operations: &Names) -> Result<(), String> {
        check_comment("the profile", &self.about)?;
        for (list, rules) in [
            ("allow", &self.allow),
            ("tolerate", &self.tolerate),
            ("start", &self.start),
        ] {
            check_list(list, rules, calls)?;
        }
        for rule in self.allow.iter().chain(&self.start) {
            if rule.errno.is_some() {
                return Err(format!(
                    "{}: errno is valid only in `tolerate`",
                    rule.syscall
                ));
            }
        }
        for rule in &self.tolerate {
            // A `tolerate` rule takes precedence over all others.
            let has_other_rule = self
                .allow
                .iter()
                .chain(&self.start)
                .any(|other| other.syscall == rule.syscall);
            if rule.args.is_empty() && has_other_rule {
                return Err(format!(
                    "{}: the `tolerate` rule overrides the other rule",
                    rule.syscall
                ));
            }
        }
        for capability in &self.capabilities {
            check_comment(&capability.capability, &capability.comment)?;
        }
        if let Some(ring) = &self.ring {
            check_comment("the ring", &ring.comment)?;
            for operation in &ring.operations {
                check_comment(&operation.operation, &operation.comment)?;
                operations.number(&operation.operation)?;
            }
        }
        self.check_spawner()
    }

    /// Checks the few calls that the spawner itself makes between installing the filter and exec.
    fn check_spawner(&self) -> Result<(), String> {
        let mut needed = vec!["sendmsg", "exit_group"];
        match self.default {
            DefaultAction::Notify => {
                let execs =
                    |rule: &Rule| ["execve", "execveat", "seccomp"].contains(&&*rule.syscall);
                if self.allow.iter().chain(&self.start).any(execs) {
                    return Err("a `notify` profile cannot allow execve, execveat or seccomp: the supervisor allows only the first exec".into());
                }
            }
            DefaultAction::Refuse | DefaultAction::Report => {
                needed.push("execveat");
                if self.ring.is_some() {
                    return Err("a ring requires the default action `notify`".into());
                }
            }
        }
        for call in needed {
            if !self
                .allow
                .iter()
                .any(|rule| rule.syscall == call && rule.args.iter().all(Condition::allows_report))
            {
                return Err(format!(
                    "{call} must be allowed: the spawner uses it before exec"
                ));
            }
        }
        Ok(())
    }
}

fn parse<T: for<'de> Deserialize<'de>>(path: &Path) -> Result<T, String> {
    let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))
}

fn check_comment(what: &str, comment: &str) -> Result<(), String> {
    if comment.len() < COMMENT_BYTES_MIN {
        return Err(format!(
            "{what}: the comment must name the caller and the reason"
        ));
    }
    Ok(())
}

fn check_list(list: &str, rules: &[Rule], calls: &Names) -> Result<(), String> {
    let mut unconditional = BTreeSet::new();
    let mut conditional: BTreeMap<&str, Vec<&[Condition]>> = BTreeMap::new();
    for rule in rules {
        calls.number(&rule.syscall)?;
        check_comment(&format!("{list}: {}", rule.syscall), &rule.comment)?;
        for condition in &rule.args {
            if condition.index > 5 || condition.comment.is_empty() {
                return Err(format!(
                    "{list}: {}: a condition needs a comment and an index from 0 to 5",
                    rule.syscall
                ));
            }
        }
        if rule.args.is_empty() {
            if !unconditional.insert(rule.syscall.as_str()) {
                return Err(format!("{list}: {} is listed twice", rule.syscall));
            }
        } else {
            let others = conditional.entry(&rule.syscall).or_default();
            if others.contains(&rule.args.as_slice()) {
                return Err(format!("{list}: {} is listed twice", rule.syscall));
            }
            others.push(&rule.args);
        }
    }
    // If a call has both kinds of rule, seccompiler silently drops the unconditional one.
    match conditional
        .keys()
        .find(|call| unconditional.contains(*call))
    {
        Some(call) => Err(format!(
            "{list}: {call} is listed with and without arguments"
        )),
        None => Ok(()),
    }
}

/// A name-to-number table from the kernel headers.
pub(crate) struct Names {
    by_name: BTreeMap<String, u32>,
}

impl Names {
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let text =
            fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let mut by_name = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let malformed = || format!("{}: {line}", path.display());
            let (number, name) = line.split_once(' ').ok_or_else(malformed)?;
            by_name.insert(name.to_owned(), number.parse().map_err(|_| malformed())?);
        }
        Ok(Self { by_name })
    }

    pub(crate) fn number(&self, name: &str) -> Result<u32, String> {
        self.by_name
            .get(name)
            .copied()
            .ok_or_else(|| format!("{name}: unknown system call or operation"))
    }

    /// Names in the order of their numbers, with empty strings for unassigned numbers.
    pub(crate) fn ordered(&self) -> Vec<&str> {
        let count = self
            .by_name
            .values()
            .max()
            .map_or(0, |number| *number as usize + 1);
        let mut names = vec![""; count];
        for (name, number) in &self.by_name {
            if let Some(slot) = names.get_mut(*number as usize) {
                *slot = name;
            }
        }
        names
    }
}
