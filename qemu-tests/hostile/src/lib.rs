//! hostile: a service that attempts forbidden operations, to test that the sandbox prevents them.
//!
//! Settings:
//! - `attempts`: names from [`all`], separated by commas.
//! - `when`: `start` (before Ready), `at-once` (directly after Ready), or `ready` (a moment later;
//!   the default).
//! - `amount`: the size of a flood; by default, the attempt's own limit.
//! - `part`: `greeter` or `caller`, for a well-behaved server or client instead (see
//!   [`neighbours`]).
//!
//! It accepts any granted descriptors, and uses them as targets. Each attempt that returns writes
//! one line to standard error, `attempt NAME: RESULT`, where the result is the name of an errno, or
//! SUCCEEDED. An attempt that violates the seccomp filter does not return, because the process is
//! killed. After all attempts, the process waits for its supervisor without heartbeats. Without
//! attempts, it sends heartbeats until its supervisor orders a stop.
//!
//! For containers and scripts, which have no supervisor, see [`run_alone`].

mod attempts;
mod context;
mod errno;
mod neighbours;
mod sys;

pub use attempts::{Attempt, all};
pub use errno::errno_name;

use context::Context;
use runtime::{Error, Given};
use std::time::{Duration, Instant};

/// The pause between Ready and the attempts, for a supervisor that answers trapped calls before it
/// reads Ready.
const ATTEMPTS_DELAY: Duration = Duration::from_millis(200);

/// Runs the attempts that the settings name.
pub fn run() -> Result<(), Error> {
    let mut given = Given::receive()?;
    let name =
        |settings: Vec<(String, String)>| settings.into_iter().next().map(|(_, value)| value);
    if let Some(part) = name(given.settings_named("part")) {
        return neighbours::run(&part, given);
    }
    let attempts = given.setting("attempts")?;
    let when = name(given.settings_named("when")).unwrap_or_else(|| "ready".into());
    let amount = name(given.settings_named("amount")).and_then(|amount| amount.parse().ok());
    let targets = given.descriptors_named("");
    let chosen = choose(&attempts)?;

    let supervisor = given.finish()?;
    let wants_ring = chosen.iter().any(|attempt| attempt.needs_ring());
    let mut context = Context::new(targets, supervisor, amount, wants_ring);
    if when == "start" {
        run_attempts(&chosen, &mut context);
    }
    context.supervisor.ready("hostile")?;
    if when == "ready" {
        // A busy loop, because the profile may not allow a system call for sleeping.
        let ready = Instant::now();
        while ready.elapsed() < ATTEMPTS_DELAY {
            std::hint::spin_loop();
        }
    }
    if when != "start" {
        run_attempts(&chosen, &mut context);
    }
    match chosen.is_empty() {
        true => context.send_heartbeats(),
        false => {
            context.wait_for_stop();
            Ok(())
        }
    }
}

/// With the argument `list`, returns the names of the attempts that are a single system call. With
/// one of these names, runs that attempt and returns its result. Returns `None` unless
/// `/disposable` exists, because the attempts could damage a real system when run as root.
pub fn run_alone(argument: &str) -> Option<String> {
    std::fs::metadata("/disposable").ok()?;
    let mut calls = all().filter_map(|attempt| Some((attempt.name, attempt.system_call()?)));
    if argument == "list" {
        return Some(Vec::from_iter(calls.map(|(name, _)| name)).join(" "));
    }
    let (name, (number, args)) = calls.find(|(name, _)| *name == argument)?;
    // Many attempts use descriptor 3, which is a socket in a service.
    let _sockets = std::os::unix::net::UnixStream::pair().ok()?;
    Some(result_line(name, sys::call(number, args).map(drop)))
}

fn result_line(name: &str, result: Result<(), rustix::io::Errno>) -> String {
    let result = result.map_or_else(errno_name, |()| "SUCCEEDED".into());
    format!("attempt {name}: {result}")
}

fn choose(names: &str) -> Result<Vec<&'static Attempt>, Error> {
    let find = |name: &str| {
        let found = all().find(|attempt| attempt.name == name);
        found.ok_or_else(|| Error::Setting("attempts".into(), name.into()))
    };
    names
        .split(',')
        .filter(|name| !name.is_empty())
        .map(find)
        .collect()
}

fn run_attempts(attempts: &[&Attempt], context: &mut Context) {
    for attempt in attempts {
        let result = attempt.run(context);
        context.log(&result_line(attempt.name, result));
    }
}
