//! Tests of every rule of every profile, with an interpreter for the few BPF instructions that
//! seccomp filters use.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a failed test may panic"
)]

use crate::profile::{
    Comparison, Condition, DefaultAction, Profile, Rule, generated, profile, profiles,
};

/// `AUDIT_ARCH_*` of this architecture, and of the 32-bit programs that its kernel can also run.
#[cfg(target_arch = "x86_64")]
const ARCH: (u32, u32) = (0xc000_003e, 0x4000_0003);
#[cfg(target_arch = "aarch64")]
const ARCH: (u32, u32) = (0xc000_00b7, 0x4000_0028);
const KILL_PROCESS: u32 = 0x8000_0000;
const ERRNO: u32 = 0x0005_0000;
const USER_NOTIF: u32 = 0x7fc0_0000;
const TRACE: u32 = 0x7ff0_0000;
const ALLOW: u32 = 0x7fff_0000;

/// Interprets one filter for a call (`struct seccomp_data`; seccomp(2)) and returns its result.
fn run(filter: &[libc::sock_filter], arch: u32, number: u32, args: &[u64; 6]) -> u32 {
    let load = |offset: u32| match offset {
        0 => number,
        4 => arch,
        16..64 => {
            let argument = args[(offset as usize - 16) / 8];
            (if offset.is_multiple_of(8) {
                argument
            } else {
                argument >> 32
            }) as u32
        }
        other => panic!("load from {other}"),
    };
    let (mut at, mut accumulator) = (0, 0);
    loop {
        let one = filter[at];
        let jump = |taken: bool| usize::from(if taken { one.jt } else { one.jf });
        at += 1;
        match one.code {
            0x20 => accumulator = load(one.k),
            0x54 => accumulator &= one.k,
            0x05 => at += one.k as usize,
            0x15 => at += jump(accumulator == one.k),
            0x25 => at += jump(accumulator > one.k),
            0x35 => at += jump(accumulator >= one.k),
            0x06 => return one.k,
            other => panic!("instruction {other:#x}"),
        }
    }
}

/// The kernel's decision about a call: the strictest return value of all filters.
fn decide(profile: &Profile, number: u32, args: &[u64; 6]) -> u32 {
    let strictness = |action: &u32| match action & 0xffff_0000 {
        KILL_PROCESS => 0,
        ERRNO => 1,
        USER_NOTIF => 2,
        TRACE => 3,
        ALLOW => 4,
        other => panic!("action {other:#x}"),
    };
    let actions = profile
        .filters
        .iter()
        .map(|filter| run(filter, ARCH.0, number, args));
    actions.min_by_key(strictness).unwrap()
}

fn default_action(profile: &Profile) -> u32 {
    match profile.default_action {
        DefaultAction::Notify | DefaultAction::Report => USER_NOTIF,
        DefaultAction::Refuse => TRACE,
    }
}

/// Registers that match a rule.
fn matching_args(rule: &Rule) -> [u64; 6] {
    let mut args = [0; 6];
    for condition in rule.args {
        args[usize::from(condition.argument)] = match condition.comparison {
            Comparison::Equal | Comparison::AtLeast | Comparison::AtMost => condition.value,
            Comparison::NotEqual | Comparison::Above => condition.value + 1,
            Comparison::Below => condition.value - 1,
        };
    }
    assert!(
        rule.matches(rule.number, &args),
        "{}: its conditions exclude each other",
        rule.syscall
    );
    args
}

/// Changes one argument so that it violates `condition`.
fn with_mismatch(mut args: [u64; 6], condition: &Condition) -> [u64; 6] {
    let lowest = condition.mask & condition.mask.wrapping_neg();
    args[usize::from(condition.argument)] = match condition.comparison {
        Comparison::Equal => condition.value ^ lowest,
        Comparison::NotEqual | Comparison::Above | Comparison::Below => condition.value,
        Comparison::AtLeast => condition.value - 1,
        Comparison::AtMost => condition.value + 1,
    };
    args
}

fn allowed(profile: &Profile, number: u32, args: &[u64; 6]) -> bool {
    profile.allowed().any(|rule| rule.matches(number, args))
}

fn tolerated(profile: &Profile, number: u32, args: &[u64; 6]) -> bool {
    profile
        .tolerate
        .iter()
        .any(|rule| rule.matches(number, args))
}

#[test]
fn every_allow_rule_is_allowed() {
    for profile in profiles() {
        for rule in profile.allow {
            let args = matching_args(rule);
            assert_eq!(
                decide(profile, rule.number, &args),
                ALLOW,
                "{}: {rule:?}",
                profile.name
            );
        }
    }
}

#[test]
fn a_changed_argument_is_denied() {
    for profile in profiles() {
        for rule in profile.allowed() {
            for condition in rule.args {
                let args = with_mismatch(matching_args(rule), condition);
                if !allowed(profile, rule.number, &args) && !tolerated(profile, rule.number, &args)
                {
                    let decision = decide(profile, rule.number, &args);
                    assert_eq!(
                        decision,
                        default_action(profile),
                        "{}: {rule:?}",
                        profile.name
                    );
                }
            }
        }
    }
}

#[test]
fn the_filters_and_the_tables_agree_on_every_call() {
    for profile in profiles() {
        for number in 0..generated::SYSCALL_NAMES.len() as u32 + 10 {
            for args in [[0; 6], [1; 6], [7; 6], [u64::MAX; 6]] {
                let expected = if tolerated(profile, number, &args) {
                    ERRNO
                } else if allowed(profile, number, &args) {
                    ALLOW
                } else {
                    default_action(profile)
                };
                let decision = decide(profile, number, &args) & 0xffff_0000;
                assert_eq!(decision, expected, "{}: {number} {args:?}", profile.name);
            }
        }
    }
}

