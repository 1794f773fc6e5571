//! s3-wire: the wire format of S3: signatures, chunked bodies, checksums, XML, names, ranges,
//! conditions, routing.
//!
//! Pure functions: no I/O, no clock, no randomness, no async. External input is parsed here into
//! types, within named limits, and every failure is an [`error::S3Error`] with AWS's code and
//! message.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

pub mod access_log;
pub mod acl;
pub mod aws_chunked;
pub mod body;
pub mod checksum;
pub mod conditions;
pub mod dates;
pub mod encryption;
pub mod error;
pub mod form;
pub mod headers;
pub mod hosts;
pub mod location;
pub mod names;
pub mod policy;
pub mod query;
pub mod range;
pub mod routing;
pub mod settings;
pub mod sigv2;
pub mod sigv4;
pub mod sts;
pub mod tags;
pub mod xml;
