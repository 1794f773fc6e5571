//! The main loop of a system service, and its connection to init.

use crate::{Answer, Board, Call, Calls, LOCKED, SystemService, WakeUp};
use jobs::{Launcher, TaskFile};
use protocol::Channel;
use protocol::channel::{MessageError, ReceiveBuffer};
use protocol::inspect::{Inspect, InspectAnswer, InspectCall};
use protocol::start::SupervisorMessage;
use protocol::text::os_error;
use runtime::{Given, PollServer, Supervisor};
use rustix::net::{RecvFlags, SendFlags};
use serde::de::DeserializeOwned;
use std::fmt::Display;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A service waits this long for the next call before it exits, because calls come in series.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest time between two turns of a busy service.
const TURN_INTERVAL: Duration = Duration::from_secs(1);
/// How long, and how often, a service checks whether another has handled its notice.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);

/// Why a system service cannot continue.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the message describes each variant")]
pub enum Error {
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    #[error(transparent)]
    State(#[from] jobs::Error),
    #[error(transparent)]
    System(#[from] rustix::io::Errno),
    #[error("cannot call init: {0}")]
    Call(#[from] MessageError),
    #[error("{0}")]
    Refused(String),
    /// A restart would not help, so the node stops.
    #[error("{0}")]
    Fatal(String),
}

/// What a service does after a turn.
pub enum Next {
    /// It exits, unless it has clients.
    Idle(WakeUp),
    /// It keeps running.
    Busy,
}

/// A system service.
pub trait Service {
    /// Its connection to init.
    fn init(&mut self) -> &mut Init;
    /// Handles the board and everything else that is due, and publishes the results.
    fn turn(&mut self) -> Result<Next, Error>;
    /// Answers a call of its scope. A turn follows before the client gets the answer.
    fn answer(&mut self, call: InspectCall) -> InspectAnswer;
    /// Writes the state with which its next process starts.
    fn save(&self, file: &TaskFile) -> Result<(), jobs::Error>;
    /// The descriptors that become readable when it needs a turn.
    fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        Vec::new()
    }
}

/// A system service's connection to init.
pub struct Init {
    channel: Channel,
    /// Starts the service's jobs.
    pub jobs: Arc<Launcher>,
    /// The board at the beginning of this turn or call.
    pub board: Board,
}

impl Init {
    /// Makes a call that passes descriptors.
    pub fn exchange(
        &self,
        call: &Call,
        descriptors: &[BorrowedFd<'_>],
    ) -> Result<(Answer, Vec<OwnedFd>), Error> {
        self.channel
            .send_message::<Calls>(call, descriptors, SendFlags::empty())?;
        let answer = self
            .channel
            .receive_message::<Calls, _>(&mut ReceiveBuffer::new(), RecvFlags::empty());
        match answer?.ok_or(runtime::Error::HungUp)? {
            (Answer::Failed(why), _) => Err(Error::Refused(why)),
            answer => Ok(answer),
        }
    }

    /// Makes a call.
    pub fn call(&self, call: Call) -> Result<Answer, Error> {
        Ok(self.exchange(&call, &[])?.0)
    }

    /// See [`Call::Announce`]. This and the next two fail only if init has exited.
    pub fn announce(&self, line: &str) {
        let _ = self.call(Call::Announce(line.into()));
    }

    /// See [`Call::RestartNode`].
    pub fn restart_node(&mut self) {
        self.board.is_stopping |= self.call(Call::RestartNode).is_ok();
    }

    /// See [`Answer::Addresses`].
    pub fn addresses(&self) -> Vec<IpAddr> {
        match self.call(Call::Addresses) {
            Ok(Answer::Addresses(all)) => all,
            _ => Vec::new(),
        }
    }

    /// Waits until `other` has handled what this service has published, but not forever: it may
    /// wait for a disk, or for this service. Returns whether it has.
    pub fn wait_for(&mut self, other: SystemService) -> Result<bool, Error> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while !self.board.is_stopping && Instant::now() < deadline {
            self.read_board(Call::Board)?;
            if !self.board.behind.contains(&other) {
                return Ok(true);
            }
            runtime::wait([], Instant::now() + CATCH_UP_INTERVAL)?;
        }
        Ok(false)
    }

    fn read_board(&mut self, call: Call) -> Result<(), Error> {
        if let Answer::Board(board) = self.call(call)? {
            self.board = *board;
        }
        Ok(())
    }
}

/// Turns an error into the answer for the operator.
pub fn or_refused(result: Result<InspectAnswer, impl Display>) -> InspectAnswer {
    result.unwrap_or_else(|why| InspectAnswer::Refused(os_error(&why)))
}

/// The answer to a call of another scope, which the door has refused already.
pub fn out_of_scope() -> InspectAnswer {
    InspectAnswer::Refused(protocol::wire::DecodeError::OutOfScope.to_string())
}

/// Runs the service that `open` makes of its state, until it is idle or is asked to stop.
pub fn serve<State: DeserializeOwned, S: Service>(
    mut given: Given,
    open: impl FnOnce(State, Init) -> Result<S, Error>,
) -> Result<(), Error> {
    let file = TaskFile::from(given.descriptor(manifests::TASK_FILE)?);
    let door = PollServer::new(given.channel("door")?);
    let mut init = Init {
        channel: given.channel("init")?,
        jobs: Launcher::Init(given.channel("jobs")?).into(),
        board: Board::default(),
    };
    let supervisor = given.finish()?;
    supervisor.ready("")?;
    init.read_board(Call::Board)?;
    match open(file.read()?, init).and_then(|mut one| run(&mut one, &file, door, &supervisor)) {
        Err(Error::Fatal(why)) => Ok(supervisor.failed(why)?),
        result => result,
    }
}

fn run(
    service: &mut dyn Service,
    file: &TaskFile,
    mut door: PollServer<Inspect>,
    supervisor: &Supervisor,
) -> Result<(), Error> {
    let mut buffer = ReceiveBuffer::new();
    let (mut idle_at, mut must_stop) = (Instant::now(), false);
    loop {
        while let Some((order, _)) = supervisor.order(&mut buffer)? {
            must_stop |= order == SupervisorMessage::Stop;
        }
        door.turn(&mut buffer, |_, call, _| {
            let answer = answer(service, file, call);
            idle_at = Instant::now() + IDLE_TIMEOUT;
            or_refused(answer)
        })?;
        let (next, now) = (turn(service, file)?, Instant::now());
        supervisor.alive()?;
        let has_clients = door.descriptors().count() > 1;
        let until = match next {
            _ if must_stop => return Ok(()),
            Next::Idle(_) if !has_clients && now >= idle_at => return Ok(()),
            Next::Idle(_) if !has_clients => idle_at,
            _ => now + TURN_INTERVAL,
        };
        let descriptors = door.descriptors().chain([supervisor.as_fd()]);
        runtime::wait(descriptors.chain(service.descriptors()), until)?;
    }
}

fn answer(
    service: &mut dyn Service,
    file: &TaskFile,
    call: InspectCall,
) -> Result<InspectAnswer, Error> {
    service.init().read_board(Call::Board)?;
    if service.init().board.is_locked() && !matches!(call, InspectCall::Unlock(_)) {
        return Err(Error::Refused(LOCKED.into()));
    }
    let answer = service.answer(call);
    // If the turn crashes, the next process repeats it.
    service.save(file)?;
    turn(service, file).map(|_| answer)
}

fn turn(service: &mut dyn Service, file: &TaskFile) -> Result<Next, Error> {
    service.init().read_board(Call::BeginTurn)?;
    let mut next = service.turn()?;
    service.save(file)?;
    let wake_up = match &mut next {
        Next::Idle(wake_up) => std::mem::take(wake_up),
        Next::Busy => WakeUp::default(),
    };
    service.init().call(Call::EndTurn(wake_up))?;
    Ok(next)
}
