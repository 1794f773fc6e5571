//! A compiled profile: the system calls that a service may make, with the reasons.

use rustix::thread::CapabilitySet;

/// A sandbox profile, compiled from `<name>.json` at build time.
#[derive(Debug)]
pub struct Profile {
    /// The file name without `.json`, by which manifests refer to the profile.
    pub name: &'static str,
    /// A description in one sentence.
    pub about: &'static str,
    /// The action for a call without a rule.
    pub default_action: DefaultAction,
    /// The profiles of the processes that this one starts. They inherit this filter, so it must
    /// allow all their calls too.
    pub children: &'static [&'static str],
    /// Capabilities that survive exec when the process runs as uid 0 of its user namespace.
    pub capabilities: &'static [Capability],
    /// Calls that the filter allows.
    pub allow: &'static [&'static Rule],
    /// Calls that fail with their `errno`, without a violation.
    pub tolerate: &'static [&'static Rule],
    /// Calls that the supervisor allows until the service is ready.
    pub start: &'static [&'static Rule],
    /// The io_uring rings that the supervisor creates for the service.
    pub ring: Option<Ring>,
    /// The BPF filters in installation order; the last may have a listener.
    #[cfg_attr(
        feature = "learn",
        allow(dead_code, reason = "learning mode has its own filter")
    )]
    pub(crate) filters: &'static [&'static [libc::sock_filter]],
}

/// The action for a call that no rule of a profile allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultAction {
    /// The call is passed to the supervisor, which allows `start` calls before `Ready` and no call
    /// afterwards.
    Notify,
    /// The call fails with ENOSYS. For a process that supervises its children itself: only one
    /// filter of a chain can have a listener, and an action stricter than USER_NOTIF would kill
    /// those children without reporting the call.
    Refuse,
    /// The call fails with ENOSYS, and its name is reported to the supervisor. For unmodified
    /// programs.
    Report,
}

/// One rule of a profile.
#[derive(Debug)]
pub struct Rule {
    /// The system call's name.
    pub syscall: &'static str,
    /// Its number.
    pub number: u32,
    /// All of these conditions must hold; an empty list matches any arguments.
    pub args: &'static [Condition],
    /// The error that a tolerated call returns.
    pub errno: Option<u16>,
    /// The include that defines this rule (`includes/<name>.json`); empty for the profile's own
    /// rules.
    pub include: &'static str,
    /// The rule is needed only on other machines or in other builds, so it may be unused here.
    pub elsewhere: bool,
    /// The caller and the reason for the rule.
    pub reason: &'static str,
}

/// A comparison of one argument, as the kernel's filter performs it.
#[derive(Debug)]
pub struct Condition {
    /// The argument's index, from 0 to 5.
    pub argument: u8,
    /// The bits of the argument that are compared.
    pub mask: u64,
    /// How they are compared.
    pub comparison: Comparison,
    /// The value to compare with.
    pub value: u64,
    /// The value's name.
    pub meaning: &'static str,
}

/// How a condition compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// `==`
    Equal,
    /// `!=`
    NotEqual,
    /// `>=`
    AtLeast,
    /// `>`
    Above,
    /// `<=`
    AtMost,
    /// `<`
    Below,
}

/// The rings that a service may have.
#[derive(Debug)]
pub struct Ring {
    /// The maximum number of `io_uring_setup` calls, all of which must precede `Ready`.
    pub rings_max: u32,
    /// Submission queue entries; a service that requests more gets this many.
    pub entries_max: u32,
    /// The only operations that the ring accepts.
    pub operations: &'static [Operation],
    /// What the ring is used for.
    pub reason: &'static str,
}

/// One operation of a ring.
#[derive(Debug)]
pub struct Operation {
    /// Its name without `IORING_OP_`.
    pub name: &'static str,
    /// Its number.
    pub code: u8,
    /// The caller and the reason for it.
    pub reason: &'static str,
}

/// A capability that the process keeps.
#[derive(Debug)]
pub struct Capability {
    /// The capability.
    pub set: CapabilitySet,
    /// Why the process needs it.
    pub reason: &'static str,
}

impl Profile {
    /// Whether its filter passes calls to the supervisor. Learning mode leaves unmodified programs
    /// unfiltered.
    pub(crate) fn has_listener(&self) -> bool {
        match self.default_action {
            DefaultAction::Notify => true,
            DefaultAction::Refuse => false,
            DefaultAction::Report => !cfg!(feature = "learn"),
        }
    }

    /// The number of `call`, if a manifest may deny it. The calls of the include `program` cannot
    /// be denied, because every process needs them.
    pub fn deniable(&self, call: &str) -> Option<u32> {
        let mut rules = self.allow.iter();
        rules
            .find(|rule| rule.syscall == call && rule.include != "program")
            .map(|rule| rule.number)
    }

