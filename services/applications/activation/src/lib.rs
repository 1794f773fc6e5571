//! activation: starts a program or a script with its listener on descriptor 3, as systemd does
//! (sd_listen_fds(3)). It runs inside the sandbox of that program, so it has no more privileges
//! than the program.
#![forbid(unsafe_code)]

mod script;

pub use script::{RUNTIME_FILE, Runtime, script};

use runtime::Given;
use rustix::io::{dup, fcntl_dupfd_cloexec};
use rustix::stdio::{dup2_stdout, stderr};
use std::ffi::CString;
use std::os::fd::OwnedFd;

/// A message for the log.
pub type Error = Box<dyn std::error::Error>;

/// A descriptor number higher than any received in the start message.
const FIRST_UNUSED: i32 = 16;

fn variables() -> [(String, String); 2] {
    [("LISTEN_FDS", 1), ("LISTEN_PID", std::process::id())]
        .map(|(name, value)| (name.into(), value.to_string()))
}

/// A function's program, environment and inherited descriptors.
struct Function {
    name: String,
    program: OwnedFd,
    environment: Vec<(String, String)>,
    /// The descriptors 3 and 4, which a child inherits.
    _inherited: (OwnedFd, Option<OwnedFd>),
}

impl Function {
    /// Given: `program`, `listener`, and optionally `connection`, which becomes descriptor 4. The
    /// settings become the environment.
    fn take(mut given: Given) -> Result<Self, Error> {
        let (name, environment) = (given.service().into(), given.settings_named(""));
        let mut take =
            |name| Ok::<_, Error>(fcntl_dupfd_cloexec(given.descriptor(name)?, FIRST_UNUSED)?);
        let (program, listener, connection) =
            (take("program")?, take("listener")?, take("connection").ok());
        drop(given.finish()?);
        dup2_stdout(stderr())?;
        // Descriptors 3 and up are now free, and dup(2) returns the lowest free one.
        let _inherited = (dup(listener)?, connection.map(dup).transpose()?);
        Ok(Self {
            name,
            program,
            environment,
            _inherited,
        })
    }
}

/// The role `function`: executes a static program.
///
/// # Errors
/// The program cannot be executed. Otherwise it does not return.
pub fn function(given: Given) -> Result<(), Error> {
    let function = Function::take(given)?;
    let environment = variables().into_iter().chain(function.environment);
    let environment = environment.map(|(name, value)| CString::new(format!("{name}={value}")));
    let environment = environment.collect::<Result<Vec<_>, _>>()?;
    let Err(errno) = nix::unistd::fexecve(
        function.program,
        &[CString::new(function.name)?],
        &environment,
    );
    let host = std::env::consts::ARCH;
    Err(
        format!("not a static Linux executable for {host}, the architecture of this node: {errno}")
            .into(),
    )
}
