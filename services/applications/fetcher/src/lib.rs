//! fetcher: the job that speaks TLS, HTTP and JSON with a registry.
//!
//! It has no file system and cannot create a socket. [`pull`] runs in its starter: it makes the
//! job's connections and stores its cache, and parses nothing that a registry has sent.
#![forbid(unsafe_code)]

mod connections;
mod job;

pub use job::run;
pub use registry_client::{Access, Event, Reference};

use connections::Connections;
use jobs::standalone::{self, Calling};
use jobs::{Grants, Task};
use registry_client::is_digest;
use rustix::fs::{MemfdFlags, memfd_create};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

/// The job's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// Layers are cached in chunks of this size. The last chunk is always shorter.
const CHUNK_BYTES: u64 = 8 << 20;

/// Stores the chunks of layers and manifests by name.
pub trait Cache {
    /// `None` if the chunk is absent.
    fn get(&self, name: &str) -> io::Result<Option<Vec<u8>>>;
    /// Overwrites an existing chunk.
    fn put(&self, name: &str, content: &[u8]) -> io::Result<()>;
}

/// Why a pull fails.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The message of the job's [`registry_client::Error`].
    #[error("{0}")]
    Pull(String),
    /// The job has no result.
    #[error(transparent)]
    Job(#[from] jobs::Error),
}

#[derive(Serialize, Deserialize)]
struct Pull {
    image: String,
    access: Access,
}

#[derive(Serialize, Deserialize)]
enum Outcome {
    Pulled { digest: String },
    Failed(String),
}

#[derive(Serialize, Deserialize)]
enum Call {
    /// The reply is a connection to this `HOST:PORT`.
    Connect(String),
    /// The reply is a memory file, if the chunk is cached.
    Get(Chunk),
    /// Caches this many bytes of the grant `chunk`.
    Put(Chunk, u64),
    Report(Event),
}

#[derive(Serialize, Deserialize)]
struct Chunk {
    digest: String,
    number: u64,
}

impl Task for Pull {
    const MANIFEST: &'static str = MANIFEST;
    type Output = Outcome;
}

impl Calling for Pull {
    type Call = Call;
}

impl Chunk {
    fn name(&self) -> io::Result<String> {
        let Self { digest, number } = self;
        match is_digest(digest) {
            true => Ok(format!("{}/{number:06}", digest.replace(':', "/"))),
            false => Err(ErrorKind::InvalidInput.into()),
        }
    }
}

/// Runs [`registry_client::pull`] in a job. `announce` gets each new `HOST:PORT` that the job is
/// connected to, except the registry's. Those in `storage` may be more private than the registry.
pub fn pull(
    image: &Reference,
    access: &Access,
    storage: &[String],
    cache: &dyn Cache,
    to: &File,
    mut report: impl FnMut(Event),
    mut announce: impl FnMut(&str),
) -> Result<String, Error> {
    let mut connections = Connections::new(image.server(), access.proxy_destination(), storage);
    let task = Pull {
        image: image.to_string(),
        access: access.only_for(image),
    };
    let next_chunk = memory_file(&[]).map_err(jobs::Error::from)?;
    let descriptors = vec![("output", to.as_fd()), ("chunk", next_chunk.as_fd())];
    let grants = Grants {
        descriptors,
        ..Grants::default()
    };
    let outcome = standalone::run(&task, grants, None, |call| match call {
        Call::Connect(to) => Ok(Some(connections.open(&to, &mut announce)?.into())),
        Call::Get(chunk) => match cache.get(&chunk.name()?)? {
            Some(content) => Ok(Some(memory_file(&content)?.into())),
            None => Ok(None),
        },
        Call::Put(chunk, bytes) => {
            let mut content = vec![0; bytes.min(CHUNK_BYTES) as usize];
            next_chunk.read_exact_at(&mut content, 0)?;
            cache.put(&chunk.name()?, &content).map(|()| None)
        }
        Call::Report(event) => {
            report(event);
            Ok(None)
        }
    })?;
    match outcome {
        Outcome::Pulled { digest } if is_digest(&digest) => Ok(digest),
        Outcome::Pulled { .. } => Err(jobs::Error::Malformed.into()),
        Outcome::Failed(why) => Err(Error::Pull(why)),
    }
}

fn memory_file(content: &[u8]) -> io::Result<File> {
    let file = File::from(memfd_create("chunk", MemfdFlags::CLOEXEC)?);
    file.write_all_at(content, 0).map(|()| file)
}
