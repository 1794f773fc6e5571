//! The async server: accepts connections from the door, answers calls concurrently, and sends
//! heartbeats to the supervisor.

use crate::batch::Outgoing;
use crate::channel::{BUFFER, errno_of};
use crate::{AsyncChannel, Bus, Error, Supervisor, trace};
use protocol::bus::{Accept, Door, Origin};
use protocol::channel::{MessageError, ReceiveError};
use protocol::start::SupervisorMessage;
use protocol::tls::SessionKeys;
use protocol::trace::Side;
use protocol::wire::{Conversation, Numbered};
use protocol::{Channel, wire};
use std::cell::Cell;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep_until};

/// The maximum number of concurrent calls per connection. Further calls
/// wait in the socket.
pub const CALLS_MAX: usize = 256;

/// The maximum number of concurrent calls across all connections.
const CALLS_TOTAL_MAX: u32 = 1 << 16;
/// The maximum number of threads for blocking work. A job often starts just before a thread is idle
/// again, so an unbounded pool would hit the service's process limit.
const BLOCKING_THREADS_MAX: usize = 5;

/// A service that answers calls of one conversation.
pub trait Serve<C: Conversation>: 'static {
    /// The state of one connection. Dropped when the connection has ended and its last call is
    /// answered.
    type Session: 'static;

    /// Creates the state for a new connection.
    fn connected(&self, accept: Accept) -> Self::Session;

    /// Answers one call, with descriptors. The calls of one connection run concurrently.
    fn answer(
        &self,
        session: &Self::Session,
        call: C::Call,
        descriptors: Vec<OwnedFd>,
    ) -> impl Future<Output = (C::Answer, Vec<OwnedFd>)>;

    /// Called when the connection has ended, for a service whose calls could otherwise wait forever.
    fn disconnected(&self, _session: &Self::Session) {}
}

/// Creates the event loop, which runs all async code of this thread.
pub fn event_loop() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .enable_all()
        .build()
        .inspect(|_| crate::timer::record_start())
}

/// Runs a service with its connection to the bus, on the event loop of this thread.
///
/// # Errors
/// The errors of `service`; [`Error::Loop`] if there is no event loop.
pub fn run<E: From<Error>>(
    bus: Channel,
    service: impl AsyncFnOnce(Bus) -> Result<(), E>,
) -> Result<(), E> {
    let tokio = event_loop().map_err(Error::Loop)?;
    LocalSet::new().block_on(&tokio, async {
        service(Bus::new(bus).map_err(Error::Loop)?).await
    })
}

/// The conversations that one door serves.
#[derive(Default)]
pub struct Conversations {
    all: Vec<(IsGranted, Handler)>,
}

/// Whether a grant with this name belongs to the conversation.
type IsGranted = fn(&str) -> bool;

/// Serves one new connection, in its own task.
type Handler = Box<dyn Fn(OwnedFd, Option<SessionKeys>, Accept, Arc<Semaphore>)>;

impl Conversations {
    /// Starts the list with conversation `C`, answered by `service`.
    pub fn of<C: Conversation, S: Serve<C>>(service: Rc<S>) -> Self {
        Self::default().and::<C, S>(service)
    }

    /// Adds conversation `C`, answered by `service`.
    pub fn and<C: Conversation, S: Serve<C>>(mut self, service: Rc<S>) -> Self {
        let handler = move |socket, keys, accept, in_flight| {
            let task = serve_connection::<C, S>(socket, keys, accept, service.clone(), in_flight);
            tokio::task::spawn_local(task);
        };
        self.all.push((wire::speaks::<C>, Box::new(handler)));
        self
    }

    fn handler(&self, granted: &str) -> Option<&Handler> {
        let mut all = self.all.iter();
        all.find(|(is_granted, _)| is_granted(granted))
            .map(|(_, handler)| handler)
    }
}

/// Accepts connections from `door` and answers their calls, until the supervisor sends `Stop` or
/// hangs up. After `Stop`, calls in progress are completed, but their responses may be lost: the
/// door closes, and the bus then cuts all connections.
///
/// Closes connections that send anything other than conversation `C`. Runs on one thread, in a
/// context that allows local tasks.
pub async fn serve<C: Conversation, S: Serve<C>>(
    door: Channel,
    supervisor: Supervisor,
    service: Rc<S>,
) -> Result<(), Error> {
    serve_all(door, supervisor, Conversations::of::<C, S>(service)).await
}

