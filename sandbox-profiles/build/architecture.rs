//! Translates a profile, which names the system calls of x86-64, for the target's architecture.
//!
//! aarch64 lacks the calls that have a more general successor. glibc, musl and rustix call the
//! successor there, and a translated rule fixes its additional arguments, so that it allows no more
//! than the original.
//!
//! Source: syscalls(2), and the manual page of each call.

use crate::format::{Condition, Names, Op, Profile, Rule, Width};
use Argument::{Any, Fixed, Original};

/// A supported CPU architecture.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Architecture {
    X86_64,
    Aarch64,
}

/// An argument of a successor.
#[derive(Clone, Copy)]
enum Argument {
    /// The argument of the original call with this index.
    Original(u8),
    /// This value, and its name.
    Fixed(u32, &'static str),
    /// It has no counterpart, and its value grants nothing.
    Any,
}

const CWD: Argument = Fixed((-100_i32).cast_unsigned(), "AT_FDCWD");
const NO_FLAGS: Argument = Fixed(0, "no flags");
const NO_FOLLOW: Argument = Fixed(0x100, "AT_SYMLINK_NOFOLLOW");

/// The calls that aarch64 lacks, their successors, and the first arguments of each successor.
#[rustfmt::skip]
const SUCCESSORS: &[(&str, &str, &[Argument])] = &[
    ("access", "faccessat", &[CWD, Original(0), Original(1)]),
    ("alarm", "setitimer", &[Fixed(0, "ITIMER_REAL")]),
    ("chmod", "fchmodat", &[CWD, Original(0), Original(1)]),
    ("chown", "fchownat", &[CWD, Original(0), Original(1), Original(2), NO_FLAGS]),
    ("creat", "openat", &[CWD, Original(0), Fixed(0o1101, "O_CREAT | O_WRONLY | O_TRUNC"), Original(1)]),
    ("dup2", "dup3", &[Original(0), Original(1), NO_FLAGS]),
    ("epoll_create", "epoll_create1", &[NO_FLAGS]),
    ("epoll_wait", "epoll_pwait", &[Original(0), Original(1), Original(2), Original(3)]),
    ("eventfd", "eventfd2", &[Original(0), NO_FLAGS]),
    ("fork", "clone", &[Fixed(17, "SIGCHLD")]),
    ("futimesat", "utimensat", &[Original(0), Original(1), Any, NO_FLAGS]),
    ("getdents", "getdents64", &[Original(0), Original(1), Original(2)]),
    ("getpgrp", "getpgid", &[Fixed(0, "this process")]),
    ("inotify_init", "inotify_init1", &[NO_FLAGS]),
    ("lchown", "fchownat", &[CWD, Original(0), Original(1), Original(2), NO_FOLLOW]),
    ("link", "linkat", &[CWD, Original(0), CWD, Original(1), NO_FLAGS]),
    ("lstat", "newfstatat", &[CWD, Original(0), Original(1), NO_FOLLOW]),
    ("mkdir", "mkdirat", &[CWD, Original(0), Original(1)]),
    ("mknod", "mknodat", &[CWD, Original(0), Original(1), Original(2)]),
    ("open", "openat", &[CWD, Original(0), Original(1), Original(2)]),
    ("pause", "ppoll", &[Any, Fixed(0, "no descriptors")]),
    ("pipe", "pipe2", &[Original(0), NO_FLAGS]),
    ("poll", "ppoll", &[Original(0), Original(1)]),
    ("readlink", "readlinkat", &[CWD, Original(0), Original(1), Original(2)]),
    ("rename", "renameat", &[CWD, Original(0), CWD, Original(1)]),
    ("rmdir", "unlinkat", &[CWD, Original(0), Fixed(0x200, "AT_REMOVEDIR")]),
    ("select", "pselect6", &[Original(0), Original(1), Original(2), Original(3)]),
    ("signalfd", "signalfd4", &[Original(0), Original(1), Original(2), NO_FLAGS]),
    ("stat", "newfstatat", &[CWD, Original(0), Original(1), NO_FLAGS]),
    ("symlink", "symlinkat", &[Original(0), CWD, Original(1)]),
    ("time", "clock_gettime", &[]),
    ("unlink", "unlinkat", &[CWD, Original(0), NO_FLAGS]),
    ("utime", "utimensat", &[CWD, Original(0), Any, NO_FLAGS]),
    ("utimes", "utimensat", &[CWD, Original(0), Any, NO_FLAGS]),
    ("vfork", "clone", &[Fixed(0x4111, "CLONE_VM | CLONE_VFORK | SIGCHLD")]),
];

/// `O_DIRECT`, `O_LARGEFILE`, `O_DIRECTORY` and `O_NOFOLLOW`, whose values differ on aarch64.
const UNPORTABLE_OPEN_FLAGS: u64 = 0o740_000;

impl Architecture {
    /// `name` is cargo's `target_arch`.
    pub(crate) fn named(name: &str) -> Result<Self, String> {
        match name {
            "x86_64" => Ok(Self::X86_64),
            "aarch64" => Ok(Self::Aarch64),
            _ => Err(format!(
                "{name} is not supported: there are system call tables for x86_64 and aarch64 only"
            )),
        }
    }

