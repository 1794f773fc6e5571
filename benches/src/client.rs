//! A small S3 client: one keep-alive connection, one request at a time, and little CPU overhead.

use crate::error::Error;
use crate::node::Target;
use s3_wire::dates::amz_date;
use s3_wire::headers::RequestView;
use s3_wire::sigv4::client::{Credentials, sign_with_key};
use s3_wire::sigv4::{PayloadHash, SigningKey};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant, SystemTime};

/// The read timeout for responses.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of the response headers in bytes.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// One request.
pub(crate) struct Request<'a> {
    pub(crate) method: &'a str,
    /// Percent-encoded.
    pub(crate) path: &'a str,
    /// The query string, percent-encoded and without `?`.
    pub(crate) query: &'a str,
    /// Without `host`, `content-length` and the signature's headers.
    pub(crate) headers: &'a [(&'a str, String)],
    pub(crate) body: &'a [u8],
    pub(crate) payload: PayloadHash,
}

/// One response. Its body is in [`Connection::body`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// From the first byte sent to the last byte received, in nanoseconds. Excludes signing.
    pub(crate) elapsed_ns: u64,
}

/// A connection with its signing key and reusable buffers.
pub(crate) struct Connection {
    target: Target,
    stream: TcpStream,
    key: (String, SigningKey),
    /// The request's headers, followed by a small body.
    out: Vec<u8>,
    /// The body of the last response.
    body: Vec<u8>,
    /// Received bytes: the response's headers and perhaps the start of its body.
    head: Vec<u8>,
}

impl Connection {
    /// Connects to the server and derives the signing key.
    pub(crate) fn open(target: &Target) -> Result<Connection, Error> {
        let stream = connect(target)?;
        let day = today();
        let key = SigningKey::derive(&target.secret_key, &day, &target.region);
        Ok(Connection {
            target: target.clone(),
            stream,
            key: (day, key),
            out: Vec::new(),
            body: Vec::new(),
            head: Vec::new(),
        })
    }

    /// Replaces the TCP connection with a new one.
    pub(crate) fn reconnect(&mut self) -> Result<(), Error> {
        self.stream = connect(&self.target)?;
        Ok(())
    }

    /// The body of the last response.
    pub(crate) fn body(&self) -> &[u8] {
        &self.body
    }

    /// Signs and sends a request and waits for the whole response.
    pub(crate) fn send(&mut self, request: &Request<'_>) -> Result<Response, Error> {
        self.sign(request)?;
        let begin = Instant::now();
        // Small bodies are sent with the headers, so that a PUT is one packet.
        let is_inline = request.body.len() <= 16 << 10;
        if is_inline {
            self.out.extend_from_slice(request.body);
        }
        self.stream
            .write_all(&self.out)
            .map_err(Error::io("sending a request"))?;
        if !is_inline {
            self.stream
                .write_all(request.body)
                .map_err(Error::io("sending a body"))?;
        }
        let (status, close) = self.receive(request.method == "HEAD")?;
        let elapsed_ns = u64::try_from(begin.elapsed().as_nanos()).unwrap_or(u64::MAX);
        if close {
            self.reconnect()?;
        }
        Ok(Response { status, elapsed_ns })
    }

    /// Sends a request and fails unless the status is one of `statuses`.
    pub(crate) fn expect(
        &mut self,
        request: &Request<'_>,
        statuses: &[u16],
    ) -> Result<Response, Error> {
        let response = self.send(request)?;
        if statuses.contains(&response.status) {
            return Ok(response);
        }
        let body = String::from_utf8_lossy(self.body.get(..500).unwrap_or(&self.body)).into_owned();
        let what = format!(
            "{} {}?{}: {} {body}",
            request.method, request.path, request.query, response.status
        );
        Err(Error::Response(what))
    }