/// Like [`serve`], for several conversations.
pub async fn serve_all(
    door: Channel,
    supervisor: Supervisor,
    conversations: Conversations,
) -> Result<(), Error> {
    let in_flight = Arc::new(Semaphore::new(CALLS_TOTAL_MAX as usize));
    tokio::select! {
        ended = accept_connections(door, &conversations, &in_flight) => match ended? {},
        stopped = supervise(&supervisor, || true) => stopped?,
    }
    // Drain in-flight calls. The supervisor enforces the timeout.
    let _all = in_flight.acquire_many(CALLS_TOTAL_MAX).await;
    Ok(())
}

/// Accepts connections from `door` and answers their calls until the bus exits. For services that
/// talk to their supervisor themselves.
pub async fn answer_door(door: Channel, conversations: Conversations) -> Result<!, Error> {
    let in_flight = Arc::new(Semaphore::new(CALLS_TOTAL_MAX as usize));
    accept_connections(door, &conversations, &in_flight).await
}

async fn accept_connections(
    door: Channel,
    conversations: &Conversations,
    in_flight: &Arc<Semaphore>,
) -> Result<!, Error> {
    let channel_error = |error| Error::Channel(MessageError::Receive(error));
    let door = AsyncChannel::new(door).map_err(errno_of);
    let door = door.map_err(|errno| channel_error(ReceiveError::System(errno)))?;
    loop {
        let packet = door.receive().await.map_err(channel_error)?;
        // The bus has died. Without it there are no new connections, and the identities of existing
        // clients can no longer be verified.
        let Some(mut packet) = packet else {
            return Err(Error::HungUp);
        };
        let (accept, keys) = Door::decode(&packet.bytes)
            .map_err(|error| Error::Channel(MessageError::Decode(error)))?;
        let Some(socket) = packet.descriptors.pop() else {
            continue;
        };
        trace::begin(Side::Served, Door::NAME, &accept.client).over(1, 0);
        match conversations.handler(&accept.conversation) {
            Some(handler) => handler(socket, keys, accept, in_flight.clone()),
            None => crate::warn!(
                "{} requested {}, which this service does not serve",
                accept.client,
                accept.conversation
            ),
        }
    }
}

/// Serves one connection until it ends. For services that read their door themselves.
pub async fn serve_accepted<C: Conversation, S: Serve<C>>(
    socket: OwnedFd,
    accept: Accept,
    service: Rc<S>,
) {
    serve_connection(
        socket,
        None,
        accept,
        service,
        Arc::new(Semaphore::new(CALLS_MAX)),
    )
    .await;
}

/// Serves one connection until it ends.
async fn serve_connection<C: Conversation, S: Serve<C>>(
    socket: OwnedFd,
    keys: Option<SessionKeys>,
    accept: Accept,
    service: Rc<S>,
    in_flight: Arc<Semaphore>,
) {
    let client = match &accept.origin {
        Origin::Here => accept.client.clone(),
        Origin::Member { name, .. } => format!("{} on {name}", accept.client),
        Origin::Stranger { key } => format!("{} on {key}, which is not a member", accept.client),
    };
    let channel = match (&accept.origin, keys) {
        (Origin::Here, _) => AsyncChannel::new(socket.into()),
        (_, Some(keys)) => AsyncChannel::with_keys(socket, &keys),
        (_, None) => AsyncChannel::on_stream(socket),
    };
    let Ok(channel) = channel else {
        return;
    };
    let connection = Rc::new(Connection {
        reads_batches: Cell::new(channel.is_remote()),
        channel,
        in_flight,
        unsent: Outgoing::default(),
        granted: accept.conversation.clone(),
        session: service.connected(accept),
        service,
    });
    let (channel, unsent) = (&connection.channel, &connection.unsent);
    let sending = async {
        while unsent.send(channel).await.is_ok() {
            unsent.queued().await;
        }
    };
    let ended = tokio::select! {
        biased;
        ended = connection.answer_calls() => ended,
        // A response that cannot be sent ends the connection, as in `Connection::answer`.
        () = sending => Ok(()),
    };
    if let Err(error) = ended {
        crate::warn!("closed the connection of {client}: {error}");
    }
    // Shuts the socket down, because the bus holds a duplicate of it.
    channel.hang_up();
    connection.service.disconnected(&connection.session);
}

/// Sends a heartbeat every 3 s as long as `is_healthy()` is true, until the supervisor sends
/// `Stop`. For services without a door. [`serve`] calls it itself.
pub async fn supervise(
    supervisor: &Supervisor,
    is_healthy: impl Fn() -> bool,
) -> Result<(), Error> {
    supervise_with_updates(supervisor, is_healthy, |_| Ok(())).await
}

