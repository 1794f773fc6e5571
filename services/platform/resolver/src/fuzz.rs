//! Entry points for the fuzzer, and datagrams for the tests: DNS responses.
#![allow(clippy::unwrap_used, reason = "only tests call it")]

use crate::question::{Answer, Question};
use protocol::resolver::ADDRESSES_MAX;
use simple_dns::rdata::{A, CNAME, RData};
use simple_dns::{CLASS, Name, Packet, RCODE, ResourceRecord, TYPE};

const QUESTION: Question<'static> = Question {
    host: "hook.example.org",
    kind: TYPE::A,
    id: 7,
};

/// Parses a DNS response. Returns whether it matches the query.
pub fn answer(datagram: &[u8]) -> bool {
    let answer = QUESTION.addresses(datagram);
    let too_many = |answer: &Answer| answer.as_ref().is_ok_and(|all| all.len() > ADDRESSES_MAX);
    assert!(!answer.as_ref().is_some_and(too_many));
    assert_eq!(QUESTION.records(datagram).is_some(), answer.is_some());
    assert_eq!(QUESTION.texts(datagram).is_some(), answer.is_some());
    answer.is_some()
}

/// A response with an alias and two addresses, and one without any address.
pub fn seeds() -> Vec<Vec<u8>> {
    vec![
        reply(&QUESTION, RCODE::NoError, &[[10, 0, 0, 5], [10, 0, 0, 6]]),
        reply(&QUESTION, RCODE::NameError, &[]),
    ]
}

pub(crate) fn reply(question: &Question<'_>, code: RCODE, found: &[[u8; 4]]) -> Vec<u8> {
    let query = question.encode().unwrap();
    let mut packet = Packet::parse(&query).unwrap().into_reply();
    *packet.rcode_mut() = code;
    let record = |name, data| ResourceRecord::new(Name::new_unchecked(name), CLASS::IN, 60, data);
    if !found.is_empty() {
        let alias = CNAME(Name::new_unchecked("real.example.org"));
        packet
            .answers
            .push(record("hook.example.org", RData::CNAME(alias)));
    }
    for address in found {
        let address = u32::from_be_bytes(*address);
        packet
            .answers
            .push(record("real.example.org", RData::A(A { address })));
    }
    packet.build_bytes_vec().unwrap()
}
