//! A registry on loopback and a cache in memory, which misbehave on request.

use crate::Cache;
use crate::manifest::Digest;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

#[derive(Clone)]
pub(super) struct Request {
    pub(super) path: String,
    headers: BTreeMap<String, String>,
}

impl Request {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }
}

#[derive(Default)]
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) headers: String,
    pub(super) body: Vec<u8>,
    /// Only this many bytes of the body are sent.
    pub(super) cut: Option<usize>,
    /// The connection stays open until the client closes it.
    pub(super) hangs: bool,
    /// The delay before each 100 bytes of the body.
    pub(super) pause: Duration,
}

pub(super) fn reply(status: u16, body: impl Into<Vec<u8>>) -> Reply {
    Reply {
        status,
        body: body.into(),
        ..Reply::default()
    }
}

impl Reply {
    pub(super) fn with(mut self, name: &str, value: &str) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }
}

pub(super) struct Server {
    pub(super) address: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    pub(super) fn start(mut answer: impl FnMut(&Request) -> Reply + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = requests.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if let Some(request) = receive(&stream) {
                    log.lock().unwrap().push(request.clone());
                    // The client hangs up on a response that it refuses.
                    send(&stream, &answer(&request)).ok();
                }
            }
        });
        Self { address, requests }
    }

    /// The requests with this text in their path.
    pub(super) fn requests(&self, text: &str) -> Vec<Request> {
        let mut requests = self.requests.lock().unwrap().clone();
        requests.retain(|request| request.path.contains(text));
        requests
    }
}

/// Reads a request. Returns `None` for a TLS handshake.
fn receive(stream: &TcpStream) -> Option<Request> {
    let mut reader = BufReader::new(stream);
    if reader.fill_buf().ok()?.first() != Some(&b'G') {
        return None;
    }
    let mut lines = reader.lines().map_while(Result::ok);
    let path = lines.next()?.split(' ').nth(1)?.to_owned();
    let headers = lines.map_while(|line| {
        let (name, value) = line.split_once(": ")?;
        Some((name.to_ascii_lowercase(), value.to_owned()))
    });
    let headers = headers.collect();
    Some(Request { path, headers })
}

fn send(mut stream: &TcpStream, reply: &Reply) -> io::Result<()> {
    let (status, headers, bytes) = (reply.status, &reply.headers, reply.body.len());
    let framing = format!("content-length: {bytes}\r\nconnection: close\r\n");
    stream.write_all(format!("HTTP/1.1 {status} X\r\n{headers}{framing}\r\n").as_bytes())?;
    let chunk_bytes = if reply.pause.is_zero() { 1 << 20 } else { 100 };
    for chunk in reply.body[..reply.cut.unwrap_or(bytes).min(bytes)].chunks(chunk_bytes) {
        std::thread::sleep(reply.pause);
        stream.write_all(chunk)?;
    }
    if reply.hangs {
        io::copy(&mut stream, &mut io::sink())?;
    }
    Ok(())
}

/// The content of the repository `team/app`, by digest or tag.
#[derive(Default, Clone)]
pub(super) struct Repository(pub(super) BTreeMap<String, Vec<u8>>);

impl Repository {
    /// Adds a blob, and returns its descriptor.
    pub(super) fn add(&mut self, content: &[u8]) -> Value {
        self.0.insert(digest(content), content.into());
        json!({"digest": digest(content), "size": content.len()})
    }

    /// Adds a manifest, and points the tag `1` at it.
    pub(super) fn add_manifest(&mut self, manifest: &Value) -> Value {
        self.0.insert("1".into(), manifest.to_string().into());
        self.add(manifest.to_string().as_bytes())
    }

    pub(super) fn add_image(&mut self, architecture: &str, layers: &[&[u8]]) -> Value {
        let platform = json!({"os": "linux", "architecture": architecture});
        let config = self.add(platform.to_string().as_bytes());
        let layers: Vec<_> = layers.iter().map(|layer| self.add(layer)).collect();
        let mut entry = self.add_manifest(&json!({"config": config, "layers": layers}));
        entry["platform"] = platform;
        entry
    }

    pub(super) fn answer(&self, request: &Request) -> Reply {
        let Some(content) = self.0.get(request.path.rsplit('/').next().unwrap()) else {
            return reply(404, r#"{"errors": [{"message": "unknown\u001b"}]}"#);
        };
        match request.header("range") {
            None => reply(200, content.clone()),
            Some(range) => {
                let offset: usize = range["bytes=".len()..range.len() - 1].parse().unwrap();
                reply(206, &content[offset..])
            }
        }
    }

    pub(super) fn serve(self) -> Server {
        Server::start(move |request| self.answer(request))
    }
}

pub(super) fn digest(content: &[u8]) -> String {
    Digest::of(content).to_string()
}

#[derive(Default)]
pub(super) struct MemoryCache {
    pub(super) entries: RefCell<BTreeMap<String, Vec<u8>>>,
    pub(super) is_broken: bool,
}

impl Cache for MemoryCache {
    fn get(&self, digest: &str, to: &mut dyn Write) -> std::io::Result<bool> {
        if self.is_broken {
            to.write_all(b"x").unwrap();
            return Err(std::io::Error::other("offline"));
        }
        let entries = self.entries.borrow();
        let written = entries.get(digest).map(|content| to.write_all(content));
        Ok(written.transpose()?.is_some())
    }

    fn put(&self, digest: &str, content: &mut dyn Read, bytes: u64) -> std::io::Result<()> {
        if self.is_broken {
            return Err(std::io::Error::other("offline"));
        }
        let mut all = Vec::new();
        assert_eq!(content.read_to_end(&mut all).unwrap() as u64, bytes);
        assert_eq!(self::digest(&all), digest);
        self.entries.borrow_mut().insert(digest.into(), all);
        Ok(())
    }
}