/// Like [`supervise`], for a built-in service that takes new settings while it runs. An error from
/// `update` stops the service, which then restarts with those settings.
pub async fn supervise_with_updates(
    supervisor: &Supervisor,
    is_healthy: impl Fn() -> bool,
    update: impl Fn(crate::Given) -> Result<(), Error>,
) -> Result<(), Error> {
    let handle = |message, descriptors| match message {
        SupervisorMessage::Packed(grants) => update(supervisor.update(grants, descriptors)?),
        _ => Ok(()),
    };
    supervise_with_handler(supervisor, is_healthy, handle).await
}

/// Like [`supervise`], and passes each message other than `Stop` to `handle`.
pub async fn supervise_with_handler(
    supervisor: &Supervisor,
    is_healthy: impl Fn() -> bool,
    handle: impl Fn(SupervisorMessage, Vec<OwnedFd>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut heartbeat = Instant::now();
    let supervisor_channel =
        crate::sys::watch_shared(supervisor.channel.clone()).map_err(Error::Loop)?;
    loop {
        let mut ready = tokio::select! {
            biased;
            ready = supervisor_channel.readable() => ready.map_err(Error::Loop)?,
            () = sleep_until(heartbeat) => {
                heartbeat = next_heartbeat();
                crate::heap::release();
                if is_healthy() {
                    supervisor.alive()?;
                }
                continue;
            }
        };
        match BUFFER.with_borrow_mut(|buffer| supervisor.order(buffer))? {
            Some((SupervisorMessage::Stop, _)) => return Ok(()),
            Some((message, descriptors)) => handle(message, descriptors)?,
            None => ready.clear_ready(),
        }
        // A trace may have begun.
        heartbeat = heartbeat.min(next_heartbeat());
    }
}

fn next_heartbeat() -> Instant {
    Instant::now() + crate::until_tick(crate::heartbeats::interval_ms())
}

/// The server's end of a connection, shared by its calls.
struct Connection<C: Conversation, S: Serve<C>> {
    channel: AsyncChannel,
    in_flight: Arc<Semaphore>,
    /// Responses for the next batch. Each holds the permits of its call until it is sent.
    unsent: Outgoing<[Option<OwnedSemaphorePermit>; 2]>,
    /// The client can read a batch: it has sent one, or it is on another node and reads frames.
    reads_batches: Cell<bool>,
    granted: String,
    session: S::Session,
    service: Rc<S>,
}

impl<C: Conversation, S: Serve<C>> Connection<C, S> {
    async fn answer_calls(self: &Rc<Self>) -> Result<(), MessageError> {
        let permits = Arc::new(Semaphore::new(CALLS_MAX));
        let take = wire::take::<C, Numbered<C::Call>>;
        loop {
            // Without a free permit, the next packet stays in the socket.
            drop(permits.acquire().await);
            let Some((calls, mut descriptors)) = self.channel.receive_messages(take).await? else {
                return Ok(());
            };
            if calls.len() > 1 {
                self.reads_batches.set(true);
            }
            for call in calls {
                wire::admit::<C>(&self.granted, &call.body).map_err(MessageError::Decode)?;
                let permit = permits.clone().acquire_owned().await.ok();
                let descriptors = std::mem::take(&mut descriptors);
                // Most reads are answered at once, and need no task.
                let mut answering = Box::pin(self.clone().answer(call, descriptors, permit));
                let mut context = Context::from_waker(Waker::noop());
                if answering.as_mut().poll(&mut context).is_pending() {
                    tokio::task::spawn_local(answering);
                }
            }
        }
    }

    async fn answer(
        self: Rc<Self>,
        call: Numbered<C::Call>,
        descriptors: Vec<OwnedFd>,
        permit: Option<OwnedSemaphorePermit>,
    ) {
        let total_permit = self.in_flight.clone().acquire_owned().await.ok();
        let span = trace::begin(Side::Served, C::NAME, C::kind(&call.body));
        let (id, received) = (call.id, descriptors.len());
        let (body, descriptors) = self
            .service
            .answer(&self.session, call.body, descriptors)
            .await;
        span.over(received, descriptors.len());
        match wire::encode::<C>(&Numbered { id, body }) {
            Ok(bytes) if descriptors.is_empty() && self.reads_batches.get() => {
                self.unsent.add(bytes, [permit, total_permit]);
            }
            // If the response cannot be sent (the client has died, or the kernel has no room for
            // its descriptors), the caller must not wait forever, so the connection is closed.
            Ok(bytes) => {
                let borrowed: Vec<BorrowedFd<'_>> = descriptors.iter().map(AsFd::as_fd).collect();
                if self.channel.send(&bytes, &borrowed).await.is_err() {
                    self.channel.hang_up();
                }
            }
            // Internal bug: the response exceeds the message size limit.
            Err(error) => {
                crate::error!("{}: answer not sent: {error}", C::NAME);
                self.channel.hang_up();
            }
        }
    }
}
