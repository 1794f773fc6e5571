//! clock: sets the appliance's clock by SNTP, stepping it at startup and slewing it afterwards.
//!
//! Given: `ntp` (a UDP socket). Serves: nothing. Calls: nobody. It is the only process besides
//! `init` that has CAP_SYS_TIME, and the only one whose seccomp filter allows the calls that need
//! it. Without a network it leaves the clock as the hardware set it. Server host names and
//! authentication (NTS) are not supported.
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]
#![deny(unsafe_code)]

#[cfg(feature = "fuzz")]
pub mod fuzz;
mod servers;
mod sntp;
mod sys;

use protocol::channel::ReceiveBuffer;
use protocol::start::SupervisorMessage;
use runtime::{Given, Heartbeats, Supervisor};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recvfrom, sendto};
use serde::{Deserialize, Serialize};
use servers::{Refusal, Server};
use sntp::{Correction, MESSAGE_BYTES, Response, Sample};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// How long to wait for server responses.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of datagrams per loop iteration, so that a flood does not delay heartbeats.
const DATAGRAMS_PER_ITERATION_MAX: usize = 64;

/// Why the clock service exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The service did not get the grants in its manifest, or its supervisor has died.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// poll(2) failed.
    #[error("poll: {0}")]
    Poll(Errno),
}

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The time servers.
    pub servers: Vec<SocketAddr>,
}

/// Takes the socket, and queries the servers until the supervisor stops it.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let socket = given.descriptor("ntp")?;
    let supervisor = given.finish()?;
    supervisor.ready("")?;
    let clock = Clock {
        socket,
        servers: settings.servers.into_iter().map(Server::new).collect(),
        round: None,
        next: Some(Instant::now()),
        is_set: false,
        failures: 0,
        last_offset: None,
    };
    clock.serve(&supervisor)
}

/// A polling round that is still waiting for responses.
struct Round {
    until: Instant,
    queries: Vec<Query>,
}

struct Query {
    server: SocketAddr,
    cookie: u64,
    sent: sntp::Instant,
    response: Option<Response>,
}

struct Clock {
    socket: OwnedFd,
    servers: Vec<Server>,
    round: Option<Round>,
    /// The time of the next round; `None` if no server may be queried any more.
    next: Option<Instant>,
    is_set: bool,
    /// The number of rounds without a majority since the last successful one.
    failures: u32,
    last_offset: Option<i128>,
}

impl Clock {
    fn serve(mut self, supervisor: &Supervisor) -> Result<(), Error> {
        let mut buffer = ReceiveBuffer::new();
        let mut heartbeats = Heartbeats::default();
        loop {
            self.wait(supervisor, heartbeats.send_if_due(supervisor)?)?;
            while let Some((order, _)) = supervisor.order(&mut buffer)? {
                if order == SupervisorMessage::Stop {
                    return Ok(());
                }
            }
            self.receive();
            self.tick(Instant::now())?;
        }
    }

    fn wait(&self, supervisor: &Supervisor, heartbeat: Instant) -> Result<(), Error> {
        let descriptors = [supervisor.as_fd(), self.socket.as_fd()];
        let due = self.round.as_ref().map(|round| round.until).or(self.next);
        let due = due.map_or(heartbeat, |due| due.min(heartbeat));
        runtime::wait(descriptors, due).map_err(Error::Poll)
    }

    fn tick(&mut self, now: Instant) -> Result<(), Error> {
        match &self.round {
            Some(round) => {
                let all_answered = round.queries.iter().all(|one| one.response.is_some());
                if all_answered || round.until <= now {
                    self.evaluate(now);
                }
            }
            None if self.next.is_some_and(|next| next <= now) => self.send_queries(now)?,
            None => {}
        }
        Ok(())
    }

    fn send_queries(&mut self, now: Instant) -> Result<(), Error> {
        let free = self.servers.iter().filter_map(|one| one.next_query_at(now));
        self.next = free.min();
        if self.next.is_none_or(|next| next > now) {
            return Ok(());
        }
        let mut queries = Vec::new();
        for server in &mut self.servers {
            if server.next_query_at(now).is_none_or(|free| free > now) {
                continue;
            }
            let cookie = runtime::random_u64();
            let request = sntp::request(cookie);
            let sent = now_ns();
            // Without a network or without support for this IP version, the request cannot be sent.
            // The server is then left out of this round.
            let to = ipv4_mapped(server.address);
            if sendto(&self.socket, &request, SendFlags::DONTWAIT, &to).is_ok() {
                server.record_query(now);
                queries.push(Query {
                    server: server.address,
                    cookie,
                    sent,
                    response: None,
                });
            }
        }
        self.round = Some(Round {
            until: now + ROUND_TIMEOUT,
            queries,
        });
        Ok(())
    }

