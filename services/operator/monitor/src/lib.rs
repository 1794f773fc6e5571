//! monitor: assesses the node and its cluster for alerts and for Prometheus.
//!
//! Given: `door`, `bus`. Serves: [`Reports`]. Calls: the supervisors and the services that have the
//! data, each in a scope that only reads. It keeps nothing but caches.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

use console::report::CommandError;
use console::{Error, ReadOnlyConsole};
use manifests::{BuiltIn, Destinations, ENCODED_SETTINGS};
use protocol::bus::Accept;
use protocol::inspect::TEXT_BYTES_MAX;
use protocol::monitor::{ReportAnswer, ReportCall, Reports};
use runtime::{Conversations, Given, IdleTimer, Serve};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use store_commands::{PublicAddress, monitoring};

/// The service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// Longer than the usual scrape intervals, so that the caches last from one scrape to the next.
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// Where this node serves web sites and https.
    pub address: PublicAddress,
}

/// Takes the descriptors, and serves until the service is idle.
///
/// # Errors
/// See [`Error`]; the supervisor restarts the process.
pub fn run(mut given: Given, settings: Settings, built_in: BuiltIn<'_>) -> Result<(), Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let policy = console::policy_of(&mut given, built_in)?;
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let console = Rc::new(ReadOnlyConsole::for_monitor(&bus, policy));
        monitoring::start(&console, settings.address);
        let update = |mut given: Given| {
            let settings: Settings =
                given.parsed_with(ENCODED_SETTINGS, |text| serde_json::from_str(text))?;
            monitoring::configure(settings.address);
            console.update_grants(&mut given, built_in, Destinations::default())
        };
        let service = Rc::new(Service {
            console: console.clone(),
            idle: IdleTimer::new(IDLE_TIMEOUT),
        });
        let conversations = Conversations::of::<Reports, _>(service.clone());
        supervisor.ready("")?;
        tokio::select! {
            biased;
            stopped = runtime::supervise_with_updates(&supervisor, || true, update) => Ok(stopped?),
            ended = runtime::answer_door(door, conversations) => match ended? {},
            // Clients repeat a call that the exit aborts.
            () = service.idle.wait(monitoring::has_costly_caches) => Ok(()),
        }
    })
}

struct Service {
    console: Rc<ReadOnlyConsole>,
    idle: IdleTimer,
}

/// The lines of metrics that a connection has not read yet.
type UnreadLines = Cell<Option<Vec<String>>>;

impl Serve<Reports> for Service {
    type Session = UnreadLines;

    fn connected(&self, _: Accept) -> UnreadLines {
        Cell::new(None)
    }

    async fn answer(
        &self,
        unread: &UnreadLines,
        call: ReportCall,
        _: Vec<OwnedFd>,
    ) -> (ReportAnswer, Vec<OwnedFd>) {
        self.idle.record_use();
        let answer = self.report(unread, call).await;
        let answer = answer.unwrap_or_else(|error| ReportAnswer::Failed(error.message()));
        (answer, Vec::new())
    }
}

impl Service {
    async fn report(
        &self,
        unread: &UnreadLines,
        call: ReportCall,
    ) -> Result<ReportAnswer, CommandError> {
        let console = &self.console;
        let lines = match call {
            ReportCall::Findings => {
                return monitoring::findings(console)
                    .await
                    .map(ReportAnswer::Findings);
            }
            ReportCall::Metrics { has_quorum } => monitoring::metrics(console, has_quorum).await?,
            ReportCall::NextMetrics => unread
                .take()
                .ok_or_else(|| CommandError::Failed("monitor has restarted; try again".into()))?,
        };
        Ok(first_part(lines, unread))
    }
}

/// The lines that fit in one message. The others stay in `unread`.
fn first_part(mut lines: Vec<String>, unread: &UnreadLines) -> ReportAnswer {
    let mut bytes = 0;
    let end = lines.iter().position(|line| {
        bytes += line.len();
        bytes > TEXT_BYTES_MAX
    });
    unread.set(end.map(|end| lines.split_off(end)));
    let more = end.is_some();
    ReportAnswer::Metrics { lines, more }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_metrics_arrive_whole_in_several_messages() {
        let all = Vec::from_iter((0..20_000).map(|number| format!("metric {number}")));
        let (unread, mut received) = (Cell::new(Some(all.clone())), Vec::new());
        while let Some(rest) = unread.take() {
            let part = first_part(rest, &unread);
            assert!(protocol::wire::encode::<Reports>(&part).is_ok());
            if let ReportAnswer::Metrics { lines, more } = part {
                received.extend(lines);
                assert_eq!(more, received.len() < all.len());
            }
        }
        assert_eq!(received, all);
    }
}
