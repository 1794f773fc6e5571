//! Tests kTLS in the appliance's kernel, using two processes that each hold only one end of a
//! connection.
//!
//! `qemu-tests/machine/test_ktls.py` boots the kernel with this program as `/init` and nothing
//! else. The program acts as the bus: it makes a TCP connection, gives the kernel the keys of both
//! ends (as after a handshake), and starts a writer and a reader with their ends as standard input.
//! Neither is aware of TLS. The program then repeats this without keys at the reader's end, which
//! shows what is on the wire. Then the bus's own code installs the keys, and two services talk over
//! `runtime::Stream` as between nodes. Each result is a line on the serial console.
#![forbid(unsafe_code)]

mod services;

use netlink_packet_core::{Emitable, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{LinkFlags, LinkMessage};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{TcpTlsRx, TcpTlsTx, TcpUlp, TlsCryptoInfo};
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, send, socket_with};
use std::error::Error;
use std::io::{Read, Write, stdin};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::process::{Command, Stdio};

/// The path from which the kernel starts this program. The program also uses it to spawn its child
/// processes.
const PROGRAM: &str = "/init";
const TEXT: &[u8] = b"only descriptors";
/// The first bytes of a TLS 1.3 application record (RFC 8446, 5.2).
const RECORD: [u8; 3] = [23, 3, 3];
/// The interface index of the loopback device, which is the first in every network namespace.
const LOOPBACK: u32 = 1;

type Outcome = Result<(), Box<dyn Error>>;

fn main() {
    match std::env::args().nth(1).as_deref() {
        Some("write") => report_error("writer", write()),
        Some("read") => report_error("reader", read()),
        Some(role) => report_error(role, services::run_role(role)),
        None => {
            report_error("bus", bus());
            // Returns only on failure. PID 1 then exits, which the test also detects.
            let _ = nix::sys::reboot::reboot(nix::sys::reboot::RebootMode::RB_POWER_OFF);
        }
    }
}

/// Prints an error to stderr, which is the serial console.
fn report_error(role: &str, outcome: Outcome) {
    if let Err(error) = outcome {
        eprintln!("ktls: {role}: {error}");
    }
}

fn bus() -> Outcome {
    enable_loopback()?;
    for (name, keys) in ciphers() {
        eprintln!("ktls: {name}, both ends have keys");
        transfer(&keys, true)?;
        eprintln!("ktls: {name}, the reader has none");
        transfer(&keys, false)?;
    }
    services::test_endings()?;
    eprintln!("ktls: done");
    Ok(())
}

fn transfer(keys: &TlsCryptoInfo, both: bool) -> Outcome {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let from = TcpStream::connect(listener.local_addr()?)?;
    let (to, _) = listener.accept()?;
    setsockopt(&from, TcpUlp::default(), b"tls")?;
    setsockopt(&from, TcpTlsTx, keys)?;
    if both {
        setsockopt(&to, TcpUlp::default(), b"tls")?;
        setsockopt(&to, TcpTlsRx, keys)?;
    }
    let start = |role: &str, end: TcpStream| {
        let end = Stdio::from(OwnedFd::from(end));
        Command::new(PROGRAM).arg(role).stdin(end).spawn()
    };
    let mut writer = start("write", from)?;
    writer.wait()?;
    start("read", to)?.wait()?;
    Ok(())
}

/// A process that writes to the descriptor that it was given.
fn write() -> Outcome {
    let mut end = std::fs::File::from(stdin().as_fd().try_clone_to_owned()?);
    end.write_all(TEXT)?;
    Ok(())
}

/// A process that reads its input until EOF.
fn read() -> Outcome {
    let mut bytes = Vec::new();
    stdin().read_to_end(&mut bytes)?;
    let found = match bytes.as_slice() {
        TEXT => "the text",
        bytes
            if bytes.starts_with(&RECORD)
                && !bytes.windows(TEXT.len()).any(|part| part == TEXT) =>
        {
            "a TLS record"
        }
        _ => "something else",
    };
    eprintln!("ktls: the reader found {found}");
    Ok(())
}

/// Fixed test keys, shared by the writer and the reader as if a handshake had negotiated them.
fn ciphers() -> [(&'static str, TlsCryptoInfo); 3] {
    let info = |cipher_type| libc::tls_crypto_info {
        version: libc::TLS_1_3_VERSION,
        cipher_type,
    };
    [
        (
            "AES-128-GCM",
            TlsCryptoInfo::Aes128Gcm(libc::tls12_crypto_info_aes_gcm_128 {
                info: info(libc::TLS_CIPHER_AES_GCM_128),
                iv: [1; 8],
                key: [2; 16],
                salt: [3; 4],
                rec_seq: [0; 8],
            }),
        ),
        (
            "AES-256-GCM",
            TlsCryptoInfo::Aes256Gcm(libc::tls12_crypto_info_aes_gcm_256 {
                info: info(libc::TLS_CIPHER_AES_GCM_256),
                iv: [1; 8],
                key: [2; 32],
                salt: [3; 4],
                rec_seq: [0; 8],
            }),
        ),
        (
            "ChaCha20-Poly1305",
            TlsCryptoInfo::Chacha20Poly1305(libc::tls12_crypto_info_chacha20_poly1305 {
                info: info(libc::TLS_CIPHER_CHACHA20_POLY1305),
                iv: [1; 12],
                key: [2; 32],
                salt: [],
                rec_seq: [0; 8],
            }),
        ),
    ]
}

fn enable_loopback() -> Outcome {
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        None,
    )?;
    let mut link = LinkMessage::default();
    link.header.index = LOOPBACK;
    link.header.flags = LinkFlags::Up;
    link.header.change_mask = LinkFlags::Up;
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST;
    let packet = NetlinkMessage::new(
        header,
        NetlinkPayload::from(RouteNetlinkMessage::SetLink(link)),
    );
    let mut bytes = Vec::new();
    packet.emit(&mut bytes)?;
    send(&socket, &bytes, SendFlags::empty())?;
    Ok(())
}
