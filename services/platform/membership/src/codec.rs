//! Encodes foca's messages and checks their content: only updates from members
//! about members are accepted.
//!
//! foca adds every node that a message mentions. To keep non-members out, the codec replaces each
//! update about a non-member with a no-op: "the sender is alive", which the header already implies.

use crate::identity::NodeId;
use bytes::{Buf, BufMut};
use foca::{Codec, Header, Incarnation, Member, Message, State};
use protocol::cluster::NodeKey;
use serde::{Serialize, de::DeserializeOwned};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

/// Why a message is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidMessage {
    /// The message cannot be decoded.
    #[error("the message is malformed")]
    Malformed,
    /// The value does not fit into the rest of the datagram.
    #[error("the datagram is full")]
    Full,
    /// The sender in the header is not the node that has authenticated the message, or is not a
    /// member.
    #[error("the sender in the header is not the authenticated one")]
    Forged,
    /// A field is longer than allowed.
    #[error("a node's description is too long")]
    TooLong,
}

/// The trusted members, shared between the codec, which foca owns, and the code that feeds messages
/// to foca.
#[derive(Default)]
pub(crate) struct Trust {
    /// The members.
    pub(crate) members: BTreeSet<NodeKey>,
    /// The node that has authenticated the current message.
    pub(crate) sender: Option<NodeKey>,
    /// The sender's identity from the message header.
    head: Option<(NodeId, Incarnation)>,
}

/// Gossip with one update, for the member that the update is about. foca's own messages have the
/// same layout: the header, the number of updates, and the updates.
pub(crate) fn gossip_with(
    own: &NodeId,
    update: &Member<NodeId>,
) -> Result<Vec<u8>, InvalidMessage> {
    let header = Header {
        src: own.clone(),
        // foca does not reveal its own, and a receiver ignores an outdated one.
        src_incarnation: 0,
        dst: update.id().clone(),
        message: Message::Gossip,
    };
    let mut message = Vec::new();
    encode(&header, &mut message)?;
    message.put_u16(1);
    encode(update, &mut message)?;
    Ok(message)
}

/// A codec for foca that rejects messages from non-members, and ignores updates about them.
#[derive(Clone, Default)]
pub(crate) struct MembersOnly {
    pub(crate) trust: Rc<RefCell<Trust>>,
}

impl Codec<NodeId> for MembersOnly {
    type Error = InvalidMessage;

    fn encode_header(
        &mut self,
        header: &Header<NodeId>,
        buf: impl BufMut,
    ) -> Result<(), InvalidMessage> {
        encode(header, buf)
    }

    fn decode_header(&mut self, buf: impl Buf) -> Result<Header<NodeId>, InvalidMessage> {
        let header: Header<NodeId> = decode(buf)?;
        let mut trust = self.trust.borrow_mut();
        let sender = header.src.key;
        if trust.sender != Some(sender) || !trust.members.contains(&sender) {
            return Err(InvalidMessage::Forged);
        }
        if !header.src.is_valid() {
            return Err(InvalidMessage::TooLong);
        }
        trust.head = Some((header.src.clone(), header.src_incarnation));
        Ok(header)
    }

    fn encode_member(
        &mut self,
        member: &Member<NodeId>,
        buf: impl BufMut,
    ) -> Result<(), InvalidMessage> {
        encode(member, buf)
    }

    fn decode_member(&mut self, buf: impl Buf) -> Result<Member<NodeId>, InvalidMessage> {
        let member: Member<NodeId> = decode(buf)?;
        let trust = self.trust.borrow();
        if trust.members.contains(&member.id().key) {
            return match member.id().is_valid() {
                true => Ok(member),
                false => Err(InvalidMessage::TooLong),
            };
        }
        // The header comes before all members.
        let (sender, incarnation) = trust.head.clone().ok_or(InvalidMessage::Forged)?;
        Ok(Member::new(sender, incarnation, State::Alive))
    }
}

/// Appends `value` to `buf`. Writes nothing if it does not fit.
fn encode(value: &impl Serialize, mut buf: impl BufMut) -> Result<(), InvalidMessage> {
    let bytes = postcard::to_vec(value).map_err(|_| InvalidMessage::Malformed)?;
    if bytes.len() > buf.remaining_mut() {
        return Err(InvalidMessage::Full);
    }
    buf.put_slice(&bytes);
    Ok(())
}

/// Takes a value from the start of `buf`. foca's buffers are contiguous.
fn decode<T: DeserializeOwned>(mut buf: impl Buf) -> Result<T, InvalidMessage> {
    let bytes = buf.chunk();
    let (value, rest) = postcard::take_from_bytes(bytes).map_err(|_| InvalidMessage::Malformed)?;
    buf.advance(bytes.len() - rest.len());
    Ok(value)
}
