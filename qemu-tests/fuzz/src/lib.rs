//! A fuzz target for every decoder of untrusted input: a function that takes any bytes, and seeds
//! that are valid encodings.
//!
//! `qemu-tests/fuzz/run` builds the binary with coverage counters and runs libFuzzer on each. A
//! target panics when an invariant is violated: not only on a crash, but also if a decoded value
//! does not round-trip, if decoding a stream in pieces gives a different result than decoding it at
//! once, or if a refused command has changed the state.
#![forbid(unsafe_code)]

mod blocks;
mod compose_files;
mod encryption;
mod frames;
mod gossip;
mod log;
mod machines;
mod manifest;
mod messages;
mod registry;
mod s3;
mod server_files;
mod state;

/// One group of decoders.
pub struct Target {
    /// The crate whose decoders it calls.
    pub name: &'static str,
    /// Decodes the bytes with each applicable decoder; true if one of them accepts.
    pub run: fn(&[u8]) -> bool,
    /// The seed corpus: valid inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All targets.
pub const TARGETS: [Target; 22] = [
    Target {
        name: "protocol",
        run: messages::run,
        seeds: messages::seeds,
    },
    Target {
        name: "s3-wire",
        run: s3::run,
        seeds: s3::seeds,
    },
    Target {
        name: "manifests",
        run: manifest::run,
        seeds: manifest::seeds,
    },
    Target {
        name: "membership",
        run: gossip::run,
        seeds: gossip::seeds,
    },
    Target {
        name: "object-encryption",
        run: encryption::run,
        seeds: encryption::seeds,
    },
    Target {
        name: "block-store",
        run: blocks::run,
        seeds: blocks::seeds,
    },
    Target {
        name: "metadata",
        run: state::run,
        seeds: state::seeds,
    },
    Target {
        name: "raft-log",
        run: log::run,
        seeds: log::seeds,
    },
    Target {
        name: "network",
        run: machines::dhcp,
        seeds: machines::dhcp_seeds,
    },
    Target {
        name: "clock",
        run: clock::fuzz::evaluate_answers,
        seeds: clock::fuzz::seeds,
    },
    Target {
        name: "machine",
        run: machines::node_toml,
        seeds: machines::node_toml_seeds,
    },
    Target {
        name: "tls-records",
        run: tls_records::fuzz::open,
        seeds: tls_records::fuzz::seeds,
    },
    Target {
        name: "resolver",
        run: resolver::fuzz::answer,
        seeds: resolver::fuzz::seeds,
    },
    Target {
        name: "portmap",
        run: portmap::fuzz::answer,
        seeds: portmap::fuzz::seeds,
    },
    Target {
        name: "accounts",
        run: accounts::fuzz::log_in,
        seeds: accounts::fuzz::seeds,
    },
    Target {
        name: "identity",
        run: identity::fuzz::request,
        seeds: identity::fuzz::seeds,
    },
    Target {
        name: "ldap",
        run: ldap::fuzz::answer,
        seeds: ldap::fuzz::seeds,
    },
    Target {
        name: "http3",
        run: http3::fuzz::receive,
        seeds: http3::fuzz::seeds,
    },
    Target {
        name: "site-deploy",
        run: site_deploy::fuzz::unpack,
        seeds: site_deploy::fuzz::seeds,
    },
    Target {
        name: "compose",
        run: compose_files::run,
        seeds: compose_files::seeds,
    },
    Target {
        name: "registry-client",
        run: registry::run,
        seeds: registry::seeds,
    },
    Target {
        name: "servers",
        run: server_files::run,
        seeds: server_files::seeds,
    },
];

#[cfg(test)]
mod tests {
    #![allow(clippy::indexing_slicing, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn every_seed_is_accepted() {
        for target in TARGETS {
            let seeds = (target.seeds)();
            assert!(!seeds.is_empty(), "{}", target.name);
            for (number, seed) in seeds.iter().enumerate() {
                assert!((target.run)(seed), "{} seed {number}", target.name);
            }
        }
    }

    #[test]
    fn truncated_or_mutated_seeds_violate_no_invariant() {
        for target in TARGETS {
            let started = std::time::Instant::now();
            for seed in (target.seeds)() {
                // At most 150 positions of a longer seed; the fuzzer tries the others.
                for at in (0..seed.len()).step_by(seed.len() / 150 + 1) {
                    (target.run)(&seed[..at]);
                    for change in [0x01, 0x80, 0xff] {
                        let mut mutated = seed.clone();
                        mutated[at] ^= change;
                        (target.run)(&mutated);
                    }
                }
            }
            eprintln!("{} passed in {:.1?}", target.name, started.elapsed());
        }
    }
}