    /// The file with the numbers of its system calls, relative to the crate.
    pub(crate) fn table(self) -> &'static str {
        match self {
            Self::X86_64 => "syscalls/x86_64.txt",
            Self::Aarch64 => "syscalls/aarch64.txt",
        }
    }

    /// The profile with rules for `calls`, the table of this architecture. An error names a rule
    /// that cannot be translated exactly.
    pub(crate) fn translate(self, mut profile: Profile, calls: &Names) -> Result<Profile, String> {
        add_fstat(&mut profile.allow);
        add_fstat(&mut profile.start);
        if self == Self::X86_64 {
            return Ok(profile);
        }
        let failed = |error| format!("{}: on aarch64, {error}", profile.name);
        for rules in [
            &mut profile.allow,
            &mut profile.tolerate,
            &mut profile.start,
        ] {
            *rules = for_aarch64(rules, calls).map_err(failed)?;
            remove_redundant(rules);
        }
        for tolerated in &profile.tolerate {
            let mut others = profile.allow.iter().chain(&profile.start);
            if others.any(|other| covers(tolerated, other)) {
                let call = &tolerated.syscall;
                return Err(failed(format!(
                    "the `tolerate` rule for {call} overrides another rule"
                )));
            }
        }
        Ok(profile)
    }
}

fn for_aarch64(rules: &[Rule], calls: &Names) -> Result<Vec<Rule>, String> {
    // The thread pointer is a register that the program sets itself.
    let rules = rules.iter().filter(|rule| rule.syscall != "arch_prctl");
    rules
        .map(|rule| {
            let rule = match calls.number(&rule.syscall) {
                Ok(_) => rule.clone(),
                Err(_) => successor(rule)?,
            };
            match rule
                .args
                .iter()
                .find(|one| !is_portable(&rule.syscall, one))
            {
                Some(one) => Err(format!(
                    "{}: the condition `{}` has another meaning",
                    rule.syscall, one.comment
                )),
                None => Ok(rule),
            }
        })
        .collect()
}

fn successor(rule: &Rule) -> Result<Rule, String> {
    let found = SUCCESSORS.iter().find(|(name, ..)| *name == rule.syscall);
    let (_, name, arguments) = found.ok_or_else(|| format!("{} does not exist", rule.syscall))?;
    let mut args = Vec::new();
    for (index, argument) in (0..).zip(*arguments) {
        if let Fixed(value, meaning) = *argument {
            args.push(Condition {
                index,
                width: Width::Dword,
                op: Op::Eq,
                val: value.into(),
                comment: meaning.into(),
            });
        }
    }
    for condition in &rule.args {
        let (index, _) = (0..)
            .zip(*arguments)
            .find(|(_, argument)| matches!(argument, Original(index) if *index == condition.index))
            .ok_or_else(|| format!("{name} has no argument for `{}`", condition.comment))?;
        args.push(Condition {
            index,
            ..condition.clone()
        });
    }
    Ok(Rule {
        syscall: (*name).into(),
        args,
        ..rule.clone()
    })
}

/// Whether a condition means the same on both architectures.
fn is_portable(call: &str, condition: &Condition) -> bool {
    match (call, condition.index, condition.op) {
        ("openat", 2, Op::MaskedEq(bits)) => bits & UNPORTABLE_OPEN_FLAGS == 0,
        ("openat", 2, _) => condition.val & UNPORTABLE_OPEN_FLAGS == 0,
        // The thread pointer and the address of the child's id are swapped.
        ("clone", 3 | 4, _) => false,
        _ => true,
    }
}

/// `newfstatat` with an empty path does what `fstat` does, so this allows nothing new.
fn add_fstat(rules: &mut Vec<Rule>) {
    if rules.iter().any(|rule| rule.syscall == "fstat") {
        return;
    }
    let is_general = |rule: &&Rule| rule.syscall == "newfstatat" && rule.args.is_empty();
    let fstat = rules.iter().find(is_general).map(|rule| Rule {
        syscall: "fstat".into(),
        elsewhere: true,
        comment: "glibc 2.39 and later call it in place of newfstatat for a descriptor".into(),
        ..rule.clone()
    });
    rules.extend(fstat);
}

/// Whether `rule` matches every call that `other` matches, because `other` has all its conditions.
fn covers(rule: &Rule, other: &Rule) -> bool {
    rule.syscall == other.syscall && rule.args.iter().all(|one| other.args.contains(one))
}

/// Removes the rules that another one covers. Of equal rules, the first stays.
fn remove_redundant(rules: &mut Vec<Rule>) {
    for rule in std::mem::take(rules) {
        if !rules.iter().any(|kept| covers(kept, &rule)) {
            rules.retain(|kept| !covers(&rule, kept));
            rules.push(rule);
        }
    }
}
