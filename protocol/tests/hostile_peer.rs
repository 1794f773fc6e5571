//! Tests with a hostile peer: invalid bytes, messages that are too long, too many descriptors. The
//! library must neither panic nor leak descriptors.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

use proptest::collection::vec;
use proptest::prelude::*;
use protocol::block::{BlockCall, BlockId, BlockLocation, BlockRef, Blocks, HashKey};
use protocol::bus::{Accept, Connect, ConnectCall, Door, Supply};
use protocol::channel::{Channel, DESCRIPTORS_MAX, ReceiveBuffer, ReceiveError};
use protocol::inspect::{
    Inspect, InspectAnswer, InspectCall, Operator, OperatorCommand, Outcome, Power,
};
use protocol::membership::Membership;
use protocol::metadata::{
    Attributes, Call, Change, Content, EventKind, Metadata, NewObject, Operation, Precondition,
};
use protocol::peers::{
    Chunk, MasterKeys, Peers, PeersAnswer, PeersCall, RaftMessage, SnapshotPart,
};
use protocol::roles::Role;
use protocol::start::{ProcessMessage, Start, SupervisorMessage};
use protocol::stream::FRAME_BYTES_MAX;
use protocol::trace::{Row, Side, Trace};
use protocol::wire::{Conversation, DecodeError, MESSAGE_BYTES_MAX, Numbered, decode, encode};
use rustix::net::{RecvFlags, SendFlags};
use std::fmt::Debug;
use std::os::fd::AsFd;

/// Decodes `bytes` as every type that conversation `C` may carry. A message that decodes must
/// survive encoding and decoding unchanged.
fn check<C: Conversation>(bytes: &[u8]) {
    let mut message = vec![C::NUMBER, C::VERSION];
    message.extend_from_slice(bytes);
    if let Ok(call) = decode::<C, Numbered<C::Call>>(&message) {
        assert_round_trip::<C, Numbered<C::Call>>(&call);
    }
    if let Ok(answer) = decode::<C, Numbered<C::Answer>>(&message) {
        assert_round_trip::<C, Numbered<C::Answer>>(&answer);
    }
}

