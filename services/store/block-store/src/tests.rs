//! Tests of the store through its socket: a client, the real serving loop, and a directory that a
//! test can damage.

mod backends;
mod capacity;
mod damage;
mod disks;
pub(crate) mod full;
mod indexed_packs;
mod large;
mod model;
mod restart;
mod small;
mod sweep;
mod unreadable;

use crate::disk::Disk;
use crate::disk::testing::TestDisk;
use crate::peers::{PeerAnswer, Peers};
use crate::store::Store;
use protocol::Channel;
use protocol::block::{
    BlockAnswer, BlockCall, BlockError, BlockId, BlockRef, Blocks, HashKey, PACKED_BYTES_MAX,
};
use protocol::bus::{Accept, Door, Origin};
use protocol::copies::CopyCall;
use protocol::placement::{PARTITIONS, PlacedNode, Placement};
use protocol::start::{Start, StartupGrants, SupervisorMessage};
use protocol::wire::Conversation;
use runtime::{Client, Given};
use rustix::net::SendFlags;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::RwLock;

pub(crate) const KEY: HashKey = HashKey([42; 32]);

/// Until its exec, a subprocess keeps the files and sockets of all other tests open.
pub(crate) static SUBPROCESS_LOCK: RwLock<()> = RwLock::new(());

/// Runs a test in a runtime with one thread, as the service does.
pub(crate) fn run(test: impl Future<Output = ()>) {
    let _shared = SUBPROCESS_LOCK.read();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test);
}

/// Runs the named test in a subprocess with few descriptors, so that no other test runs out of them.
/// Returns whether the caller is that subprocess.
pub(crate) fn limit_descriptors(test: &str) -> bool {
    const SUBPROCESS_VARIABLE: &str = "WITHOUT_DESCRIPTORS";
    if std::env::var_os(SUBPROCESS_VARIABLE).is_none() {
        let _exclusive = SUBPROCESS_LOCK.write();
        let mut subprocess = std::process::Command::new(std::env::current_exe().unwrap());
        subprocess.arg(test);
        let output = subprocess.env(SUBPROCESS_VARIABLE, "1").output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        let passed = output.status.success() && text.contains("1 passed");
        assert!(passed, "{text}{}", String::from_utf8_lossy(&output.stderr));
        return false;
    }
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = Some(64);
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).unwrap();
    true
}

