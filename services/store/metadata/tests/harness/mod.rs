//! Runs the whole service in a thread. The test provides its supervisor, bus and block-store.

pub mod membership;

use membership::FakeMembership;
use metadata::{Clock, ClockReading, Error};
use protocol::Channel;
use protocol::block::{
    BlockAnswer, BlockCall, BlockError, BlockId, BlockLocation, BlockRef, Blocks, HashKey, Usage,
};
use protocol::bus::{Accept, BusError, Connect, ConnectAnswer, ConnectCall, Door, Origin};
use protocol::channel::ReceiveBuffer;
use protocol::cluster::{Admission, AdmissionCall, AdmissionError, NodeEntry, Roster};
use protocol::metadata::{
    Answer, BucketId, Call, Metadata, MetadataError, Operation, Reply, Request, request,
};
use protocol::start::{ProcessMessage, Start, StartupGrants, SupervisorMessage};
use protocol::stream;
use protocol::token::Token;
use protocol::wire::{self, Conversation, Numbered};
use rustix::net::{RecvFlags, SendFlags};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// One running service.
pub struct TestNode {
    supervisor: Channel,
    door: Channel,
    service: Option<JoinHandle<Result<(), Error>>>,
    pub blocks: Arc<FakeBlocks>,
    /// Added to the service's clock.
    pub ahead_ms: Arc<AtomicU64>,
    /// Added to its wall clock only.
    clock_error_ms: Arc<AtomicU64>,
}

fn receive<C: Conversation, T: serde::de::DeserializeOwned>(channel: &Channel) -> Option<T> {
    let mut buffer = ReceiveBuffer::new();
    let message = channel
        .receive_message::<C, T>(&mut buffer, RecvFlags::empty())
        .ok()??;
    Some(message.0)
}

impl TestNode {
    pub fn start(directory: &Path) -> Self {
        Self::start_with(directory, Arc::new(FakeBlocks::default()))
    }

    pub fn start_with(directory: &Path, blocks: Arc<FakeBlocks>) -> Self {
        let members = FakeMembership::of(membership::node(1), None);
        Self::start_as(directory, blocks, members, true)
    }

    /// Starts the first node of a cluster, or a node that joins another cluster.
    pub fn start_as(
        directory: &Path,
        blocks: Arc<FakeBlocks>,
        members: Arc<FakeMembership>,
        founder: bool,
    ) -> Self {
        // A background thread of the previous service in this process may still have the database.
        if let Ok(lock) = std::fs::File::open(directory.join("db/lock")) {
            lock.lock().unwrap();
        }
        let (supervisor, start) = Channel::pair().unwrap();
        let (door, given_door) = Channel::pair().unwrap();
        let (bus, given_bus) = Channel::pair().unwrap();
        let packed = StartupGrants {
            service: "metadata".into(),
            grants: vec!["door".into(), "bus".into()],
            settings: vec![],
        };
        let settings = metadata::Settings {
            node: "n1".into(),
            node_key: membership::key(1),
            is_founder: founder,
            shards: 4,
            copies: None,
            accept_loss: None,
        };
        let descriptors = [given_door.as_fd(), given_bus.as_fd()];
        supervisor
            .send_message::<Start>(
                &SupervisorMessage::Packed(packed),
                &descriptors,
                SendFlags::empty(),
            )
            .unwrap();
        drop((given_door, given_bus));
        let ahead_ms = Arc::new(AtomicU64::new(0));
        let clock_error_ms = Arc::new(AtomicU64::new(0));
        let service = {
            let (directory, ahead_ms) = (directory.to_owned(), ahead_ms.clone());
            let error_ms = clock_error_ms.clone();
            std::thread::spawn(move || {
                let clock: Clock = Rc::new(move || {
                    let since_boot_ms = ahead_ms.load(Ordering::SeqCst);
                    ClockReading {
                        unix_ms: 1_800_000_000_000
                            + since_boot_ms
                            + error_ms.load(Ordering::SeqCst),
                        since_boot_ms,
                    }
                });
                let ended = metadata::run_in(
                    runtime::Given::over(start).unwrap(),
                    settings,
                    &directory,
                    clock,
                );
                if let Err(error) = &ended {
                    eprintln!("service ended: {error}; {error:?}");
                }
                ended
            })
        };
        let store = blocks.clone();
        std::thread::spawn(move || serve_bus(&bus, &store, &members));
        std::assert_matches!(
            receive::<Start, ProcessMessage>(&supervisor),
            Some(ProcessMessage::Ready { .. })
        );
        Self {
            supervisor,
            door,
            service: Some(service),
            blocks,
            ahead_ms,
            clock_error_ms,
        }
    }

