//! Unpacks packages, images and tar archives.
#![forbid(unsafe_code)]

pub mod archives;
