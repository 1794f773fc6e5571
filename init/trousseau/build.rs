//! Makes the program smaller, as far as the C library and the linker allow.
//!
//! It packs the relative relocations (`DT_RELR`), whose 1.5 MB every process would read at its
//! start. It also folds identical functions and constants, as Rust does by default with MSVC: an
//! appliance keeps the program in memory, and each process has a copy of the relocated constants.
//! And it aligns the program, so that all processes map the same pages of it.

use std::env;
use std::path::PathBuf;
use std::process::Command;

/// A static program relocates itself with glibc's code. Earlier versions ignore `DT_RELR`, and the
/// program would crash.
const GLIBC_MIN: (u32, u32) = (2, 36);
/// LLD has this option, and GNU ld does not.
const FOLD_DUPLICATES: &str = "-Wl,--icf=all,--ignore-data-address-equality";
/// At a page fault, Linux maps the surrounding 64 KiB of addresses. Without this alignment, those
/// are other parts of the file in each process. It costs 4 of the 28 random bits of the address.
const ALIGN: &str = "-Wl,-z,max-page-size=65536";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-bins={ALIGN}");
    let is_native = env::var("TARGET") == env::var("HOST");
    if is_native && host_glibc().is_some_and(|version| version >= GLIBC_MIN) {
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    if is_native && is_release && linker_accepts(FOLD_DUPLICATES) == Some(true) {
        println!("cargo::rustc-link-arg-bins={FOLD_DUPLICATES}");
    }
}

/// Links an empty program with the settings of this build, and with `option`.
fn linker_accepts(option: &str) -> Option<bool> {
    let directory = PathBuf::from(env::var_os("OUT_DIR")?);
    let source = directory.join("empty.rs");
    std::fs::write(&source, "fn main() {}").ok()?;
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").ok()?;
    let output = Command::new(env::var_os("RUSTC")?)
        .args(flags.split_terminator('\x1f'))
        .args(env::var("RUSTC_LINKER").map(|path| format!("-Clinker={path}")))
        .arg(format!("-Clink-arg={option}"))
        .arg("--out-dir")
        .args([directory, source])
        .output();
    Some(output.ok()?.status.success())
}

/// The major and minor version of the build machine's glibc.
fn host_glibc() -> Option<(u32, u32)> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output();
    let text = String::from_utf8(output.ok()?.stdout).ok()?;
    let mut numbers = text.trim().strip_prefix("glibc ")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}