    /// Stops the service as its supervisor does.
    pub fn stop(mut self) {
        self.supervisor
            .send_message::<Start>(&SupervisorMessage::Stop, &[], SendFlags::empty())
            .unwrap();
        self.service.take().unwrap().join().unwrap().unwrap();
    }

    pub fn connect(&self) -> Client {
        self.connect_in(Metadata::NAME)
    }

    fn accept(&self, conversation: &str, origin: Origin, socket: impl AsFd) {
        let accept = Accept {
            client: "test".into(),
            conversation: conversation.into(),
            origin,
        };
        self.door
            .send_message::<Door>(&accept, &[socket.as_fd()], SendFlags::empty())
            .unwrap();
    }

    /// Connects with the given scope, named as in manifests.
    pub fn connect_in(&self, granted: &str) -> Client {
        let (ours, theirs) = Channel::pair().unwrap();
        self.accept(granted, Origin::Here, theirs);
        Client {
            channel: ours,
            next: 0,
            buffer: ReceiveBuffer::new(),
        }
    }

    /// Asks for admission, as a new node does.
    pub fn join(&self, token: &Token, node: NodeEntry) -> Result<Roster, AdmissionError> {
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        self.accept(Admission::NAME, Origin::Stranger { key: node.key }, theirs);
        let body = AdmissionCall::Join {
            cluster: token.cluster,
            secret: token.secret,
            node,
        };
        let call = wire::encode::<Admission>(&Numbered { id: 1, body }).unwrap();
        ours.write_all(&stream::frame(&call).unwrap()).unwrap();
        let mut length = [0; 4];
        ours.read_exact(&mut length).unwrap();
        let mut answer = vec![0; u32::from_le_bytes(length) as usize];
        ours.read_exact(&mut answer).unwrap();
        wire::decode::<Admission, Numbered<_>>(&answer)
            .unwrap()
            .body
    }

    /// Makes the wall clock wrong by `ms`, or corrects it with 0. No time passes.
    pub fn set_clock_error(&self, ms: u64) {
        self.clock_error_ms.store(ms, Ordering::SeqCst);
    }

    pub fn advance_clock(&self, ms: u64) {
        self.ahead_ms.fetch_add(ms, Ordering::SeqCst);
    }
}

/// A client that waits for each response, or sends several calls at once.
pub struct Client {
    channel: Channel,
    next: u32,
    buffer: ReceiveBuffer,
}

impl Client {
    /// Sends a call, and returns its number.
    pub fn send(&mut self, revision: u64, operation: impl Into<Operation>) -> u32 {
        self.next += 1;
        let message = Numbered {
            id: self.next,
            body: Call {
                revision,
                operation: operation.into(),
            },
        };
        self.channel
            .send_message::<Metadata>(&message, &[], SendFlags::empty())
            .unwrap();
        self.next
    }

    /// Whether the service closes the connection because of this call.
    pub fn disconnects_on(mut self, operation: impl Into<Operation>) -> bool {
        self.send(0, operation);
        self.is_disconnected()
    }

    /// Waits until the service sends something, or closes the connection.
    pub fn is_disconnected(&self) -> bool {
        let mut buffer = ReceiveBuffer::new();
        let received = self
            .channel
            .receive_message::<Metadata, Numbered<Answer>>(&mut buffer, RecvFlags::empty());
        matches!(received, Ok(None))
    }

    /// The next response to any call.
    pub fn receive(&mut self) -> (u32, Answer) {
        let answer: Numbered<Answer> = self
            .channel
            .receive_message::<Metadata, _>(&mut self.buffer, RecvFlags::empty())
            .unwrap()
            .expect("the connection has ended")
            .0;
        (answer.id, answer.body)
    }

    pub fn answer(&mut self, revision: u64, operation: impl Into<Operation>) -> Answer {
        let id = self.send(revision, operation);
        let (answered, answer) = self.receive();
        assert_eq!(answered, id);
        answer
    }

