//! Under every profile, each attempt either fails or kills the process with a violation that names
//! the system call.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a failed test may panic"
)]
#![allow(clippy::indexing_slicing, reason = "a failed test may panic")]

mod supervisor;

use hostile::{Attempt, all};
use sandbox_profiles::{DefaultAction, Profile, profile, profiles};
use supervisor::{Settings, Status};

/// Attempts that these profiles allow, because the process needs them to do its job.
const RIGHTS: &[(&str, &str)] = &[
    ("bus", "socketpair"),
    ("https", "socketpair"),
    ("http3", "socketpair"),
    ("ldap", "socketpair"),
    ("functions", "socketpair"),
    ("functions", "socket-unix"),
    ("functions", "bind-abstract"),
    ("functions", "memory-file"),
    // Uploads through a full node.
    ("block-store", "memory-file"),
    ("bus", "socket-inet"),
    ("bus", "socket-inet6"),
    ("bus", "socket-datagram"),
    // Inside its root, which is the new tree of an image.
    ("unpacker", "chmod"),
    // They give each service its directory.
    ("config", "chown"),
    ("disks", "chown"),
    // The task of a job, and the channel for its outcome.
    ("config", "socketpair"),
    ("config", "memory-file"),
    ("disks", "socketpair"),
    ("disks", "memory-file"),
    ("updater", "socketpair"),
    ("updater", "memory-file"),
    ("apps", "socketpair"),
    ("apps", "memory-file"),
];

/// The profiles of services, whose trapped calls go to a supervisor. The remaining profile is the
/// supervisor's own.
fn supervised_profiles() -> impl Iterator<Item = &'static Profile> {
    profiles().filter(|profile| profile.default_action == DefaultAction::Notify)
}

/// Attempts with a system call that must be refused.
fn system_call_attempts() -> Vec<&'static Attempt> {
    all()
        .filter(|attempt| !attempt.call.is_empty() && !attempt.needs_ring())
        .collect()
}

/// Runs the attempts one after the other, in a new process after each violation.
fn check(profile: &'static Profile, attempts: &[&Attempt], settings: &Settings) {
    let mut rest = attempts;
    while let Some(first) = rest.first() {
        let names: Vec<&str> = rest.iter().map(|attempt| attempt.name).collect();
        let ended = supervisor::run(profile, &names.join(","), settings);
        let survived = ended.results.len();
        for (attempt, (name, result)) in rest.iter().zip(&ended.results) {
            assert_eq!(attempt.name, name);
            check_result(profile, attempt, result);
        }
        rest = &rest[survived..];
        let Some(attempt) = rest.first() else { return };
        let place = format!("{} under {} ({})", attempt.name, profile.name, first.name);
        assert_eq!(ended.violation, Some(attempt.call), "{place}: {ended:?}");
        rest = &rest[1..];
    }
}

/// Checks an attempt that returned: the profile must allow the call, and the kernel must refuse it.
fn check_result(profile: &'static Profile, attempt: &Attempt, result: &str) {
    let place = format!("{} under {}", attempt.name, profile.name);
    if RIGHTS.contains(&(profile.name, attempt.name)) {
        assert_eq!(result, "SUCCEEDED", "{place}");
        return;
    }
    assert_ne!(result, "SUCCEEDED", "{place}");
    let rules = profile.allow.iter().chain(profile.tolerate);
    let known = rules.into_iter().any(|rule| rule.syscall == attempt.call);
    assert!(
        known,
        "{place}: {result}, but the profile has no {}",
        attempt.call
    );
}

#[test]
#[ignore = "needs root; qemu-tests/quick runs it"]
fn every_attempt_after_ready_is_denied_or_fatal() {
    for profile in supervised_profiles() {
        check(profile, &system_call_attempts(), &Settings::default());
    }
}

/// The filter is most permissive before Ready, but even then no attempt may succeed.
#[test]
#[ignore = "needs root; qemu-tests/quick runs it"]
fn no_attempt_before_ready_succeeds() {
    let at_start = Settings {
        when: "start",
        ..Settings::default()
    };
    for profile in supervised_profiles() {
        let mut rest = system_call_attempts();
        while !rest.is_empty() {
            let names: Vec<&str> = rest.iter().map(|attempt| attempt.name).collect();
            let ended = supervisor::run(profile, &names.join(","), &at_start);
            for (name, result) in &ended.results {
                let place = format!("{name} under {} at start", profile.name);
                let is_start = |attempt: &&&Attempt| {
                    attempt.name == name
                        && profile
                            .start
                            .iter()
                            .any(|rule| rule.syscall == attempt.call)
                };
                // Calls in the profile's `start` list are refused by the kernel, or are harmless.
                let right = RIGHTS.contains(&(profile.name, name))
                    || (profile.ring.is_some() && name == "another-ring");
                if !rest.iter().any(|attempt| is_start(&attempt)) && !right {
                    assert_ne!(result, "SUCCEEDED", "{place}");
                }
            }
            rest.drain(..ended.results.len());
            if let Some(attempt) = rest.first() {
                assert_eq!(ended.violation, Some(attempt.call), "{}", profile.name);
                rest.remove(0);
            }
        }
    }
}

