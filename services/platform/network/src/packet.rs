//! The encoding of DHCP messages (RFC 2131, RFC 2132): the client's requests, and the relevant
//! parts of the responses.
//!
//! This is our own implementation, because the codec crate would add a whole DNS library to a
//! process that reads untrusted data from the local network.

use std::net::Ipv4Addr;

/// The largest UDP payload without fragmentation.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1_472;
/// The smallest size that old relay agents accept (RFC 1542, 2.1).
const MESSAGE_BYTES_MIN: usize = 300;
pub(crate) const OPTIONS_AT: usize = 240;
const COOKIE: [u8; 4] = [99, 130, 83, 99];
const ETHERNET: u8 = 1;
/// The broadcast flag: the client cannot receive packets for an address that it does not have yet.
const BROADCAST: [u8; 2] = [0x80, 0];

/// Option codes of RFC 2132.
pub(crate) mod option {
    pub(crate) const MASK: u8 = 1;
    pub(crate) const ROUTERS: u8 = 3;
    pub(crate) const HOST_NAME: u8 = 12;
    pub(crate) const REQUESTED: u8 = 50;
    pub(crate) const LEASE: u8 = 51;
    pub(crate) const KIND: u8 = 53;
    pub(crate) const SERVER: u8 = 54;
    pub(crate) const PARAMETERS: u8 = 55;
    pub(crate) const SIZE_MAX: u8 = 57;
    pub(crate) const RENEWAL: u8 = 58;
    pub(crate) const REBINDING: u8 = 59;
    pub(crate) const CLIENT: u8 = 61;
    pub(crate) const END: u8 = 255;
}

/// A message from the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClientMessage {
    /// Searches for servers.
    Discover,
    /// Requests the address that a server has offered.
    Request { ip: Ipv4Addr, server: Ipv4Addr },
    /// Renews the current lease.
    Renew { ip: Ipv4Addr },
    /// Asks whether the previous address is still valid in the current network.
    Reboot { ip: Ipv4Addr },
    /// Reports to the server that another host uses the address.
    Decline { ip: Ipv4Addr, server: Ipv4Addr },
}

/// A message from the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ServerMessage {
    Offer(Lease),
    Ack(Lease),
    Nak,
}

/// A lease: an address and its configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) ip: Ipv4Addr,
    pub(crate) prefix: u8,
    pub(crate) router: Option<Ipv4Addr>,
    pub(crate) server: Ipv4Addr,
    /// `u32::MAX` means unlimited.
    pub(crate) lease_seconds: u32,
    pub(crate) renew_seconds: u32,
    pub(crate) rebind_seconds: u32,
}

/// Encodes a client message. `mac` is the address of the interface. The response must echo
/// `xid`.
pub(crate) fn encode(
    message: &ClientMessage,
    mac: [u8; 6],
    xid: u32,
    seconds: u16,
    host: &str,
) -> Vec<u8> {
    let mut bytes = vec![0; OPTIONS_AT];
    let mut put = |at: usize, value: &[u8]| {
        if let Some(field) = bytes.get_mut(at..at + value.len()) {
            field.copy_from_slice(value);
        }
    };
    put(0, &[1, ETHERNET, mac.len() as u8, 0]);
    put(4, &xid.to_be_bytes());
    put(8, &seconds.to_be_bytes());
    match message {
        ClientMessage::Renew { ip } => put(12, &ip.octets()),
        ClientMessage::Decline { .. } => {}
        _ => put(10, &BROADCAST),
    }
    put(28, &mac);
    put(236, &COOKIE);
    let mut add = |code: u8, value: &[u8]| {
        bytes.extend_from_slice(&[code, value.len() as u8]);
        bytes.extend_from_slice(value);
    };
    let (kind, requested, server) = match message {
        ClientMessage::Discover => (1, None, None),
        ClientMessage::Request { ip, server } => (3, Some(ip), Some(server)),
        ClientMessage::Renew { .. } => (3, None, None),
        ClientMessage::Reboot { ip } => (3, Some(ip), None),
        ClientMessage::Decline { ip, server } => (4, Some(ip), Some(server)),
    };
    add(option::KIND, &[kind]);
    let [a, b, c, d, e, f] = mac;
    add(option::CLIENT, &[ETHERNET, a, b, c, d, e, f]);
    if let Some(ip) = requested {
        add(option::REQUESTED, &ip.octets());
    }
    if let Some(server) = server {
        add(option::SERVER, &server.octets());
    }
    let host = host.as_bytes();
    add(option::HOST_NAME, host.get(..63).unwrap_or(host));
    add(option::SIZE_MAX, &(MESSAGE_BYTES_MAX as u16).to_be_bytes());
    let parameters = [
        option::MASK,
        option::ROUTERS,
        option::LEASE,
        option::RENEWAL,
        option::REBINDING,
    ];
    add(option::PARAMETERS, &parameters);
    bytes.push(option::END);
    bytes.resize(bytes.len().max(MESSAGE_BYTES_MIN), 0);
    bytes
}

