//! Compiles rules to BPF with seccompiler, and patches in USER_NOTIF, an action that seccompiler
//! lacks.

use crate::architecture::Architecture;
use crate::format::{Condition, DefaultAction, Profile, Rule};
use seccompiler::{BpfProgram, TargetArch};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// `BPF_RET | BPF_K`.
const RETURN: u16 = 0x06;
const RET_TRACE: u32 = 0x7ff0_0000;
const RET_USER_NOTIF: u32 = 0x7fc0_0000;
/// The TRACE data that marks a placeholder for USER_NOTIF. No rule can specify this value.
const MARKER: u32 = 0x7e57;
/// The error numbers that a tolerated call may return.
const ERRNOS: [(&str, u32); 4] = [
    ("EPERM", 1),
    ("EACCES", 13),
    ("ENOSYS", 38),
    ("EPROTONOSUPPORT", 93),
];

/// A seccompiler file: one filter, in its JSON form.
#[derive(Serialize)]
struct Filter<'a> {
    mismatch_action: Action,
    match_action: Action,
    filter: Vec<PlainRule<'a>>,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Allow,
    Errno(u32),
    Trace(u32),
}

#[derive(Serialize)]
struct PlainRule<'a> {
    syscall: &'a str,
    // seccompiler treats an absent list as "any arguments", and an empty one as an error.
    #[serde(skip_serializing_if = "Option::is_none")]
    args: Option<&'a [Condition]>,
}

/// The error number that a tolerated call returns.
pub(crate) fn errno(rule: &Rule) -> Result<u32, String> {
    let name = rule.errno.as_deref().unwrap_or("EPERM");
    let known = ERRNOS.iter().find(|(known, _)| *known == name);
    known
        .map(|(_, number)| *number)
        .ok_or_else(|| format!("{}: unsupported errno {name}", rule.syscall))
}

/// The filters of a profile in the order in which they are installed.
///
/// The kernel runs all of them and takes the strictest result (ERRNO before USER_NOTIF before TRACE
/// before ALLOW), so each error number of `tolerate` is a separate filter that allows everything
/// else. The last filter is the profile's allowlist, and only it may have a listener.
pub(crate) fn filters(
    profile: &Profile,
    all: &BTreeMap<String, Profile>,
    architecture: Architecture,
) -> Result<Vec<BpfProgram>, String> {
    let compile =
        |rules: &[&Rule], matched, otherwise| compile(rules, matched, otherwise, architecture);
    let mut filters = Vec::new();
    for (_, number) in ERRNOS {
        let mut rules = Vec::new();
        for rule in &profile.tolerate {
            if errno(rule)? == number {
                rules.push(rule);
            }
        }
        if !rules.is_empty() {
            filters.push(compile(&rules, Action::Errno(number), Action::Allow)?);
        }
    }
    let mut allowed: Vec<&Rule> = profile.allow.iter().collect();
    for name in &profile.children {
        let child = all
            .get(name)
            .ok_or_else(|| format!("{}: unknown child profile {name}", profile.name))?;
        allowed.extend(&child.allow);
    }
    let allowed = union(&allowed);
    filters.push(match profile.default {
        DefaultAction::Refuse => compile(&allowed, Action::Allow, Action::Trace(0))?,
        DefaultAction::Notify | DefaultAction::Report => {
            let mut program = compile(&allowed, Action::Allow, Action::Trace(MARKER))?;
            patch(&mut program, distinct_calls(&allowed) + 1)?;
            program
        }
    });
    Ok(filters)
}

/// The filter of learning mode. It traps every call except the child's report to the spawner, which
/// is sent before the supervisor has the listener, and clock_gettime(2), which every profile
/// allows: an emulated machine has no vDSO clock, and would spend its time reporting that call.
pub(crate) fn learning_filter(
    report: u64,
    architecture: Architecture,
) -> Result<BpfProgram, String> {
    let rule = Rule {
        syscall: "sendmsg".into(),
        args: vec![Condition {
            index: 0,
            width: crate::format::Width::Dword,
            op: crate::format::Op::Eq,
            val: report,
            comment: String::new(),
        }],
        errno: None,
        elsewhere: false,
        include: String::new(),
        comment: String::new(),
    };
    let clock = Rule {
        syscall: "clock_gettime".into(),
        args: Vec::new(),
        ..rule.clone()
    };
    let mut program = compile(
        &[&rule, &clock],
        Action::Allow,
        Action::Trace(MARKER),
        architecture,
    )?;
    patch(&mut program, 3)?;
    Ok(program)
}

fn compile(
    rules: &[&Rule],
    matched: Action,
    otherwise: Action,
    architecture: Architecture,
) -> Result<BpfProgram, String> {
    let filter = rules
        .iter()
        .map(|rule| PlainRule {
            syscall: &rule.syscall,
            args: (!rule.args.is_empty()).then_some(&rule.args),
        })
        .collect();
    let file = BTreeMap::from([(
        "filter",
        Filter {
            mismatch_action: otherwise,
            match_action: matched,
            filter,
        },
    )]);
    let json = serde_json::to_string(&file).map_err(|error| error.to_string())?;
    let target = match architecture {
        Architecture::X86_64 => TargetArch::x86_64,
        Architecture::Aarch64 => TargetArch::aarch64,
    };
    let mut programs = seccompiler::compile_from_json(json.as_bytes(), target)
        .map_err(|error| error.to_string())?;
    programs
        .remove("filter")
        .ok_or_else(|| "seccompiler returned no filter".into())
}

/// Removes duplicates, and conditional rules for calls that are allowed unconditionally. Given
/// both, seccompiler would drop the unconditional rule.
fn union<'a>(rules: &[&'a Rule]) -> Vec<&'a Rule> {
    let bare_calls: BTreeSet<&str> = rules
        .iter()
        .filter(|rule| rule.args.is_empty())
        .map(|rule| &*rule.syscall)
        .collect();
    let mut kept: Vec<&Rule> = Vec::new();
    for rule in rules {
        let covered = !rule.args.is_empty() && bare_calls.contains(&*rule.syscall);
        let repeated = kept
            .iter()
            .any(|other| other.syscall == rule.syscall && other.args == rule.args);
        if !covered && !repeated {
            kept.push(rule);
        }
    }
    kept
}

fn distinct_calls(rules: &[&Rule]) -> usize {
    rules
        .iter()
        .map(|rule| &*rule.syscall)
        .collect::<BTreeSet<_>>()
        .len()
}

/// Turns the placeholder into USER_NOTIF: once after each call's rules, and once at the end.
fn patch(program: &mut BpfProgram, expected: usize) -> Result<(), String> {
    let mut patched = 0;
    for instruction in program.iter_mut() {
        if instruction.code == RETURN && instruction.k == RET_TRACE | MARKER {
            instruction.k = RET_USER_NOTIF;
            patched += 1;
        }
    }
    if patched != expected {
        return Err(format!(
            "patched {patched} instructions instead of {expected}"
        ));
    }
    Ok(())
}