#[test]
fn a_tolerated_call_gets_its_errno() {
    for profile in profiles() {
        for rule in profile.tolerate {
            let action = decide(profile, rule.number, &matching_args(rule));
            assert_eq!(
                action,
                ERRNO | u32::from(rule.errno.unwrap()),
                "{}",
                rule.syscall
            );
        }
    }
}

#[test]
fn start_calls_notify_the_supervisor() {
    for profile in profiles() {
        for rule in profile.start {
            let args = matching_args(rule);
            let expected = if allowed(profile, rule.number, &args) {
                ALLOW
            } else {
                USER_NOTIF
            };
            assert_eq!(
                decide(profile, rule.number, &args),
                expected,
                "{}",
                rule.syscall
            );
        }
    }
}

#[test]
fn other_architectures_are_killed_and_other_abis_denied() {
    const X32_BIT: u32 = 0x4000_0000;
    for profile in profiles() {
        let filter = profile.filters.last().unwrap();
        assert_eq!(
            run(filter, ARCH.1, 1, &[0; 6]),
            KILL_PROCESS,
            "{}",
            profile.name
        );
        assert_eq!(
            decide(profile, X32_BIT | 1, &[0; 6]),
            default_action(profile),
            "{}",
            profile.name
        );
    }
}

/// Children inherit the filter, so a parent's filter must allow all calls of its children.
#[test]
fn parent_filter_allows_the_calls_of_children() {
    for parent in profiles() {
        for name in parent.children {
            let child = profile(name).unwrap();
            assert_eq!(
                parent.default_action,
                DefaultAction::Refuse,
                "two listeners cannot be nested"
            );
            for rule in child.allow {
                let passes = decide(parent, rule.number, &matching_args(rule)) == ALLOW;
                assert!(passes, "{name} under {}: {}", parent.name, rule.syscall);
            }
        }
    }
}

/// System calls that no profile may allow.
#[test]
fn no_service_may_make_supervisor_calls() {
    let forbidden = [
        "bind",
        "bpf",
        "clone3",
        "connect",
        "execve",
        "execveat",
        "fork",
        "init_module",
        "kill",
        "listen",
        "mount",
        "open_by_handle_at",
        "perf_event_open",
        "pidfd_getfd",
        "pivot_root",
        "process_vm_readv",
        "process_vm_writev",
        "ptrace",
        "reboot",
        "seccomp",
        "setns",
        "socket",
        "socketpair",
        "symlink",
        "tgkill",
        "umount2",
        "unshare",
        "userfaultfd",
        "vfork",
    ];
    for profile in profiles().filter(|profile| profile.children.is_empty()) {
        for rule in profile.allow.iter().chain(profile.start) {
            let exceptions = match profile.name {
                "bus" => "bind connect listen socket socketpair",
                // For the outcome of a job, and for the EFI partition.
                "apps" | "disks" => "socketpair",
                "config" | "updater" => "socketpair mount umount2",
                "drive-mount" => "mount umount2",
                // These three use them only inside their own namespaces.
                "functions" => "bind connect listen socket socketpair",
                "function" => "execveat tgkill",
                "script" => "execve execveat kill listen socketpair tgkill vfork",
                "server" => {
                    "bind connect execve execveat fork kill listen socket socketpair symlink tgkill vfork"
                }
                "unpacker" => "symlink",
                // The last five calls need a capability that only its init has.
                "container" => {
                    "bind connect execve execveat fork kill listen socket socketpair symlink tgkill vfork mount pivot_root setns umount2 unshare"
                }
                // Used between its own threads before Ready, in https for clients of other nodes,
                // and in http3 for its connections to web.
                "s3-frontend" | "web" | "pages" | "https" | "http3" => "socketpair",
                // For the connections of applications.
                "ldap" => "socketpair",
                _ => "",
            };
            assert!(
                exceptions.split(' ').any(|call| call == rule.syscall)
                    || !forbidden.contains(&rule.syscall),
                "{}: {}",
                profile.name,
                rule.syscall
            );
        }
    }
}

/// Calls whose arguments determine their effect are never allowed unconditionally.
#[test]
fn multiplexed_calls_are_filtered_by_argument() {
    let filtered = [
        "clone",
        "fcntl",
        "ioctl",
        "mmap",
        "mprotect",
        "prctl",
        "sendmsg",
        "sendto",
        "setsockopt",
        "socket",
    ];
    // Servers load libraries, and their network is isolated.
    for profile in profiles().filter(|profile| profile.default_action != DefaultAction::Report) {
        for rule in profile.allow.iter().chain(profile.start) {
            if filtered.contains(&rule.syscall) {
                assert!(!rule.args.is_empty(), "{}: {}", profile.name, rule.syscall);
            }
            // The interpreter of a script loads libraries, too.
            if ["mmap", "mprotect"].contains(&rule.syscall) && profile.name != "script" {
                let executable = [0, 0, 4, 0, 0, 0];
                assert!(!rule.matches(rule.number, &executable), "{}", profile.name);
            }
            // MSG_FASTOPEN connects a socket that has been shut down, or could not connect, to any
            // address.
            let connecting = match rule.syscall {
                "sendmsg" => [0, 0, 0x2000_0000, 0, 0, 0],
                "sendto" => [0, 0, 0, 0x2000_0000, 0, 0],
                _ => continue,
            };
            assert!(!rule.matches(rule.number, &connecting), "{}", profile.name);
        }
    }
}
