//! The HTTP messages of UPnP. Some routers compare header names case-sensitively, and hyper cannot
//! send `SOAPAction` in this spelling.

use crate::upnp::Url;
use httparse::Status;

/// The maximum number of headers in a response.
const HEADERS_MAX: usize = 32;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: Vec<u8>,
}

/// A GET request, or a POST request if `call` has an action and a body.
pub(crate) fn request(url: &Url, call: Option<(String, String)>) -> String {
    let Url { host, path, .. } = url;
    let head = format!("{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n");
    match call {
        None => format!("GET {head}\r\n"),
        Some((action, body)) => format!(
            "POST {head}Content-Type: text/xml; charset=\"utf-8\"\r\nContent-Length: {}\r\n\
             SOAPAction: {action}\r\n\r\n{body}",
            body.len()
        ),
    }
}

impl Response {
    /// `None` if `bytes` are incomplete or invalid. `is_closed`: no more bytes follow.
    pub(crate) fn parse(bytes: &[u8], is_closed: bool) -> Option<Self> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        let Ok(Status::Complete(head_bytes)) = head.parse(bytes) else {
            return None;
        };
        let header = |name: &str| {
            let mut all = head.headers.iter();
            let found = all.find(|one| one.name.eq_ignore_ascii_case(name))?;
            std::str::from_utf8(found.value).ok()
        };
        let rest = bytes.get(head_bytes..)?;
        let body = match (header("Transfer-Encoding"), header("Content-Length")) {
            (Some(_), _) => join_chunks(rest)?,
            (None, Some(length)) => rest.get(..length.parse().ok()?)?.to_vec(),
            (None, None) => is_closed.then(|| rest.to_vec())?,
        };
        let status = head.code?;
        Some(Self { status, body })
    }
}

/// Decodes the chunked transfer coding (RFC 9112, 7.1).
fn join_chunks(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let Ok(Status::Complete((start, length))) = httparse::parse_chunk_size(rest) else {
            return None;
        };
        if length == 0 {
            return Some(body);
        }
        let length = usize::try_from(length).ok()?;
        let (chunk, after) = rest.get(start..)?.split_at_checked(length)?;
        body.extend_from_slice(chunk);
        rest = after.strip_prefix(b"\r\n")?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_is_complete_only_with_its_whole_body() {
        for (rest, is_closed) in [
            ("CONTENT-LENGTH: 5\r\n\r\nhello", false),
            (
                "Transfer-Encoding: chunked\r\n\r\n2\r\nhe\r\n3;x\r\nllo\r\n0\r\n",
                false,
            ),
            ("\r\nhello", true),
        ] {
            let bytes = format!("HTTP/1.1 500 Error\r\n{rest}").into_bytes();
            let (status, body) = (500, b"hello".to_vec());
            let expected = Some(Response { status, body });
            assert_eq!(Response::parse(&bytes, is_closed), expected, "{rest}");
            for end in 0..bytes.len() {
                assert_eq!(Response::parse(&bytes[..end], false), None, "{rest}");
            }
        }
    }
}