    pub fn call(&mut self, operation: impl Into<Operation>) -> Result<Reply, MetadataError> {
        self.answer(0, operation).result
    }

    pub fn get<R: Request>(&mut self, request: R) -> Result<R::Reply, MetadataError> {
        self.call(request).and_then(R::unpack)
    }

    pub fn create_bucket(&mut self, name: &str, owner: &str) -> BucketId {
        let create = request::CreateBucket {
            name: name.into(),
            owner: owner.into(),
            hash_key: HashKey([3; 32]),
            locked: false,
        };
        self.get(create).unwrap().id
    }
}

fn serve_bus(bus: &Channel, store: &Arc<FakeBlocks>, members: &Arc<FakeMembership>) {
    while let Some(Numbered { id, body }) = receive::<Connect, Numbered<ConnectCall>>(bus) {
        let (service, conversation) = match body {
            ConnectCall::Open {
                service,
                conversation,
            } => (service, conversation),
            ConnectCall::OpenOn { .. } => {
                let alone: <Connect as Conversation>::Answer =
                    Err(BusError::Unreachable("no other node runs".into()));
                let answer = Numbered { id, body: alone };
                if bus
                    .send_message::<Connect>(&answer, &[], SendFlags::empty())
                    .is_err()
                {
                    return;
                }
                continue;
            }
            other => panic!("unexpected request from metadata: {other:?}"),
        };
        if service == "orchestrator" || service == "app-spawner" {
            let body: <Connect as Conversation>::Answer = Err(BusError::Unavailable);
            let answer = Numbered { id, body };
            let sent = bus.send_message::<Connect>(&answer, &[], SendFlags::empty());
            if sent.is_err() {
                return;
            }
            continue;
        }
        let is_membership = (service.as_str(), conversation.as_str()) == ("membership", "roster");
        assert!(
            is_membership || (service.as_str(), conversation.as_str()) == ("block-store", "upkeep")
        );
        let (ours, theirs) = Channel::pair().unwrap();
        let offline = store.state.lock().unwrap().offline && !is_membership;
        let (body, descriptors): (<Connect as Conversation>::Answer, _) = match offline {
            true => (Err(BusError::Unavailable), Vec::new()),
            false => (Ok(ConnectAnswer::Opened), vec![theirs.as_fd()]),
        };
        if is_membership {
            let members = members.clone();
            std::thread::spawn(move || members.serve(&ours));
        } else if !offline {
            let store = store.clone();
            std::thread::spawn(move || store.serve(&ours));
        }
        let answer = Numbered { id, body };
        if bus
            .send_message::<Connect>(&answer, &descriptors, SendFlags::empty())
            .is_err()
        {
            return;
        }
    }
}

/// A fake block-store that stores only block IDs. A test can make it slow, full or unavailable.
#[derive(Default)]
pub struct FakeBlocks {
    pub state: Mutex<FakeState>,
    changed: Condvar,
}

#[derive(Default)]
pub struct FakeState {
    /// Every block, and whether it is condemned.
    pub blocks: BTreeMap<BlockRef, bool>,
    pub pinned: BTreeSet<BlockRef>,
    /// While this is true, deletes block and are counted in `deletes_held`.
    pub hold_deletes: bool,
    pub deletes_held: usize,
    pub nearly_full: bool,
    /// The store closes its connections, and the bus opens no new one.
    pub offline: bool,
}

pub fn block(number: u32) -> BlockRef {
    let mut id = [0; 32];
    id[28..].copy_from_slice(&number.to_be_bytes());
    BlockRef {
        id: BlockId(id),
        length: 1 << 20,
        place: BlockLocation::File,
    }
}

impl FakeBlocks {
    /// Adds a block, as after a commit, and removes its mark.
    pub fn commit(&self, number: u32) -> BlockRef {
        self.state
            .lock()
            .unwrap()
            .blocks
            .insert(block(number), false);
        block(number)
    }

    pub fn change(&self, change: impl FnOnce(&mut FakeState)) {
        change(&mut self.state.lock().unwrap());
        self.changed.notify_all();
    }

    pub fn wait(&self, until: impl Fn(&FakeState) -> bool) {
        let limit = Instant::now() + Duration::from_secs(20);
        let mut state = self.state.lock().unwrap();
        while !until(&state) {
            assert!(Instant::now() < limit, "timed out");
            state = self
                .changed
                .wait_timeout(state, Duration::from_millis(50))
                .unwrap()
                .0;
        }
    }