    /// Writes the request's headers to `self.out`.
    fn sign(&mut self, request: &Request<'_>) -> Result<(), Error> {
        let day = today();
        if self.key.0 != day {
            let key = SigningKey::derive(&self.target.secret_key, &day, &self.target.region);
            self.key = (day, key);
        }
        let mut headers: Vec<(&str, &str)> = vec![("host", &self.target.address)];
        headers.extend(
            request
                .headers
                .iter()
                .map(|(name, value)| (*name, value.as_str())),
        );
        let view = RequestView {
            method: request.method,
            path: request.path,
            query: request.query,
            headers: &headers,
        };
        let credentials = Credentials {
            access_key: &self.target.access_key,
            secret_key: &self.target.secret_key,
            region: &self.target.region,
        };
        let signed = sign_with_key(&credentials, &self.key.1, &view, request.payload, now_s())
            .map_err(|error| Error::Response(error.to_string()))?;
        self.out.clear();
        let separator = if request.query.is_empty() { "" } else { "?" };
        let line = format!(
            "{} {}{separator}{} HTTP/1.1\r\n",
            request.method, request.path, request.query
        );
        self.out.extend_from_slice(line.as_bytes());
        let added = signed
            .headers
            .iter()
            .map(|(name, value)| (*name, value.as_str()));
        for (name, value) in headers.iter().copied().chain(added) {
            for part in [name, ": ", value, "\r\n"] {
                self.out.extend_from_slice(part.as_bytes());
            }
        }
        if !request.body.is_empty() || matches!(request.method, "PUT" | "POST") {
            let line = format!("content-length: {}\r\n", request.body.len());
            self.out.extend_from_slice(line.as_bytes());
        }
        self.out.extend_from_slice(b"\r\n");
        Ok(())
    }

    /// Reads one response; returns its status and whether the server closes the connection.
    fn receive(&mut self, is_head: bool) -> Result<(u16, bool), Error> {
        loop {
            let head_bytes = self.receive_head()?;
            let text = String::from_utf8_lossy(self.head.get(..head_bytes).unwrap_or_default());
            let head = Head::parse(&text)?;
            self.head.drain(..head_bytes);
            if head.status == 100 {
                continue;
            }
            self.body.clear();
            match head.length {
                _ if is_head || matches!(head.status, 204 | 304) => {}
                Length::Known(bytes) => self.receive_exactly(bytes)?,
                Length::Chunked => self.receive_chunked()?,
            }
            if !self.head.is_empty() {
                return Err(Error::Response(
                    "bytes after the end of a response".to_owned(),
                ));
            }
            return Ok((head.status, head.close));
        }
    }

    /// Fills `self.head` up to the empty line; returns the offset of the body.
    fn receive_head(&mut self) -> Result<usize, Error> {
        let mut searched = 0;
        loop {
            let from = searched.min(self.head.len());
            let rest = self.head.get(from..).unwrap_or_default();
            if let Some(at) = rest.windows(4).position(|window| window == b"\r\n\r\n") {
                return Ok(from + at + 4);
            }
            if self.head.len() > HEAD_BYTES_MAX {
                return Err(Error::Response("the headers are too long".to_owned()));
            }
            searched = self.head.len().saturating_sub(3);
            self.receive_some()?;
        }
    }

    /// Appends received bytes to `self.head`.
    fn receive_some(&mut self) -> Result<(), Error> {
        let mut chunk = [0; 16 << 10];
        let bytes = self
            .stream
            .read(&mut chunk)
            .map_err(Error::io("receiving a response"))?;
        if bytes == 0 {
            return Err(Error::Response("the connection was closed".to_owned()));
        }
        self.head
            .extend_from_slice(chunk.get(..bytes).unwrap_or_default());
        Ok(())
    }

    fn receive_exactly(&mut self, bytes: usize) -> Result<(), Error> {
        let buffered = bytes.min(self.head.len());
        self.body.extend(self.head.drain(..buffered));
        let filled = self.body.len();
        self.body.resize(bytes, 0);
        let rest = self.body.get_mut(filled..).unwrap_or_default();
        self.stream
            .read_exact(rest)
            .map_err(Error::io("receiving a body"))
    }

