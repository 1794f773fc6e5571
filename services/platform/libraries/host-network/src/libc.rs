//! glibc's lookups, without the host's NSS modules. They are shared libraries for the host's own
//! glibc, and crash a static program.
#![allow(unsafe_code, reason = "no crate wraps this function of <nss.h>")]

use std::ffi::{c_char, c_int};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::LazyLock;

unsafe extern "C" {
    /// Overrides a line of `nsswitch.conf` for this process, and disables nscd.
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// Since glibc 2.34, `files` and `dns` are part of the library itself.
static USES_NO_MODULE: LazyLock<bool> = LazyLock::new(|| {
    let sources = [(c"hosts", c"files dns"), (c"passwd", c"files")];
    sources.iter().all(|(database, services)| {
        // SAFETY: both strings are static and end with a null byte. No lookup runs at the same
        // time, because each one waits for this value.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) == 0 }
    })
});

/// The user's home directory, from `HOME` or `/etc/passwd`. Afterwards, libraries can safely look it
/// up, too.
pub fn home_directory() -> Option<PathBuf> {
    USES_NO_MODULE.then(std::env::home_dir)?
}

pub(crate) fn resolve(to: &str) -> io::Result<Vec<SocketAddr>> {
    if !*USES_NO_MODULE {
        return Err(io::Error::other(
            "cannot configure the resolver; check /etc/nsswitch.conf",
        ));
    }
    Ok(to.to_socket_addrs()?.collect())
}