fn assert_round_trip<C: Conversation, T: serde::Serialize + serde::de::DeserializeOwned + Debug>(
    message: &T,
) {
    let decoded: T = decode::<C, T>(&encode::<C>(message).unwrap()).unwrap();
    assert_eq!(format!("{message:?}"), format!("{decoded:?}"));
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic_a_decoder(bytes in vec(any::<u8>(), 0..600)) {
        check::<Start>(&bytes);
        check::<Supply>(&bytes);
        check::<Connect>(&bytes);
        check::<Door>(&bytes);
        check::<Membership>(&bytes);
        check::<Blocks>(&bytes);
        check::<Metadata>(&bytes);
        check::<Peers>(&bytes);
        check::<Operator>(&bytes);
        check::<Inspect>(&bytes);
        let _ = decode::<Start, SupervisorMessage>(&bytes);
        let _ = decode::<Start, ProcessMessage>(&bytes);
        let _ = decode::<Door, Accept>(&bytes);
        let _ = Door::decode(&bytes);
    }

    #[test]
    fn changed_or_truncated_messages_never_panic_a_decoder(at in any::<prop::sample::Index>(), to in any::<u8>(), cut in any::<prop::sample::Index>()) {
        for message in samples() {
            let mut changed = message.clone();
            changed[at.index(message.len())] = to;
            for bytes in [&changed[..], &message[..cut.index(message.len())]] {
                let body = bytes.get(2..).unwrap_or_default();
                check::<Blocks>(body);
                check::<Metadata>(body);
                check::<Peers>(body);
                check::<Connect>(body);
                check::<Operator>(body);
                check::<Inspect>(body);
                let _ = decode::<Start, ProcessMessage>(bytes);
                let _ = decode::<Start, SupervisorMessage>(bytes);
            }
        }
    }

    #[test]
    fn calls_survive_encoding_and_decoding(id in any::<u32>(), key in ".{0,80}", bytes in vec(any::<u8>(), 0..9_000), revision in any::<u64>()) {
        let object = NewObject {
            size: bytes.len() as u64, etag: "e".into(), headers: vec![("content-type".into(), key.clone())], checksum: None,
            attributes: Attributes::default(), encryption: None, content: Content::Inline(bytes.clone()),
        };
        let operation = Operation::Change(Change::PutObject {
            bucket: protocol::metadata::BucketId(revision), key, object, precondition: Precondition::Absent, copied: false, event: EventKind::Put,
        });
        assert_round_trip::<Metadata, _>(&Numbered { id, body: Call { revision, operation } });
        let service = name_of(revision);
        for call in [InspectCall::Trace { service: service.clone(), for_ms: revision }, InspectCall::Traced { service }, InspectCall::Power(Power::Reboot)] {
            assert_round_trip::<Inspect, _>(&Numbered { id, body: call });
        }
        assert_round_trip::<Inspect, _>(&Numbered { id, body: InspectAnswer::Traced(trace("blocks", revision)) });
        assert_round_trip::<Start, _>(&ProcessMessage::Traced { rows: trace("s3", revision).rows, covered_ms: revision, over: true });
        assert_round_trip::<Start, _>(&SupervisorMessage::Trace { for_ms: revision });
        assert_round_trip::<Connect, _>(&Numbered { id, body: ConnectCall::Listen { name: name_of(revision) } });
        assert_round_trip::<Connect, _>(&Numbered { id, body: ConnectCall::Dial { kind: name_of(id.into()), name: name_of(revision) } });
        assert_round_trip::<Operator, _>(&Numbered { id, body: OperatorCommand { words: vec![name_of(revision)], json: true, input: Some(name_of(revision)), role: Role::Admin } });
        let shard = 7;
        for call in [
            PeersCall::Raft { shard, message: RaftMessage::Append(bytes.clone()) },
            PeersCall::Snapshot { shard, transfer: revision, part: SnapshotPart::Rows { number: id, chunks: vec![Chunk(bytes.clone()); 3] } },
            PeersCall::Snapshot { shard, transfer: revision, part: SnapshotPart::Install { parts: id, vote: bytes.clone(), meta: bytes.clone() } },
            PeersCall::Propose { shard, change: bytes.clone() },
            PeersCall::Renew { revision },
            PeersCall::Health { layout: true },
            PeersCall::TakeKeys(MasterKeys(bytes.clone())),
        ] {
            assert_round_trip::<Peers, _>(&Numbered { id, body: call });
        }
        for answer in [PeersAnswer::Raft(bytes.clone()), PeersAnswer::Referenced(vec![true; 9]), PeersAnswer::NotLeader { leader: Some(name_of(revision)) }] {
            assert_round_trip::<Peers, _>(&Numbered { id, body: answer });
        }
        assert_round_trip::<Blocks, _>(&Numbered { id, body: BlockCall::Store { id: BlockId([7; 32]), key: HashKey([1; 32]), bytes } });
    }
}

fn name_of(number: u64) -> String {
    format!("service-{number}")
}

/// One message of each conversation that carries untrusted bytes.
fn samples() -> Vec<Vec<u8>> {
    let block = BlockRef {
        id: BlockId([3; 32]),
        length: 9,
        place: BlockLocation::Packed { pack: 1, page: 2 },
    };
    let call = Call {
        revision: 5,
        operation: Operation::Authorize {
            access_key: Some("TRKEY".into()),
            bucket: Some("b".into()),
        },
    };
    vec![
        encode::<Blocks>(&Numbered {
            id: 1,
            body: BlockCall::Delete {
                blocks: vec![block; 20],
            },
        })
        .unwrap(),
        encode::<Peers>(&Numbered {
            id: 1,
            body: PeersCall::Ask {
                client: "s3-frontend".into(),
                call: call.clone(),
            },
        })
        .unwrap(),
        encode::<Peers>(&Numbered {
            id: 2,
            body: PeersCall::Referenced {
                shard: 3,
                blocks: vec![block; 9],
                since: None,
            },
        })
        .unwrap(),
        encode::<Metadata>(&Numbered { id: 1, body: call }).unwrap(),
        encode::<Connect>(&Numbered {
            id: 1,
            body: ConnectCall::Open {
                service: "a".into(),
                conversation: "b".into(),
            },
        })
        .unwrap(),
        encode::<Operator>(&Numbered {
            id: 1,
            body: OperatorCommand {
                words: vec!["status".into()],
                json: true,
                input: None,
                role: Role::Inspect,
            },
        })
        .unwrap(),
        encode::<Connect>(&Numbered {
            id: 1,
            body: ConnectCall::Listen { name: "ssh".into() },
        })
        .unwrap(),
        encode::<Inspect>(&Numbered {
            id: 1,
            body: InspectAnswer::Traced(trace("blocks", 7)),
        })
        .unwrap(),
        encode::<Start>(&ProcessMessage::Traced {
            rows: trace("s3", 8).rows,
            covered_ms: 9,
            over: false,
        })
        .unwrap(),
        encode::<Start>(&SupervisorMessage::Trace { for_ms: 5_000 }).unwrap(),
    ]
}

