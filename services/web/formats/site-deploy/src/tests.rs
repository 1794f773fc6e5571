//! Tests of deploys to an in-memory store, and of malformed archives.
#![allow(clippy::unwrap_used, reason = "a test that fails may panic")]

use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Mutex;
use tar::EntryType;

type Hook = Box<dyn FnOnce(&Memory) + Send>;

#[derive(Default)]
struct Memory {
    state: Mutex<State>,
    objects: Mutex<BTreeMap<String, Vec<u8>>>,
    /// A concurrent command that runs just before the next switch.
    before_switch: Mutex<Option<Hook>>,
}

impl Store for Memory {
    fn threads(&self) -> usize {
        2
    }

    fn state(&self) -> Result<State> {
        Ok(self.state.lock().unwrap().clone())
    }

    fn replace_state(&self, state: &State) -> Result<bool> {
        let hook = self.before_switch.lock().unwrap().take();
        hook.into_iter().for_each(|hook| hook(self));
        let mut current = self.state.lock().unwrap();
        let follows = state.version == current.version + 1;
        Ok(follows.then(|| current.clone_from(state)).is_some())
    }

    fn list(&self) -> Result<Vec<String>> {
        Ok(self.objects.lock().unwrap().keys().cloned().collect())
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        Ok(self.objects.lock().unwrap().get(name).cloned())
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<()> {
        self.objects
            .lock()
            .unwrap()
            .insert(name.into(), bytes.into());
        Ok(())
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.objects.lock().unwrap().remove(name);
        Ok(())
    }
}

/// Builds an archive without validating names. Each entry is a name, a type, and either the file's
/// content or the link's target.
fn tar_of(entries: &[(&str, EntryType, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for &(name, kind, mut text) in entries {
        let mut header = tar::Header::new_ustar();
        header
            .as_old_mut()
            .name
            .iter_mut()
            .zip(name.bytes())
            .for_each(|(to, byte)| *to = byte);
        header.set_entry_type(kind);
        if kind != EntryType::Regular {
            header
                .set_link_name_literal(std::mem::take(&mut text))
                .unwrap();
        }
        header.set_size(text.len() as u64);
        header.set_cksum();
        builder.append(&header, text.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

fn deploy_page(store: &Memory, number: u64) -> Outcome {
    let page = number.to_string();
    let files = [
        ("index.html", EntryType::Regular, &*page),
        ("a.css", EntryType::Regular, "a"),
    ];
    let request = Request {
        source: &Source::of_archive(&tar_of(&files)).unwrap(),
        random: number << 32,
        preview_ms: None,
        is_forced: false,
        on_progress: &|_| {},
    };
    deploy(store, &request).unwrap()
}

fn assert_complete(store: &Memory) {
    for deploy in store.state().unwrap().deploys {
        let manifest = history::manifest_of(store, &deploy).unwrap().unwrap();
        assert!(
            manifest
                .objects()
                .all(|name| store.get(name).unwrap().is_some())
        );
    }
}

#[test]
fn storage_is_bounded_and_kept_deploys_are_complete() {
    let store = Memory::default();
    for number in 0..30 {
        let uploaded = deploy_page(&store, number).progress.uploaded_files;
        assert_eq!(uploaded, if number == 0 { 2 } else { 1 });
        assert_complete(&store);
    }
    assert_eq!(
        store.list().unwrap().len(),
        2 * stored_sites::DEPLOYS_MAX + 1
    );
}

#[test]
fn deploy_survives_a_concurrent_prune_or_deploy() {
    let prune_all: Hook = Box::new(|store| {
        let kept = Retention {
            deploys: 0,
            previews: false,
        };
        collect_garbage(store, &prune(store, kept).unwrap()).unwrap();
    });
    for (other, deploys) in [
        (prune_all, 1),
        (Box::new(|store| drop(deploy_page(store, 9))), 3),
    ] {
        let store = Memory::default();
        deploy_page(&store, 1);
        *store.before_switch.lock().unwrap() = Some(other);
        let id = deploy_page(&store, 2).deploy.id;
        let state = store.state().unwrap();
        assert_eq!((state.live, state.deploys.len()), (Some(id), deploys));
        assert_complete(&store);
    }
}

#[test]
fn archive_cannot_refer_to_anything_outside() {
    for (entry, expected) in [
        (("../a", EntryType::Regular, ""), "must not begin with /"),
        (("/a", EntryType::Regular, ""), "must not begin with /"),
        (("a", EntryType::Symlink, "../b"), "outside the archive"),
        (("a", EntryType::Link, "/b"), "outside the archive"),
        (("a", EntryType::Symlink, "a"), "no file"),
        (("a", EntryType::Fifo, ""), "not a regular file"),
    ] {
        let error = Source::of_archive(&tar_of(&[entry])).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn small_archive_cannot_cost_much_memory() {
    let error = |kind, name_bytes| {
        let (mut builder, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
        header.set_entry_type(kind);
        header.set_size(0);
        header.as_gnu_mut().unwrap().set_real_size(0);
        builder
            .append_link(&mut header, "a".repeat(name_bytes), "b")
            .unwrap();
        Source::of_archive(&builder.into_inner().unwrap()).unwrap_err()
    };
    assert!(error(EntryType::Symlink, 2_000).contains("path is longer"));
    assert!(error(EntryType::Symlink, 2 << 20).contains("header of an entry is too large"));
    assert!(error(EntryType::GNUSparse, 1).contains("sparse files"));
}

#[test]
fn brotli_with_a_large_window_is_not_decoded() {
    for large_window in [false, true] {
        let parameters = brotli::enc::BrotliEncoderParams {
            large_window,
            ..Default::default()
        };
        let mut compressed = Vec::new();
        brotli::BrotliCompress(&mut &b"text"[..], &mut compressed, &parameters).unwrap();
        let brotli = stored_sites::Encoding::Brotli;
        let is_used = compression::decompresses_to(brotli, &compressed, b"text");
        assert_eq!(is_used, !large_window);
    }
}

proptest! {
    #[test]
    fn truncated_archive_is_refused_and_damage_causes_no_panic(at in 0..3072_usize, byte: u8) {
        let mut archive = tar_of(&[("a", EntryType::Regular, "1"), ("b", EntryType::Regular, "2")]);
        prop_assert!(Source::of_archive(archive.split_at(at).0).is_err());
        *archive.get_mut(at).unwrap() = byte;
        let _ = Source::of_archive(&archive);
    }

    #[test]
    fn any_zip_is_read_or_refused(
        parts in prop::collection::vec((0..3_usize, prop::collection::vec(0..3_u8, 18..48)), 1..4),
    ) {
        let mut archive = b"PK\x03\x04".to_vec();
        for (kind, bytes) in parts {
            archive.extend([b"PK\x03\x04", b"PK\x01\x02", b"PK\x05\x06"].into_iter().nth(kind).unwrap());
            archive.extend(bytes);
        }
        let _ = Source::of_archive(&archive);
    }
}
