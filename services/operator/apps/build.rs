//! Packs the directories in `recipes` into one compressed text, which the program includes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=recipes");
    let mut recipes = BTreeMap::new();
    for (recipe, directory) in entries("recipes".as_ref(), Path::is_dir)? {
        let mut files = BTreeMap::new();
        for (name, path) in entries(&directory, Path::is_file)? {
            files.insert(name, fs::read_to_string(path)?.replace("\r\n", "\n"));
        }
        recipes.insert(recipe, files);
    }
    let output = PathBuf::from(env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?);
    fs::write(output.join("recipes"), packed_text::pack(&recipes))
}

fn entries(directory: &Path, is_wanted: fn(&Path) -> bool) -> io::Result<Vec<(String, PathBuf)>> {
    let mut all = Vec::new();
    for entry in directory.read_dir()? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with('.') && is_wanted(&entry.path()) {
            all.push((name, entry.path()));
        }
    }
    Ok(all)
}
