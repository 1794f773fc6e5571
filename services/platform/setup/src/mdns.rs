//! Multicast DNS over IPv4 (RFC 6762): the appliance's temporary host name, and its DNS-SD service
//! (RFC 6763). The name has a random part, so the responder does not probe for conflicts.

use crate::HTTPS_PORT;
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrIn, sendmsg};
use simple_dns::rdata::{PTR, RData, SRV, TXT};
use simple_dns::{
    CLASS, Name, Packet, PacketFlag, ParsingOptions, Question, ResourceRecord, TYPE, WritingOptions,
};
use std::cell::RefCell;
use std::io::IoSlice;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::UdpSocket;

/// The multicast group and port of mDNS.
pub const GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(224, 0, 0, 251), 5353);
/// The largest datagram that is read.
pub const DATAGRAM_BYTES_MAX: usize = 1_500;
const SERVICE: &str = "_trousseau._tcp.local";
const ALL_SERVICES: &str = "_services._dns-sd._udp.local";
/// Short, because the name ends with setup. It is also the limit for one-shot queries (6.7).
const TTL_SECONDS: u32 = 10;
/// Records are multicast at most once in this time (6).
const MULTICAST_INTERVAL: Duration = Duration::from_secs(1);
/// The number of unsolicited responses for new addresses (8.3).
const ANNOUNCEMENTS: u8 = 2;

/// A one-shot query for all appliances in setup mode.
pub fn query() -> Vec<u8> {
    let mut packet = Packet::new_query(0);
    let service = Name::new_unchecked(SERVICE);
    let question = Question::new(service, TYPE::PTR.into(), CLASS::IN.into(), false);
    packet.questions.push(question);
    packet.build_bytes_vec().unwrap_or_default()
}

/// The host name in a response to [`query`], without `.local`.
pub fn host_in(response: &[u8]) -> Option<String> {
    let packet = parse(response).ok()?;
    packet.answers.iter().find_map(|record| {
        let RData::PTR(PTR(instance)) = &record.rdata else {
            return None;
        };
        let instance = instance.to_string();
        let host = instance.strip_suffix(SERVICE)?.strip_suffix('.')?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        host.bytes().all(is_plain).then(|| host.to_owned())
    })
}

/// The names of one appliance.
pub(crate) struct Responder {
    host: String,
    instance: String,
}

impl Responder {
    pub(crate) fn new(host: &str) -> Self {
        Self {
            host: format!("{host}.local"),
            instance: format!("{host}.{SERVICE}"),
        }
    }

    /// The query in `datagram`, if it asks for one of the names.
    pub(crate) fn matching_query<'a>(&self, datagram: &'a [u8]) -> Option<Packet<'a>> {
        let mut packet = parse(datagram).ok()?;
        packet.questions.retain(|question| {
            let name = question.qname.to_string().to_ascii_lowercase();
            [&self.host, &self.instance, SERVICE, ALL_SERVICES].contains(&name.as_str())
        });
        (!packet.has_flags(PacketFlag::RESPONSE) && !packet.questions.is_empty()).then_some(packet)
    }

    /// All records for a multicast response; or for a one-shot `query`, its answers, and the rest
    /// as additional records.
    pub(crate) fn response(&self, addresses: &[Ipv4Addr], query: Option<Packet<'_>>) -> Vec<u8> {
        let name = Name::new_unchecked;
        let record = |owner, data| ResourceRecord::new(name(owner), CLASS::IN, TTL_SECONDS, data);
        let unique = |owner, data| record(owner, data).with_cache_flush(query.is_none());
        let target = SRV {
            priority: 0,
            weight: 0,
            port: HTTPS_PORT,
            target: name(&self.host),
        };
        let text = TXT::new().with_string("path=/").unwrap_or_default();
        let mut records = vec![
            record(ALL_SERVICES, RData::PTR(PTR(name(SERVICE)))),
            record(SERVICE, RData::PTR(PTR(name(&self.instance)))),
            unique(&self.instance, RData::SRV(target)),
            unique(&self.instance, RData::TXT(text)),
        ];
        let address = |ip: &Ipv4Addr| unique(&self.host, RData::A((*ip).into()));
        records.extend(addresses.iter().map(address));

        let mut packet = Packet::new_reply(query.as_ref().map_or(0, Packet::id));
        packet.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
        packet.questions = query.map(|query| query.questions).unwrap_or_default();
        let is_answer = |record: &ResourceRecord<'_>| {
            let answers = |one: &Question<'_>| {
                let (asked, owner) = (one.qname.to_string(), record.name.to_string());
                asked.eq_ignore_ascii_case(&owner) && record.match_qtype(one.qtype)
            };
            packet.questions.is_empty() || packet.questions.iter().any(answers)
        };
        (packet.answers, packet.additional_records) = records.into_iter().partition(is_answer);
        let options = WritingOptions::new().mdns(true).compression(true);
        packet.build_bytes_vec_with(options).unwrap_or_default()
    }
}