    /// An additional filter that makes these calls fail; empty if there are none. The profile's own
    /// filter checks the architecture.
    pub(crate) fn denials(&self, calls: &[String]) -> Vec<libc::sock_filter> {
        use libc::{
            BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, EPERM, SECCOMP_RET_ALLOW, SECCOMP_RET_ERRNO,
        };
        let step = |code: u32, k, jf| libc::sock_filter {
            code: code as u16,
            jt: 0,
            jf,
            k,
        };
        let each = |number| {
            [
                step(BPF_JMP | BPF_JEQ, number, 1),
                step(BPF_RET, SECCOMP_RET_ERRNO | EPERM as u32, 0),
            ]
        };
        let mut filter: Vec<_> = calls
            .iter()
            .filter_map(|call| self.deniable(call))
            .flat_map(each)
            .collect();
        if !filter.is_empty() {
            filter.insert(0, step(BPF_LD | BPF_ABS, 0, 0)); // the number of the call
            filter.push(step(BPF_RET, SECCOMP_RET_ALLOW, 0));
        }
        filter
    }

    /// The allow rules in force: its own and, because a filter is inherited, its children's.
    pub fn allowed(&self) -> impl Iterator<Item = &'static Rule> {
        let children = self.children.iter().filter_map(|name| profile(name));
        self.allow
            .iter()
            .chain(children.flat_map(|child| child.allow))
            .copied()
    }
}

impl Rule {
    /// Whether a call with these arguments matches the rule.
    pub fn matches(&self, number: u32, args: &[u64; 6]) -> bool {
        self.number == number && self.args.iter().all(|condition| condition.holds(args))
    }
}

impl Condition {
    fn holds(&self, args: &[u64; 6]) -> bool {
        let Some(argument) = args.get(usize::from(self.argument)) else {
            return false;
        };
        let argument = argument & self.mask;
        match self.comparison {
            Comparison::Equal => argument == self.value,
            Comparison::NotEqual => argument != self.value,
            Comparison::AtLeast => argument >= self.value,
            Comparison::Above => argument > self.value,
            Comparison::AtMost => argument <= self.value,
            Comparison::Below => argument < self.value,
        }
    }
}

/// The profile of this name.
pub fn profile(name: &str) -> Option<&'static Profile> {
    profiles().find(|profile| profile.name == name)
}

/// All profiles, sorted by name.
pub fn profiles() -> impl Iterator<Item = &'static Profile> {
    generated::PROFILES.iter()
}

/// The name of a system call of this architecture, or `unknown`.
pub fn syscall_name(number: u32) -> &'static str {
    let known = usize::try_from(number)
        .ok()
        .and_then(|n| generated::SYSCALL_NAMES.get(n));
    known
        .copied()
        .filter(|name| !name.is_empty())
        .unwrap_or("unknown")
}

/// Written by `build.rs`.
pub(crate) mod generated {
    use super::{Capability, Comparison, Condition, DefaultAction, Operation, Profile, Ring, Rule};
    include!(concat!(env!("OUT_DIR"), "/profiles.rs"));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Learning mode does not report this call.
    #[test]
    fn every_profile_allows_reading_the_clock() {
        let reads_clock = |rule: &Rule| rule.syscall == "clock_gettime" && rule.args.is_empty();
        for profile in profiles() {
            assert!(profile.allowed().any(reads_clock), "{}", profile.name);
        }
    }

    #[test]
    fn names_match_the_kernel_headers() {
        for (number, name) in [
            (libc::SYS_read, "read"),
            (libc::SYS_io_uring_setup, "io_uring_setup"),
            (libc::SYS_clone3, "clone3"),
            (libc::SYS_mseal, "mseal"),
        ] {
            assert_eq!(u32::try_from(number).map(syscall_name), Ok(name));
        }
        assert_eq!(syscall_name(0x4000_0000), "unknown");
    }

    #[test]
    fn conditions_compare_as_the_kernel_does() {
        let holds = |comparison, mask, value, argument| {
            let condition = Condition {
                argument: 1,
                mask,
                comparison,
                value,
                meaning: "",
            };
            condition.holds(&[0, argument, 0, 0, 0, 0])
        };
        assert!(
            holds(Comparison::Equal, 0xffff_ffff, 4, 0x1_0000_0004),
            "a dword is 32 bits"
        );
        assert!(!holds(Comparison::Equal, u64::MAX, 4, 0x1_0000_0004));
        assert!(
            holds(Comparison::Equal, 4, 0, 3),
            "PROT_READ | PROT_WRITE has no PROT_EXEC"
        );
        assert!(!holds(Comparison::Equal, 4, 0, 7));
        assert!(holds(Comparison::NotEqual, u64::MAX, 1, 2));
        assert!(holds(Comparison::AtLeast, u64::MAX, 2, 2));
        assert!(!holds(Comparison::Above, u64::MAX, 2, 2));
        assert!(holds(Comparison::AtMost, u64::MAX, 2, 2));
        assert!(!holds(Comparison::Below, u64::MAX, 2, 2));
    }
}
