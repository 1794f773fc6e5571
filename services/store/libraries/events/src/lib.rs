//! What the services that deliver events share: the [`Duty`] by which one node of the cluster
//! delivers, and the [`message()`] about an event.
#![forbid(unsafe_code)]

mod duty;
mod message;

pub use duty::Duty;
pub use message::message;
