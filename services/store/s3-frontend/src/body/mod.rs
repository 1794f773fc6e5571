//! Request bodies.

pub(crate) mod form;
pub(crate) mod frames;
pub(crate) mod incoming;
mod lane;
