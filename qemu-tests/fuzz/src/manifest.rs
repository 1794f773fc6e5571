//! Manifests: any text parses as a manifest or gives an error with one of its lines, and a policy
//! answers any query about any manifest.

use manifests::{BUILT_IN, Manifest, Policy};

pub(crate) fn run(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return false;
    };
    let manifest = match Manifest::parse("fuzz", text) {
        Ok(manifest) => manifest,
        Err(error) => {
            let lines = text.bytes().filter(|byte| *byte == b'\n').count() + 1;
            let mut mistakes = error.mistakes.iter();
            assert!(
                mistakes.all(|one| one.line <= lines),
                "{error}, of {lines} lines"
            );
            return false;
        }
    };
    if let Ok(policy) = Policy::parse([("fuzz", text)]) {
        for (from, to) in [(&*manifest.name, "network"), ("fuzz", &*manifest.name)] {
            let _ = policy.can(from, to);
        }
    }
    // A second service of a built-in name is refused, and reading all the others again takes long.
    let path = format!("{}/manifest.toml", manifest.name);
    if BUILT_IN.iter().any(|(file, _)| file.ends_with(&path)) {
        return true;
    }
    let own = [("service:fuzz".to_owned(), text.to_owned())];
    if let Ok(policy) = Policy::with_extra(&own) {
        let _ = policy.can(&manifest.name, "metadata");
        assert!(policy.get(&manifest.name).is_some());
    }
    true
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let own = include_str!("../../../qemu-tests/hostile/example.toml");
    let built_in = BUILT_IN.iter().map(|(_, text)| *text);
    built_in.chain([own]).map(|text| text.into()).collect()
}
