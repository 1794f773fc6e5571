//! Packs the program's relative relocations (`DT_RELR`) where the C library supports that.
//!
//! Unpacked, their table takes 1.5 MB, which every process reads at its start.

use std::env;
use std::process::Command;

/// A static program relocates itself with glibc's code. Earlier versions ignore `DT_RELR`, and the
/// program would crash.
const GLIBC_MIN: (u32, u32) = (2, 36);

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_native = env::var("TARGET") == env::var("HOST");
    if is_native && host_glibc().is_some_and(|version| version >= GLIBC_MIN) {
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
}

/// The major and minor version of the build machine's glibc.
fn host_glibc() -> Option<(u32, u32)> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output();
    let text = String::from_utf8(output.ok()?.stdout).ok()?;
    let mut numbers = text.trim().strip_prefix("glibc ")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}
