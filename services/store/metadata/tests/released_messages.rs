//! Compatibility between nodes of all releases: the current program reads every message that a
//! released program can send to another node or write into Raft's log, and encodes it to the same
//! bytes.
//!
//! `released/*.txt` has messages of each release, enough for every variant of every type in them.
//! Each line has the kind, the bytes and the decoded value. A failure means that a field was added
//! or removed, or that a variant was not added after the others. Nodes would then misunderstand
//! each other during an upgrade. If a field or variant was only renamed, rename it in the file too.
//!
//! `RECORD=FILE cargo test -p metadata --test released_messages` writes such a file for a new
//! release.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "tests: a panic is the failure"
)]

mod any_value;

use any_value::Values;
use protocol::bus::BusError;
use protocol::cluster::{AdmissionCall, AdmissionError, Roster};
use protocol::copies::{CopyAnswer, CopyCall};
use protocol::mesh::OpenRemote;
use protocol::peers::{PeersAnswer, PeersCall};
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::{Debug, Write};

const RELEASED: [&str; 3] = [
    include_str!("released/85fcad5.txt"),
    include_str!("released/ad8588a.txt"),
    include_str!("released/11a62333.txt"),
];

/// An action for each kind of message.
trait Visit {
    fn kind<T: Serialize + DeserializeOwned + Debug>(&mut self, name: &str);
}

/// Every kind of message between nodes, and the commands in Raft's log.
fn each_kind(visit: &mut impl Visit) {
    visit.kind::<PeersCall>("peers call");
    visit.kind::<PeersAnswer>("peers answer");
    visit.kind::<CopyCall>("copies call");
    visit.kind::<Result<CopyAnswer, protocol::block::BlockError>>("copies answer");
    visit.kind::<AdmissionCall>("admission call");
    visit.kind::<Result<Roster, AdmissionError>>("admission answer");
    visit.kind::<OpenRemote>("mesh call");
    visit.kind::<Result<(), BusError>>("mesh answer");
    visit.kind::<metadata_state::Command>("command");
}

/// Checks the lines of one file.
struct Read {
    lines: Vec<(&'static str, &'static str, &'static str)>,
    checked: usize,
}

impl Visit for Read {
    fn kind<T: Serialize + DeserializeOwned + Debug>(&mut self, name: &str) {
        for (kind, bytes, meaning) in &self.lines {
            if *kind != name {
                continue;
            }
            let bytes = hex::decode(bytes).unwrap();
            let read = postcard::take_from_bytes::<T>(&bytes);
            let Ok((message, [])) = read else {
                panic!("{name}: no longer decodes: {meaning}");
            };
            assert_eq!(
                format!("{message:?}"),
                *meaning,
                "{name}: decodes differently"
            );
            let again = postcard::to_vec(&message).unwrap();
            assert_eq!(again, bytes, "{name}: encodes differently: {meaning}");
            self.checked += 1;
        }
    }
}

/// Writes the lines of a new file.
struct Record(String);

impl Visit for Record {
    fn kind<T: Serialize + DeserializeOwned + Debug>(&mut self, name: &str) {
        let mut values = Values::default();
        let mut idle = 0;
        while idle < 20_000 {
            let message: T = values.next();
            idle += 1;
            if values.had_new_variant() {
                idle = 0;
                let bytes = hex::encode(postcard::to_vec(&message).unwrap());
                writeln!(self.0, "{name}\t{bytes}\t{message:?}").unwrap();
            }
        }
    }
}

#[test]
fn messages_of_released_programs_keep_their_bytes() {
    if let Ok(file) = std::env::var("RECORD") {
        let mut record = Record(String::new());
        each_kind(&mut record);
        std::fs::write(file, record.0).unwrap();
    }
    for released in RELEASED {
        let line = |line: &'static str| {
            let mut parts = line.splitn(3, '\t');
            let mut part = || parts.next().unwrap();
            (part(), part(), part())
        };
        let lines: Vec<_> = released.lines().map(line).collect();
        let mut read = Read { lines, checked: 0 };
        each_kind(&mut read);
        assert!(read.checked > 100, "{} lines", read.checked);
        assert_eq!(
            read.checked,
            read.lines.len(),
            "a kind of message is not checked"
        );
    }
}