    pub fn numbers(&self) -> Vec<u8> {
        self.state
            .lock()
            .unwrap()
            .blocks
            .keys()
            .map(|block| block.id.0[31])
            .collect()
    }

    /// Answers calls concurrently, as the real one does.
    fn serve(&self, channel: &Channel) {
        std::thread::scope(|threads| {
            while let Some(Numbered { id, body }) = receive::<Blocks, Numbered<BlockCall>>(channel)
                && !self.state.lock().unwrap().offline
            {
                threads.spawn(move || {
                    let body = self.answer(body);
                    let answer = Numbered { id, body };
                    channel.send_message::<Blocks>(&answer, &[], SendFlags::empty())
                });
            }
        });
    }

    fn answer(&self, call: BlockCall) -> Result<BlockAnswer, BlockError> {
        let mut state = self.state.lock().unwrap();
        match call {
            BlockCall::Condemn { blocks } => Ok(BlockAnswer::Condemned {
                blocks: blocks
                    .into_iter()
                    .filter(|block| state.condemn(block))
                    .collect(),
                next: None,
                since: None,
            }),
            BlockCall::CondemnStrays => Ok(BlockAnswer::Condemned {
                blocks: Vec::new(),
                next: None,
                since: None,
            }),
            BlockCall::CondemnNext { after, limit } => {
                let is_after = |block: &BlockRef| after.is_none_or(|after| *block > after);
                let page: Vec<BlockRef> = state
                    .blocks
                    .keys()
                    .copied()
                    .filter(is_after)
                    .take(limit as usize)
                    .collect();
                let next = page
                    .last()
                    .copied()
                    .filter(|_| page.len() == limit as usize);
                let blocks = page
                    .into_iter()
                    .filter(|block| state.condemn(block))
                    .collect();
                let since = None;
                Ok(BlockAnswer::Condemned {
                    blocks,
                    next,
                    since,
                })
            }
            BlockCall::Delete { blocks } => {
                while state.hold_deletes {
                    state.deletes_held += 1;
                    self.changed.notify_all();
                    state = self.changed.wait(state).unwrap();
                    state.deletes_held = 0;
                }
                let deleted: Vec<BlockRef> = blocks
                    .into_iter()
                    .filter(|block| state.blocks.get(block) == Some(&true))
                    .collect();
                for block in &deleted {
                    state.blocks.remove(block);
                }
                self.changed.notify_all();
                Ok(BlockAnswer::Deleted(deleted))
            }
            BlockCall::Open { block, .. } => match state.blocks.contains_key(&block) {
                true => Ok(BlockAnswer::Bytes(vec![0])),
                false => Err(BlockError::NoSuchBlock),
            },
            BlockCall::Usage => Ok(BlockAnswer::Usage(Usage {
                capacity_bytes: 1_000,
                free_bytes: if state.nearly_full { 10 } else { 500 },
                files: state.blocks.len() as u64,
                packs: 0,
                damaged: 0,
                behind: 0,
                settled: 0,
            })),
            // As after the loss of the list.
            BlockCall::NextUnchecked { .. } => Ok(BlockAnswer::Unchecked {
                blocks: Vec::new(),
                next: None,
            }),
            BlockCall::ReserveForVolumes { .. }
            | BlockCall::Place { .. }
            | BlockCall::UpgradedPeers { .. } => Ok(BlockAnswer::Done),
            BlockCall::Disks => Ok(BlockAnswer::Disks(Vec::new())),
            BlockCall::Unreadable => Ok(BlockAnswer::Unreadable(Vec::new())),
            BlockCall::Missing { mut blocks } => {
                blocks.retain(|block| !state.blocks.contains_key(block));
                Ok(BlockAnswer::Missing(blocks))
            }
            other => panic!("unexpected call from metadata: {other:?}"),
        }
    }
}

impl FakeState {
    fn condemn(&mut self, block: &BlockRef) -> bool {
        if self.pinned.contains(block) {
            return false;
        }
        match self.blocks.get_mut(block) {
            Some(condemned) => {
                *condemned = true;
                true
            }
            None => false,
        }
    }
}
