//! The conversation in which an appliance sends a signed system to another node. Since release 0.3.
//!
//! The receiver says which piece it needs next, so a transfer continues after an interruption.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The maximum length of a piece in bytes.
pub const PIECE_BYTES_MAX: usize = 120 * 1024;

/// The public half of an Ed25519 key that signs systems.
pub type SigningKey = [u8; 32];

/// Marker of this conversation.
pub enum Systems {}

impl Conversation for Systems {
    type Call = Piece;
    type Answer = Progress;
    const NAME: &'static str = "systems";
    const NUMBER: u8 = 71;
    const VERSION: u8 = 1;
}

/// What the trailer of a signed system says. It is only a claim until the file is verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedSystem {
    /// The SHA-256 digest in the trailer.
    pub digest: [u8; 32],
    /// The length of the file.
    pub bytes: u64,
    /// The key that has signed it.
    pub signer: SigningKey,
    /// The version of its program.
    pub version: String,
}

/// A part of a system. An empty piece only offers the system. Harmless to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// The system that it belongs to.
    pub system: SignedSystem,
    /// The number of bytes before this piece.
    pub offset: u64,
    /// At most [`PIECE_BYTES_MAX`].
    #[serde(with = "crate::bytes")]
    pub bytes: Vec<u8>,
}

/// The receiver's state after a [`Piece`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    /// The node is not an appliance.
    NotAnAppliance,
    /// It needs the bytes from this offset on.
    Needs(u64),
    /// It runs this system, or starts it at its next boot.
    Installed,
    /// It does not install the system: the reason.
    Refused(String),
}
