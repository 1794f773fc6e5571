//! The proxy's end: answers the command line's socket as the application's init would.

use super::{Call, RemoteRequests, Reply, Size, read, reader, writer};
use crate::POLL_INTERVAL;
use crate::proxy::Proxy;
use containers::requests::{Answer, HangUp, refusal};
use protocol::Conversation;
use runtime::CallError;
use rustix::termios::{OptionalActions, tcgetattr, tcgetwinsize, tcsetattr};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

/// Covers a failover.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("its node does not respond, or runs a release before 0.4")]
    Unreachable,
    #[error("{0} runs it, and does not trust this node; see `trousseau node trust --help`")]
    Untrusted(String),
    #[error("it has moved to another node")]
    Moved,
    #[error("the connection to its node has ended: {0}")]
    Lost(#[from] CallError),
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

struct Connection {
    node: String,
    client: runtime::Client<RemoteRequests>,
}

impl Answer for Proxy {
    async fn answer(&self, request: Vec<u8>, stdio: Vec<OwnedFd>, hang_up: HangUp<'_>) -> Vec<u8> {
        tokio::select! {
            response = self.forward_request(request, stdio) => response.unwrap_or_else(|why| refusal(&why)),
            () = hang_up => Vec::new(),
        }
    }
}

impl Proxy {
    /// It follows `node` throughout, which keeps the proxy from being idle.
    async fn forward_request(
        &self,
        request: Vec<u8>,
        stdio: Vec<OwnedFd>,
    ) -> Result<Vec<u8>, Error> {
        let size = stdio.first().and_then(make_raw);
        let connection = timeout(CONNECT_TIMEOUT, self.open_request(size))
            .await
            .or(Err(Error::Unreachable))??;
        let mut stdio = stdio.into_iter();
        let [input, output, errors] = [(); 3].map(|()| stdio.next());
        let perform = async {
            tokio::try_join!(
                connection.call(Call::Perform(request)),
                connection.copy_output(0, output),
                connection.copy_output(1, errors),
            )
        };
        let mut node = self.node.subscribe();
        tokio::select! {
            results = perform => Ok(results?.0),
            Err(error) = connection.copy_input(input, size) => Err(error),
            // The old node may never respond.
            _ = node.wait_for(|node| !node.is_empty() && *node != connection.node) => Err(Error::Moved),
        }
    }

    /// Retries until the node that runs the application has responded.
    async fn open_request(&self, size: Option<Size>) -> Result<Connection, Error> {
        let Self {
            bus, service, node, ..
        } = self;
        let mut changes = node.subscribe();
        loop {
            let node = changes.borrow_and_update().clone();
            let attempt = async {
                let channel = bus.open_on(service, RemoteRequests::NAME, &node).await?;
                let connection = Connection {
                    node,
                    client: runtime::Client::over(channel),
                };
                connection.call(Call::Open(size)).await.map(|_| connection)
            };
            tokio::select! {
                opened = attempt => match opened {
                    Err(Error::Lost(_)) => sleep(POLL_INTERVAL).await,
                    opened => return opened,
                },
                _ = changes.changed() => {}
            }
        }
    }
}

impl Connection {
    async fn call(&self, call: Call) -> Result<Vec<u8>, Error> {
        match self.client.call(&call, &[]).await?.0 {
            Reply::Done(bytes) => Ok(bytes),
            Reply::Untrusted => Err(Error::Untrusted(self.node.clone())),
            Reply::Failed(why) => Err(Error::Failed(why)),
        }
    }

    /// Also passes on each new `size` of a terminal.
    async fn copy_input(&self, input: Option<OwnedFd>, mut size: Option<Size>) -> Result<!, Error> {
        let input = input.map(reader).transpose()?;
        while let Some(input) = &input {
            if let Ok(bytes) = timeout(POLL_INTERVAL, read(input)).await {
                let is_last = bytes.is_empty();
                // A command need not read all of its input.
                if self.call(Call::Write(bytes)).await.is_err() || is_last {
                    break;
                }
            }
            if let Some(new) = size.and_then(|old| size_of(input).filter(|new| *new != old)) {
                size = Some(new);
                self.call(Call::Resize(new)).await?;
            }
        }
        std::future::pending().await
    }

    async fn copy_output(&self, number: u8, output: Option<OwnedFd>) -> Result<(), Error> {
        let mut output = output.map(writer).transpose()?;
        while let Some(output) = &mut output
            && let bytes @ [_, ..] = &*self.call(Call::Read(number)).await?
        {
            output.write_all(bytes).await?;
        }
        Ok(())
    }
}

/// If this is a terminal, leaves echo and signals to the one on the other node, and returns its size.
fn make_raw(input: &OwnedFd) -> Option<Size> {
    let mut settings = tcgetattr(input).ok()?;
    settings.make_raw();
    tcsetattr(input, OptionalActions::Now, &settings).ok()?;
    size_of(input)
}

fn size_of(terminal: impl AsFd) -> Option<Size> {
    tcgetwinsize(terminal)
        .ok()
        .map(|size| (size.ws_row, size.ws_col))
}
