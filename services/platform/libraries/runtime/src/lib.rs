//! The only library that all services share: it receives the grants of a process, serves and makes
//! calls, and writes log lines.
//!
//! The lifecycle of a service: [`Given::receive`] takes the one message with all its descriptors,
//! and the service takes each descriptor by its name. [`Given::finish`] fails if any is left over.
//! After [`Supervisor::ready`], the seccomp filter allows only the `allow` list of the profile.
//! [`serve`] answers calls until the supervisor sends `Stop` or hangs up.
//!
//! By design there is no access to paths, addresses or environment variables, and new descriptors
//! come only from the bus.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod abuse;
mod batch;
mod channel;
mod client;
mod clock;
mod given;
pub mod heap;
mod heartbeats;
mod idle;
pub mod log;
mod operator;
mod poll_server;
mod random;
mod rate_limit;
mod records;
mod serve;
mod stream;
mod sys;
#[cfg(test)]
mod tests;
mod timer;
pub mod trace;
mod wait;

pub use abuse::AbuseReports;
pub use channel::AsyncChannel;
pub use client::{Bus, CallError, Client, Link};
pub use clock::{since_boot_ms, unix_ms, until_tick};
pub use given::{Error, Given, Supervisor};
pub use heartbeats::Heartbeats;
pub use idle::IdleTimer;
pub use operator::ask_console;
pub use poll_server::PollServer;
pub use random::{random, random_u64};
pub use rate_limit::{Rate, RateLimit};
pub use serve::{
    CALLS_MAX, Conversations, Serve, answer_door, event_loop, run, serve, serve_accepted,
    serve_all, supervise, supervise_with_handler, supervise_with_updates,
};
pub use stream::{Stream, receive_some, send_some};
pub use sys::{exit_immediately, prefer_stable_source};
pub use timer::sleep_until_about;
pub use wait::{wait, wait_for, wait_on};
