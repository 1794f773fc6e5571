//! Entry points for the fuzzer: router responses.

use crate::port_control::{NatPmp, Pcp};
use crate::{Port, Transport, http, upnp};
use std::net::Ipv4Addr;

pub(crate) const PORT: Port = Port {
    external: 443,
    internal: 8443,
    transport: Transport::Tcp,
};
const PCP: Pcp = Pcp {
    own: std::net::IpAddr::V4(Ipv4Addr::new(192, 168, 1, 20)),
    nonce: [7; 12],
    port: PORT,
};

/// Parses a router's response, as a datagram and as a UPnP document. Returns whether it is valid.
pub fn answer(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let found = [
        PCP.decode(bytes).is_some(),
        NatPmp(PORT).decode(bytes).is_some(),
        NatPmp::decode_address(bytes).is_some(),
        upnp::read_search(&text).is_some(),
        !upnp::Control::find_all(bytes, &upnp::Url::default()).is_empty(),
        http::Response::parse(bytes, true).is_some(),
        upnp::error_code(bytes).is_some(),
    ];
    found.contains(&true)
}

/// One response of each kind.
pub fn seeds() -> Vec<Vec<u8>> {
    let (internal, external) = (PORT.internal.to_be_bytes(), PORT.external.to_be_bytes());
    let seconds = 600_u32.to_be_bytes();
    let public = Ipv4Addr::new(9, 9, 0, 7);
    let opened = [
        &[2, 0x81, 0, 0][..],
        &seconds,
        &[0; 16],
        &PCP.nonce,
        &[6, 0, 0, 0],
        &internal,
        &external,
        &public.to_ipv6_mapped().octets(),
    ];
    let mapped = [
        &[0, 0x82, 0, 0, 0, 0, 0, 9][..],
        &internal,
        &external,
        &seconds,
    ];
    let found = "HTTP/1.1 200 OK\r\nST: x\r\nLocation: http://192.168.1.1:5555/root.xml\r\n\r\n";
    vec![
        opened.concat(),
        mapped.concat(),
        [&[0, 0x80, 0, 0, 0, 0, 0, 9][..], &public.octets()].concat(),
        found.into(),
        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok".into(),
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n".into(),
        upnp::samples::DESCRIPTION.into(),
        upnp::samples::CONFLICT.into(),
    ]
}
