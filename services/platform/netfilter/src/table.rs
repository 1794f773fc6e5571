//! The nftables table. It drops TCP only: SNTP, DHCP and gossip are unaffected.
//!
//! ```text
//! table inet trousseau {
//!     set ipv4 { flags timeout }   # 4 bytes
//!     set ipv6 { flags timeout }   # the first 8 bytes
//!     chain input { type filter hook input priority 0; meta l4proto tcp <source in set> drop }
//! }
//! ```

use netlink_packet_core_09::{NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, Cmp, DataAttribute, Expressions, Hook, HookNumber, Immediate,
    InetHookNumber, ListAttribute, Lookup, Meta, MetaKey, NfTablesMessage, Operator, Payload,
    Register, RuleAttribute, RuleMessage, SetAttribute, SetElementAttribute, SetElementList,
    SetElementMessage, SetFlags, SetMessage, TableAttribute, TableMessage, Verdict,
    VerdictAttribute,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};
use rustix::net::{RecvFlags, recv};
use std::net::IpAddr;
use std::os::fd::OwnedFd;

const TABLE: &str = "trousseau";
const CHAIN: &str = "input";

/// An IP version, and the header bytes that a ban matches on.
struct Family {
    set: &'static str,
    protocol: u8,
    offset: u32,
    bytes: u32,
}

const V4: Family = Family {
    set: "ipv4",
    protocol: libc::NFPROTO_IPV4 as u8,
    offset: 12,
    bytes: 4,
};
const V6: Family = Family {
    set: "ipv6",
    protocol: libc::NFPROTO_IPV6 as u8,
    offset: 8,
    bytes: 8,
};

/// The netfilter socket through which the table is changed. Errors are human-readable strings.
pub(crate) struct Table(OwnedFd);

impl Table {
    /// Replaces the table with an empty one.
    pub(crate) fn replace(socket: OwnedFd) -> Result<Self, String> {
        let table = || TableMessage {
            attributes: vec![TableAttribute::Name(TABLE.into())],
        };
        let hook = vec![
            Hook::Number(HookNumber::Inet(InetHookNumber::LocalIn)),
            Hook::Priority(0),
        ];
        let attributes = vec![
            ChainAttribute::Table(TABLE.into()),
            ChainAttribute::Name(CHAIN.into()),
            ChainAttribute::Hook(hook),
            ChainAttribute::Type("filter".into()),
        ];
        let result = Self(socket);
        result.commit(vec![
            // Creating a table that exists is not an error, but deleting one that does not exist
            // is.
            NfTablesMessage::NewTable(table()),
            NfTablesMessage::DeleteTable(table()),
            NfTablesMessage::NewTable(table()),
            NfTablesMessage::NewChain(ChainMessage { attributes }),
            V4.set(),
            V6.set(),
            V4.rule(),
            V6.rule(),
        ])?;
        Ok(result)
    }

    /// Blocks an address for `seconds` from now; zero lifts its ban.
    pub(crate) fn set(&self, address: IpAddr, seconds: u32) -> Result<(), String> {
        let (family, mut key) = match address {
            IpAddr::V4(v4) => (V4, v4.octets().to_vec()),
            IpAddr::V6(v6) => (V6, v6.octets().to_vec()),
        };
        key.truncate(family.bytes as usize);
        let element = |timeout_ms: Option<u64>| {
            let mut element = vec![SetElementAttribute::Key(DataAttribute::Value(key.clone()))];
            element.extend(timeout_ms.map(SetElementAttribute::Timeout));
            SetElementMessage {
                attributes: vec![
                    SetElementList::Table(TABLE.into()),
                    SetElementList::Set(family.set.into()),
                    SetElementList::Elements(vec![ListAttribute::Element(element)]),
                ],
            }
        };
        let mut changes = vec![
            NfTablesMessage::NewSetElement(element(None)),
            NfTablesMessage::DeleteSetElement(element(None)),
        ];
        if seconds > 0 {
            let timeout_ms = u64::from(seconds) * 1_000;
            changes.push(NfTablesMessage::NewSetElement(element(Some(timeout_ms))));
        }
        self.commit(changes)
    }

    /// Applies the changes atomically. The kernel processes the batch before write(2) returns, and
    /// replies only on error.
    fn commit(&self, changes: Vec<NfTablesMessage>) -> Result<(), String> {
        let delimiter = |control: ControlMessage| {
            let subsystem = libc::NFNL_SUBSYS_NFTABLES as u16;
            let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, subsystem);
            encode(NetfilterMessage::new(header, control))
        };
        let mut batch = delimiter(ControlMessage::BatchBegin);
        for change in changes {
            let header = NetfilterHeader::new(NetfilterProtoFamily::Inet, 0, 0);
            batch.extend(encode(NetfilterMessage::new(header, change)));
        }
        batch.extend(delimiter(ControlMessage::BatchEnd));
        rustix::io::write(&self.0, &batch).map_err(|errno| format!("nftables: {errno}"))?;
        let (mut buffer, mut result) = ([0; 4_096], Ok(()));
        while let Ok((count, _)) = recv(&self.0, &mut buffer, RecvFlags::DONTWAIT) {
            let bytes = buffer.get(..count).unwrap_or_default();
            let answer = NetlinkMessage::<NetfilterMessage>::deserialize(bytes);
            result = result.and(Err(match answer.map(|answer| answer.payload) {
                Ok(NetlinkPayload::Error(error)) => format!("nftables: {error}"),
                _ => "nftables: unexpected response".into(),
            }));
        }
        result
    }
}

