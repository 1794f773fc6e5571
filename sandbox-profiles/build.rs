//! Compiles `*.json`, the profiles beside this file, to BPF and to the tables that the crate reads.
//!
//! An invalid profile stops the build, with the file and the rule in the message.

#[path = "build/architecture.rs"]
mod architecture;
#[path = "build/compile.rs"]
mod compile;
#[path = "build/emit.rs"]
mod emit;
#[path = "build/format.rs"]
mod format;

use architecture::Architecture;
use format::{Names, Profile};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs};

fn main() {
    if let Err(message) = generate() {
        // Cargo shows the standard error of a build script that fails.
        eprintln!("sandbox-profiles: {message}");
        std::process::exit(1);
    }
}

fn generate() -> Result<(), String> {
    let crate_directory = PathBuf::from(env_var("CARGO_MANIFEST_DIR")?);
    let out_directory = PathBuf::from(env_var("OUT_DIR")?);
    let architecture = Architecture::named(&env_var("CARGO_CFG_TARGET_ARCH")?)?;

    let written_calls = Names::read(&crate_directory.join(Architecture::X86_64.table()))?;
    let calls = Names::read(&crate_directory.join(architecture.table()))?;
    let operations = Names::read(&crate_directory.join("syscalls/io_uring.txt"))?;
    let mut profiles = BTreeMap::new();
    for path in json_files(&crate_directory)? {
        let profile = Profile::read(
            &path,
            &crate_directory.join("includes"),
            &written_calls,
            &operations,
        )?;
        let profile = architecture.translate(profile, &calls)?;
        profiles.insert(profile.name.clone(), profile);
    }
    let mut source = emit::call_table(&calls);
    source += &emit::profiles(&profiles, &calls, &operations, architecture)?;
    fs::write(out_directory.join("profiles.rs"), source).map_err(|error| error.to_string())
}

fn env_var(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}

fn json_files(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let entries = fs::read_dir(directory).map_err(|error| error.to_string())?;
    let mut paths = Vec::new();
    for entry in entries {
        let path = entry.map_err(|error| error.to_string())?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == "json")
        {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}
