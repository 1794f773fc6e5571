//! What the boot stage gives init, and what init gives back. On an appliance, each executes the
//! other.

use crate::{Error, InstalledProgram};
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use protocol::inspect::Power;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;
use system_service::Board;

/// The data directory.
pub const DATA: &str = "data";
/// The sealed static program.
pub const PROGRAM: &str = "program";
/// On a host: the channel to the launcher.
pub const LAUNCHER: &str = "launcher";
/// On an appliance: the armed watchdog.
pub const WATCHDOG: &str = "watchdog";
/// The prefix of the node's listeners that stay open across restarts. The bus opens the others.
pub const LISTENERS: &str = "listener:";
/// The prefix of the sealed programs of custom services.
pub const PROGRAMS: &str = "program:";
/// The prefix of the sockets of the `setup` process.
pub const SETUP: &str = "setup:";

/// Everything that init needs to run a node, besides its [`Descriptors`].
#[derive(Serialize, Deserialize)]
pub struct Handover {
    /// The first state of the board.
    pub board: Board,
    /// The path of the data directory.
    pub data: PathBuf,
    /// The name of the node's cgroups.
    pub cgroup: String,
    /// The Ed25519 secret of the bus, and the X25519 secret of membership.
    pub secrets: [[u8; 32]; 2],
    /// The program with which the launcher can restart the node, if it can.
    pub installed: Option<InstalledProgram>,
    /// Why the last restart into that program was rolled back.
    pub rollback: Option<String>,
    /// On an appliance: the kernel's boot time, up to the start of PID 1.
    pub kernel_boot_time: Duration,
}

/// What happens after a node has stopped.
#[derive(Clone, Serialize, Deserialize)]
pub enum Next {
    /// Power off, or reboot. On a host, init only exits.
    Power(Power),
    /// On an appliance: the node starts again.
    RestartNode,
    /// It cannot run, for this reason.
    Failed(String),
}

/// Descriptors by name: see the constants of this module. The state of each system service has
/// that service's name. Init only keeps the others open.
#[derive(Default)]
pub struct Descriptors(pub BTreeMap<String, OwnedFd>);

impl Descriptors {
    /// Adds or replaces one.
    pub fn insert(&mut self, name: impl Into<String>, descriptor: impl Into<OwnedFd>) {
        self.0.insert(name.into(), descriptor.into());
    }

    /// One that must exist.
    pub fn get(&self, name: &'static str) -> Result<BorrowedFd<'_>, Error> {
        self.0
            .get(name)
            .map(AsFd::as_fd)
            .ok_or(Error::Host(name, Errno::BADF))
    }

    /// A duplicate of it.
    pub fn duplicate(&self, name: &'static str) -> Result<OwnedFd, Error> {
        self.get(name)?
            .try_clone_to_owned()
            .map_err(|_| Error::Host(name, Errno::MFILE))
    }

    /// Those whose names begin with `prefix`, with their whole names.
    pub fn named(&self, prefix: &'static str) -> impl Iterator<Item = (String, BorrowedFd<'_>)> {
        let found = self
            .0
            .iter()
            .filter(move |(name, _)| name.starts_with(prefix));
        found.map(|(name, one)| (name.clone(), one.as_fd()))
    }

    /// The sockets of the `setup` process, by grant name.
    pub fn of_setup(&self) -> impl Iterator<Item = (String, BorrowedFd<'_>)> {
        self.named(SETUP)
            .map(|(name, one)| (name.replace(SETUP, ""), one))
    }
}

/// Executes this program again as `stage`, which calls [`receive`]. Returns only after an error.
pub fn execute(stage: &str, value: &impl Serialize, descriptors: &Descriptors) -> io::Result<!> {
    let (ours, theirs) = Channel::pair()?;
    send(&ours, value, descriptors)?;
    rustix::stdio::dup2_stdin(&theirs)?;
    let (program, name) = (File::open("/proc/self/exe")?, CString::new(stage)?);
    nix::unistd::fexecve(program, &[name], &[] as &[&CStr]).map_err(io::Error::from)
}

/// Takes what [`execute`] has left on standard input.
pub fn receive<T: DeserializeOwned>() -> io::Result<(T, Descriptors)> {
    let channel = Channel::from(rustix::stdio::stdin().try_clone_to_owned()?);
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
    read(&channel)
}

fn send(channel: &Channel, value: &impl Serialize, descriptors: &Descriptors) -> io::Result<()> {
    let bytes = postcard::to_vec(value).map_err(io::Error::other)?;
    channel.send(&bytes, &[], SendFlags::DONTWAIT)?;
    for (name, one) in &descriptors.0 {
        channel.send(name.as_bytes(), &[one.as_fd()], SendFlags::DONTWAIT)?;
    }
    Ok(())
}

fn read<T: DeserializeOwned>(channel: &Channel) -> io::Result<(T, Descriptors)> {
    let mut buffer = ReceiveBuffer::new();
    let mut packets =
        std::iter::from_fn(|| channel.receive(&mut buffer, RecvFlags::DONTWAIT).ok()?);
    let first = packets.next().ok_or(io::ErrorKind::UnexpectedEof)?;
    let value =
        postcard::from_bytes(&first.bytes).map_err(|_| io::Error::other("malformed state"))?;
    let named =
        packets.filter_map(|mut one| String::from_utf8(one.bytes).ok().zip(one.descriptors.pop()));
    Ok((value, Descriptors(named.collect())))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn largest_handover_fits_into_the_channel() {
        let (mut descriptors, value) = (Descriptors::default(), "x".repeat(64 << 10));
        for number in 0..2 * protocol::channel::DESCRIPTORS_MAX {
            descriptors.insert(
                format!("{PROGRAMS}{number}"),
                File::open("/dev/null").unwrap(),
            );
        }
        let (ours, theirs) = Channel::pair().unwrap();
        send(&ours, &value, &descriptors).unwrap();
        drop(ours);
        let (received, same) = read::<String>(&theirs).unwrap();
        assert!(received == value && same.0.keys().eq(descriptors.0.keys()));
    }
}
