//! The confined side of a pull.

use crate::{CHUNK_BYTES, Call, Chunk, Event, Outcome, Pull};
use jobs::standalone::{self, Starter};
use registry_client::Cache;
use runtime::Given;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Progress is reported in this many steps, because each report waits for the starter.
const PROGRESS_STEPS: u64 = 300;

/// The entry point of the job.
pub fn run(mut given: Given) -> Result<(), jobs::Error> {
    let mut output = File::from(given.descriptor("output")?);
    let next_chunk = File::from(given.descriptor("chunk")?);
    standalone::serve(given, |Pull { image, access }, starter| {
        let starter = Arc::new(starter);
        let layers = Layers {
            starter: starter.clone(),
            next_chunk,
        };
        let connect = Arc::new(move |to: &str| starter.open(&Call::Connect(to.into())));
        let mut last_step = None;
        let mut report = |event| {
            if let Event::Progress {
                done_bytes,
                total_bytes,
            } = event
            {
                let step = done_bytes * PROGRESS_STEPS / total_bytes.max(1);
                if last_step.replace(step) == Some(step) {
                    return;
                }
            }
            let _ = layers.starter.call(&Call::Report(event));
        };
        let pull = |image| {
            registry_client::pull(&image, &access, connect, &layers, &mut output, &mut report)
        };
        match image.parse().and_then(pull) {
            Ok(digest) => Outcome::Pulled { digest },
            Err(error) => Outcome::Failed(error.to_string()),
        }
    })
}

/// The starter's cache.
struct Layers {
    starter: Arc<Starter<Pull>>,
    next_chunk: File,
}

impl Cache for Layers {
    fn get(&self, digest: &str, to: &mut dyn Write) -> io::Result<bool> {
        for number in 0.. {
            let digest = digest.into();
            let chunk = match self.starter.call(&Call::Get(Chunk { digest, number }))? {
                Some(file) => read_chunk(&mut File::from(file))?,
                None if number == 0 => return Ok(false),
                None => return Err(io::Error::other(format!("piece {number} is missing"))),
            };
            to.write_all(&chunk)?;
            if (chunk.len() as u64) < CHUNK_BYTES {
                break;
            }
        }
        Ok(true)
    }

    fn put(&self, digest: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()> {
        let put = |number, chunk: Vec<u8>| {
            self.next_chunk.write_all_at(&chunk, 0)?;
            let digest = digest.into();
            let call = Call::Put(Chunk { digest, number }, chunk.len() as u64);
            self.starter.call(&call).map(drop)
        };
        let first = read_chunk(content)?;
        for number in 1..=bytes / CHUNK_BYTES {
            put(number, read_chunk(content)?)?;
        }
        // Write the first chunk last, so that an interrupted upload is a cache miss.
        put(0, first)
    }
}

fn read_chunk(content: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut chunk = Vec::new();
    content.take(CHUNK_BYTES).read_to_end(&mut chunk)?;
    Ok(chunk)
}
