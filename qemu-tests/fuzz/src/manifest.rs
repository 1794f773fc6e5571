//! Manifests: any text parses as a manifest or gives an error with a valid line number, and a
//! policy answers any query about any manifest.

use manifests::{Manifest, Policy, testing};

pub(crate) fn run(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return false;
    };
    let manifest = match Manifest::parse("fuzz", text) {
        Ok(manifest) => manifest,
        Err(error) => {
            let lines = text.bytes().filter(|byte| *byte == b'\n').count() + 1;
            let mut diagnostics = error.diagnostics.iter();
            assert!(
                diagnostics.all(|one| one.line <= lines),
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
    if let Ok(policy) = testing::policy(&[("service:fuzz", text)]) {
        let _ = policy.can(&manifest.name, "metadata");
        assert!(policy.get(&manifest.name).is_some());
    }
    true
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let real = [
        include_str!("../../hostile/example.toml"),
        block_store::MANIFEST,
        membership::MANIFEST,
        network::MANIFEST,
        portmap::MANIFEST,
        resolver::MANIFEST,
    ];
    let small = testing::manifests().into_iter().map(Vec::from);
    small.chain(real.map(Vec::from)).collect()
}
