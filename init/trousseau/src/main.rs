//! The program `trousseau`: the table of roles, and the command line.
//!
//! The first argument, which is usually the name of the program, selects what it does: a supervisor
//! passes a role (`block-store`, `bus`, …), the kernel of a machine passes `/init`, and any other
//! name means a command line.

mod boot;
mod certificate_files;
mod command_line;
mod completion;
mod control;
mod extra_services;
mod follow;
mod function;
mod help;
mod image;
mod install;
mod keeper;
mod kept_services;
mod listeners;
mod nameservers;
mod namespaces;
mod new_service;
mod nodes;
mod output;
mod own_s3;
mod own_services;
mod ready;
mod repeated_options;
mod running_node;
mod static_program;
mod sys;
mod text_file;
mod up;

use runtime::Given;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: runtime::heap::Allocator = runtime::heap::Allocator;

/// A role. All its capabilities come in [`Given`].
type Role = fn(Given) -> Result<(), Box<dyn std::error::Error>>;

/// The roles, by the name that a supervisor passes.
const ROLES: &[(&str, Role)] = &[
    ("membership", |given| Ok(membership::run(given)?)),
    ("bus", |given| Ok(bus::run(given)?)),
    ("orchestrator", |given| Ok(orchestrator::run(given)?)),
    ("block-store", |given| Ok(block_store::run(given)?)),
    ("metadata", |given| Ok(metadata::run(given)?)),
    ("s3-frontend", |given| Ok(s3_frontend::run(given)?)),
    ("web", |given| Ok(web::run(given)?)),
    ("functions", functions::run),
    ("function", activation::function),
    ("certificates", |given| Ok(certificates::run(given)?)),
    ("pages", |given| Ok(pages::run(given)?)),
    ("https", |given| Ok(https::run(given)?)),
    ("notifier", |given| Ok(notifier::run(given)?)),
    ("backup", |given| Ok(backup::run(given)?)),
    ("relay", |given| Ok(relay::run(given)?)),
    ("resolver", |given| Ok(resolver::run(given)?)),
    ("portmap", |given| Ok(portmap::run(given)?)),
    ("names", |given| Ok(names::run(given)?)),
    ("reach", |given| Ok(reach::run(given)?)),
    ("netfilter", |given| Ok(netfilter::run(given)?)),
    ("console", |given| Ok(store_commands::run(given)?)),
    ("debug-ssh", |given| Ok(debug_ssh::run(given)?)),
    ("server-init", server_init::run),
    ("network", |given| Ok(network::run(given)?)),
    ("clock", |given| Ok(clock::run(given)?)),
];

fn main() -> ExitCode {
    let mut arguments = std::env::args();
    let name = arguments.next().unwrap_or_default();
    // The name comes first, because the seccomp filter of a role forbids getpid(2).
    match name.as_str() {
        machine::boot::FIRST_STAGE if is_first_process() => boot::first_stage(),
        machine::boot::SECOND_STAGE if is_first_process() => {
            boot::second_stage(arguments.next().as_deref())
        }
        server_init::ACTIVATE => {
            eprintln!(
                "the program cannot start: {}",
                activation::server(arguments)
            );
            return ExitCode::FAILURE;
        }
        init::server_command::ROLE => return install::on_machine(arguments.collect()),
        install::UNPACK => return install::unpack(),
        _ => {}
    }
    match ROLES.iter().find(|(role, _)| *role == name) {
        Some((role, run)) => run_role(role, *run),
        None => command_line::run(arguments.collect()),
    }
}

fn is_first_process() -> bool {
    rustix::process::getpid().is_init()
}

/// Runs a role until its supervisor stops it. An error is the last line of its log; the supervisor
/// decides whether to restart it.
fn run_role(role: &str, run: Role) -> ExitCode {
    runtime::log::exit_on_panic();
    // execve(2) names a process after its file, which is a memory file here.
    let _ = rustix::thread::set_name(&std::ffi::CString::new(role).unwrap_or_default());
    match Given::receive().map_err(Into::into).and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            runtime::error!("{error}");
            ExitCode::FAILURE
        }
    }
}
