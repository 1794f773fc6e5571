//! Writes to the client of one SSH session: to its terminal, or to its standard output and standard
//! error.

use russh::ChannelId;
use russh::server::{Handle, Session};

/// `SSH_EXTENDED_DATA_STDERR` (RFC 4254 §5.2).
const STDERR: u32 = 1;

/// The output of one session. Errors are ignored: the SSH library reports the end of a connection.
#[derive(Clone)]
pub(crate) struct SessionOutput {
    handle: Handle,
    channel: ChannelId,
    has_terminal: bool,
}

impl SessionOutput {
    pub(crate) fn new(session: &Session, channel: ChannelId, has_terminal: bool) -> Self {
        Self {
            handle: session.handle(),
            channel,
            has_terminal,
        }
    }

    /// Writes a chunk of a response, and returns `status`. Without a terminal, errors (a `status`
    /// other than 0) go to standard error. A terminal has one output, whose lines end with CR LF.
    pub(crate) async fn show(&self, status: u8, text: &str) -> u8 {
        let (handle, channel) = (&self.handle, self.channel);
        let _ = match (self.has_terminal, status) {
            (true, _) => handle.data(channel, text.replace('\n', "\r\n")).await,
            (false, 0) => handle.data(channel, text.to_owned()).await,
            (false, _) => handle.extended_data(channel, STDERR, text.to_owned()).await,
        };
        status
    }

    /// Writes a usage error, and returns its exit status.
    pub(crate) async fn usage_error(&self, why: &str) -> u8 {
        self.show(2, &format!("trousseau: {why}\n")).await
    }

    /// Writes `text` unchanged.
    pub(crate) async fn write(&self, text: String) {
        if !text.is_empty() {
            let _ = self.handle.data(self.channel, text).await;
        }
    }

    /// Writes a frame of a context's session.
    pub(crate) async fn send_frame(&self, frame: &ssh_tunnel::Frame, payload: &[u8]) {
        if let Ok(bytes) = ssh_tunnel::encode(frame, payload) {
            let _ = self.handle.data(self.channel, bytes).await;
        }
    }

    /// Ends the session with this exit status.
    pub(crate) async fn end(&self, status: u8) {
        let (handle, channel) = (&self.handle, self.channel);
        let _ = handle.exit_status_request(channel, status.into()).await;
        let _ = handle.eof(channel).await;
        let _ = handle.close(channel).await;
    }
}