    fn receive_chunked(&mut self) -> Result<(), Error> {
        loop {
            let line = self.receive_line()?;
            let size = usize::from_str_radix(line.split(';').next().unwrap_or("").trim(), 16)
                .map_err(|_| Error::Response(format!("invalid chunk size {line}")))?;
            while self.head.len() < size {
                self.receive_some()?;
            }
            self.body.extend(self.head.drain(..size));
            let end = self.receive_line()?;
            if !end.is_empty() {
                return Err(Error::Response("no CRLF after a chunk".to_owned()));
            }
            if size == 0 {
                return Ok(());
            }
        }
    }

    fn receive_line(&mut self) -> Result<String, Error> {
        loop {
            if let Some(at) = self.head.windows(2).position(|window| window == b"\r\n") {
                let line: Vec<u8> = self.head.drain(..at + 2).take(at).collect();
                return Ok(String::from_utf8_lossy(&line).into_owned());
            }
            self.receive_some()?;
        }
    }
}

/// The length of a body.
enum Length {
    Known(usize),
    Chunked,
}

/// The parts of a response's headers that matter here.
struct Head {
    status: u16,
    length: Length,
    close: bool,
}

impl Head {
    fn parse(text: &str) -> Result<Head, Error> {
        let mut lines = text.split("\r\n");
        let status_line = lines.next().unwrap_or_default();
        let status = status_line
            .split(' ')
            .nth(1)
            .and_then(|code| code.parse().ok());
        let status = status.ok_or_else(|| Error::Response(status_line.to_owned()))?;
        // A response without a length would end when the connection closes. No S3 server sends
        // one on a keep-alive connection.
        let mut head = Head {
            status,
            length: Length::Known(0),
            close: false,
        };
        for line in lines {
            let Some((name, value)) = line.split_once(':') else {
                continue;
            };
            match (name.to_ascii_lowercase().as_str(), value.trim()) {
                ("content-length", bytes) => {
                    let bytes = bytes
                        .parse()
                        .map_err(|_| Error::Response(line.to_owned()))?;
                    head.length = Length::Known(bytes);
                }
                ("transfer-encoding", "chunked") => head.length = Length::Chunked,
                ("connection", value) => head.close = value.eq_ignore_ascii_case("close"),
                _ => {}
            }
        }
        Ok(head)
    }
}

fn connect(target: &Target) -> Result<TcpStream, Error> {
    let action = || format!("connecting to {}", target.address);
    let stream = TcpStream::connect(&target.address).map_err(Error::io(action()))?;
    stream.set_nodelay(true).map_err(Error::io(action()))?;
    stream
        .set_read_timeout(Some(TIMEOUT))
        .map_err(Error::io(action()))?;
    Ok(stream)
}

fn now_s() -> u64 {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

/// The current date as `YYYYMMDD`.
fn today() -> String {
    let mut date = amz_date(now_s());
    date.truncate(8);
    date
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use std::net::TcpListener;

    /// Starts a server that sends `responses` in order on one connection, one per request.
    fn server(responses: Vec<&'static [u8]>) -> Target {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            for response in responses {
                let mut request = [0; 4096];
                assert!(stream.read(&mut request).unwrap() > 0);
                // Two writes, so that the read boundaries vary.
                let (first, second) = response.split_at(response.len() / 2);
                stream.write_all(first).unwrap();
                std::thread::sleep(Duration::from_millis(5));
                stream.write_all(second).unwrap();
            }
        });
        let text = |text: &str| text.to_owned();
        Target {
            address,
            access_key: text("a"),
            secret_key: text("s"),
            region: text("r"),
        }
    }

    #[test]
    fn responses_of_every_framing_are_read() {
        let target = server(vec![
            b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n",
        ]);
        let mut connection = Connection::open(&target).unwrap();
        let mut check = |method: &str, status: u16, body: &[u8]| {
            let request = Request {
                method,
                path: "/b/k",
                query: "",
                headers: &[],
                body: b"",
                payload: PayloadHash::Unsigned,
            };
            assert_eq!(
                connection.expect(&request, &[status]).unwrap().status,
                status
            );
            assert_eq!(connection.body(), body);
        };
        check("GET", 200, b"hello");
        check("PUT", 204, b"");
        check("GET", 200, b"abcde");
        check("HEAD", 200, b"");
    }
}
