//! The HTTP/1.1 client for servers outside the cluster.

use crate::OutsideStream;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use std::cell::RefCell;
use tokio::task::{JoinHandle, spawn_local, yield_now};

/// Why a request has failed. Except for `Connect`, the server may have received it.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// There is no connection.
    #[error("{0}")]
    Connect(String),
    /// A reused connection has failed before the response. The server may just have closed it.
    #[error("{}", describe(.0))]
    Stale(hyper::Error),
    /// The connection has failed, or the response is invalid.
    #[error("{}", describe(.0))]
    Exchange(#[from] hyper::Error),
    /// The body exceeds the caller's limit.
    #[error("the response is too long")]
    TooLong,
}

/// A client for one server, which reuses its connections. It adds no header, follows no redirect,
/// and has no timeout. Needs a tokio context that allows local tasks.
#[derive(Default)]
pub struct HttpClient {
    /// Idle connections, and those on which a body is still arriving.
    pool: RefCell<Vec<Connection>>,
}

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    /// Owns the socket, until either side closes the connection.
    task: JoinHandle<hyper::Result<()>>,
    is_awaiting_response: bool,
}

impl HttpClient {
    /// Sends a request, and returns when the headers of the response have arrived. Awaits `connect`
    /// only if no connection is idle. Cancelling the call closes its connection.
    pub async fn send(
        &self,
        request: Request<Full<Bytes>>,
        connect: impl Future<Output = Result<OutsideStream, String>>,
    ) -> Result<Response<Incoming>, HttpError> {
        // A connection whose response has just ended becomes ready when its task runs.
        yield_now().await;
        if let Some(idle) = self.take_idle() {
            return self.send_on(idle, request).await.map_err(HttpError::Stale);
        }
        let stream = connect.await.map_err(HttpError::Connect)?;
        let (sender, driver) = handshake(TokioIo::new(stream)).await?;
        let connection = Connection {
            sender,
            task: spawn_local(driver),
            is_awaiting_response: false,
        };
        Ok(self.send_on(connection, request).await?)
    }

    /// Like [`HttpClient::send`], but also reads a body of up to `bytes_max`.
    pub async fn fetch(
        &self,
        request: Request<Full<Bytes>>,
        connect: impl Future<Output = Result<OutsideStream, String>>,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        read_body(self.send(request, connect).await?, bytes_max).await
    }

    async fn send_on(
        &self,
        mut connection: Connection,
        request: Request<Full<Bytes>>,
    ) -> hyper::Result<Response<Incoming>> {
        connection.is_awaiting_response = true;
        let response = connection.sender.send_request(request).await?;
        connection.is_awaiting_response = false;
        self.pool.borrow_mut().push(connection);
        Ok(response)
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut pool = self.pool.borrow_mut();
        pool.retain(|one| !one.sender.is_closed());
        let idle = pool.iter().rposition(|one| one.sender.is_ready())?;
        Some(pool.remove(idle))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // The task would wait forever for a server that does not read the request.
        if self.is_awaiting_response {
            self.task.abort();
        }
    }
}

/// Reads a body of up to `bytes_max`. Its connection can then be reused.
pub async fn read_body(
    response: Response<Incoming>,
    bytes_max: usize,
) -> Result<Response<Bytes>, HttpError> {
    let (head, mut body) = response.into_parts();
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        if bytes.len() > bytes_max {
            return Err(HttpError::TooLong);
        }
    }
    Ok(Response::from_parts(head, bytes.into()))
}

fn describe(error: &hyper::Error) -> String {
    if error.is_parse() {
        format!("invalid HTTP response: {error}")
    } else if error.is_incomplete_message() || error.is_closed() || error.is_canceled() {
        "connection closed before the response".into()
    } else {
        error.to_string()
    }
}
