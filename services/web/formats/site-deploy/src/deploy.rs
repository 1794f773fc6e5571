//! Uploads the files that the bucket lacks, then the manifest, and makes the new deploy live. An
//! interrupted deploy changes nothing for visitors, and the next one reuses its uploads.

use crate::compression::{compress, decompresses_to};
use crate::history::{change, collect_garbage, manifest_of, object_name, split_object_name};
use crate::media_types::content_type;
use crate::source::{Content, Source};
use crate::{Result, Store, parallel};
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use stored_sites::{
    Addresses, Deploy, Encoding, File, ID_DIGITS, MANIFEST_BYTES_MAX, Manifest, State,
};

/// How many times a deploy is attempted if concurrent commands remove objects that it needs.
const ATTEMPTS_MAX: usize = 5;
/// The number of hexadecimal digits of a content hash in an object's name.
const HASH_DIGITS: usize = 32;

/// The parameters of a deploy.
pub struct Request<'a> {
    /// The files.
    pub source: &'a Source,
    /// Random bits for the deploy's id.
    pub random: u64,
    /// Makes a preview that expires after this many milliseconds.
    pub preview_ms: Option<u64>,
    /// Deploys the files even if they look like the wrong directory.
    pub is_forced: bool,
    /// Called after each file.
    pub on_progress: &'a (dyn Fn(Progress) + Sync),
}

/// The work done so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// The number of files in the deploy.
    pub total: usize,
    /// The number of files that are done.
    pub files: usize,
    /// The total size of the finished files.
    pub bytes: u64,
    /// The number of files that were new.
    pub uploaded_files: usize,
    /// The bytes sent, including compressed variants.
    pub uploaded_bytes: u64,
}

/// The result of a deploy.
#[derive(Debug)]
pub struct Outcome {
    /// The new deploy, or the live one if it has the same content.
    pub deploy: Deploy,
    /// Whether there is a new deploy.
    pub is_new: bool,
    /// The totals.
    pub progress: Progress,
    /// Notices for the site's author.
    pub notes: Vec<String>,
}

impl Outcome {
    /// The result as JSON.
    pub fn to_json(&self, site: &str, addresses: &Addresses) -> Value {
        let Self {
            deploy, progress, ..
        } = self;
        json!({
            "site": site, "id": deploy.id, "url": addresses.of_deploy(site, deploy),
            "changed": self.is_new, "expires_ms": deploy.expires_ms,
            "files": deploy.files, "bytes": deploy.bytes, "notes": self.notes,
            "uploaded_files": progress.uploaded_files, "uploaded_bytes": progress.uploaded_bytes,
        })
    }
}

/// Deploys a site, and removes the objects of deploys that are no longer kept.
pub fn deploy(store: &dyn Store, request: &Request<'_>) -> Result<Outcome> {
    let mut id = format!("{:016x}", request.random);
    id.truncate(ID_DIGITS);
    for _ in 0..ATTEMPTS_MAX {
        if let Some(outcome) = Attempt::begin(store, request)?.run(&id)? {
            return Ok(outcome);
        }
    }
    Err("other deploys keep changing this site; try again".into())
}

struct Attempt<'a> {
    store: &'a dyn Store,
    request: &'a Request<'a>,
    /// The state at the start.
    state: State,
    /// The deploys whose objects are reused: the live one and the newest, by id.
    bases: BTreeMap<String, Manifest>,
    shared: Mutex<Shared>,
}

/// The state shared by the upload threads.
#[derive(Default)]
struct Shared {
    /// The names of reusable objects, by their content's hash and extension.
    stored: HashMap<String, String>,
    progress: Progress,
    notes: Vec<String>,
}

impl<'a> Attempt<'a> {
    fn begin(store: &'a dyn Store, request: &'a Request<'a>) -> Result<Self> {
        let state = store.state()?;
        let mut bases = BTreeMap::new();
        for deploy in state.live().into_iter().chain(state.deploys.last()) {
            if !bases.contains_key(&deploy.id) {
                bases.extend(manifest_of(store, deploy)?.map(|found| (deploy.id.clone(), found)));
            }
        }
        if !request.is_forced {
            let replaced = state.live().filter(|_| request.preview_ms.is_none());
            request
                .source
                .check_index(replaced.and_then(|live| bases.get(&live.id)))?;
        }
        let base_objects: HashSet<_> = bases.values().flat_map(Manifest::objects).collect();
        let mut shared = Shared::default();
        shared.progress.total = request.source.files.len();
        shared.notes.clone_from(&request.source.notes);
        // Only objects that appear in the bucket's listing are reused, so a deploy repairs a site
        // that has lost objects.
        for name in store.list()? {
            match split_object_name(&name) {
                Some((_, content)) if base_objects.contains(&name) => {
                    shared.stored.insert(content.to_owned(), name);
                }
                Some((version, content)) if version >= state.floor => {
                    shared.stored.entry(content.to_owned()).or_insert(name);
                }
                _ => {}
            }
        }
        let shared = Mutex::new(shared);
        Ok(Self {
            store,
            request,
            state,
            bases,
            shared,
        })
    }

