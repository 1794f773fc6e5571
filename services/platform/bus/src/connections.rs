//! Tracks the local, outbound and node-to-node connections that the bus has set up. The bus keeps a
//! duplicate descriptor of each so that it can shut it down, but never reads from it. Only UDP
//! datagrams pass through the bus.

use crate::datagrams::Forwarder;
use crate::mesh::TestedLinks;
use manifests::Policy;
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use protocol::cluster::NodeKey;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{Shutdown, shutdown};
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Instant;

/// poll(2) reports only hang-ups and errors if no event is requested.
pub(crate) const HANG_UP: PollFlags = PollFlags::empty();

/// One connection of a service: to another service, to an address outside the node, or from another
/// node.
struct Connection {
    /// `None` if the client is on another node.
    client: Option<String>,
    /// `None` if the server is outside the node or on another node.
    server: Option<String>,
    /// `None` unless both services are on this node.
    conversation: Option<String>,
    /// Duplicates of the *server's* end. When the client closes the connection, the server sees a
    /// hang-up, and so does the bus (POLLHUP). An outbound connection has only one local end. The
    /// service calls shutdown(2) before closing it, which the bus also sees. A relayed connection
    /// has two duplicates: the relay's end of the pair, and the TCP connection.
    duplicates: Vec<OwnedFd>,
    peer: Option<RemotePeer>,
}

/// The other node of a connection between nodes.
#[derive(Debug, Clone)]
pub(crate) struct RemotePeer {
    /// The node's authenticated key.
    pub(crate) key: NodeKey,
    /// Whether the node must be a member. If not, the connection is for admission only.
    pub(crate) member: bool,
    /// Whether the relay handles the TLS records.
    pub(crate) relayed: bool,
    /// The member through which this node has connected, if it had no other path.
    pub(crate) via: Option<NodeKey>,
    /// The remote address of the TCP connection.
    pub(crate) address: Option<IpAddr>,
    pub(crate) opened: Instant,
    /// The time at which the bus cuts the connection unconditionally.
    pub(crate) until: Option<Instant>,
}

/// All connections of the node.
#[derive(Default)]
pub(crate) struct Connections {
    all: Vec<Connection>,
    /// The UDP sockets, each with its client.
    forwarders: Vec<(String, Forwarder)>,
}

impl Connections {
    /// Creates a pair of connected ends, for the client and the server, and keeps a duplicate.
    pub(crate) fn create(
        &mut self,
        client: &str,
        server: &str,
        conversation: &str,
    ) -> Result<(Channel, Channel), Errno> {
        let (client_end, server_end) = Channel::pair()?;
        let duplicates = rustix::io::fcntl_dupfd_cloexec(&server_end, 0)?;
        self.all.push(Connection {
            client: Some(client.into()),
            server: Some(server.into()),
            conversation: Some(conversation.into()),
            duplicates: vec![duplicates],
            peer: None,
        });
        Ok((client_end, server_end))
    }

    /// Keeps a duplicate of an outbound connection.
    pub(crate) fn keep(&mut self, client: &str, socket: BorrowedFd<'_>) -> Result<(), Errno> {
        self.all.push(Connection {
            client: Some(client.into()),
            server: None,
            conversation: None,
            duplicates: vec![rustix::io::fcntl_dupfd_cloexec(socket, 0)?],
            peer: None,
        });
        Ok(())
    }

    /// Keeps a UDP socket until its client hangs up.
    pub(crate) fn keep_forwarder(&mut self, client: &str, forwarder: Forwarder) {
        self.forwarders.push((client.into(), forwarder));
    }

    /// Forwards the waiting datagrams, and closes the sockets that are no longer used.
    pub(crate) fn forward_datagrams(&mut self, buffer: &mut ReceiveBuffer) {
        self.forwarders.retain(|(_, one)| one.forward(buffer));
    }

