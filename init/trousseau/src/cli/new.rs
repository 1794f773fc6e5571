//! `trousseau new`: creates a small standalone project with a service or a function that answers
//! HTTP requests.

use crate::output::Output;
use serde_json::json;
use std::fs;
use std::path::Path;

/// The service template, which doubles as an example in the `runtime` crate.
const PROGRAM: &str =
    include_str!("../../../../services/platform/libraries/runtime/examples/hello.rs");
const FUNCTION: &str =
    include_str!("../../../../services/store/libraries/function-kit/examples/greeting.rs");
/// The cargo configuration for linking a static program.
const CARGO_CONFIG: &str = include_str!("../../../../.cargo/config.toml");

#[cfg(target_arch = "x86_64")]
const TARGET: &str = "target/x86_64-unknown-linux-gnu/release";
#[cfg(target_arch = "aarch64")]
const TARGET: &str = "target/aarch64-unknown-linux-gnu/release";
const SERVICE_DEPENDENCIES: &str = r#" # descriptors by name, readiness, heartbeats and the log
http-body-util = "0.1"
hyper = { version = "1", features = ["http1", "server"] }
hyper-util = { version = "0.1", features = ["tokio"] }
tokio = { version = "1", features = ["macros", "net", "rt", "time"] }"#;

#[derive(clap::Args)]
pub(super) struct Options {
    /// The name of the project, and of its new directory.
    name: String,
    /// The address of Trousseau's git repository, or the path of a checkout.
    #[arg(long, value_name = "SOURCE")]
    library: String,
    /// Create a function instead of a service.
    #[arg(long)]
    function: bool,
}

impl Options {
    pub(super) fn run(&self) -> Result<Output, String> {
        match self.function {
            true => new_function(&self.name, &self.library),
            false => new_service(&self.name, &self.library),
        }
    }
}

fn new_service(name: &str, library: &str) -> Result<Output, String> {
    let dependency = dependency_on(library, "services/platform/libraries/runtime")?;
    // Rank and port must be unique on a node, so derive them from the name. Users can change them
    // if they collide.
    let hash = blake3::hash(name.as_bytes());
    let [rank, port, ..] = *hash.as_bytes();
    let (rank, port) = (100 + u32::from(rank) % 150, 8_000 + u32::from(port));
    let files = [
        ("src/main.rs", PROGRAM),
        ("manifest.toml", &manifest(name, rank, port)),
    ];
    let build = create(
        name,
        &format!("runtime = {dependency}{SERVICE_DEPENDENCIES}"),
        &files,
    )?;
    let text = format!(
        "{build}  trousseau service run {name}/manifest.toml\n  curl http://127.0.0.1:{port}/\n"
    );
    Ok((text, json!({"created": name, "port": port})))
}

fn new_function(name: &str, library: &str) -> Result<Output, String> {
    let dependency = dependency_on(library, "services/store/libraries/function-kit")?;
    let build = create(
        name,
        &format!("function-kit = {dependency}"),
        &[("src/main.rs", FUNCTION)],
    )?;
    Ok((
        format!("{build}  trousseau function deploy {name} {name}/{TARGET}/{name}\n"),
        json!({"created": name}),
    ))
}

/// Writes a project and explains how to build it.
fn create(name: &str, dependencies: &str, files: &[(&str, &str)]) -> Result<String, String> {
    if !protocol::functions::is_function_name(name) {
        return Err(format!(
            "new: {name:?}: a name must begin with a letter and contain only a-z, 0-9 and '-'"
        ));
    }
    let root = Path::new(name);
    let common_files = [
        ("Cargo.toml", &*cargo_toml(name, dependencies)),
        (".cargo/config.toml", CARGO_CONFIG),
        (".gitignore", "target\n"),
    ];
    let result = ["", "src", ".cargo"]
        .iter()
        .try_for_each(|folder| fs::create_dir(root.join(folder)));
    let result = result.and_then(|()| {
        common_files
            .iter()
            .chain(files)
            .try_for_each(|(path, text)| fs::write(root.join(path), text))
    });
    result.map_err(|error| format!("{name}: {error}"))?;
    Ok(format!(
        "Created project {name}. To build it and run it on your node:\n\n  (cd {name} && cargo build --release)\n"
    ))
}

/// The Cargo dependency on the library, given a git URL or a checkout path.
fn dependency_on(library: &str, folder: &str) -> Result<String, String> {
    if library.contains("://") {
        return Ok(format!("{{ git = {} }}", quoted(library)));
    }
    let path = Path::new(library).join(folder);
    let path = path.canonicalize();
    let path = path.map_err(|error| format!("{library}: not a checkout of Trousseau: {error}"))?;
    Ok(format!("{{ path = {} }}", quoted(&path.to_string_lossy())))
}

/// Quotes a TOML basic string, which uses the same escapes as JSON.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn cargo_toml(name: &str, dependencies: &str) -> String {
    format!(
        r#"[package]
name = "{name}"
version = "0.1.0"
edition = "2024"

[dependencies]
{dependencies}

[workspace] # not a member of an enclosing workspace
"#
    )
}

fn manifest(name: &str, rank: u32, port: u32) -> String {
    format!(
        r#"# Everything that this service gets. The reference is docs/reference/manifest.md of Trousseau.
name = "{name}"
about = "Answers HTTP requests."
rank = {rank} # must be unique among the node's services
profile = "guest"
program = "{TARGET}/{name}"

[limits]
memory_mb = 64
processes = 8
open_files = 256

[settings]
greeting = "Hello from {name}!"

[[grant]]
name = "http"
kind = "listener"
listen = "127.0.0.1:{port}" # 0.0.0.0:{port} for the whole network
why = "People open it in a browser."
"#
    )
}
