//! Programs in sealed memory files: the running ones, and a cache of recently used ones.

use crate::Result;
use crate::catalog::Function;
use crate::store::{Store, success_or_missing};
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Body;
use std::cell::RefCell;
use std::fs::File;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use stored_functions::{Grant, PROGRAM_BYTES_MAX, PROGRAMS};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The total size of all programs; part of `memory_mb` in the manifest.
const BYTES_MAX: usize = 256 << 20;
const CACHED_BYTES_MAX: usize = 32 << 20;
const CACHED_MAX: usize = 256;
const CACHE_TTL: Duration = Duration::from_secs(3_600);

pub(crate) struct Program {
    pub(crate) function: Rc<Function>,
    pub(crate) file: OwnedFd,
    bytes: OwnedSemaphorePermit,
}

pub(crate) struct Programs {
    budget: Arc<Semaphore>,
    /// Most recently used first.
    cache: RefCell<Vec<(Instant, Rc<Program>)>>,
}

impl Programs {
    pub(crate) fn new() -> Self {
        Self {
            budget: Semaphore::new(BYTES_MAX).into(),
            cache: RefCell::default(),
        }
    }

    /// The program of this version, or of a newer version that has just replaced it.
    pub(crate) async fn get(&self, store: &Store, function: &Function) -> Result<Rc<Program>> {
        let is_match = |(_, one): &mut (Instant, Rc<Program>)| *one.function == *function;
        let cached = self.cache.borrow_mut().extract_if(.., is_match).next();
        let program = match cached {
            Some((_, program)) => program,
            None => self.read(store, function).await?.into(),
        };
        let entry = (Instant::now(), program.clone());
        self.cache.borrow_mut().insert(0, entry);
        self.evict_expired();
        Ok(program)
    }

    /// The grant of this bucket's most recently used program.
    pub(crate) fn last_grant(&self, bucket: &str) -> Option<Rc<Grant>> {
        let cache = self.cache.borrow();
        let mut grants = cache.iter().map(|(_, program)| &program.function.grant);
        grants.find(|grant| grant.bucket == bucket).cloned()
    }

    async fn read(&self, store: &Store, function: &Function) -> Result<Program> {
        let Function { grant, name, .. } = function;
        let key = format!("{PROGRAMS}{name}");
        let response = store.object(grant, Method::GET, &key).await?;
        let (head, mut body) = success_or_missing(response)?
            .ok_or("the program was deleted")?
            .into_parts();
        let length = body.size_hint().exact();
        let length = length.and_then(|length| u32::try_from(length).ok());
        let length = length.filter(|length| *length <= PROGRAM_BYTES_MAX);
        let length = length
            .ok_or_else(|| format!("the program is larger than {} MiB", PROGRAM_BYTES_MAX >> 20))?;
        let bytes = self.budget.clone().try_acquire_many_owned(length);
        let bytes = bytes.or(Err("too many large programs are running"))?;
        let file = sandbox_profiles::empty_program(protocol::sandboxes::MANIFEST)?;
        let mut file = File::from(file);
        while let Some(frame) = body.frame().await {
            file.write_all(&frame?.into_data().unwrap_or_default())?;
        }
        Ok(Program {
            function: Function::new(grant.clone(), name, &head.headers),
            file: sandbox_profiles::seal_program(file.into())?,
            bytes,
        })
    }

    /// Returns the number of programs that remain cached.
    pub(crate) fn evict_expired(&self) -> usize {
        let (mut cache, mut bytes) = (self.cache.borrow_mut(), 0);
        cache.truncate(CACHED_MAX);
        cache.retain(|(used, program)| {
            bytes += program.bytes.num_permits();
            bytes <= CACHED_BYTES_MAX && used.elapsed() < CACHE_TTL
        });
        cache.len()
    }
}
