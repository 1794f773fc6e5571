//! The datagrams with which a host requests a port mapping from a router: PCP (RFC 6887), and its
//! predecessor NAT-PMP (RFC 6886). Both use the router's port 5351.

use crate::{Failure, Mapping, Port, Transport};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const PCP_VERSION: u8 = 2;
const PCP_MAP: u8 = 1;
const NAT_PMP_VERSION: u8 = 0;
const NAT_PMP_ADDRESS: u8 = 0;
/// Set in the opcode of a response.
const RESPONSE: u8 = 0x80;

/// The router's epoch (seconds since it last lost its mappings), from a response in either
/// protocol.
pub(crate) fn epoch_s(answer: &[u8]) -> Option<u32> {
    let is_pcp = *answer.first()? == PCP_VERSION;
    let at = if is_pcp { 8 } else { 4 };
    Some(u32::from_be_bytes(*answer.get(at..)?.first_chunk()?))
}

/// A PCP request for one port.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pcp {
    /// The address of this host in the router's network. The router compares it with the sender of
    /// the datagram, which detects double NAT.
    pub(crate) own: IpAddr,
    /// Only a client that knows the nonce can change the mapping.
    pub(crate) nonce: [u8; 12],
    pub(crate) port: Port,
}

impl Pcp {
    /// The IP protocol number.
    fn protocol(&self) -> u8 {
        match self.port.transport {
            Transport::Tcp => 6,
            Transport::Udp => 17,
        }
    }

    /// Requests the mapping for this lifetime; zero deletes it.
    pub(crate) fn encode(&self, seconds: u32) -> Vec<u8> {
        let (own, any) = match self.own {
            IpAddr::V4(own) => (own.to_ipv6_mapped(), Ipv4Addr::UNSPECIFIED.to_ipv6_mapped()),
            IpAddr::V6(own) => (own, Ipv6Addr::UNSPECIFIED),
        };
        let fields: [&[u8]; 8] = [
            &[PCP_VERSION, PCP_MAP, 0, 0],
            &seconds.to_be_bytes(),
            &own.octets(),
            &self.nonce,
            &[self.protocol(), 0, 0, 0],
            &self.port.internal.to_be_bytes(),
            &self.port.external.to_be_bytes(),
            &any.octets(),
        ];
        fields.concat()
    }

    /// Reads a datagram. `None` if it does not answer this request.
    pub(crate) fn decode(&self, datagram: &[u8]) -> Option<Result<Mapping, Failure>> {
        let [version, operation, _, code, rest @ ..] = datagram else {
            return None;
        };
        if *operation & RESPONSE == 0 {
            return None;
        }
        // A router that supports only NAT-PMP responds in its format.
        if *version != PCP_VERSION || *code == 1 {
            return Some(Err(Failure::Unsupported));
        }
        if *operation != PCP_MAP | RESPONSE {
            return None;
        }
        let why = match code {
            0 => {
                let port = u16::from_be_bytes(rest.get(38..40)?.try_into().ok()?);
                let address: [u8; 16] = rest.get(40..56)?.try_into().ok()?;
                let is_ours = rest.get(20..32)? == self.nonce
                    && *rest.get(32)? == self.protocol()
                    && rest.get(36..38)? == self.port.internal.to_be_bytes();
                return is_ours.then_some(Ok(Mapping {
                    external: port,
                    public: Ipv6Addr::from(address).to_canonical(),
                }));
            }
            2 => "does not allow port forwarding",
            7 => "has no internet connection",
            8 => "cannot forward more ports",
            11 => return Some(Err(Failure::Unavailable)),
            12 => return Some(Err(Failure::DoubleNat)),
            _ => "refused the request",
        };
        Some(Err(Failure::Other(format!("{why} (PCP, code {code})"))))
    }
}

/// A NAT-PMP request for one port.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NatPmp(pub(crate) Port);

impl NatPmp {
    fn operation(self) -> u8 {
        match self.0.transport {
            Transport::Udp => 1,
            Transport::Tcp => 2,
        }
    }

    /// Requests the mapping for this lifetime; zero deletes it.
    pub(crate) fn encode(self, seconds: u32) -> Vec<u8> {
        // RFC 6886, 3.4: a request to delete a mapping has no external port.
        let external = if seconds == 0 { 0 } else { self.0.external };
        let head = [NAT_PMP_VERSION, self.operation(), 0, 0];
        let ports = [self.0.internal.to_be_bytes(), external.to_be_bytes()].concat();
        [&head[..], &ports, &seconds.to_be_bytes()].concat()
    }

    /// Decodes the external port. `None` if the datagram does not answer this request.
    pub(crate) fn decode(self, datagram: &[u8]) -> Option<Result<u16, Failure>> {
        if let Err(refused) = Self::result(datagram, self.operation())? {
            return Some(Err(refused));
        }
        let internal = u16::from_be_bytes(datagram.get(8..10)?.try_into().ok()?);
        let external = u16::from_be_bytes(datagram.get(10..12)?.try_into().ok()?);
        (internal == self.0.internal).then_some(Ok(external))
    }

