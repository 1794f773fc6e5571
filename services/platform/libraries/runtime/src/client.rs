//! The client side: one connection with many concurrent calls, whose responses arrive in any order,
//! and reconnection when the connection ends.

use crate::batch::Outgoing;
use crate::{AsyncChannel, trace};
use protocol::Channel;
use protocol::bus::{BusError, Connect, ConnectAnswer, ConnectCall};
use protocol::channel::MessageError;
use protocol::health::Sealing;
use protocol::message;
use protocol::message::Message;
use protocol::trace::Side;
use protocol::wire::{Conversation, DecodeError, Numbered};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::rc::Rc;
use tokio::sync::{Mutex, oneshot};
use tokio::task::{JoinHandle, spawn_local};

/// Why a call got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call was not sent, so it had no effect. The caller may try a new connection.
    #[error("the connection is closed")]
    NotSent,
    /// The connection ended between the call and its response. The call may have taken effect.
    #[error("the connection was closed before the response")]
    Lost,
    /// The call exceeds the message size limit.
    #[error("the request exceeds the message size limit")]
    TooLong,
    /// The bus returned no connection.
    #[error("{0}")]
    Bus(BusError),
    /// The service is on another node, and descriptors cannot leave their node. The call was not
    /// sent, and can never be sent with these descriptors.
    #[error("cannot pass descriptors to a service on another node")]
    Descriptors,
}

impl CallError {
    /// The text, with its code if it has one.
    pub fn message(&self) -> Message {
        match self {
            Self::NotSent => message!("connection-closed" => self),
            Self::Lost => message!("response-lost" => self),
            Self::Bus(error) => error.message(),
            _ => self.to_string().into(),
        }
    }
}

type CallResult<C> = Result<(<C as Conversation>::Answer, Vec<OwnedFd>), CallError>;

/// A connection in conversation `C`, for use on the thread that created it. Cheap to clone.
pub struct Client<C: Conversation> {
    shared: Rc<Shared<C>>,
    _guard: Rc<CloseOnDrop>,
}

struct Shared<C: Conversation> {
    channel: AsyncChannel,
    waiting: RefCell<BTreeMap<u32, oneshot::Sender<CallResult<C>>>>,
    /// Calls for the next batch, with their numbers.
    unsent: Outgoing<u32>,
    next: Cell<u32>,
    ended: Cell<bool>,
}

impl<C: Conversation> Clone for Client<C> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            _guard: self._guard.clone(),
        }
    }
}

impl<C: Conversation> Client<C> {
    /// Creates a client over `channel`. Needs a tokio context that allows local tasks.
    pub fn new(channel: Channel) -> std::io::Result<Self> {
        AsyncChannel::new(channel).map(Self::over)
    }

    /// Creates a client over a connection from the bus ([`Bus::open`], [`Bus::open_on`]). If it
    /// goes to another node, calls cannot carry descriptors ([`CallError::Descriptors`]). Needs a
    /// tokio context, like [`Client::new`].
    pub fn over(channel: AsyncChannel) -> Self {
        let shared = Rc::new(Shared {
            channel,
            waiting: RefCell::default(),
            unsent: Outgoing::default(),
            next: Cell::new(0),
            ended: Cell::new(false),
        });
        spawn_local(shared.clone().run());
        Self {
            _guard: Rc::new(CloseOnDrop(shared.channel.clone())),
            shared,
        }
    }

    /// Whether the connection has ended. Later calls return [`CallError::NotSent`].
    pub fn ended(&self) -> bool {
        self.shared.ended.get()
    }

    /// Whether a new connection should replace this one, because its keys are old. Calls on it
    /// still work.
    pub fn needs_replacement(&self) -> bool {
        self.shared.channel.needs_replacement()
    }

    /// The number of bytes received from another node, including those of incomplete responses.
    fn received_bytes(&self) -> u64 {
        self.shared.channel.received_bytes()
    }