/// Decodes a datagram, if it answers this client's request.
pub(crate) fn decode(bytes: &[u8], mac: [u8; 6], xid: u32) -> Option<ServerMessage> {
    let at = |at: usize| bytes.get(at..at + 4)?.try_into().ok();
    let is_ours = bytes.first() == Some(&2)
        && at(4) == Some(xid.to_be_bytes())
        && bytes.get(28..34) == Some(&mac)
        && at(236) == Some(COOKIE);
    if !is_ours {
        return None;
    }
    let options = bytes.get(OPTIONS_AT..)?;
    let four_bytes = |code: u8| value(options, code)?.first_chunk::<4>().copied();
    let address = |code: u8| four_bytes(code).map(Ipv4Addr::from);
    let seconds = |code: u8| four_bytes(code).map(u32::from_be_bytes);
    let kind = value(options, option::KIND)?;
    if kind == [6] {
        return Some(ServerMessage::Nak);
    }
    let ip = Ipv4Addr::from(at(16)?);
    let prefix = match four_bytes(option::MASK).map(u32::from_be_bytes) {
        // A mask must not have gaps.
        Some(mask @ 1..) if mask.leading_ones() == mask.count_ones() => mask.count_ones() as u8,
        Some(_) => return None,
        None => 24,
    };
    let lease_seconds = seconds(option::LEASE)?.max(LEASE_SECONDS_MIN);
    let half = lease_seconds / 2;
    let seven_eighths = lease_seconds - lease_seconds / 8;
    let renew_seconds = seconds(option::RENEWAL).unwrap_or(half).min(half);
    let rebind_seconds = seconds(option::REBINDING).unwrap_or(seven_eighths);
    let lease = Lease {
        ip,
        prefix,
        router: address(option::ROUTERS).filter(|ip| is_host(*ip)),
        server: address(option::SERVER)?,
        lease_seconds,
        renew_seconds: renew_seconds.max(LEASE_SECONDS_MIN / 2),
        rebind_seconds: rebind_seconds.clamp(renew_seconds, seven_eighths),
    };
    match kind {
        [2] if is_host(ip) => Some(ServerMessage::Offer(lease)),
        [5] if is_host(ip) => Some(ServerMessage::Ack(lease)),
        _ => None,
    }
}

/// Shorter leases would only cause traffic.
const LEASE_SECONDS_MIN: u32 = 60;

fn is_host(ip: Ipv4Addr) -> bool {
    !ip.is_unspecified() && !ip.is_loopback() && !ip.is_multicast() && !ip.is_broadcast()
}

