//! Connections to the block-stores of other nodes.

use protocol::block::BlockError;
use protocol::copies::{Copies, CopyAnswer, CopyCall};
use runtime::{Bus, Link};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;

/// The block-stores of other nodes.
pub trait Peers: 'static {
    /// Calls the node with this name. The caller sets the time limit.
    fn call<'a>(&'a self, node: &'a str, call: CopyCall) -> PeerAnswer<'a>;

    /// Bytes received from this node on the current connection, including incomplete responses. It
    /// shows whether a slow call makes progress.
    fn bytes_received(&self, node: &str) -> u64;
}

/// The result of [`Peers::call`].
pub type PeerAnswer<'a> = Pin<Box<dyn Future<Output = Result<CopyAnswer, PeerError>> + 'a>>;

/// Why a call to another node failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The node did not respond.
    #[error("unreachable ({0})")]
    Unreachable(String),
    /// The node responded with an error.
    #[error(transparent)]
    Refused(#[from] BlockError),
}

/// One link per node, opened by the bus on the first call.
pub(crate) struct PeerLinks {
    bus: Bus,
    links: RefCell<BTreeMap<String, Rc<Link<Copies>>>>,
}

impl PeerLinks {
    pub(crate) fn new(bus: Bus) -> Self {
        Self {
            bus,
            links: RefCell::default(),
        }
    }

    fn link(&self, node: &str) -> Rc<Link<Copies>> {
        let mut links = self.links.borrow_mut();
        let link = links.entry(node.to_owned());
        let new = || Rc::new(Link::on(self.bus.clone(), "block-store", node));
        link.or_insert_with(new).clone()
    }
}

impl Peers for PeerLinks {
    fn call<'a>(&'a self, node: &'a str, call: CopyCall) -> PeerAnswer<'a> {
        Box::pin(async move {
            match self.link(node).call(&call).await {
                Ok((answer, _)) => answer.map_err(PeerError::Refused),
                Err(error) => Err(PeerError::Unreachable(error.to_string())),
            }
        })
    }

    fn bytes_received(&self, node: &str) -> u64 {
        self.link(node).received_bytes()
    }
}