    /// Sends `call` with borrowed `descriptors` and waits for its response.
    pub async fn call(
        &self,
        call: &C::Call,
        descriptors: &[BorrowedFd<'_>],
    ) -> Result<(C::Answer, Vec<OwnedFd>), CallError> {
        if self.ended() {
            return Err(CallError::NotSent);
        }
        let channel = &self.shared.channel;
        if !descriptors.is_empty() && channel.is_remote() {
            return Err(CallError::Descriptors);
        }
        let span = trace::begin(Side::Asked, C::NAME, C::kind(call));
        let id = self.shared.next.get();
        self.shared.next.set(id.wrapping_add(1));
        let bytes = C::encode_call(&Numbered { id, body: call });
        let bytes = bytes.map_err(|error| match error {
            DecodeError::Long => CallError::TooLong,
            _ => CallError::NotSent,
        })?;
        let (sender, answer) = oneshot::channel();
        self.shared.waiting.borrow_mut().insert(id, sender);
        // Removes the entry if the caller is dropped while it waits, for example because its own
        // client hung up.
        let _pending = PendingCall {
            shared: &self.shared,
            id,
        };
        if channel.is_remote() || (C::BATCHES && descriptors.is_empty()) {
            self.shared.unsent.add(bytes, id);
        } else if let Err(error) = channel.send(&bytes, descriptors).await {
            return Err(match error {
                MessageError::Send(rustix::io::Errno::MSGSIZE) => CallError::TooLong,
                _ => {
                    self.shared.end();
                    CallError::NotSent
                }
            });
        }
        let answer = answer.await.unwrap_or(Err(CallError::Lost));
        let received = answer.as_ref().map_or(0, |(_, received)| received.len());
        span.over(received, descriptors.len());
        answer
    }
}

impl<C: Conversation> Shared<C> {
    /// Sends batches and receives responses until the connection ends.
    async fn run(self: Rc<Self>) {
        let receiving = async {
            loop {
                match self.channel.receive_messages(C::take_answer).await {
                    Ok(Some((answers, descriptors))) => self.deliver(answers, descriptors),
                    Err(MessageError::Decode(error)) => {
                        return crate::error!("{}: {error}; closing the connection", C::NAME);
                    }
                    Ok(None) | Err(_) => return,
                }
            }
        };
        let sending = async {
            while self.unsent.send(&self.channel).await.is_ok() {
                self.unsent.queued().await;
                self.unsent.gather().await;
            }
        };
        tokio::select! {
            biased;
            () = self.channel.closed() => {}
            () = receiving => {}
            () = sending => {}
        }
        self.end();
    }

    /// Delivers each response in a packet to its caller, and the descriptors to the first one.
    /// Drops a response whose caller no longer waits.
    fn deliver(&self, answers: Vec<Numbered<C::Answer>>, mut descriptors: Vec<OwnedFd>) {
        for Numbered { id, body } in answers {
            self.complete(id, Ok((body, std::mem::take(&mut descriptors))));
        }
    }

    fn complete(&self, id: u32, answer: CallResult<C>) {
        let waiter = self.waiting.borrow_mut().remove(&id);
        waiter.map(|waiter| waiter.send(answer));
    }

    fn end(&self) {
        self.ended.set(true);
        self.unsent.withdraw(|id| {
            self.complete(*id, Err(CallError::NotSent));
            true
        });
        self.waiting.borrow_mut().clear(); // each waiting call returns `Lost`
    }
}

/// Stops the connection task, and so closes the socket, when the last client clone is dropped.
struct CloseOnDrop(AsyncChannel);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

struct PendingCall<'a, C: Conversation> {
    shared: &'a Shared<C>,
    id: u32,
}

impl<C: Conversation> Drop for PendingCall<'_, C> {
    fn drop(&mut self) {
        if self.shared.waiting.borrow_mut().remove(&self.id).is_some() {
            self.shared.unsent.withdraw(|id| *id == self.id);
        }
    }
}

type Task<T> = JoinHandle<Result<T, CallError>>;

async fn joined<T>(task: Task<T>) -> Result<T, CallError> {
    task.await.unwrap_or(Err(CallError::NotSent))
}

/// The restricted bus channel of this process, which provides connections by name.
#[derive(Clone)]
pub struct Bus {
    client: Client<Connect>,
    /// Which component encrypts the latest connection to another node.
    sealing: Rc<Cell<Option<Sealing>>>,
}

impl Bus {
    /// Creates a bus client over the granted channel.
    pub fn new(channel: Channel) -> std::io::Result<Self> {
        Ok(Self {
            client: Client::new(channel)?,
            sealing: Rc::default(),
        })
    }

    /// Which component encrypts the latest connection to another node; `None` if there was none.
    pub fn sealing(&self) -> Option<Sealing> {
        self.sealing.get()
    }