    /// The descriptors to poll for datagrams.
    pub(crate) fn datagram_descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.forwarders
            .iter()
            .flat_map(|(_, one)| one.descriptors())
    }

    /// Keeps duplicates of a node-to-node connection. The local service is either the client or the
    /// server. Both are `None` if this node only forwards the connection.
    pub(crate) fn keep_remote(
        &mut self,
        client: Option<&str>,
        server: Option<&str>,
        peer: RemotePeer,
        ends: &[BorrowedFd<'_>],
    ) -> Result<(), Errno> {
        let ends = ends.iter();
        let duplicates = ends.map(|end| rustix::io::fcntl_dupfd_cloexec(end, 0));
        self.all.push(Connection {
            client: client.map(Into::into),
            server: server.map(Into::into),
            conversation: None,
            duplicates: duplicates.collect::<Result<_, _>>()?,
            peer: Some(peer),
        });
        Ok(())
    }

    /// The number of open connections of the local service `client`.
    pub(crate) fn open_count(&self, client: &str) -> usize {
        let held = |one: &&Connection| one.client.as_deref() == Some(client);
        let forwarders = self.forwarders.iter().filter(|(name, _)| name == client);
        self.all.iter().filter(held).count() + forwarders.count()
    }

    /// The number of connections from other nodes for which `matches` is true. Its arguments are
    /// the local service and the other node.
    pub(crate) fn incoming_count(&self, matches: impl Fn(&str, &RemotePeer) -> bool) -> usize {
        let all = self.all.iter().filter(|one| one.client.is_none());
        all.filter_map(|one| Some((one.server.as_deref()?, one.peer.as_ref()?)))
            .filter(|(server, peer)| matches(server, peer))
            .count()
    }

    /// The number of connections that the relay carries.
    pub(crate) fn relayed_count(&self) -> usize {
        let peer = self.all.iter().filter_map(|one| one.peer.as_ref());
        // A forwarded connection has one entry for each end.
        peer.filter(|peer| peer.relayed).count() - self.forwarded_count(|_| true) / 2
    }

    /// The number of ends of forwarded connections that belong to a matching node.
    pub(crate) fn forwarded_count(&self, matches: impl Fn(&NodeKey) -> bool) -> usize {
        let all = self
            .all
            .iter()
            .filter(|one| one.client.is_none() && one.server.is_none());
        all.filter(|one| one.peer.as_ref().is_some_and(|peer| matches(&peer.key)))
            .count()
    }

    /// Whether `client` has a connection that requests admission to the cluster.
    pub(crate) fn is_joining(&self, client: &str) -> bool {
        self.all.iter().any(|one| {
            one.client.as_deref() == Some(client)
                && one.peer.as_ref().is_some_and(|peer| !peer.member)
        })
    }

    /// Cuts every connection of `service`, as client and as server: both ends see a hang-up.
    /// Returns how many were cut.
    pub(crate) fn cut(&mut self, service: &str) -> u32 {
        let forwarders = self.forwarders.extract_if(.., |(name, _)| name == service);
        let count = forwarders.count() as u32;
        count
            + self.cut_if(|one| {
                one.client.as_deref() == Some(service) || one.server.as_deref() == Some(service)
            })
    }

    /// Cuts the local connections that `policy` [has withdrawn](Policy::has_withdrawn).
    pub(crate) fn cut_withdrawn(&mut self, policy: &Policy) -> u32 {
        self.cut_if(|one| match (&one.client, &one.server, &one.conversation) {
            (Some(client), Some(server), Some(name)) => policy.has_withdrawn(client, server, name),
            _ => false,
        })
    }

    /// Cuts all connections to and from other nodes for which `matches` is true.
    pub(crate) fn cut_remote(&mut self, matches: impl Fn(&RemotePeer) -> bool) -> u32 {
        self.cut_if(|one| one.peer.as_ref().is_some_and(&matches))
    }

    /// Like [`Connections::cut_remote`], but only for outgoing connections.
    pub(crate) fn cut_outgoing(&mut self, matches: impl Fn(&RemotePeer) -> bool) -> u32 {
        self.cut_if(|one| one.client.is_some() && one.peer.as_ref().is_some_and(&matches))
    }

    /// Cuts the connections with or through a member that have died with a public address.
    pub(crate) fn cut_dead(&mut self, tested: &TestedLinks) -> u32 {
        self.cut_remote(|peer| {
            peer.via.unwrap_or(peer.key) == tested.member
                && peer
                    .address
                    .is_some_and(|ip| tested.is_dead(ip, peer.opened))
        })
    }

    fn cut_if(&mut self, matches: impl Fn(&Connection) -> bool) -> u32 {
        let mut count = 0;
        for connection in self.all.extract_if(.., |one| matches(one)) {
            // An error means that the connection has ended already.
            for end in &connection.duplicates {
                let _ = shutdown(end, Shutdown::Both);
            }
            count += 1;
        }
        count
    }

    /// Forgets the connections whose client has hung up, and failed outbound connections.
    pub(crate) fn remove_closed(&mut self) {
        let mut closed = have_events(self.descriptors(), HANG_UP).into_iter();
        for one in &mut self.all {
            one.duplicates.retain(|_| closed.next() != Some(true));
        }
        self.all.retain(|one| !one.duplicates.is_empty());
    }

    /// The time of the next scheduled cut.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let peer = self.all.iter().filter_map(|one| one.peer.as_ref());
        peer.filter_map(|peer| peer.until).min()
    }

    /// The descriptors to poll for hang-ups.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.all
            .iter()
            .flat_map(|one| one.duplicates.iter().map(AsFd::as_fd))
    }
}