/// Opens files until the limit of [`limit_descriptors`] is reached.
pub(crate) fn take_all_descriptors() -> Vec<File> {
    std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

/// A store without a cluster calls no other node.
struct NoPeers;

impl Peers for NoPeers {
    fn call<'a>(&'a self, node: &'a str, call: CopyCall) -> PeerAnswer<'a> {
        panic!("unexpected call to {node}: {call:?}")
    }

    fn bytes_received(&self, _node: &str) -> u64 {
        0
    }
}

/// The placement of a cluster with one node.
pub(crate) fn single_node_placement() -> Placement {
    let (name, zone) = ("n0".into(), "z0".into());
    Placement {
        version: 1,
        copies: 1,
        nodes: vec![PlacedNode { name, zone }],
        own: Some(0),
        partitions: vec![vec![0]; PARTITIONS],
        next: None,
    }
}

/// A running store. Dropping it discards its in-memory state, as a crash does.
pub(crate) struct Node<D: Disk = TestDisk> {
    pub(crate) store: Rc<Store<D>>,
    door: Channel,
    supervisor: Channel,
    serving: tokio::task::JoinHandle<Result<(), runtime::Error>>,
}

impl<D: Disk + Clone> Node<D> {
    pub(crate) async fn start(directory: &Path, disk: D) -> Self {
        Self::start_with_peers(directory, disk, Rc::new(NoPeers)).await
    }

    pub(crate) async fn start_with_peers(directory: &Path, disk: D, peers: Rc<dyn Peers>) -> Self {
        let root = OwnedFd::from(File::open(directory).unwrap());
        Self::serve(Store::open(root, None, disk, peers).await.unwrap())
    }

    fn serve(store: Store<D>) -> Self {
        let store = Rc::new(store);
        let (door, store_door) = Channel::pair().unwrap();
        let (supervisor, start) = Channel::pair().unwrap();
        let packed = SupervisorMessage::Packed(StartupGrants {
            service: "block-store".into(),
            grants: vec!["door".into()],
            settings: vec![],
        });
        supervisor
            .send_message::<Start>(&packed, &[store_door.as_fd()], SendFlags::empty())
            .unwrap();
        let mut given = Given::over(start).unwrap();
        let store_door = given.channel("door").unwrap();
        let serve = runtime::serve(store_door, given.finish().unwrap(), store.clone());
        let serving = tokio::task::spawn_local(serve);
        Self {
            store,
            door,
            supervisor,
            serving,
        }
    }

    pub(crate) fn connect(&self) -> Client<Blocks> {
        self.connect_with_scope(Blocks::NAME)
    }

    /// A client with the scope that manifests grant under this name.
    pub(crate) fn connect_with_scope(&self, granted: &str) -> Client<Blocks> {
        let (ours, theirs) = Channel::pair().unwrap();
        let accept = Accept {
            client: "test".into(),
            conversation: granted.into(),
            origin: Origin::Here,
        };
        self.door
            .send_message::<Door>(&accept, &[theirs.as_fd()], SendFlags::empty())
            .unwrap();
        Client::new(ours).unwrap()
    }

    /// Stops the store without completing anything, and closes its descriptors.
    pub(crate) async fn crash(self) {
        self.serving.abort();
        let _ = self.serving.await;
        let packs = Rc::downgrade(&self.store.files.packs);
        drop((self.door, self.supervisor, self.store));
        // Wait until its background tasks have ended, so that they do not write during the next
        // start.
        for _ in 0..1_000 {
            if packs.strong_count() == 0 {
                break;
            }
            tokio::task::yield_now().await;
        }
    }
}

pub(crate) fn id_of(bytes: &[u8]) -> BlockId {
    BlockId(*blake3::keyed_hash(&KEY.0, bytes).as_bytes())
}

/// `length` bytes that depend on `seed`.
pub(crate) fn test_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new()
        .update(&seed.to_le_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}

pub(crate) async fn call(
    client: &Client<Blocks>,
    call: BlockCall,
) -> Result<(BlockAnswer, Vec<OwnedFd>), BlockError> {
    let (answer, descriptors) = client.call(&call, &[]).await.expect("an answer");
    answer.map(|answer| (answer, descriptors))
}

pub(crate) async fn create(
    client: &Client<Blocks>,
    length: u32,
) -> Result<(u64, File), BlockError> {
    match call(client, BlockCall::Create { length }).await? {
        (BlockAnswer::Created { writer }, mut descriptors) => {
            let file = descriptors.pop().unwrap();
            assert!(descriptors.is_empty());
            Ok((writer, File::from(file)))
        }
        other => panic!("{other:?}"),
    }
}

pub(crate) async fn commit(
    client: &Client<Blocks>,
    writer: u64,
    id: BlockId,
    length: u32,
) -> Result<BlockRef, BlockError> {
    let commit = BlockCall::Commit {
        writer,
        id,
        key: KEY,
        length,
    };
    match call(client, commit).await? {
        (BlockAnswer::Stored(block), none) if none.is_empty() => Ok(block),
        other => panic!("{other:?}"),
    }
}

/// Writes a block as a file, whatever its size.
pub(crate) async fn put_file(
    client: &Client<Blocks>,
    bytes: &[u8],
) -> Result<BlockRef, BlockError> {
    let length = u32::try_from(bytes.len()).unwrap();
    let (writer, mut file) = create(client, length).await?;
    file.write_all(bytes).unwrap();
    drop(file);
    commit(client, writer, id_of(bytes), length).await
}

pub(crate) async fn put_small(
    client: &Client<Blocks>,
    bytes: &[u8],
) -> Result<BlockRef, BlockError> {
    assert!(bytes.len() <= PACKED_BYTES_MAX);
    let store = BlockCall::Store {
        id: id_of(bytes),
        key: KEY,
        bytes: bytes.to_vec(),
    };
    match call(client, store).await? {
        (BlockAnswer::Stored(block), _) => Ok(block),
        other => panic!("{other:?}"),
    }
}

/// Reads the block, from a message or from a descriptor.
pub(crate) async fn get(client: &Client<Blocks>, block: BlockRef) -> Result<Vec<u8>, BlockError> {
    match call(client, open_call(block)).await? {
        (BlockAnswer::Bytes(bytes), _) => Ok(bytes),
        (BlockAnswer::File { length }, descriptors) => {
            let mut bytes = vec![0; length as usize];
            let read = rustix::io::pread(descriptors.last().unwrap(), &mut bytes[..], 0).unwrap();
            assert_eq!(read, bytes.len());
            Ok(bytes)
        }
        other => panic!("{other:?}"),
    }
}

pub(crate) async fn unpin(client: &Client<Blocks>, blocks: &[BlockRef]) {
    let blocks = blocks.to_vec();
    call(client, BlockCall::Unpin { blocks }).await.unwrap();
}

pub(crate) async fn condemn(client: &Client<Blocks>, blocks: &[BlockRef]) -> Vec<BlockRef> {
    let blocks = blocks.to_vec();
    match call(client, BlockCall::Condemn { blocks }).await.unwrap() {
        (
            BlockAnswer::Condemned {
                blocks, next: None, ..
            },
            _,
        ) => blocks,
        other => panic!("{other:?}"),
    }
}

pub(crate) async fn delete(client: &Client<Blocks>, blocks: &[BlockRef]) -> Vec<BlockRef> {
    let blocks = blocks.to_vec();
    match call(client, BlockCall::Delete { blocks }).await.unwrap() {
        (BlockAnswer::Deleted(gone), _) => gone,
        other => panic!("{other:?}"),
    }
}

pub(crate) async fn usage(client: &Client<Blocks>) -> protocol::block::Usage {
    match call(client, BlockCall::Usage).await.unwrap() {
        (BlockAnswer::Usage(usage), _) => usage,
        other => panic!("{other:?}"),
    }
}

/// The only file below `directory/name`, at any depth.
pub(crate) fn only_file(directory: &Path, name: &str) -> PathBuf {
    let mut files = files_below(&directory.join(name));
    assert_eq!(files.len(), 1, "{files:?}");
    files.pop().unwrap()
}

pub(crate) fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// Flips one bit of a file.
pub(crate) fn flip_bit(path: &Path, byte: u64) {
    use std::os::unix::fs::FileExt;
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut one = [0];
    file.read_exact_at(&mut one, byte).unwrap();
    file.write_all_at(&[one[0] ^ 0x10], byte).unwrap();
}

/// Ways in which something other than the store can damage a block's file.
pub(crate) const DAMAGES: [(&str, fn(&Path)); 6] = [
    ("a changed byte", |path| flip_bit(path, 50_000)),
    ("truncated", |path| truncate(path, 50_000)),
    ("empty", |path| truncate(path, 0)),
    ("longer", |path| truncate(path, 5_000_000)),
    ("no file", |path| std::fs::remove_file(path).unwrap()),
    ("a non-empty directory", |path| {
        std::fs::remove_file(path).unwrap();
        std::fs::create_dir(path).unwrap();
        std::fs::write(path.join("other"), b"").unwrap();
    }),
];

fn truncate(path: &Path, length: u64) {
    let file = File::options().write(true).open(path).unwrap();
    file.set_len(length).unwrap();
}

pub(crate) fn open_call(block: BlockRef) -> BlockCall {
    let (next, recheck) = (None, false);
    BlockCall::Open {
        block,
        next,
        recheck,
    }
}
