//! Writes to a fake node, whose block-store can restart between the two steps of a write.

use super::*;
use crate::objects::{Objects, chunk_key};
use protocol::Channel;
use protocol::applications::VolumeSpec;
use protocol::block::{BlockAnswer, BlockCall, BlockId, BlockLocation, BlockRef, HashKey};
use protocol::bus::{Accept, Connect, ConnectAnswer, ConnectCall, Origin};
use protocol::metadata::{Answer, Change, DataKey, Operation, Reply};
use protocol::wire::Conversation;
use runtime::Serve;
use rustix::net::{Shutdown, shutdown};
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use tokio::task::{LocalSet, spawn_local, yield_now};

/// The bus, metadata and the block-store. Like metadata after a restart, it accepts any write.
#[derive(Default)]
struct Node {
    uploads: Cell<u32>,
    stored: RefCell<BTreeSet<BlockId>>,
    referenced: RefCell<BTreeSet<BlockId>>,
    /// A duplicate of the client's end of the latest connection to the block-store.
    store_socket: Cell<Option<OwnedFd>>,
}

impl Node {
    fn connect(self: &Rc<Self>, call: ConnectCall) -> OwnedFd {
        let node = self.clone();
        if matches!(call, ConnectCall::Open { service, .. } if service == "metadata") {
            return serve::<Metadata>(move |call| {
                let (revision, result) = (1, node.apply(call.operation));
                (Answer { revision, result }, None)
            });
        }
        let socket = serve::<Blocks>(move |call| (Ok(node.store(call)), None));
        self.store_socket.set(socket.try_clone().ok());
        socket
    }

    fn apply(&self, operation: Operation) -> Result<Reply, MetadataError> {
        match operation {
            Operation::OpenVolume => Ok(Reply::Volume(VolumeAccess {
                bucket: BucketId(1),
                hash_key: HashKey([2; 32]),
                key: DataKey([3; 32]),
                header: Header::default(),
            })),
            Operation::Change(Change::PutObject { object, .. }) => {
                if let Content::Blocks(blocks) = object.content {
                    let ids = blocks.iter().map(|block| block.id);
                    self.referenced.borrow_mut().extend(ids);
                }
                Ok(Reply::Written {
                    etag: object.etag,
                    modified_ms: 0,
                    size: object.size,
                    version: None,
                })
            }
            _ => Err(MetadataError::NoSuchKey),
        }
    }

    fn store(&self, call: BlockCall) -> BlockAnswer {
        let BlockCall::Store { id, bytes, .. } = call else {
            return BlockAnswer::Done;
        };
        self.uploads.update(|count| count + 1);
        self.stored.borrow_mut().insert(id);
        BlockAnswer::Stored(BlockRef {
            id,
            length: bytes.len() as u32,
            place: BlockLocation::Packed { pack: 0, page: 0 },
        })
    }
}

/// A service that responds with the result of a function.
struct Responder<F>(F);

impl<C, F> Serve<C> for Responder<F>
where
    C: Conversation,
    F: Fn(C::Call) -> (C::Answer, Option<OwnedFd>) + 'static,
{
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(&self, (): &(), call: C::Call, _: Vec<OwnedFd>) -> (C::Answer, Vec<OwnedFd>) {
        let (answer, descriptor) = self.0(call);
        (answer, Vec::from_iter(descriptor))
    }
}

/// Returns the client's end of a new connection.
fn serve<C: Conversation>(
    respond: impl Fn(C::Call) -> (C::Answer, Option<OwnedFd>) + 'static,
) -> OwnedFd {
    let (client, server) = Channel::pair().unwrap();
    let accept = Accept {
        client: "volume".into(),
        conversation: C::NAME.into(),
        origin: Origin::Here,
    };
    let (socket, service) = (server.into_socket(), Rc::new(Responder(respond)));
    spawn_local(runtime::serve_accepted::<C, _>(socket, accept, service));
    client.into_socket()
}

/// Writes an object of one block, and runs `meanwhile` before the commit. Returns the number of
/// uploads.
fn write(meanwhile: impl AsyncFnOnce(&Node, &Bucket)) -> u32 {
    let node = Rc::new(Node::default());
    LocalSet::new().block_on(&runtime::event_loop().unwrap(), async {
        let fake = node.clone();
        let bus =
            serve::<Connect>(move |call| (Ok(ConnectAnswer::Opened), Some(fake.connect(call))));
        let settings = VolumeSettings {
            spec: VolumeSpec::default(),
            is_trial: false,
            bytes: 0,
            owner: 0,
        };
        let bus = Bus::new(bus.into()).unwrap();
        let (bucket, _) = Bucket::acquire(bus, &settings).await.unwrap();

        let mut incompressible = vec![0; 16 * 1024];
        let mut noise = blake3::Hasher::new().finalize_xof();
        noise.fill(&mut incompressible);
        let staged = bucket.stage(&chunk_key(0), &incompressible).await.unwrap();
        meanwhile(&node, &bucket).await;
        bucket.commit(staged).await.unwrap();
    });
    assert_eq!(node.referenced.borrow().len(), 1);
    assert_eq!(node.referenced, node.stored);
    node.uploads.get()
}

#[test]
fn pinned_block_is_uploaded_once() {
    assert_eq!(write(async |_, _| {}), 1);
}

#[test]
fn block_is_uploaded_again_after_losing_its_pin() {
    let uploads = write(async |node, bucket| {
        let client = bucket.blocks.client().await.unwrap();
        shutdown(node.store_socket.take().unwrap(), Shutdown::Both).unwrap();
        while !client.ended() {
            yield_now().await;
        }
        // A sweep after the block-store's restart.
        node.stored.take();
    });
    assert_eq!(uploads, 2);
}
