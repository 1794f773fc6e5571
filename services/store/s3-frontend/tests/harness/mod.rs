//! A front end in the test's process. The test simulates the supervisor, bus, metadata and
//! block-store.
#![allow(
    dead_code,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    unreachable_pub,
    missing_docs,
    reason = "a test that fails may panic; each test file uses a part of this"
)]

pub mod blocks;
pub mod client;
pub mod metadata;

use blocks::BlockState;
use metadata::MetadataState;
use protocol::bus::{BusError, Connect, ConnectAnswer, ConnectCall};
use protocol::channel::ReceiveBuffer;
use protocol::start::{ProcessMessage, Start, StartupGrants, SupervisorMessage};
use protocol::wire::{Conversation, Numbered};
use protocol::{Channel, wire};
use runtime::{AsyncChannel, Given};
use rustix::net::{RecvFlags, SendFlags};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

pub const REGION: &str = "us-east-1";
pub const ROOT_KEY: &str = "AKROOTROOTROOTROOT00";
pub const ROOT_SECRET: &str = "root-secret-root-secret-root-secret-0000";
/// The names that the operator registered.
pub const WEBHOOKS: [&str; 2] = ["hook", "other.hook"];

/// Faults that tests inject into the fake services.
#[derive(Default)]
pub struct Faults {
    /// Metadata applies the next write and closes the connection without a reply.
    pub lose_metadata_write: AtomicBool,
    /// Metadata closes the connection instead of replying to the next read.
    pub lose_metadata_read: AtomicBool,
    /// Block-store closes the connection at the next Commit.
    pub lose_commit: AtomicBool,
    /// Block-store closes the connection at the next Create or Store.
    pub lose_create: AtomicBool,
    /// Block-store is full.
    pub full: AtomicBool,
    /// Block-store has no room for blocks that pass through from other nodes.
    pub relay_full: AtomicBool,
    /// Metadata delays replies to PutObject until this is false.
    pub hold_puts: AtomicBool,
    /// The number of delayed replies.
    pub puts_held: AtomicUsize,
}

impl Faults {
    pub fn take(fault: &AtomicBool) -> bool {
        fault.swap(false, Ordering::SeqCst)
    }
}

pub struct Harness {
    pub address: SocketAddr,
    pub metadata: Arc<Mutex<MetadataState>>,
    pub blocks: Arc<Mutex<BlockState>>,
    pub faults: Arc<Faults>,
    supervisor: Channel,
    _door: Channel,
    frontend: Option<JoinHandle<Result<(), s3_frontend::Error>>>,
}

