//! Reads the requests of one connection, and answers them in order.

use crate::directory::{ClusterDirectory, Links};
use crate::limits::Client;
use crate::session::Session;
use crate::wire;
use bytes::BytesMut;
use ldap3_proto::{DisconnectionNotice, LdapMsg, LdapResultCode};
use runtime::log::LimitWarning;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

/// The longest wait for a complete request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 4 * 1024;

static INVALID_REQUEST: LimitWarning = LimitWarning::new();
static RATE_LIMIT: LimitWarning = LimitWarning::new();

pub(crate) async fn serve(
    mut socket: UnixStream,
    client: &Client,
    links: &Links,
) -> io::Result<()> {
    let name = &client.name;
    let (mut session, mut input) = (Session::new(name), BytesMut::new());
    loop {
        let request = timeout(IDLE_TIMEOUT, receive(&mut socket, &mut input)).await??;
        let delay_ms = client.charge(1, runtime::since_boot_ms());
        if delay_ms > 0 {
            RATE_LIMIT.log(format_args!("delaying the requests of {name}: rate limit"));
            sleep(Duration::from_millis(delay_ms)).await;
        }
        let (directory, mut output) = (ClusterDirectory::new(links, client), BytesMut::new());
        let stays_open = match request {
            Some(request) => session.answer(&directory, request, &mut output).await,
            None => {
                let why = "the request is malformed, too large or too deeply nested";
                INVALID_REQUEST.log(format_args!("closed a connection of {name}: {why}"));
                let notice = DisconnectionNotice::gen_response(LdapResultCode::ProtocolError, why);
                wire::encode(notice, &mut output);
                false
            }
        };
        timeout(WRITE_TIMEOUT, socket.write_all(&output)).await??;
        if !stays_open {
            return Ok(());
        }
    }
}

/// The next request; `None` if it is invalid.
async fn receive(socket: &mut UnixStream, input: &mut BytesMut) -> io::Result<Option<LdapMsg>> {
    let mut chunk = [0; READ_BYTES];
    loop {
        if let Some(request) = wire::decode(input).transpose() {
            return Ok(request.ok());
        }
        match socket.read(&mut chunk).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => input.extend_from_slice(chunk.get(..count).unwrap_or_default()),
        }
    }
}