fn encode(message: NetfilterMessage) -> Vec<u8> {
    let mut message = NetlinkMessage::from(message);
    message.header.flags = NLM_F_REQUEST | NLM_F_CREATE;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes
}

impl Family {
    fn set(&self) -> NfTablesMessage {
        let attributes = vec![
            SetAttribute::Table(TABLE.into()),
            SetAttribute::Name(self.set.into()),
            SetAttribute::Flags(SetFlags::Timeout),
            SetAttribute::KeyLen(self.bytes),
            SetAttribute::Id(self.protocol.into()),
        ];
        NfTablesMessage::NewSet(SetMessage { attributes })
    }

    fn rule(&self) -> NfTablesMessage {
        let load = |key| {
            Expressions::Meta(vec![
                Meta::Key(key),
                Meta::DestinationRegister(Register::Reg1),
            ])
        };
        let equals = |byte| {
            Expressions::Cmp(vec![
                Cmp::SourceRegister(Register::Reg1),
                Cmp::Op(Operator::Equal),
                Cmp::Data(DataAttribute::Value(vec![byte])),
            ])
        };
        let drop = vec![VerdictAttribute::Code(Verdict::Other(libc::NF_DROP as u32))];
        let expressions = [
            load(MetaKey::Nfproto),
            equals(self.protocol),
            load(MetaKey::L4Proto),
            equals(libc::IPPROTO_TCP as u8),
            Expressions::Payload(vec![
                Payload::DestinationRegister(Register::Reg1),
                Payload::Base(libc::NFT_PAYLOAD_NETWORK_HEADER as u32),
                Payload::Offset(self.offset),
                Payload::Len(self.bytes),
            ]),
            Expressions::Lookup(vec![
                Lookup::Set(self.set.into()),
                Lookup::SourceRegister(Register::Reg1),
            ]),
            Expressions::Immediate(vec![
                Immediate::DestinationRegister(Register::Verdict),
                Immediate::Data(DataAttribute::Verdict(drop)),
            ]),
        ];
        let attributes = vec![
            RuleAttribute::Table(TABLE.into()),
            RuleAttribute::Chain(CHAIN.into()),
            RuleAttribute::Expressions(expressions.map(Into::into).into()),
        ];
        NfTablesMessage::NewRule(RuleMessage { attributes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sched::{CloneFlags, unshare};
    use rustix::net::{AddressFamily, SocketType, netlink, socket};
    use std::net::{TcpListener, TcpStream};
    use std::process::Command;
    use std::time::Duration;

    #[test]
    fn kernel_blocks_an_address_until_its_ban_ends() {
        if !rustix::process::geteuid().is_root() {
            return eprintln!("skipped: creating a network namespace requires root");
        }
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        for arguments in ["link set lo up", "address add 2001:db8::7/64 dev lo nodad"] {
            assert!(
                Command::new("ip")
                    .args(arguments.split(' '))
                    .status()
                    .unwrap()
                    .success()
            );
        }
        let replace = || {
            Table::replace(
                socket(
                    AddressFamily::NETLINK,
                    SocketType::RAW,
                    Some(netlink::NETFILTER),
                )
                .unwrap(),
            )
            .unwrap()
        };
        for (own, banned, other) in [
            ("127.0.0.1", "127.0.0.1", "127.0.0.2"),
            ("2001:db8::7", "2001:db8::", "2001:db8:0:1::"),
        ] {
            let (table, listener) = (replace(), TcpListener::bind((own, 0)).unwrap());
            let connects = |timeout_ms| {
                TcpStream::connect_timeout(
                    &listener.local_addr().unwrap(),
                    Duration::from_millis(timeout_ms),
                )
                .is_ok()
            };
            for (address, seconds, expected) in [
                (other, 600, true),
                (banned, 600, false),
                (banned, 0, true),
                (banned, 600, false),
                (banned, 1, true),
                (banned, 600, false),
            ] {
                table.set(address.parse().unwrap(), seconds).unwrap();
                assert_eq!(
                    connects(if expected { 30_000 } else { 200 }),
                    expected,
                    "{address} {seconds}"
                );
            }
            replace();
            assert!(connects(30_000), "a new table has no bans");
        }
    }
}
