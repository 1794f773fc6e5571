//! Sample DHCP server responses, for tests.

#![allow(clippy::indexing_slicing, reason = "the requests come from this crate")]

use crate::packet::{OPTIONS_AT, option};

pub(crate) const MAC: [u8; 6] = [0x52, 0x54, 0, 1, 2, 3];

/// The server's response of this type to a request. It grants 10.0.2.15.
pub(crate) fn answer(query: &[u8], kind: u8, lease: u32) -> Vec<u8> {
    answer_with_ip(query, kind, lease, [10, 0, 2, 15])
}

/// Like `answer`, but grants the given address.
pub(crate) fn answer_with_ip(query: &[u8], kind: u8, lease: u32, ip: [u8; 4]) -> Vec<u8> {
    let options: [(u8, &[u8]); 5] = [
        (option::KIND, &[kind]),
        (option::MASK, &[255, 255, 255, 0]),
        (option::ROUTERS, &[10, 0, 2, 2]),
        (option::SERVER, &[10, 0, 2, 2]),
        (option::LEASE, &lease.to_be_bytes()),
    ];
    let mut bytes = query[..OPTIONS_AT].to_vec();
    bytes[0] = 2;
    bytes[16..20].copy_from_slice(&ip);
    bytes.push(0); // padding
    for (code, value) in options {
        bytes.extend_from_slice(&[code, value.len() as u8]);
        bytes.extend_from_slice(value);
    }
    bytes.push(option::END);
    bytes
}
