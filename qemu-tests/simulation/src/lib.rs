//! A deterministic simulation of a whole cluster: the production code of metadata, block-store and
//! s3-frontend for each node, on one thread, with simulated time, network and disks. A seed
//! determines everything. See `docs/internals/simulation.md`.
//!
//! Start with [`scenario`], which lists the steps of a run.
//!
//! - the test: [`shape`], [`setup`], [`workload`], [`application`], [`faults`], [`checks`],
//!   [`traffic`], [`absence`], [`status`]
//! - the facts that checks rely on: [`knowledge`], [`history`]
//! - the environment: [`world`], [`node`], [`process`], [`services`], [`bus`], [`network`], [`disk`]
//! - determinism: `sys`, [`random`], [`trace`]
//!
//! Each seed needs its own process. [`world::world`] and its nodes live as long as that process.
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a test program: a panic is a failed run, and it reports on standard output"
)]

pub mod absence;
pub mod application;
pub mod bus;
pub mod checks;
pub mod disk;
pub mod faults;
pub mod history;
pub mod knowledge;
pub mod network;
pub mod node;
mod other_buckets;
pub mod process;
pub mod random;
pub mod runner;
pub mod s3;
pub mod scenario;
pub mod services;
pub mod setup;
pub mod shape;
pub mod status;
mod sys;
pub mod trace;
pub mod traffic;
pub mod workload;
pub mod world;