    /// Asks for the router's public address.
    pub(crate) const ADDRESS: [u8; 2] = [NAT_PMP_VERSION, NAT_PMP_ADDRESS];

    /// Reads the response to [`NatPmp::ADDRESS`].
    pub(crate) fn decode_address(datagram: &[u8]) -> Option<Result<Ipv4Addr, Failure>> {
        if let Err(refused) = Self::result(datagram, NAT_PMP_ADDRESS)? {
            return Some(Err(refused));
        }
        let address: [u8; 4] = datagram.get(8..12)?.try_into().ok()?;
        Some(Ok(address.into()))
    }

    /// The result in a response to `operation`.
    fn result(datagram: &[u8], operation: u8) -> Option<Result<(), Failure>> {
        let [NAT_PMP_VERSION, answered, high, low, ..] = datagram else {
            return None;
        };
        if *answered != operation | RESPONSE {
            return None;
        }
        let code = u16::from_be_bytes([*high, *low]);
        let why = match code {
            0 => return Some(Ok(())),
            1 | 5 => return Some(Err(Failure::Unsupported)),
            2 => "does not allow port forwarding",
            3 => "has no internet connection",
            4 => "cannot forward more ports",
            _ => "refused the request",
        };
        Some(Err(Failure::Other(format!("{why} (NAT-PMP, code {code})"))))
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
    use crate::fuzz::{self, PORT};

    const PCP: Pcp = Pcp {
        own: IpAddr::V4(Ipv4Addr::new(192, 168, 9, 20)),
        nonce: [
            0xbd, 0x35, 0x95, 0x15, 0xf9, 0xc1, 0xa8, 0x27, 0x4b, 0xcc, 0x54, 0xe3,
        ],
        port: Port {
            external: 80,
            internal: 80,
            transport: Transport::Tcp,
        },
    };

    fn bytes(hex: &str) -> Vec<u8> {
        let digits: Vec<u8> = hex.bytes().collect();
        let pair =
            |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
        digits.chunks(2).map(pair).collect()
    }

    /// A response from MiniUPnPd 2.3.1.
    const OPENED: &str = "028100000000025800000001000000000000000000000000bd359515f9c1a8274bcc54e3060000000050005000000000000000000000ffff09090007";

    #[test]
    fn router_responses_are_parsed() {
        let opened = Mapping {
            external: 80,
            public: [9, 9, 0, 7].into(),
        };
        assert_eq!(PCP.decode(&bytes(OPENED)), Some(Ok(opened)));
        let other = Pcp {
            nonce: [0; 12],
            ..PCP
        };
        assert_eq!(
            other.decode(&bytes(OPENED)),
            None,
            "a response to a different request"
        );
        let mut udp = PCP;
        udp.port.transport = Transport::Udp;
        assert_eq!(
            udp.decode(&bytes(OPENED)),
            None,
            "a response for a different protocol"
        );
        let port = Port {
            external: 443,
            internal: 443,
            transport: Transport::Tcp,
        };
        let mapped = bytes("008200000000000101bb01bb00000258");
        assert_eq!(NatPmp(port).decode(&mapped), Some(Ok(443)));
        assert_eq!(
            NatPmp(PORT).decode(&mapped),
            None,
            "a response for a different port"
        );
        let address = bytes("008000000000000109090007");
        assert_eq!(
            NatPmp::decode_address(&address),
            Some(Ok(Ipv4Addr::new(9, 9, 0, 7)))
        );
    }

    #[test]
    fn refusals_have_reasons() {
        let answer = |code: u8| {
            let mut datagram = bytes(OPENED);
            datagram[3] = code;
            PCP.decode(&datagram).unwrap().unwrap_err()
        };
        assert_eq!(answer(12), Failure::DoubleNat);
        assert_eq!(answer(11), Failure::Unavailable);
        assert!(matches!(answer(2), Failure::Other(why) if why.contains("does not allow")));
        // RFC 6886, 3.5: the response of a router that supports only NAT-PMP.
        let old = [0, 0x81, 0, 1, 0, 0, 0, 9];
        assert_eq!(PCP.decode(&old), Some(Err(Failure::Unsupported)));
        assert_eq!(PCP.decode(&PCP.encode(600)), None, "a request");
    }

    #[test]
    fn deletion_has_lifetime_zero() {
        assert_eq!(NatPmp(PORT).encode(0)[6..], [0; 6]);
        assert_eq!(PCP.encode(0)[4..8], [0; 4]);
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_responses_never_panic_the_parsers(bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..80)) {
            fuzz::answer(&bytes);
        }

        #[test]
        fn mutated_responses_never_panic_the_parsers(at in 0_usize..500, byte: u8) {
            for mut seed in fuzz::seeds() {
                let length = seed.len();
                seed[at % length] = byte;
                fuzz::answer(&seed);
            }
        }
    }
}
