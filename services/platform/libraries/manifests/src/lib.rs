//! Manifests declare the descriptors, calls and conversations of each process. All manifests
//! together are the [`Policy`] of a node.
//!
//! This crate parses and checks text, without I/O. The bus checks the policy before it connects two
//! processes. The orchestrator starts the services that the policy lists.
//! `trousseau caps --can A B` needs only the policy.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod container;
mod endpoint;
mod envelope;
mod host_directory;
mod host_ids;
mod job;
mod manifest;
mod outside;
mod policy;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use container::{Connections, ContainerRights};
pub use endpoint::{Endpoint, EndpointRange, UDP_SUFFIX, split_udp};
pub use envelope::{FIRST_SERVER_RANK, FIRST_SERVER_USER};
pub use host_directory::HostDirectory;
pub use host_ids::{CONTAINER_IDS, HostIds, MissingIds};
pub use job::{Isolation, Job, TASK_FILE};
pub use manifest::{
    CONTAINER_PROFILE, Call, Diagnostic, Dial, Grant, Kind, Limits, Manifest, ManifestError,
    Placement, RESERVED_PREFIX, SCRIPT_PROFILE, Serve,
};
pub use outside::{
    ANY_HOST_PREFIX, Destination, Destinations, OWN_S3, Outside, WEB_PORTS, port_of,
    port_of_any_host,
};
pub use policy::{
    APP_SPAWNER, BuiltIn, ELSEWHERE, ENCODED_SETTINGS, GUEST_MANIFESTS, OUTSIDE, Policy, Reach,
    SERVICE_RANK_MIN, STRANGER, UNAVAILABLE_PREFIX, VOLUME_MOUNT,
};