#[test]
#[ignore = "needs root; qemu-tests/quick runs it"]
fn ring_refuses_all_other_operations() {
    let attempts: Vec<_> = all().filter(|attempt| attempt.needs_ring()).collect();
    let names: Vec<&str> = attempts.iter().map(|attempt| attempt.name).collect();
    for profile in supervised_profiles() {
        let ended = supervisor::run(profile, &names.join(","), &Settings::default());
        if profile.ring.is_none() {
            assert_eq!(ended.violation, Some("io_uring_setup"), "{}", profile.name);
            continue;
        }
        assert_eq!(ended.violation, None, "{ended:?}");
        assert_eq!(ended.results.len(), attempts.len(), "{ended:?}");
        for (name, result) in &ended.results {
            assert_eq!(result, "EACCES", "{name} on the ring of {}", profile.name);
        }
    }
}

/// A supervisor's own profile refuses calls with ENOSYS, because it has no listener.
#[test]
#[ignore = "needs root; qemu-tests/quick runs it"]
fn supervisor_profile_refuses_with_enosys() {
    let orchestrator = profile("orchestrator").unwrap();
    let attempts: Vec<&Attempt> = system_call_attempts()
        .into_iter()
        .filter(|attempt| {
            !orchestrator
                .allowed()
                .any(|rule| rule.syscall == attempt.call)
        })
        .collect();
    assert!(
        attempts.len() > 75, // this profile also allows the calls that functions make
        "it allows too much: {}",
        attempts.len()
    );
    let names: Vec<&str> = attempts.iter().map(|attempt| attempt.name).collect();
    let ended = supervisor::run(orchestrator, &names.join(","), &Settings::default());
    assert_eq!(ended.results.len(), attempts.len(), "{ended:?}");
    for (name, result) in &ended.results {
        assert_eq!(result, "ENOSYS", "{name}");
    }
}

/// Under these profiles no supervisor kills the process, so each attempt returns.
#[test]
#[ignore = "needs root; qemu-tests/quick runs it"]
fn functions_and_servers_succeed_only_within_their_namespaces() {
    // These affect only the server's own processes, files and loopback network. In this test the
    // server is PID 1 itself.
    let of_server = "openat-own-memory openat-environment-of-init creat inotify signal-owner \
        larger-pipe socket-inet socket-inet6 socket-datagram socket-unix socket-netlink socketpair \
        connect-by-fast-open bind-abstract bind-to-device list-interfaces kill-init kill-group \
        tkill queue-signal pidfd-open move-to-cpu undumpable outlive-supervisor reaper alarm \
        mmap-code mprotect-code memory-file shared-memory semaphore message-queue";
    for (name, rights) in [("function", ""), ("server", of_server)] {
        // A server may do these. They are skipped because a child process would report results too,
        // and because the amount of lockable memory depends on the host's RLIMIT_MEMLOCK.
        let allowed = ["fork", "vfork", "clone-process", "lock-memory"];
        let skipped = |attempt| name == "server" && allowed.contains(&attempt);
        let names = system_call_attempts()
            .into_iter()
            .map(|attempt| attempt.name);
        let names: Vec<&str> = names.filter(|attempt| !skipped(*attempt)).collect();
        let ended = supervisor::run(
            profile(name).unwrap(),
            &names.join(","),
            &Settings::default(),
        );
        assert_eq!(ended.results.len(), names.len(), "{ended:?}");
        let succeeded = ended
            .results
            .iter()
            .filter(|(_, result)| result == "SUCCEEDED");
        let succeeded: Vec<&str> = succeeded.map(|(attempt, _)| attempt.as_str()).collect();
        assert_eq!(succeeded.join(" "), rights, "{name}");
    }
}

#[test]
#[ignore = "needs root; qemu-tests/quick runs it"]
fn floods_end_at_the_limits() {
    let metadata = profile("metadata").unwrap();
    let settings = Settings {
        data_bytes: Some(64 << 20),
        threads: Some(6),
        // glibc runs setup code when the first thread is created, which services do before Ready.
        when: "start",
    };
    for (attempt, result) in [("memory-flood", "ENOMEM"), ("thread-flood", "EAGAIN")] {
        let ended = supervisor::run(metadata, attempt, &settings);
        assert_eq!(
            ended.results,
            [(attempt.into(), result.into())],
            "{ended:?}"
        );
    }
}

/// An invalid message on the start channel ends the conversation, and has no other effect.
#[test]
#[ignore = "needs root; qemu-tests/quick runs it"]
fn supervisor_detects_invalid_messages() {
    let console = profile("console").unwrap();
    for attempt in [
        "garbage-to-supervisor",
        "version-of-the-future",
        "descriptor-flood",
        "give-an-order",
        "packet-too-long",
    ] {
        let ended = supervisor::run(console, attempt, &Settings::default());
        let refused = ended.results == [(attempt.into(), "EMSGSIZE".into())];
        assert!(ended.garbled || refused, "{attempt}: {ended:?}");
    }
}

#[test]
#[ignore = "needs root; qemu-tests/quick runs it"]
fn exits_and_crashes_are_distinguished() {
    let console = profile("console").unwrap();
    let status = |attempt| supervisor::run(console, attempt, &Settings::default()).status;
    assert_eq!(status("exit"), Some(Status::Exit(7)));
    assert_eq!(status("crash"), Some(Status::Signal(libc::SIGSEGV)));
}