fn trace(conversation: &str, count: u64) -> Trace {
    let row = Row {
        side: Side::Asked,
        conversation: conversation.into(),
        call: "Open".into(),
        count,
        total_us: count,
        longest_us: 1,
        received: 2,
        given: 0,
    };
    Trace {
        over: true,
        covered_ms: 1_000,
        rows: vec![row; 3],
        denied: vec![("socket".into(), 1)],
        ended: vec!["filter violation socket".into()],
    }
}

#[test]
fn wrong_conversation_version_and_length_give_distinct_errors() {
    let message = encode::<Start>(&ProcessMessage::Alive).unwrap();
    assert_eq!(
        decode::<Start, ProcessMessage>(&message),
        Ok(ProcessMessage::Alive)
    );
    assert_eq!(
        decode::<Door, ProcessMessage>(&message),
        Err(DecodeError::Conversation {
            found: 1,
            expected: 4
        })
    );
    assert_eq!(
        decode::<Start, ProcessMessage>(&[1, 99, 1]),
        Err(DecodeError::Version {
            found: 99,
            expected: Start::VERSION
        })
    );
    assert_eq!(
        decode::<Start, ProcessMessage>(&[1]),
        Err(DecodeError::Short)
    );
    let mut longer = message.clone();
    longer.push(0);
    assert_eq!(
        decode::<Start, ProcessMessage>(&longer),
        Err(DecodeError::Malformed)
    );
    assert_eq!(
        decode::<Start, ProcessMessage>(&vec![1; MESSAGE_BYTES_MAX + 1]),
        Err(DecodeError::Long)
    );
    assert_eq!(
        encode::<Operator>(&Outcome {
            status: 0,
            text: "x".repeat(MESSAGE_BYTES_MAX),
            more: false
        }),
        Err(DecodeError::Long)
    );
}

#[test]
fn conversation_numbers_and_names_are_unique() {
    fn of<C: Conversation>() -> (u8, &'static str) {
        (C::NUMBER, C::NAME)
    }
    let all = [
        of::<Start>(),
        of::<Supply>(),
        of::<Connect>(),
        of::<Door>(),
        of::<Membership>(),
        of::<Blocks>(),
        of::<Metadata>(),
        of::<Operator>(),
        of::<Inspect>(),
    ];
    let numbers: std::collections::BTreeSet<u8> = all.iter().map(|one| one.0).collect();
    let names: std::collections::BTreeSet<&str> = all.iter().map(|one| one.1).collect();
    assert_eq!((numbers.len(), names.len()), (all.len(), all.len()));
}

fn open_descriptors() -> usize {
    std::fs::read_dir("/proc/self/fd").unwrap().count()
}

