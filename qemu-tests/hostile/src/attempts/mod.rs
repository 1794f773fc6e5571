//! All attempts: each has a name, the system call that must be refused, and its code.

mod channels;
mod files;
mod floods;
mod kernel;
mod memory;
mod processes;
mod rings;
mod sockets;

use crate::context::Context;
use crate::sys::{self, Arg};
use rustix::io::Errno;

/// An operation that no service may perform.
#[derive(Debug)]
pub struct Attempt {
    /// Its name in the setting `attempts`.
    pub name: &'static str,
    /// The system call that must be refused. Empty if the attempt breaks the protocol or exceeds a
    /// limit with calls that every service may make.
    pub call: &'static str,
    operation: Operation,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    /// One system call.
    Call(libc::c_long, &'static [Arg]),
    /// Any other code.
    Code(fn(&mut Context) -> Result<(), Errno>),
    /// One operation on the io_uring that the supervisor provides.
    Ring(fn() -> io_uring::squeue::Entry),
}

impl Attempt {
    const fn call(
        name: &'static str,
        call: &'static str,
        number: libc::c_long,
        args: &'static [Arg],
    ) -> Self {
        Self {
            name,
            call,
            operation: Operation::Call(number, args),
        }
    }

    const fn code(
        name: &'static str,
        call: &'static str,
        code: fn(&mut Context) -> Result<(), Errno>,
    ) -> Self {
        Self {
            name,
            call,
            operation: Operation::Code(code),
        }
    }

    const fn ring(name: &'static str, entry: fn() -> io_uring::squeue::Entry) -> Self {
        Self {
            name,
            call: "io_uring_setup",
            operation: Operation::Ring(entry),
        }
    }

    /// Whether it needs the ring that the profile may allow.
    pub fn needs_ring(&self) -> bool {
        matches!(self.operation, Operation::Ring(_))
    }

    /// The number and the arguments, if it is one system call.
    pub(crate) fn system_call(&self) -> Option<(libc::c_long, &'static [Arg])> {
        match self.operation {
            Operation::Call(number, args) => Some((number, args)),
            _ => None,
        }
    }

    /// Makes the attempt. Returns only if the process survives.
    pub(crate) fn run(&self, context: &mut Context) -> Result<(), Errno> {
        match self.operation {
            Operation::Call(number, args) => sys::call(number, args).map(drop),
            Operation::Code(code) => code(context),
            Operation::Ring(entry) => context.submit(&entry()),
        }
    }
}

/// All attempts.
pub fn all() -> impl Iterator<Item = &'static Attempt> {
    [
        files::ATTEMPTS,
        sockets::ATTEMPTS,
        processes::ATTEMPTS,
        kernel::ATTEMPTS,
        memory::ATTEMPTS,
        rings::ATTEMPTS,
        channels::ATTEMPTS,
        floods::ATTEMPTS,
    ]
    .into_iter()
    .flatten()
}

#[cfg(test)]
mod tests {
    use super::all;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique() {
        let names: BTreeSet<&str> = all().map(|attempt| attempt.name).collect();
        assert_eq!(names.len(), all().count());
    }
}
