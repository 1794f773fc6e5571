//! The names of error numbers, as listed in errno(3).

use rustix::io::Errno;

/// `EPERM` for 1; `errno 999` for a number without a name.
pub fn errno_name(errno: Errno) -> String {
    let number = errno.raw_os_error();
    match nix::errno::Errno::from_raw(number) {
        nix::errno::Errno::UnknownErrno => format!("errno {number}"),
        name => format!("{name:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_match_the_man_page() {
        assert_eq!(errno_name(Errno::PERM), "EPERM");
        assert_eq!(errno_name(Errno::from_raw_os_error(999)), "errno 999");
    }
}
