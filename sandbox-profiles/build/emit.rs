//! Writes the profiles as Rust source that the crate includes: constant tables only.

use crate::architecture::Architecture;
use crate::compile;
use crate::format::{Capability, Condition, DefaultAction, Names, Op, Profile, Ring, Rule, Width};
use seccompiler::BpfProgram;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The names of all system calls, by number.
pub(crate) fn call_table(calls: &Names) -> String {
    format!(
        "pub(crate) static SYSCALL_NAMES: &[&str] = &{:?};\n",
        calls.ordered()
    )
}

/// All profiles, sorted by name.
pub(crate) fn profiles(
    all: &BTreeMap<String, Profile>,
    calls: &Names,
    operations: &Names,
    architecture: Architecture,
) -> Result<String, String> {
    let (mut list, mut shared) = (String::new(), Vec::new());
    for profile in all.values() {
        let filters = compile::filters(profile, all, architecture)?;
        let mut programs = String::new();
        for program in &filters {
            let _ = write!(programs, "{}, ", instructions(program));
        }
        let _ = writeln!(
            list,
            "Profile {{ name: {:?}, about: {:?}, default_action: DefaultAction::{}, children: &{:?}, \
             capabilities: {}, allow: {}, tolerate: {}, start: {}, ring: {}, \
             filters: &[{programs}] }},",
            profile.name,
            profile.about,
            match profile.default {
                DefaultAction::Notify => "Notify",
                DefaultAction::Refuse => "Refuse",
                DefaultAction::Report => "Report",
            },
            profile.children,
            capabilities(&profile.capabilities),
            rules(&profile.allow, false, calls, &mut shared)?,
            rules(&profile.tolerate, true, calls, &mut shared)?,
            rules(&profile.start, false, calls, &mut shared)?,
            ring(profile.ring.as_ref(), operations)?,
        );
    }
    let learning_filter =
        instructions(&compile::learning_filter(LEARNING_REPORT_FD, architecture)?);
    let (count, shared) = (shared.len(), shared.join(",\n"));
    Ok(format!(
        "static RULES: [Rule; {count}] = [{shared}];\n\
         pub(crate) static PROFILES: &[Profile] = &[\n{list}];\n\
         #[cfg(feature = \"learn\")]\n\
         pub(crate) static LEARNING_FILTER: &[libc::sock_filter] = {learning_filter};\n\
         #[cfg(feature = \"learn\")]\n\
         pub(crate) const LEARNING_REPORT_FD: i32 = {LEARNING_REPORT_FD};\n"
    ))
}

/// A descriptor number too high for any service to use, so all of a service's `sendmsg` calls are
/// trapped.
const LEARNING_REPORT_FD: u64 = 900;

fn instructions(program: &BpfProgram) -> String {
    let mut list = String::from("&[");
    for one in program {
        let _ = write!(
            list,
            "libc::sock_filter {{ code: {:#x}, jt: {}, jf: {}, k: {:#x} }}, ",
            one.code, one.jt, one.jf, one.k
        );
    }
    list + "]"
}

/// References to `shared`, which has each distinct rule once. A rule contains pointers, so every
/// process has its own copy of that table.
fn rules(
    rules: &[Rule],
    tolerated: bool,
    calls: &Names,
    shared: &mut Vec<String>,
) -> Result<String, String> {
    let mut list = String::from("&[");
    for rule in rules {
        let errno = if tolerated {
            Some(compile::errno(rule)?)
        } else {
            None
        };
        let text = format!(
            "Rule {{ syscall: {:?}, number: {}, args: {}, errno: {errno:?}, include: {:?}, \
             elsewhere: {}, reason: {:?} }}",
            rule.syscall,
            calls.number(&rule.syscall)?,
            conditions(&rule.args),
            rule.include,
            rule.elsewhere,
            rule.comment,
        );
        let known = shared.iter().position(|other| *other == text);
        let _ = write!(list, "&RULES[{}], ", known.unwrap_or(shared.len()));
        shared.extend(known.is_none().then_some(text));
    }
    Ok(list + "]")
}

fn conditions(conditions: &[Condition]) -> String {
    let mut list = String::from("&[");
    for condition in conditions {
        let mask = match condition.width {
            Width::Dword => u64::from(u32::MAX),
            Width::Qword => u64::MAX,
        };
        let (comparison, mask) = match condition.op {
            Op::Eq => ("Equal", mask),
            Op::Ne => ("NotEqual", mask),
            Op::Ge => ("AtLeast", mask),
            Op::Gt => ("Above", mask),
            Op::Le => ("AtMost", mask),
            Op::Lt => ("Below", mask),
            Op::MaskedEq(bits) => ("Equal", mask & bits),
        };
        let _ = write!(
            list,
            "Condition {{ argument: {}, mask: {mask:#x}, comparison: Comparison::{comparison}, \
             value: {:#x}, meaning: {:?} }}, ",
            condition.index,
            condition.val & mask,
            condition.comment,
        );
    }
    list + "]"
}

fn ring(ring: Option<&Ring>, names: &Names) -> Result<String, String> {
    let Some(ring) = ring else {
        return Ok("None".into());
    };
    let mut list = String::new();
    for one in &ring.operations {
        let _ = write!(
            list,
            "Operation {{ name: {:?}, code: {}, reason: {:?} }}, ",
            one.operation,
            names.number(&one.operation)?,
            one.comment
        );
    }
    Ok(format!(
        "Some(Ring {{ rings_max: {}, entries_max: {}, operations: &[{list}], reason: {:?} }})",
        ring.rings_max, ring.entries_max, ring.comment
    ))
}

fn capabilities(capabilities: &[Capability]) -> String {
    let mut list = String::from("&[");
    for one in capabilities {
        let _ = write!(
            list,
            "Capability {{ set: rustix::thread::CapabilitySet::{}, reason: {:?} }}, ",
            one.capability, one.comment
        );
    }
    list + "]"
}
