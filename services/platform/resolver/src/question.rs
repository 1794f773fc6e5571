//! A DNS query and its response (RFC 1035).

use protocol::resolver::{ADDRESSES_MAX, PROOFS_MAX};
use simple_dns::rdata::RData;
use simple_dns::{
    CLASS, Name, Packet, PacketFlag, Question as DnsQuestion, RCODE, ResourceRecord, TYPE,
};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The error after which a query is retried over TCP.
pub(crate) const TRUNCATED: &str = "sent a truncated response";

/// The largest message that is passed on to an installed server.
const RECORDS_BYTES_MAX: usize = 16 << 10;

/// The longest TXT record that can be a proof.
const PROOF_BYTES_MAX: usize = 255;

/// One query. Only the queried name server should know `id`.
#[derive(Debug)]
pub(crate) struct Question<'a> {
    pub(crate) host: &'a str,
    pub(crate) kind: TYPE,
    pub(crate) id: u16,
}

/// The decoded response, or a description of the server's failure.
pub(crate) type Answer<T = Vec<IpAddr>> = Result<T, String>;

impl Question<'_> {
    /// Encodes the query. `None` if `host` is not a valid host name.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        let mut packet = Packet::new_query(self.id);
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        let name = Name::new(self.host).ok()?;
        let wanted = DnsQuestion::new(name, self.kind.into(), CLASS::IN.into(), false);
        packet.questions.push(wanted);
        packet.build_bytes_vec().ok()
    }

    /// Parses a datagram. `None` if it does not match this query.
    fn response<'a>(&self, datagram: &'a [u8]) -> Option<Answer<Packet<'a>>> {
        let packet = Packet::parse(datagram).ok()?;
        let is_answer = packet.id() == self.id && packet.has_flags(PacketFlag::RESPONSE);
        let echoed = packet.questions.first()?;
        let same_host = echoed.qname.to_string().eq_ignore_ascii_case(self.host);
        if !is_answer || !same_host || echoed.qtype != self.kind.into() {
            return None;
        }
        Some(match packet.rcode() {
            RCODE::NoError | RCODE::NameError => Ok(packet),
            other => Err(format!("returned {other:?}")),
        })
    }

    /// The addresses in a datagram; none if the host has none of this type.
    pub(crate) fn addresses(&self, datagram: &[u8]) -> Option<Answer> {
        Some(self.response(datagram)?.and_then(|packet| {
            // A CNAME answer also includes the addresses of its target.
            let addresses = packet
                .answers
                .iter()
                .filter_map(|one| match (&one.rdata, self.kind) {
                    (RData::A(v4), TYPE::A) => Some(Ipv4Addr::from(v4.address).into()),
                    (RData::AAAA(v6), TYPE::AAAA) => Some(Ipv6Addr::from(v6.address).into()),
                    _ => None,
                });
            let addresses: Vec<IpAddr> = addresses.take(ADDRESSES_MAX / 2).collect();
            match addresses.is_empty() && packet.has_flags(PacketFlag::TRUNCATION) {
                true => Err(TRUNCATED.into()),
                false => Ok(addresses),
            }
        }))
    }

    /// The texts of the TXT records in a datagram, without those that cannot be a proof.
    pub(crate) fn texts(&self, datagram: &[u8]) -> Option<Answer<Vec<String>>> {
        Some(self.response(datagram)?.and_then(|packet| {
            if packet.has_flags(PacketFlag::TRUNCATION) {
                return Err(TRUNCATED.into());
            }
            let texts = packet
                .answers
                .into_iter()
                .filter_map(|one| match one.rdata {
                    RData::TXT(text) => String::try_from(text).ok(),
                    _ => None,
                });
            let texts = texts.filter(|text| text.len() <= PROOF_BYTES_MAX);
            Ok(texts.take(PROOFS_MAX).collect())
        }))
    }

    /// Builds a new message from a response, keeping only records of the queried type and CNAMEs.
    pub(crate) fn records(&self, datagram: &[u8]) -> Option<Answer<Vec<u8>>> {
        Some(self.response(datagram)?.and_then(|packet| {
            if packet.has_flags(PacketFlag::TRUNCATION) {
                return Err(TRUNCATED.into());
            }
            let mut message = Packet::new_reply(0);
            *message.rcode_mut() = packet.rcode();
            message.answers = packet.answers;
            message
                .answers
                .retain(|one| [self.kind, TYPE::CNAME].contains(&one.rdata.type_code()));
            let bytes = message.build_bytes_vec().ok();
            bytes
                .filter(|bytes| bytes.len() <= RECORDS_BYTES_MAX)
                .ok_or("sent too many records".into())
        }))
    }
}

/// Like [`Question::records`], for addresses that are known without a query.
pub(crate) fn address_records(host: &str, kind: TYPE, addresses: Vec<IpAddr>) -> Answer<Vec<u8>> {
    let all = addresses.into_iter().map(|address| match address {
        IpAddr::V4(v4) => RData::A(v4.into()),
        IpAddr::V6(v6) => RData::AAAA(v6.into()),
    });
    let record = |data| ResourceRecord::new(Name::new_unchecked(host), CLASS::IN, 0, data);
    let mut message = Packet::new_reply(0);
    message
        .answers
        .extend(all.filter(|data| data.type_code() == kind).map(record));
    message.build_bytes_vec().map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use crate::fuzz::{self, reply};
    use proptest::prelude::*;

    fn question(host: &str, kind: TYPE, id: u16) -> Question<'_> {
        Question { host, kind, id }
    }

    #[test]
    fn only_a_matching_response_is_accepted() {
        let query = question("hook.example.org", TYPE::A, 7);
        let answer = reply(&query, RCODE::NoError, &[[10, 0, 0, 5]]);
        let expected: Vec<IpAddr> = vec![[10, 0, 0, 5].into()];
        assert_eq!(query.addresses(&answer), Some(Ok(expected.clone())));
        // Some servers change the case of a name.
        let same = question("Hook.Example.ORG", TYPE::A, 7);
        assert_eq!(same.addresses(&answer), Some(Ok(expected)));
        for other in [
            question("hook.example.org", TYPE::A, 8),
            question("hook.example.org", TYPE::AAAA, 7),
            question("evil.example.org", TYPE::A, 7),
        ] {
            assert_eq!(other.addresses(&answer), None, "{other:?}");
        }
        assert_eq!(
            query.addresses(&query.encode().unwrap()),
            None,
            "a query is not a response"
        );
    }

    #[test]
    fn a_missing_host_and_a_failing_server_differ() {
        let query = question("hook.example.org", TYPE::A, 7);
        let missing = reply(&query, RCODE::NameError, &[]);
        assert_eq!(query.addresses(&missing), Some(Ok(Vec::new())));
        let failing = reply(&query, RCODE::ServerFailure, &[]);
        let why = query.addresses(&failing).unwrap().unwrap_err();
        assert!(why.contains("ServerFailure"), "{why}");
    }

    proptest! {
        #[test]
        fn no_datagram_breaks_the_parser(
            mut datagram in proptest::collection::vec(any::<u8>(), 0..600),
            changed in proptest::collection::vec((0usize..80, any::<u8>()), 0..6),
        ) {
            fuzz::answer(&datagram);
            // Mutations of a valid response reach deeper into the parser.
            for seed in fuzz::seeds() {
                datagram = seed;
                for (at, byte) in &changed {
                    if let Some(old) = datagram.get_mut(*at) {
                        *old = *byte;
                    }
                }
                fuzz::answer(&datagram);
            }
        }
    }
}