impl Harness {
    /// Starts a front end with a root key and waits until it is ready.
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (supervisor, theirs) = Channel::pair().unwrap();
        let (bus, granted_bus) = Channel::pair().unwrap();
        let (door, granted_door) = Channel::pair().unwrap();
        let packed = StartupGrants {
            service: "s3-frontend".into(),
            grants: vec!["s3".into(), "door".into(), "bus".into()],
            settings: vec![],
        };
        let settings = s3_frontend::Settings {
            region: REGION.into(),
            other_regions: Vec::new(),
            hosts: vec!["localhost".into(), "s3.localhost".into()],
            trusted_proxies: vec![],
            ownership: None,
            webhooks: WEBHOOKS.map(String::from).into(),
            has_identity_provider: false,
            console: None,
            site_addresses: Default::default(),
        };
        let descriptors = [listener.as_fd(), granted_door.as_fd(), granted_bus.as_fd()];
        supervisor
            .send_message::<Start>(
                &SupervisorMessage::Packed(packed),
                &descriptors,
                SendFlags::empty(),
            )
            .unwrap();
        let faults = Arc::new(Faults::default());
        let metadata = Arc::new(Mutex::new(MetadataState::new()));
        let blocks = Arc::new(Mutex::new(BlockState::new()));
        let state = (metadata.clone(), blocks.clone(), faults.clone());
        std::thread::spawn(move || run_fake_bus(bus, state));
        let frontend = std::thread::Builder::new()
            .name("frontend".into())
            .spawn(move || s3_frontend::run(Given::over(theirs).unwrap(), settings))
            .unwrap();
        let harness = Self {
            address,
            metadata,
            blocks,
            faults,
            supervisor,
            _door: door,
            frontend: Some(frontend),
        };
        let ready = harness.supervisor.receive_message::<Start, ProcessMessage>(
            &mut ReceiveBuffer::new(),
            RecvFlags::empty(),
        );
        assert!(
            matches!(ready, Ok(Some((ProcessMessage::Ready { .. }, _)))),
            "{ready:?}"
        );
        harness
    }

    /// A client with the root key.
    pub fn client(&self) -> client::Client {
        client::Client::new(self.address, ROOT_KEY, ROOT_SECRET)
    }

    /// Waits for the next heartbeat.
    pub fn is_alive(&self) -> bool {
        let message = self.supervisor.receive_message::<Start, ProcessMessage>(
            &mut ReceiveBuffer::new(),
            RecvFlags::empty(),
        );
        matches!(message, Ok(Some((ProcessMessage::Alive, _))))
    }

    /// Stops the front end as a supervisor does.
    pub fn stop(mut self) -> Result<(), s3_frontend::Error> {
        self.supervisor
            .send_message::<Start>(&SupervisorMessage::Stop, &[], SendFlags::empty())
            .unwrap();
        self.frontend.take().unwrap().join().unwrap()
    }

    /// Waits until metadata has delayed this many replies to PutObject.
    pub fn wait_for_held_puts(&self, puts: usize) {
        self.eventually("metadata has received the command", |harness| {
            harness.faults.puts_held.load(Ordering::SeqCst) == puts
        });
    }

    /// Waits until `holds` returns true, for at most a minute.
    pub fn eventually(&self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        for _ in 0..6000 {
            if holds(self) {
                return;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        panic!("timed out waiting until {what}");
    }
}

type State = (
    Arc<Mutex<MetadataState>>,
    Arc<Mutex<BlockState>>,
    Arc<Faults>,
);

/// Creates connections, as the bus does, and serves them itself.
fn run_fake_bus(bus: Channel, (metadata, blocks, faults): State) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build_local(Default::default())
        .unwrap();
    runtime.block_on(async move {
        let bus = AsyncChannel::new(bus).unwrap();
        while let Ok(Some(packet)) = bus.receive().await {
            let Numbered { id, body } =
                wire::decode::<Connect, Numbered<ConnectCall>>(&packet.bytes).unwrap();
            let ConnectCall::Open { service, .. } = body else {
                panic!("unexpected bus call: the frontend gets its listener at startup");
            };
            let (ours, theirs) = Channel::pair().unwrap();
            let known = match service.as_str() {
                "metadata" => {
                    let (state, faults) = (metadata.clone(), faults.clone());
                    tokio::task::spawn_local(metadata::serve(ours, state, faults));
                    true
                }
                "block-store" => {
                    let (state, faults) = (blocks.clone(), faults.clone());
                    tokio::task::spawn_local(blocks::serve(ours, state, faults));
                    true
                }
                _ => false,
            };
            let answer = if known {
                Ok(ConnectAnswer::Opened)
            } else {
                Err(BusError::Unknown)
            };
            let bytes = wire::encode::<Connect>(&Numbered { id, body: answer }).unwrap();
            bus.send(&bytes, &[theirs.as_fd()]).await.unwrap();
        }
    });
}

/// Handles the calls of one connection concurrently, until it ends or `answer` returns `None` to
/// close it.
pub async fn serve_channel<C: Conversation, F>(
    channel: Channel,
    answer: impl Fn(C::Call) -> F + 'static,
) where
    F: Future<Output = Option<(C::Answer, Vec<OwnedFd>)>> + 'static,
{
    let channel = Rc::new(AsyncChannel::new(channel).unwrap());
    let (hang_up, mut hung_up) = tokio::sync::mpsc::channel::<()>(1);
    loop {
        let calls = tokio::select! {
            calls = channel.receive_messages(wire::take::<C, Numbered<C::Call>>) => calls.unwrap(),
            _ = hung_up.recv() => return,
        };
        let Some((calls, _)) = calls else {
            return;
        };
        for Numbered { id, body } in calls {
            let (answered, channel, hang_up) = (answer(body), channel.clone(), hang_up.clone());
            tokio::task::spawn_local(async move {
                match answered.await {
                    Some((body, descriptors)) => {
                        let lent: Vec<BorrowedFd<'_>> =
                            descriptors.iter().map(AsFd::as_fd).collect();
                        let bytes = wire::encode::<C>(&Numbered { id, body }).unwrap();
                        let _ = channel.send(&bytes, &lent).await;
                    }
                    None => drop(hang_up.send(()).await),
                }
            });
        }
    }
}
