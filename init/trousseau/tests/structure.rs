//! Checks the layering: each crate depends only on crates listed before it in the root manifest,
//! and the platform is listed first.
#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    clippy::panic,
    reason = "tests: a panic is the failure"
)]

use std::path::Path;
use toml::{Table, Value};

fn read(manifest: &Path) -> Table {
    let text = std::fs::read_to_string(manifest).unwrap();
    text.parse()
        .unwrap_or_else(|error| panic!("{manifest:?}: {error}"))
}

/// Folder and name of each member, in the order of the root manifest, with the names of its
/// dependencies. Test dependencies are ignored.
fn members() -> Vec<(String, String, Vec<String>)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let workspace = read(&root.join("Cargo.toml"));
    let folders = workspace["workspace"]["members"].as_array().unwrap();
    let folders = folders.iter().filter_map(Value::as_str);
    let member = |folder: &str| {
        let manifest = read(&root.join(folder).join("Cargo.toml"));
        let name = manifest["package"]["name"].as_str().unwrap().to_owned();
        let tables = ["dependencies", "build-dependencies"];
        let tables = tables.into_iter().filter_map(|table| manifest.get(table));
        let dependencies = tables.filter_map(Value::as_table).flat_map(Table::keys);
        (folder.to_owned(), name, dependencies.cloned().collect())
    };
    folders.map(member).collect()
}

#[test]
fn crates_depend_only_on_crates_above_them() {
    let members = members();
    let position = |name: &String| members.iter().position(|(_, member, _)| member == name);
    for (at, (_, name, dependencies)) in members.iter().enumerate() {
        for dependency in dependencies {
            let above = position(dependency).is_none_or(|found| found < at);
            assert!(
                above,
                "{name} depends on {dependency}, which is listed below it"
            );
        }
    }
}

/// The folders of `services`, from the lowest layer to the highest.
const PARTS: [&str; 5] = ["platform", "applications", "store", "web", "operator"];

#[test]
fn parts_are_listed_from_the_platform_up() {
    let part = |folder: &str| {
        // The store deploys, protects and backs up sites and functions, so it reads their formats.
        let folder = folder.replace("web/formats", "store");
        let name = folder.strip_prefix("services/")?.split('/').next()?;
        Some(PARTS.iter().position(|part| *part == name).unwrap())
    };
    let members = members();
    let parts = members.iter().filter_map(|(folder, ..)| part(folder));
    assert!(parts.is_sorted());
}

/// The Rust files below a folder of the repository, without their tests.
fn sources(folder: &str) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let (mut pending, mut all) = (vec![root.join(folder)], Vec::new());
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if !path.ends_with("tests.rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            all.push(text.split("mod tests {").next().unwrap().into());
        }
    }
    all
}

/// The crates that run in PID 1 must use `supervision` or `jobs`, which need a manifest. This also
/// covers the code that runs only on an appliance.
#[test]
fn pid_1_starts_no_process_without_a_manifest() {
    let libraries = ["machine", "disk-jobs", "devices", "node-data"]
        .map(|name| format!("services/platform/libraries/{name}"));
    for folder in libraries
        .iter()
        .map(String::as_str)
        .chain(["init", "init/boot"])
    {
        let text = sources(&format!("{folder}/src")).concat();
        for call in ["Command::new(", "fork(", "sandbox_profiles::spawn("] {
            assert!(!text.contains(call), "{folder} has {call}");
        }
    }
}

#[test]
fn init_is_small_and_knows_no_service() {
    let lines = sources("init/src").concat().lines().count();
    assert!(lines <= 4_000, "{lines}");
    let members = members();
    let (mut pending, mut reached) = (vec!["init"], std::collections::BTreeSet::new());
    while let Some(name) = pending.pop() {
        if let Some((.., dependencies)) = members.iter().find(|(_, one, _)| one == name)
            && reached.insert(name)
        {
            pending.extend(dependencies.iter().map(String::as_str));
        }
    }
    let expected = "devices file-trees init jobs manifests protocol runtime sandbox-profiles supervision system-service tls-records";
    assert_eq!(Vec::from_iter(reached).join(" "), expected);
}