    /// Connects to `service`, for the conversation or scope `granted`. The connection carries
    /// packets if the service runs on this node, and a byte stream if it is placed on another node.
    /// Waits while the service restarts or moves; the bus limits the time.
    pub async fn open(&self, service: &str, granted: &str) -> Result<AsyncChannel, CallError> {
        joined(self.start_opening(service, granted, None)).await
    }

    /// Connects to `service` on this node, for a process that passes the connection on. Like every
    /// connection, it must be shut down before it is closed.
    pub async fn connect(&self, service: &str, granted: &str) -> Result<OwnedFd, CallError> {
        let call = ConnectCall::Open {
            service: service.into(),
            conversation: granted.into(),
        };
        match self.request(&call).await? {
            (ConnectAnswer::Opened, connection) => Ok(connection),
            _ => Err(CallError::Descriptors),
        }
    }

    /// Connects to `service` on the node with this name in the roster. The bus limits the time.
    pub async fn open_on(
        &self,
        service: &str,
        granted: &str,
        node: &str,
    ) -> Result<AsyncChannel, CallError> {
        joined(self.start_opening(service, granted, Some(node.into()))).await
    }

    /// Requests a connection in a task that outlives a cancelled caller. A TCP socket that nobody
    /// shuts down would stay open in the bus, and count against this service's limit.
    fn start_opening(
        &self,
        service: &str,
        granted: &str,
        node: Option<String>,
    ) -> Task<AsyncChannel> {
        let (bus, service, conversation) = (self.clone(), service.into(), granted.into());
        let call = match node {
            None => ConnectCall::Open {
                service,
                conversation,
            },
            Some(node) => ConnectCall::OpenOn {
                node,
                service,
                conversation,
            },
        };
        spawn_local(async move { bus.request_channel(&call).await })
    }

    /// Requests a connection, and uses the transport that the bus reports.
    async fn request_channel(&self, call: &ConnectCall) -> Result<AsyncChannel, CallError> {
        let (answer, descriptor) = self.request(call).await?;
        let channel = match answer {
            ConnectAnswer::Opened | ConnectAnswer::OpenedFrom(_) => {
                AsyncChannel::new(descriptor.into())
            }
            ConnectAnswer::Listening => return Err(CallError::Bus(BusError::Unknown)),
            ConnectAnswer::OpenedAcross(sealing) => {
                self.sealing.set(Some(sealing));
                AsyncChannel::on_stream(descriptor)
            }
            ConnectAnswer::OpenedWithKeys(keys) => {
                self.sealing.set(Some(Sealing::Relay));
                AsyncChannel::with_keys(descriptor, &keys)
            }
        };
        channel.map_err(|_| CallError::NotSent)
    }

    /// The listener that the manifest of this process grants as `name`. Daemons use this because
    /// they do not receive their listeners at startup.
    pub async fn listen(&self, name: &str) -> Result<OwnedFd, CallError> {
        let name = name.into();
        self.request_descriptor(&ConnectCall::Listen { name }).await
    }

    /// See [`ConnectCall::CheckListener`].
    pub async fn is_listening(&self, address: String) -> bool {
        let call = ConnectCall::CheckListener { address };
        matches!(self.client.call(&call, &[]).await, Ok((Ok(_), _)))
    }

    /// Dials the address that the operator has configured as `name` for this kind of address. The
    /// TCP connection is non-blocking and may still be connecting: see [`ConnectCall::Dial`]. It
    /// must be shut down before it is closed.
    pub async fn dial(&self, kind: &str, name: &str) -> Result<OwnedFd, CallError> {
        let (kind, name) = (kind.into(), name.into());
        self.request_descriptor(&ConnectCall::Dial { kind, name })
            .await
    }

    /// Like [`Bus::dial`] for a UDP peer, but also returns the source address of the datagrams.
    /// For built-in services only.
    pub async fn dial_udp(
        &self,
        kind: &str,
        name: &str,
    ) -> Result<(OwnedFd, SocketAddr), CallError> {
        let (kind, name) = (kind.into(), name.into());
        match self.request(&ConnectCall::Dial { kind, name }).await? {
            (ConnectAnswer::OpenedFrom(source), socket) => Ok((socket, source)),
            _ => Err(CallError::Bus(BusError::Unknown)),
        }
    }

    async fn request_descriptor(&self, call: &ConnectCall) -> Result<OwnedFd, CallError> {
        Ok(self.request(call).await?.1)
    }

