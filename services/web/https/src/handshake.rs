//! One handshake with a client.
//!
//! This module reads one record at a time, and stops at the end of the handshake. So the request,
//! which often arrives together with the end of the handshake, is still in the socket when the
//! connection is handed over.

use protocol::passage::PIECE_BYTES_MAX;
use protocol::tls::{SessionKeys, TlsVersion};
use rustls::server::{Accepted, AcceptedAlert, Acceptor};
use rustls::{ProtocolVersion, ServerConnection};
use std::io;
use std::time::Duration;
use tls_configs::{ACME_PROTOCOL, Configs, HTTP_2, Purpose};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The time limit for the ClientHello, and again for the rest of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The header of a record: type, version, length.
const HEADER_BYTES: usize = 5;
/// The longest body of a record (RFC 5246, 6.2.3).
const BODY_BYTES_MAX: usize = (1 << 14) + 2_048;
/// The maximum number of records in which a client may send its handshake messages. Most use two to
/// four.
const RECORDS_MAX: usize = 32;
/// change_cipher_spec, alert, handshake and application_data.
const KINDS: std::ops::RangeInclusive<u8> = 20..=23;
/// The alert `unrecognized_name` (RFC 6066, 3), fatal, in a record of its own.
const NO_SUCH_HOST: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];
/// The response for clients that speak HTTP without TLS.
const PLAIN_HTTP: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\nThis port requires TLS: use https://\r\n";

/// A connection whose handshake is complete.
pub(crate) struct Session {
    /// The requested host: the SNI name, or else the address that the client connected to.
    pub(crate) host: String,
    pub(crate) keys: SessionKeys,
    pub(crate) is_http2: bool,
}

/// The unencrypted ClientHello.
pub(crate) struct Hello {
    accepted: Accepted,
    /// The raw bytes as received.
    pub(crate) bytes: Vec<u8>,
}

impl Hello {
    /// The SNI name. Clients that connect by IP address send none.
    pub(crate) fn name(&self) -> Option<String> {
        let hello = self.accepted.client_hello();
        hello.server_name().map(str::to_ascii_lowercase)
    }

    /// Whether the client is a CA that validates a challenge.
    pub(crate) fn is_challenge(&self) -> bool {
        let is_acme = |protocol| protocol == ACME_PROTOCOL;
        let protocols = self.accepted.client_hello().alpn();
        protocols.is_some_and(|mut all| all.any(is_acme))
    }
}

/// Reads the ClientHello. Fails with `InvalidData` if the client does not speak TLS.
pub(crate) async fn read_hello(tcp: &mut TcpStream) -> io::Result<Hello> {
    let (mut acceptor, mut bytes) = (Acceptor::default(), Vec::new());
    let hello = async {
        for _ in 0..RECORDS_MAX {
            let record = read_record(tcp).await?;
            bytes.extend(&record);
            if bytes.len() > PIECE_BYTES_MAX {
                break;
            }
            let mut rest = record.as_slice();
            while !rest.is_empty() && acceptor.read_tls(&mut rest)? > 0 {}
            match acceptor.accept() {
                Ok(Some(accepted)) => return Ok(Hello { accepted, bytes }),
                Ok(None) => {}
                Err((error, alert)) => {
                    send_alert(tcp, alert).await?;
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
            }
        }
        Err(io::ErrorKind::InvalidData.into())
    };
    timeout(HANDSHAKE_TIMEOUT, hello).await?
}

/// Completes the handshake with a client that requests `host`. Returns `None` for a CA's
/// TLS-ALPN-01 validation connection. Fails with `NotFound` if the host is not served.
pub(crate) async fn accept(
    tcp: &mut TcpStream,
    Hello { accepted, .. }: Hello,
    host: String,
    purpose: Purpose,
    configs: &Configs,
) -> io::Result<Option<Session>> {
    let config = configs.find(&host, purpose).await;
    let Some(config) = config.map_err(io::Error::other)? else {
        refuse_host(tcp).await?;
        return Err(io::ErrorKind::NotFound.into());
    };
    let mut tls = match accepted.into_connection(config) {
        Ok(tls) => tls,
        Err((error, alert)) => {
            send_alert(tcp, alert).await?;
            return Err(io::Error::other(error));
        }
    };
    timeout(HANDSHAKE_TIMEOUT, complete(tcp, &mut tls)).await??;
    if purpose == Purpose::Challenge {
        return Ok(None);
    }
    let version = match tls.protocol_version() {
        Some(ProtocolVersion::TLSv1_2) => TlsVersion::Tls12,
        _ => TlsVersion::Tls13,
    };
    let is_http2 = tls.alpn_protocol() == Some(HTTP_2);
    let secrets = tls.dangerous_extract_secrets().map_err(io::Error::other)?;
    let keys = tls_records::session_keys(version, secrets);
    Ok(keys.map(|keys| Session {
        host,
        keys,
        is_http2,
    }))
}

/// Tells a client that its host is not served.
pub(crate) async fn refuse_host(tcp: &mut TcpStream) -> io::Result<()> {
    tcp.write_all(&NO_SUCH_HOST).await
}

/// Exchanges messages until both sides have finished.
async fn complete(tcp: &mut TcpStream, tls: &mut ServerConnection) -> io::Result<()> {
    for _ in 0..RECORDS_MAX {
        send(tcp, tls).await?;
        if !tls.is_handshaking() {
            return Ok(());
        }
        let record = read_record(tcp).await?;
        let mut rest = record.as_slice();
        while !rest.is_empty() {
            tls.read_tls(&mut rest)?;
            if let Err(error) = tls.process_new_packets() {
                // The alert tells the client the reason.
                send(tcp, tls).await?;
                return Err(io::Error::other(error));
            }
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}

async fn send(tcp: &mut TcpStream, tls: &mut ServerConnection) -> io::Result<()> {
    let mut bytes = Vec::new();
    while tls.wants_write() {
        tls.write_tls(&mut bytes)?;
    }
    tcp.write_all(&bytes).await
}

async fn send_alert(tcp: &mut TcpStream, mut alert: AcceptedAlert) -> io::Result<()> {
    let mut bytes = Vec::new();
    alert.write_all(&mut bytes)?;
    tcp.write_all(&bytes).await
}

async fn read_record(tcp: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut record = vec![0; HEADER_BYTES];
    tcp.read_exact(&mut record).await?;
    let [kind, major, _, high, low] = record.as_slice() else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let length = usize::from(u16::from_be_bytes([*high, *low]));
    if !KINDS.contains(kind) || *major != 3 || length > BODY_BYTES_MAX {
        if kind.is_ascii_uppercase() {
            tcp.write_all(PLAIN_HTTP).await?;
        }
        return Err(io::ErrorKind::InvalidData.into());
    }
    record.resize(HEADER_BYTES + length, 0);
    let body = record.get_mut(HEADER_BYTES..).unwrap_or_default();
    tcp.read_exact(body).await?;
    Ok(record)
}
