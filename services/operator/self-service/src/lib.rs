//! self-service: runs the commands of users, and of access keys without an operator's role.
//!
//! Given: `door`, `bus`. Serves: [`UserCommands`]. Calls: metadata, in a scope without stored
//! secrets; membership, reach and the resolver, for domains. It has no path to a supervisor.
//! `console` keeps the used signatures and the audit log, so an exit loses neither.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

use console::report::CommandError;
use console::{Console, Error};
use manifests::ENCODED_SETTINGS;
use protocol::bus::Accept;
use protocol::inspect::TEXT_BYTES_MAX;
use protocol::self_service::{UserAnswer, UserCall, UserCommands};
use runtime::{Conversations, Given, IdleTimer, Serve};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use store_commands::confined::{self, AllowedCommand};
use store_commands::{PublicAddress, WebConsoleSettings};

/// The service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The process stays for at least this long after a command.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// Where this node serves web sites and https.
    pub address: PublicAddress,
    /// What `whoami` reports about this node.
    pub web_console: WebConsoleSettings,
}

/// Takes the descriptors, and runs commands until the service is idle.
///
/// # Errors
/// See [`Error`]; the supervisor restarts the process.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let supervisor = given.finish()?;
    let apply = |settings: Settings| confined::configure(settings.address, settings.web_console);
    apply(settings);
    let update = |mut given: Given| {
        let settings = given.parsed_with(ENCODED_SETTINGS, |text| serde_json::from_str(text));
        settings.map(apply)
    };
    runtime::run(bus, async |bus| {
        let service = Rc::new(Service {
            console: Console::for_self_service(bus, store_commands::APPLICATION)?,
            sessions: Rc::default(),
            idle: IdleTimer::new(IDLE_TIMEOUT),
        });
        let conversations = Conversations::of::<UserCommands, _>(service.clone());
        let is_busy = || Rc::strong_count(&service.sessions) > 1;
        supervisor.ready("")?;
        tokio::select! {
            biased;
            stopped = runtime::supervise_with_updates(&supervisor, || true, update) => Ok(stopped?),
            ended = runtime::answer_door(door, conversations) => match ended? {},
            () = service.idle.wait_past(confined::rate_limits_end_ms, is_busy) => Ok(()),
        }
    })
}

struct Service {
    console: Console,
    /// Each [`Session`] holds a clone.
    sessions: Rc<()>,
    idle: IdleTimer,
}

/// One connection, which lasts until its command has ended.
struct Session {
    step: Cell<Option<Step>>,
    _counted: Rc<()>,
}

enum Step {
    Prepared(Box<AllowedCommand>),
    /// The output, and the number of its bytes that are sent.
    Output(String, usize),
}

impl Serve<UserCommands> for Service {
    type Session = Session;

    fn connected(&self, _: Accept) -> Session {
        Session {
            step: Cell::new(None),
            _counted: self.sessions.clone(),
        }
    }

    async fn answer(
        &self,
        session: &Session,
        call: UserCall,
        _: Vec<OwnedFd>,
    ) -> (UserAnswer, Vec<OwnedFd>) {
        let answer = Box::pin(self.advance(session, call)).await;
        self.idle.record_use();
        let answer = answer.unwrap_or_else(|error| UserAnswer::Failed(error.message()));
        (answer, Vec::new())
    }
}

impl Service {
    async fn advance(&self, session: &Session, call: UserCall) -> Result<UserAnswer, CommandError> {
        let (output, start) = match (call, session.step.take()) {
            (UserCall::Prepare(command), _) => {
                let Some(command) = AllowedCommand::check(&self.console, command).await? else {
                    return Ok(UserAnswer::Denied);
                };
                let is_audited = command.is_audited();
                session.step.set(Some(Step::Prepared(Box::new(command))));
                return Ok(UserAnswer::Allowed { is_audited });
            }
            (UserCall::Run, Some(Step::Prepared(command))) => {
                (command.run(&self.console).await?.render(true), 0)
            }
            (UserCall::ReadOutput, Some(Step::Output(output, start))) => (output, start),
            _ => {
                let why = "self-service has restarted during the command; check before you retry";
                return Err(CommandError::Failed(why.into()));
            }
        };
        let end = output.floor_char_boundary(start + TEXT_BYTES_MAX);
        let text = output.get(start..end).unwrap_or_default().into();
        let more = end < output.len();
        session.step.set(more.then_some(Step::Output(output, end)));
        Ok(UserAnswer::Output { text, more })
    }
}
