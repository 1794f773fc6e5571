//! The program `trousseau`: the table of roles, and the command line.
//!
//! `argv[0]` selects what the program does: a supervisor passes a role (`block-store`, `bus`, …),
//! the kernel of an appliance passes `/init`, and any other name runs the CLI.

mod boot;
mod certificate_files;
mod cli;
mod config_file;
mod guest_reader;
mod keeper;
mod listeners;
mod namespaces;
mod nodes;
mod ready;
mod roles;
mod sys;
mod up;

use apps::{extra_services, old_stores, static_program, stored_services};
use node_client::{control, local_s3, output, progress, running_node, text_file};
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: runtime::heap::Allocator = runtime::heap::Allocator;

fn main() -> ExitCode {
    let mut arguments = std::env::args();
    let name = arguments.next().unwrap_or_default();
    // Match the name first, because the seccomp filter of a role forbids getpid(2).
    match name.as_str() {
        machine::boot::FIRST_STAGE if is_first_process() => boot::first_stage(),
        machine::boot::SECOND_STAGE if is_first_process() => {
            boot::second_stage(arguments.next().as_deref())
        }
        containers::LAUNCH => return containers::launch(&arguments.next().unwrap_or_default()),
        _ => {}
    }
    match roles::find(&name) {
        Some(role) => role.run(),
        None => cli::run(arguments.collect()),
    }
}

fn is_first_process() -> bool {
    rustix::process::getpid().is_init()
}
