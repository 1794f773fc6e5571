//! Request bodies.

pub(crate) mod form;
pub(crate) mod incoming;
mod lane;