/// Answers queries, and announces new addresses.
pub(crate) async fn serve(socket: UdpSocket, host: String, addresses: Rc<RefCell<Vec<Ipv4Addr>>>) {
    let responder = Responder::new(&host);
    let mut datagram = [0; DATAGRAM_BYTES_MAX];
    let mut interval = tokio::time::interval(MULTICAST_INTERVAL);
    let (mut announced, mut multicasts_due) = (Vec::new(), 0);
    loop {
        let received = tokio::select! {
            _ = interval.tick() => None,
            received = socket.recv_from(&mut datagram) => received.ok(),
        };
        let addresses = addresses.borrow();
        if let Some((length, SocketAddr::V4(peer))) = received {
            match responder.matching_query(datagram.get(..length).unwrap_or_default()) {
                Some(_) if peer.port() == GROUP.port() => multicasts_due = multicasts_due.max(1),
                // Responses to the internet could amplify an attack.
                Some(query) if is_local(*peer.ip(), &addresses) => {
                    let response = responder.response(&addresses, Some(query));
                    send(&socket, &response, Ipv4Addr::UNSPECIFIED, peer);
                }
                _ => {}
            }
            continue;
        }
        if announced != *addresses {
            (announced, multicasts_due) = (addresses.clone(), ANNOUNCEMENTS);
        }
        if multicasts_due > 0 {
            multicasts_due -= 1;
            for address in addresses.iter() {
                let response = responder.response(&[*address], None);
                send(&socket, &response, *address, GROUP);
            }
        }
    }
}

/// mDNS allows several questions, and uses the top bit of a class as a flag.
fn parse(datagram: &[u8]) -> simple_dns::Result<Packet<'_>> {
    Packet::parse_with(datagram, ParsingOptions::new().mdns(true))
}

/// The responder does not know the prefix lengths, and assumes at least 16 bits.
fn is_local(peer: Ipv4Addr, own: &[Ipv4Addr]) -> bool {
    let is_near = |own: &Ipv4Addr| (own.to_bits() ^ peer.to_bits()) >> 16 == 0;
    peer.is_private() || peer.is_link_local() || own.iter().any(is_near)
}

/// For multicast, the kernel uses the interface that has the address `from`.
fn send(socket: &UdpSocket, bytes: &[u8], from: Ipv4Addr, to: SocketAddrV4) {
    let info = libc::in_pktinfo {
        ipi_ifindex: 0,
        ipi_spec_dst: libc::in_addr {
            s_addr: from.to_bits().to_be(),
        },
        ipi_addr: libc::in_addr { s_addr: 0 },
    };
    let control = [ControlMessage::Ipv4PacketInfo(&info)];
    let (parts, to) = ([IoSlice::new(bytes)], SockaddrIn::from(to));
    // Clients repeat their queries.
    let flags = MsgFlags::MSG_DONTWAIT;
    let _ = sendmsg(socket.as_raw_fd(), &parts, &control, flags, Some(&to));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_may_have_several_questions() {
        let mut query = Packet::new_query(0);
        for kind in [TYPE::A, TYPE::AAAA] {
            let name = Name::new_unchecked("box.local");
            query
                .questions
                .push(Question::new(name, kind.into(), CLASS::IN.into(), true));
        }
        let query = query
            .build_bytes_vec_with(WritingOptions::new().mdns(true))
            .unwrap();
        assert!(Responder::new("box").matching_query(&query).is_some());
    }

    #[test]
    fn announcement_flushes_cached_addresses() {
        let response = Responder::new("box").response(&[Ipv4Addr::LOCALHOST], None);
        let records = parse(&response).unwrap().answers;
        assert!(records.last().unwrap().cache_flush);
    }
}