    async fn request(&self, call: &ConnectCall) -> Result<(ConnectAnswer, OwnedFd), CallError> {
        let (answer, mut descriptors) = self.client.call(call, &[]).await?;
        match (answer.map_err(CallError::Bus)?, descriptors.pop()) {
            (answer, Some(descriptor)) => Ok((answer, descriptor)),
            (_, None) => Err(CallError::Bus(BusError::Unknown)),
        }
    }
}

/// A persistent link to a service. When the connection ends, the link requests a new one from the
/// bus, and so finds a service that has moved to another node.
pub struct Link<C: Conversation> {
    bus: Bus,
    service: &'static str,
    /// The conversation or scope that the manifest grants.
    granted: &'static str,
    /// The name of the node. `None` for this node, or wherever the service is placed.
    node: Option<String>,
    current: Rc<Slot<C>>,
    /// Held by the caller that waits for the bus.
    connecting: Mutex<()>,
}

/// The latest connection of a link.
struct Slot<C: Conversation>(RefCell<Option<Client<C>>>);

impl<C: Conversation> Slot<C> {
    fn usable(&self) -> Option<Client<C>> {
        let is_usable = |client: &&Client<C>| !client.ended() && !client.needs_replacement();
        self.0.borrow().as_ref().filter(is_usable).cloned()
    }

    /// Returns the client to use. `channel` is closed if another attempt has succeeded first.
    fn fill(&self, channel: AsyncChannel) -> Client<C> {
        let client = self.usable().unwrap_or_else(|| Client::over(channel));
        self.0.replace(Some(client.clone()));
        client
    }
}

/// The maximum number of attempts of a call that is safe to repeat.
const ATTEMPTS_MAX: u32 = 5;

impl<C: Conversation> Link<C> {
    /// A link to `service`. The first call connects.
    pub fn new(bus: Bus, service: &'static str) -> Self {
        Self {
            bus,
            service,
            granted: C::NAME,
            node: None,
            current: Rc::new(Slot(RefCell::default())),
            connecting: Mutex::default(),
        }
    }

    /// Like [`Link::new`], for a client that is granted only one scope.
    pub fn in_scope(bus: Bus, service: &'static str, scope: &'static str) -> Self {
        Self {
            granted: scope,
            ..Self::new(bus, service)
        }
    }

    /// A link to `service` on the node with this name in the roster. The first call connects.
    pub fn on(bus: Bus, service: &'static str, node: impl Into<String>) -> Self {
        Self {
            node: Some(node.into()),
            ..Self::new(bus, service)
        }
    }

    /// The current connection, or a new one. A caller with state on the connection (writers, pins)
    /// must keep using the same client.
    pub async fn client(&self) -> Result<Client<C>, CallError> {
        let _turn = self.connecting.lock().await;
        if let Some(client) = self.current.usable() {
            return Ok(client);
        }
        // The task keeps a connection that arrives after this caller has given up. Callers that
        // have queued behind a failed attempt may each have too little time left for a handshake.
        let (service, node) = (self.service, self.node.clone());
        let opening = self.bus.start_opening(service, self.granted, node);
        let current = self.current.clone();
        let filling = spawn_local(async move { Ok(current.fill(joined(opening).await?)) });
        joined(filling).await
    }

    /// The number of bytes received on the current connection to another node, including those of
    /// incomplete responses. It shows whether a long call makes progress.
    pub fn received_bytes(&self) -> u64 {
        let current = self.current.0.borrow();
        current.as_ref().map_or(0, Client::received_bytes)
    }

    /// Makes one call, on a new connection if the old one has ended. Never sends it twice.
    pub async fn call(&self, call: &C::Call) -> Result<(C::Answer, Vec<OwnedFd>), CallError> {
        for _ in 0..ATTEMPTS_MAX {
            match self.client().await?.call(call, &[]).await {
                Err(CallError::NotSent) => continue,
                other => return other,
            }
        }
        Err(CallError::NotSent)
    }

    /// Makes one call that is safe to repeat, such as a read. Sends it again if the response was
    /// lost.
    pub async fn repeat(&self, call: &C::Call) -> Result<(C::Answer, Vec<OwnedFd>), CallError> {
        for _ in 0..ATTEMPTS_MAX {
            match self.call(call).await {
                Err(CallError::Lost) => {}
                other => return other,
            }
        }
        Err(CallError::Lost)
    }
}
