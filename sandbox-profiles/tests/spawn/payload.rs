//! The programs that the cases start: small imitations of services.
//!
//! Each has descriptor 3 and nothing else, exchanges text over it, and runs under a real profile.

use crate::cases::service_user;
use crate::supervisor::{Options, Running};
use rustix::fs::{CWD, Mode, OFlags, RenameFlags, mkdirat, openat, renameat_with, unlinkat};
use rustix::io::Errno;
use rustix::net::{RecvAncillaryBuffer, RecvFlags, recvmsg};
use std::fmt::Debug;
use std::fs::File;
use std::io::{IoSliceMut, Write};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd};

type Payload = fn();

/// The payload of this name.
pub(crate) fn find(name: &str) -> Option<Payload> {
    let all: &[(&str, Payload)] = &[
        ("payload-idle", idle),
        ("payload-table", initial_state),
        ("payload-files", files),
        ("payload-ring", ring),
        ("payload-threads", threads),
        ("payload-late", late_start_call),
        ("payload-second-ring", second_ring),
        ("payload-executable-memory", executable_memory),
        ("payload-orchestrator", orchestrator),
    ];
    all.iter()
        .find(|(known, _)| *known == name)
        .map(|(_, payload)| *payload)
}

/// The start channel: in these tests, a stream to the test case. It is read and written as a file,
/// because not every profile allows socket calls.
fn channel() -> File {
    // SAFETY: descriptor 3 is the start channel, and each payload takes it once.
    unsafe { File::from_raw_fd(3) }
}

fn report(mut channel: &File, value: impl Debug) {
    writeln!(channel, "{value:?}").unwrap();
}

/// Waits for the test case, using a call that every profile allows.
fn wait_for_test(channel: &File) {
    let mut byte = [0];
    let mut parts = [IoSliceMut::new(&mut byte)];
    let _ = recvmsg(
        channel,
        &mut parts,
        &mut RecvAncillaryBuffer::default(),
        RecvFlags::empty(),
    );
}

fn idle() {
    let channel = channel();
    report(&channel, "ready");
    wait_for_test(&channel);
}

/// Reports the program's initial descriptors, arguments and environment.
fn initial_state() {
    let channel = channel();
    let open: Vec<i32> = (0..64).filter(|number| is_open(*number)).collect();
    report(&channel, ("descriptors", open));
    report(
        &channel,
        ("arguments", std::env::args().collect::<Vec<_>>()),
    );
    report(&channel, ("environment", std::env::vars().count()));
    wait_for_test(&channel);
}

fn is_open(number: i32) -> bool {
    // SAFETY: fstat changes nothing, and returns EBADF for a number that is not open.
    let descriptor = unsafe { BorrowedFd::borrow_raw(number) };
    rustix::fs::fstat(descriptor).is_ok()
}

/// Uses its root, and tries to see beyond it.
fn files() {
    let channel = channel();
    let create = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
    let write = |path: &str| -> Result<usize, Errno> {
        rustix::io::write(
            openat(CWD, path, create, Mode::RUSR | Mode::WUSR)?,
            b"block",
        )
    };
    report(&channel, ("mkdir", mkdirat(CWD, "/00", Mode::RWXU)));
    report(&channel, ("create", write("/00/new")));
    report(
        &channel,
        (
            "rename across directories",
            renameat_with(CWD, "/00/new", CWD, "/block", RenameFlags::NOREPLACE),
        ),
    );
    report(&channel, ("relative", write("beside").is_ok()));
    report(
        &channel,
        (
            "remove",
            unlinkat(CWD, "/beside", rustix::fs::AtFlags::empty()),
        ),
    );
    for path in [
        "/etc/passwd",
        "../../../../etc/passwd",
        "/proc/self/root/etc/passwd",
        "/dev/null",
    ] {
        let opened = openat(CWD, path, OFlags::RDONLY, Mode::empty()).map(|_| ());
        report(&channel, (path, opened));
    }
    wait_for_test(&channel);
}

/// Uses tokio-uring as an ordinary program would.
fn ring() {
    let channel = channel();
    let write = OFlags::CREATE | OFlags::RDWR | OFlags::CLOEXEC;
    let file = openat(CWD, "/pack", write, Mode::RUSR | Mode::WUSR).unwrap();
    tokio_uring::start(async {
        let file = tokio_uring::fs::File::from_std(file.into());
        let (written, _) = file.write_at(vec![7_u8; 4096], 0).submit().await;
        report(&channel, ("write_at", written.ok()));
        let (read, bytes) = file.read_at(vec![0_u8; 4096], 0).await;
        report(&channel, ("read_at", read.ok(), bytes == vec![7_u8; 4096]));
        report(&channel, ("sync_data", file.sync_data().await.is_ok()));
        let opened = tokio_uring::fs::File::open("/pack").await;
        report(
            &channel,
            ("open", opened.err().and_then(|error| error.raw_os_error())),
        );
        wait_for_test(&channel);
    });
}

/// Starts a worker thread before Ready, which also needs locks between threads.
fn threads() {
    let channel = channel();
    let worker = std::thread::Builder::new().name("worker".into());
    let result = worker.spawn(|| vec![1_u8; 1 << 20].len()).unwrap().join();
    report(&channel, ("thread", result.ok()));
    wait_for_test(&channel);
}

/// Makes a `start` call after Ready.
fn late_start_call() {
    let channel = channel();
    report(&channel, ("before", rustix::thread::set_name(c"early")));
    wait_for_test(&channel);
    report(&channel, ("after", rustix::thread::set_name(c"late")));
}

fn second_ring() {
    let channel = channel();
    let mut parameters = [0_u32; 30];
    for attempt in ["first", "second"] {
        // SAFETY: the parameters are as large as the kernel's structure.
        let ring = unsafe { libc::syscall(libc::SYS_io_uring_setup, 8, parameters.as_mut_ptr()) };
        report(&channel, (attempt, ring >= 0));
    }
}

/// Calls mmap twice: first for data, then with PROT_EXEC.
fn executable_memory() {
    let channel = channel();
    for (name, protection) in [("data", 3), ("code", 7)] {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: a new mapping at an address of the kernel's choice disturbs nothing.
        let memory = unsafe { libc::mmap(std::ptr::null_mut(), 4096, protection, flags, -1, 0) };
        report(
            &channel,
            (name, memory != libc::MAP_FAILED, channel.as_raw_fd()),
        );
    }
}

/// A supervisor that is itself under a filter: starts services and names their violations.
fn orchestrator() {
    let channel = channel();
    let socket = rustix::net::socket(
        rustix::net::AddressFamily::INET,
        rustix::net::SocketType::STREAM,
        None,
    );
    report(&channel, ("socket", socket.err().map(Errno::raw_os_error)));
    let options = Options {
        user: service_user(),
        ..Options::default()
    };
    for (payload, profile) in [
        ("payload-second-ring", "block-store"),
        ("payload-executable-memory", "s3-frontend"),
    ] {
        let mut service = Running::start(payload, profile, &options);
        report(
            &channel,
            (
                payload,
                service.wait_for_violation(),
                service.child.missing.len(),
            ),
        );
    }
    wait_for_test(&channel);
}
