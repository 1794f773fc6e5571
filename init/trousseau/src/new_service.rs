//! `trousseau new`: a small project of its own with a service that answers HTTP requests.

use crate::own_services::Done;
use serde_json::json;
use std::fs;
use std::path::Path;

/// The program, which is also an example of the library.
const PROGRAM: &str =
    include_str!("../../../services/platform/libraries/runtime/examples/hello.rs");
/// How cargo links a program that needs no file.
const CARGO_CONFIG: &str = include_str!("../../../.cargo/config.toml");

/// `new NAME --library L`.
pub(crate) fn new(name: &str, library: &str) -> Result<Done, String> {
    let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    if !name.starts_with(|first: char| first.is_ascii_lowercase()) || !name.bytes().all(is_plain) {
        return Err(format!(
            "new: {name:?}: a name has a-z, 0-9 and '-', and begins with a letter"
        ));
    }
    let dependency = dependency_on(library)?;
    // Two services of one node need different ones. People change them when they collide.
    let hash = blake3::hash(name.as_bytes());
    let [rank, port, ..] = *hash.as_bytes();
    let (rank, port) = (100 + u32::from(rank) % 150, 8_000 + u32::from(port));
    let root = Path::new(name);
    let create = || {
        fs::create_dir(root)?;
        fs::create_dir(root.join("src"))?;
        fs::create_dir(root.join(".cargo"))?;
        fs::write(root.join("Cargo.toml"), cargo_toml(name, &dependency))?;
        fs::write(root.join(".cargo/config.toml"), CARGO_CONFIG)?;
        fs::write(root.join(".gitignore"), "target\n")?;
        fs::write(root.join("src/main.rs"), PROGRAM)?;
        fs::write(root.join("manifest.toml"), manifest(name, rank, port))
    };
    create().map_err(|error: std::io::Error| format!("{name}: {error}"))?;
    let text = format!(
        "{name} is a project with a service. Build it, and run it on your node:\n\n  \
         (cd {name} && cargo build --release)\n  trousseau run {name}/manifest.toml\n  \
         curl http://127.0.0.1:{port}/\n"
    );
    Ok((text, json!({"created": name, "port": port})))
}

/// The dependency on the library, from the address of a repository or the path of a checkout.
fn dependency_on(library: &str) -> Result<String, String> {
    if library.contains("://") {
        return Ok(format!("{{ git = {} }}", quoted(library)));
    }
    let path = Path::new(library).join("services/platform/libraries/runtime");
    let path = path.canonicalize();
    let path = path.map_err(|error| format!("{library}: no checkout of Trousseau: {error}"))?;
    Ok(format!("{{ path = {} }}", quoted(&path.to_string_lossy())))
}

/// A basic string of TOML, which has the escapes of JSON.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn cargo_toml(name: &str, library: &str) -> String {
    format!(
        r#"[package]
name = "{name}"
version = "0.1.0"
edition = "2024"

[dependencies]
runtime = {library} # descriptors by name, readiness, heartbeats and the log
http-body-util = "0.1"
hyper = {{ version = "1", features = ["http1", "server"] }}
hyper-util = {{ version = "0.1", features = ["tokio"] }}
tokio = {{ version = "1", features = ["macros", "net", "rt", "time"] }}

[workspace] # not part of another one
"#
    )
}

fn manifest(name: &str, rank: u32, port: u32) -> String {
    format!(
        r#"# Everything that this service gets. The reference is docs/reference/manifest.md of Trousseau.
name = "{name}"
about = "Answers HTTP requests."
rank = {rank} # its own number: no other service of the node has it
profile = "guest"
program = "target/x86_64-unknown-linux-gnu/release/{name}"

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