    fn receive(&mut self) {
        let mut datagram = [0; MESSAGE_BYTES + 1];
        for _ in 0..DATAGRAMS_PER_ITERATION_MAX {
            let received = recvfrom(&self.socket, &mut datagram, RecvFlags::DONTWAIT);
            let Ok((count, _, from)) = received else {
                return;
            };
            let at = now_ns();
            let from = from.and_then(|from| SocketAddr::try_from(from).ok());
            let (Some(round), Some(from)) = (&mut self.round, from) else {
                continue;
            };
            let queries = round.queries.iter_mut();
            let mut queries = queries.filter(|one| ipv4_mapped(one.server) == from);
            if let Some(query) = queries.find(|one| one.response.is_none()) {
                let bytes = datagram.get(..count).unwrap_or_default();
                query.response = sntp::parse_response(bytes, query.cookie, query.sent, at);
            }
        }
    }

    /// Ends the round and evaluates the responses.
    fn evaluate(&mut self, now: Instant) {
        let round = self.round.take();
        let queries = round.map(|round| round.queries).unwrap_or_default();
        let mut samples: Vec<Sample> = Vec::new();
        for one in &queries {
            match one.response {
                Some(Response::Time(sample)) => samples.push(sample),
                Some(Response::Refusal(refusal)) => self.handle_refusal(one.server, refusal),
                None => {}
            }
        }
        match sntp::majority_offset(&samples) {
            Some(offset) => self.correct(offset),
            None => {
                self.failures += 1;
                // Without a network, no request was sent, and there is nothing to report.
                if !queries.is_empty() && (self.failures <= 1 || !samples.is_empty()) {
                    let (answered, all) = (samples.len(), queries.len());
                    runtime::warn!(
                        "{answered} of {all} time servers answered without a majority; the clock is unchanged"
                    );
                }
            }
        }
        self.next = Some(now + servers::interval(self.is_set, self.failures, !queries.is_empty()));
    }

    fn handle_refusal(&mut self, address: SocketAddr, refusal: Refusal) {
        if let Some(server) = self.servers.iter_mut().find(|one| one.address == address) {
            server.apply_refusal(refusal);
        }
        match refusal {
            Refusal::RateLimited => {
                runtime::info!("time server {address} asks for longer intervals")
            }
            Refusal::Denied(code) => {
                let code = String::from_utf8_lossy(&code);
                runtime::warn!(
                    "time server {address} denies access ({code}) and will not be queried again"
                );
            }
        }
        if self.servers.iter().all(Server::has_denied) {
            runtime::error!(
                "no usable time server is left, so the clock is not synchronized. Set `servers` in [clock] of node.toml to servers that accept this node, \
                 for example your router, and restart the node"
            );
        }
    }

    fn correct(&mut self, offset: i128) {
        let seconds = offset as f64 / 1e9;
        self.failures = 0;
        let result = match sntp::correction(offset, self.last_offset, self.is_set) {
            Correction::Step => {
                let result = sys::step(offset);
                runtime::info!("stepped the clock by {seconds:.3} s");
                self.is_set = true;
                self.last_offset = Some(0);
                result
            }
            Correction::Slew => {
                self.last_offset = Some(offset);
                sys::slew(offset)
            }
            Correction::Unconfirmed => {
                runtime::warn!(
                    "the time servers are {seconds:.3} s ahead; the clock is set only if the next round confirms it"
                );
                self.last_offset = Some(offset);
                self.failures = 1;
                Ok(())
            }
        };
        if let Err(errno) = result {
            runtime::error!("cannot set the clock: {errno}");
        }
    }
}

/// The local time in nanoseconds since 1970.
fn now_ns() -> sntp::Instant {
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(since) => since.as_nanos() as i128,
        Err(before) => -(before.duration().as_nanos() as i128),
    }
}

/// The IPv6 socket reaches IPv4 servers by mapped addresses (ipv6(7)).
fn ipv4_mapped(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) => SocketAddr::new(ip.to_ipv6_mapped().into(), address.port()),
        IpAddr::V6(_) => address,
    }
}