/// For each socket: whether it has one of `events`, was closed by its peer, or has failed.
pub(crate) fn have_events<'a>(
    ends: impl Iterator<Item = BorrowedFd<'a>>,
    events: PollFlags,
) -> Vec<bool> {
    let mut set = Vec::from_iter(ends.map(|end| PollFd::from_borrowed_fd(end, events)));
    if !set.is_empty() {
        // After a failure, the events are still pending in the next iteration.
        let _ = poll(&mut set, Some(&Timespec::default()));
    }
    set.iter().map(|one| !one.revents().is_empty()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use rustix::net::{RecvFlags, SendFlags};

    #[test]
    fn cut_connection_hangs_up_at_both_ends() {
        let mut connections = Connections::default();
        let (client, server) = connections.create("front", "store", "blocks").unwrap();
        let (other, _other_server) = connections.create("front", "meta", "objects").unwrap();
        let mut buffer = ReceiveBuffer::new();
        client.send(b"hello", &[], SendFlags::empty()).unwrap();
        assert_eq!(
            server
                .receive(&mut buffer, RecvFlags::empty())
                .unwrap()
                .unwrap()
                .bytes,
            b"hello"
        );

        assert_eq!(connections.cut("store"), 1);
        assert!(
            server
                .receive(&mut buffer, RecvFlags::empty())
                .unwrap()
                .is_none()
        );
        assert!(
            client
                .receive(&mut buffer, RecvFlags::empty())
                .unwrap()
                .is_none()
        );

        connections.remove_closed();
        assert_eq!(connections.open_count("front"), 1);
        drop(other);
        connections.remove_closed();
        assert_eq!(connections.open_count("front"), 0);
    }

    #[test]
    fn only_a_withdrawn_conversation_is_cut() {
        let policy = manifests::testing::policy(&[]).unwrap();
        for (client, server, conversation, cut) in [
            ("s3-frontend", "metadata", "objects", 0),
            ("s3-frontend", "metadata", "cluster", 1),
            ("removed", "metadata", "objects", 0),
            ("s3-frontend", "removed", "objects", 0),
        ] {
            let mut connections = Connections::default();
            let _ends = connections.create(client, server, conversation).unwrap();
            let name = format!("{client} {server} {conversation}");
            assert_eq!(connections.cut_withdrawn(&policy), cut, "{name}");
        }
    }
}