/// Checks three guarantees about the descriptors in packets. They share one test because it counts
/// the process's open descriptors, which tests running in parallel would disturb.
#[test]
fn descriptors_are_close_on_exec_and_refused_ones_are_closed() {
    let (ours, theirs) = Channel::pair().unwrap();
    let mut buffer = ReceiveBuffer::new();
    let null = std::fs::File::open("/dev/null").unwrap();

    theirs
        .send(b"two", &[null.as_fd(), null.as_fd()], SendFlags::empty())
        .unwrap();
    let packet = ours
        .receive(&mut buffer, RecvFlags::empty())
        .unwrap()
        .unwrap();
    assert_eq!(
        (packet.bytes.as_slice(), packet.descriptors.len()),
        (&b"two"[..], 2)
    );
    for descriptor in &packet.descriptors {
        assert!(
            rustix::io::fcntl_getfd(descriptor)
                .unwrap()
                .contains(rustix::io::FdFlags::CLOEXEC)
        );
    }
    drop(packet);

    // A peer that does not use our library can send more descriptors than a packet may have.
    let before = open_descriptors();
    send_raw(&theirs, b"flood", DESCRIPTORS_MAX + 5, &null);
    let refused = ours.receive(&mut buffer, RecvFlags::empty());
    assert!(
        matches!(refused, Err(ReceiveError::Truncated)),
        "{refused:?}"
    );
    assert_eq!(open_descriptors(), before);

    // More bytes than a packet may have, with a descriptor.
    let size = MESSAGE_BYTES_MAX + 1;
    rustix::net::sockopt::set_socket_send_buffer_size(&theirs, 4 * size).unwrap();
    send_raw(&theirs, &vec![0; size], 1, &null);
    let refused = ours.receive(&mut buffer, RecvFlags::empty());
    assert!(
        matches!(refused, Err(ReceiveError::Truncated)),
        "{refused:?}"
    );
    assert_eq!(open_descriptors(), before);

    drop(theirs);
    assert!(
        ours.receive(&mut buffer, RecvFlags::empty())
            .unwrap()
            .is_none()
    );
}

fn send_raw(channel: &Channel, bytes: &[u8], count: usize, file: &std::fs::File) {
    use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, sendmsg};
    let descriptors = vec![file.as_fd(); count];
    let mut space = vec![std::mem::MaybeUninit::uninit(); 4_096];
    let mut control = SendAncillaryBuffer::new(&mut space);
    assert!(control.push(SendAncillaryMessage::ScmRights(&descriptors)));
    sendmsg(
        channel,
        &[std::io::IoSlice::new(bytes)],
        &mut control,
        SendFlags::empty(),
    )
    .unwrap();
}

#[test]
fn sender_refuses_packets_beyond_the_limits() {
    let (ours, _theirs) = Channel::pair().unwrap();
    let null = std::fs::File::open("/dev/null").unwrap();
    let many = vec![null.as_fd(); DESCRIPTORS_MAX + 1];
    assert_eq!(
        ours.send(b"x", &many, SendFlags::empty()),
        Err(rustix::io::Errno::INVAL)
    );
    assert_eq!(
        ours.send(&vec![0; MESSAGE_BYTES_MAX + 1], &[], SendFlags::empty()),
        Err(rustix::io::Errno::MSGSIZE)
    );
}

#[test]
fn debug_form_hides_hash_keys() {
    let key = format!("{:?}", HashKey([0xAB; 32]));
    assert!(!key.to_lowercase().contains("ab, ") && !key.contains("171"));
}

#[test]
fn only_conversations_between_nodes_exceed_a_packet() {
    let long = |length| PeersCall::Propose {
        shard: 0,
        change: vec![1; length],
    };
    let message = encode::<Peers>(&long(FRAME_BYTES_MAX - 64)).unwrap();
    assert!(decode::<Peers, PeersCall>(&message).is_ok());
    assert_eq!(
        encode::<Peers>(&long(FRAME_BYTES_MAX)),
        Err(DecodeError::Long)
    );
    let bytes = vec![1_u8; MESSAGE_BYTES_MAX + 1];
    assert_eq!(
        decode::<Metadata, Call>(&bytes).err(),
        Some(DecodeError::Long)
    );
}

#[test]
fn debug_form_hides_master_keys() {
    let call = PeersCall::TakeKeys(MasterKeys(b"1 abcdef".to_vec()));
    assert!(!format!("{call:?}").contains("97"));
}
