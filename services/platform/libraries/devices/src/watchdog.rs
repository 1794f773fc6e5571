//! The hardware watchdog. It resets the machine when init stops pinging it (the kernel's
//! watchdog-api).

use crate::sys;
use rustix::fs::{Mode, OFlags, open};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// The watchdog resets the machine after this long without a keepalive ping.
const TIMEOUT_SECONDS: i32 = 60;
/// The interval between pings.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// An armed watchdog. Init never disarms it, so it also resets a machine that hangs during
/// shutdown.
#[derive(Debug)]
pub struct Watchdog {
    device: OwnedFd,
    next: Instant,
}

impl Watchdog {
    /// Opens the first watchdog, which arms it. Hardware is preferred to the kernel's software
    /// watchdog, which stops when the kernel hangs. Also returns its name and its timeout.
    pub fn open() -> Option<(OwnedFd, String)> {
        let entries = std::fs::read_dir("/sys/class/watchdog").ok()?.flatten();
        let mut all: Vec<(bool, String, String)> = entries
            .filter_map(|entry| {
                let name = entry.file_name().into_string().ok()?;
                let identity = std::fs::read_to_string(entry.path().join("identity"));
                let identity = identity.unwrap_or_default();
                let is_software = identity.starts_with("Software");
                Some((is_software, name, identity.trim().to_owned()))
            })
            .collect();
        all.sort();
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        all.into_iter().find_map(|(_, name, identity)| {
            let device = open(format!("/dev/{name}"), flags, Mode::empty()).ok()?;
            // Some devices have a fixed timeout, which is good enough.
            let about = match sys::set_watchdog_timeout(&device, TIMEOUT_SECONDS) {
                Ok(seconds) => format!("{identity}, {seconds} s"),
                Err(_) => identity,
            };
            Some((device, about))
        })
    }

    /// The time of the next ping.
    pub fn deadline(&self) -> Instant {
        self.next
    }

    /// Pings the watchdog when it is due.
    pub fn ping(&mut self, now: Instant) {
        if self.next <= now {
            self.next = now + PING_INTERVAL;
            let _ = rustix::io::write(&self.device, b"\0");
        }
    }
}

impl From<OwnedFd> for Watchdog {
    fn from(device: OwnedFd) -> Self {
        let next = Instant::now();
        Self { device, next }
    }
}
