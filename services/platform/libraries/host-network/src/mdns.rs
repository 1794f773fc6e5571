//! Resolves a `.local` name with a one-shot multicast DNS query over IPv4 (RFC 6762, 5.1).

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, ParsingOptions, Question, TYPE};
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

const GROUP: (Ipv4Addr, u16) = (Ipv4Addr::new(224, 0, 0, 251), 5353);
/// The query is repeated, because multicast over Wi-Fi is unreliable.
const QUERIES: usize = 3;
const QUERY_TIMEOUT: Duration = Duration::from_millis(700);
const DATAGRAM_BYTES_MAX: usize = 9_000;

pub(crate) fn resolve(host: &str) -> Option<Vec<IpAddr>> {
    let mut query = Packet::new_query(0);
    let question = Question::new(
        Name::new(host).ok()?,
        TYPE::A.into(),
        CLASS::IN.into(),
        false,
    );
    query.questions.push(question);
    let query = query.build_bytes_vec().ok()?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.set_read_timeout(Some(QUERY_TIMEOUT)).ok()?;
    let mut response = [0; DATAGRAM_BYTES_MAX];
    (0..QUERIES).find_map(|_| {
        socket.send_to(&query, GROUP).ok()?;
        let length = socket.recv(&mut response).ok()?;
        addresses_in(response.get(..length)?, host)
    })
}

fn addresses_in(response: &[u8], host: &str) -> Option<Vec<IpAddr>> {
    let packet = Packet::parse_with(response, ParsingOptions::new().mdns(true));
    let records = packet.ok()?.answers.into_iter();
    let own = records.filter(|record| record.name.to_string().eq_ignore_ascii_case(host));
    let found = Vec::from_iter(own.filter_map(|record| match record.rdata {
        RData::A(a) => Some(Ipv4Addr::from(a.address).into()),
        _ => None,
    }));
    (!found.is_empty()).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_address_of_the_host_is_taken() {
        let response = b"\0\0\x84\0\0\0\0\x01\0\0\0\0\x03NAS\x05local\0\0\x01\x80\x01\0\0\0\x0a\0\x04\xc0\0\x02\x07";
        assert_eq!(
            addresses_in(response, "nas.local"),
            Some(vec![[192, 0, 2, 7].into()])
        );
        for at in 0..response.len() {
            assert_eq!(addresses_in(&response[..at], "nas.local"), None);
            for byte in 0..=u8::MAX {
                let mut damaged = *response;
                damaged[at] = byte;
                assert_eq!(addresses_in(&damaged, "printer.local"), None);
            }
        }
    }
}