    /// Returns `None` if a concurrent command may have removed objects that this attempt needs.
    fn run(self, id: &str) -> Result<Option<Outcome>> {
        let (store, source) = (self.store, self.request.source);
        let files: Vec<_> = source.files.iter().collect();
        let files = parallel::map(store.threads(), &files, |&(path, content)| {
            Ok((path.clone(), self.upload_file(path, content)?))
        })?;
        let manifest = source.manifest(files.into_iter().collect());
        let Shared {
            progress,
            mut notes,
            ..
        } = std::mem::take(&mut *self.shared());
        if let (Some(live), None) = (self.state.live(), self.request.preview_ms)
            && self.bases.get(&live.id) == Some(&manifest)
            && store.state()?.live == self.state.live
        {
            return Ok(Some(Outcome {
                deploy: live.clone(),
                is_new: false,
                progress,
                notes,
            }));
        }
        let (bytes, now_ms) = (manifest.to_bytes(), runtime::unix_ms());
        if bytes.len() > MANIFEST_BYTES_MAX {
            return Err(format!(
                "the list of files is larger than {} MiB",
                MANIFEST_BYTES_MAX >> 20
            ));
        }
        let deploy = Deploy {
            id: id.to_owned(),
            // The id is hashed, because it is a preview's address and the bucket's listing may be
            // public.
            manifest: object_name(self.state.version, &(hash_of(id.as_bytes()) + ".json")),
            created_ms: now_ms,
            expires_ms: self.request.preview_ms.map(|ms| now_ms.saturating_add(ms)),
            files: progress.files,
            bytes: progress.bytes,
        };
        store.put(&deploy.manifest, &bytes)?;
        let state = change(store, |state| {
            // The deploy is already listed if an earlier state change succeeded but its response
            // was lost.
            if state.get(id).is_none() && self.is_intact(state, &deploy, &manifest) {
                state.add(deploy.clone(), now_ms)?;
            }
            Ok(())
        })?;
        if state.get(id).is_none() {
            return Ok(None);
        }
        if let Err(why) = collect_garbage(store, &state) {
            notes.push(format!("Old files were not removed: {why}"));
        }
        Ok(Some(Outcome {
            deploy,
            is_new: true,
            progress,
            notes,
        }))
    }

    /// Whether `state` still protects all objects of the new deploy from garbage collection.
    fn is_intact(&self, state: &State, deploy: &Deploy, manifest: &Manifest) -> bool {
        let bases = self.bases.iter().filter(|(id, _)| state.get(id).is_some());
        let base_objects: HashSet<_> = bases.flat_map(|(_, base)| base.objects()).collect();
        manifest.objects().chain([&deploy.manifest]).all(|name| {
            let is_recent = |(version, _)| version >= state.floor;
            base_objects.contains(name) || split_object_name(name).is_some_and(is_recent)
        })
    }

    fn upload_file(&self, path: &str, content: &Content) -> Result<File> {
        let bytes = content.read()?;
        let (hash, content_type) = (hash_of(&bytes), content_type(path, &bytes));
        let known = self.stored(&hash);
        let mut compressed = BTreeMap::new();
        // Compressed variants are uploaded first, so a stored file without them is known to
        // compress poorly.
        for encoding in Encoding::ALL {
            let form = format!("{hash}{}", encoding.extension());
            let object =
                if let Some(compressed_file) = self.precompressed(path, encoding, &bytes)? {
                    Some(self.upload(&hash_of(&compressed_file), &compressed_file)?)
                } else if known.is_some() {
                    self.stored(&form)
                } else {
                    let output = compress(encoding, &content_type, &bytes);
                    output
                        .map(|output| self.upload(&form, &output))
                        .transpose()?
                };
            compressed.extend(object.map(|object| (encoding, object)));
        }
        let object = self.upload(&hash, &bytes)?;
        let progress = &mut self.shared().progress;
        progress.files += 1;
        progress.bytes += bytes.len() as u64;
        progress.uploaded_files += usize::from(known.is_none());
        (self.request.on_progress)(*progress);
        Ok(File {
            object,
            content_type,
            compressed,
        })
    }

    /// The content of `path.gz` or `path.br`, if the source has it and it is up to date.
    fn precompressed(
        &self,
        path: &str,
        encoding: Encoding,
        bytes: &[u8],
    ) -> Result<Option<Vec<u8>>> {
        let name = format!("{path}{}", encoding.extension());
        let Some(content) = self.request.source.files.get(&name) else {
            return Ok(None);
        };
        let compressed_file = content.read()?;
        if !decompresses_to(encoding, &compressed_file, bytes) {
            self.shared().notes.push(format!(
                "{name} does not match {path}, so it is not served as its compressed variant."
            ));
            return Ok(None);
        }
        Ok(Some(compressed_file.into()))
    }

    /// Stores `bytes` unless the bucket has them. Returns the object's name.
    fn upload(&self, content: &str, bytes: &[u8]) -> Result<String> {
        if let Some(name) = self.stored(content) {
            return Ok(name);
        }
        let name = object_name(self.state.version, content);
        self.store.put(&name, bytes)?;
        let mut shared = self.shared();
        shared.progress.uploaded_bytes += bytes.len() as u64;
        shared.stored.insert(content.to_owned(), name.clone());
        Ok(name)
    }

    fn stored(&self, content: &str) -> Option<String> {
        self.shared().stored.get(content).cloned()
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn hash_of(bytes: &[u8]) -> String {
    blake3::hash(bytes)
        .to_hex()
        .split_at(HASH_DIGITS)
        .0
        .to_owned()
}
