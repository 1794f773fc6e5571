//! Compresses the files of the folder `site`, and generates the table that `src/site.rs` includes.

use flate2::Compression;
use flate2::write::GzEncoder;
use std::error::Error;
use std::hash::{DefaultHasher, Hasher};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=site");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut paths = files_below(Path::new("site"))?;
    paths.sort();
    let mut table = String::from("&[\n");
    for (number, path) in paths.iter().enumerate() {
        let content_type = match path.extension().and_then(|extension| extension.to_str()) {
            Some("js") => "text/javascript",
            Some("css") => "text/css",
            Some("svg") => "image/svg+xml",
            _ => continue, // `index.html` is a template, and editors leave backup files
        };
        let content = fs::read(path)?;
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&content)?;
        fs::write(out.join(format!("{number}.gz")), encoder.finish()?)?;
        let mut hasher = DefaultHasher::new();
        hasher.write(&content);
        let etag = format!("W/\"{:016x}\"", hasher.finish());
        let url = format!("/{}", path.strip_prefix("site")?.display());
        table += &format!(
            "File {{ path: {url:?}, content_type: {content_type:?}, etag: {etag:?}, \
             gzip: include_bytes!(\"{number}.gz\") }},\n"
        );
    }
    Ok(fs::write(out.join("site.rs"), table + "]\n")?)
}

fn files_below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_below(&path)?);
        } else if path.is_file() {
            files.push(path);
        }
    }
    Ok(files)
}