/// The value of an option. Options consist of type, length and value. 0 is padding without a
/// length.
fn value(mut options: &[u8], wanted: u8) -> Option<&[u8]> {
    loop {
        match options {
            [0, rest @ ..] => options = rest,
            [option::END, ..] | [] | [_] => return None,
            [code, length, rest @ ..] => {
                let (value, rest) = rest.split_at_checked(usize::from(*length))?;
                if *code == wanted {
                    return Some(value);
                }
                options = rest;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;
    use crate::samples::{MAC, answer};
    use proptest::prelude::*;

    #[test]
    fn only_offers_for_this_client_are_decoded() {
        let query = encode(&ClientMessage::Discover, MAC, 7, 0, "attic");
        let offer = answer(&query, 2, 3_600);
        let Some(ServerMessage::Offer(lease)) = decode(&offer, MAC, 7) else {
            panic!("{offer:?}");
        };
        assert_eq!((lease.ip, lease.prefix), (Ipv4Addr::new(10, 0, 2, 15), 24));
        assert_eq!(lease.router, Some(Ipv4Addr::new(10, 0, 2, 2)));
        assert_eq!((lease.renew_seconds, lease.rebind_seconds), (1_800, 3_150));
        assert_eq!(decode(&offer, MAC, 8), None);
        assert_eq!(decode(&offer, [0; 6], 7), None);
        assert_eq!(decode(&query, MAC, 7), None);
        assert_eq!(
            decode(&answer(&query, 6, 1), MAC, 7),
            Some(ServerMessage::Nak)
        );
        let mut holes = offer.clone();
        holes[OPTIONS_AT + 6] = 0xF5;
        assert_eq!(decode(&holes, MAC, 7), None);
    }

    #[test]
    fn requests_contain_the_required_options() {
        let (ip, server) = (Ipv4Addr::new(10, 0, 2, 15), Ipv4Addr::new(10, 0, 2, 2));
        let request = encode(&ClientMessage::Request { ip, server }, MAC, 7, 3, "attic");
        let options = &request[OPTIONS_AT..];
        assert_eq!(value(options, option::KIND), Some([3].as_slice()));
        assert_eq!(
            value(options, option::REQUESTED),
            Some(ip.octets().as_slice())
        );
        assert_eq!(value(options, option::HOST_NAME), Some(b"attic".as_slice()));
        assert_eq!(request[10..12], BROADCAST);
        let renewal = encode(&ClientMessage::Renew { ip }, MAC, 7, 0, "attic");
        assert_eq!(
            (&renewal[10..12], &renewal[12..16]),
            ([0, 0].as_slice(), ip.octets().as_slice())
        );
        assert_eq!(value(&renewal[OPTIONS_AT..], option::SERVER), None);
        // RFC 2131, table 4: the request has no server identifier and no `ciaddr`, because the
        // client does not know whether it may still use its address.
        let reboot = encode(&ClientMessage::Reboot { ip }, MAC, 7, 0, "attic");
        let options = &reboot[OPTIONS_AT..];
        assert_eq!(value(options, option::KIND), Some([3].as_slice()));
        assert_eq!(
            value(options, option::REQUESTED),
            Some(ip.octets().as_slice())
        );
        assert_eq!(value(options, option::SERVER), None);
        assert_eq!(
            (&reboot[10..12], &reboot[12..16]),
            (BROADCAST.as_slice(), [0; 4].as_slice())
        );
        let decline = encode(&ClientMessage::Decline { ip, server }, MAC, 7, 0, "attic");
        let options = &decline[OPTIONS_AT..];
        assert_eq!(value(options, option::KIND), Some([4].as_slice()));
        assert_eq!(
            value(options, option::SERVER),
            Some(server.octets().as_slice())
        );
    }

    proptest! {
        #[test]
        fn arbitrary_datagrams_never_panic_the_decoder(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
            let _ = decode(&bytes, MAC, 7);
        }

        #[test]
        fn damaged_answer_never_yields_an_invalid_lease(at in 0usize..400, byte in any::<u8>(), cut in 0usize..400) {
            let mut bytes = answer(&encode(&ClientMessage::Discover, MAC, 7, 0, "attic"), 5, 3_600);
            let length = bytes.len();
            bytes[at % length] = byte;
            bytes.truncate(length - cut % length);
            if let Some(ServerMessage::Ack(lease) | ServerMessage::Offer(lease)) = decode(&bytes, MAC, 7) {
                prop_assert!((1..=32).contains(&lease.prefix));
                prop_assert!(lease.renew_seconds <= lease.rebind_seconds.max(LEASE_SECONDS_MIN));
                prop_assert!(lease.rebind_seconds <= lease.lease_seconds);
            }
        }
    }
}
