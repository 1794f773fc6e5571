//! Both ends of a request to an application through a tunnel. Descriptors cannot travel, so the node
//! creates pipes or a terminal, and the client copies between them and its own.

use crate::commands::exec::{POLL_INTERVAL, Stdio};
use crate::{Result, running_application};
use containers::requests::Request;
use node_client::context;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount,
    fsopen,
};
use rustix::termios::{OptionalActions, Winsize, tcgetattr, tcgetwinsize, tcsetattr, tcsetwinsize};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use ssh_tunnel::{Stream, Target};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::thread::spawn;
use std::time::Duration;

/// The rows and columns of a terminal.
type Size = (u16, u16);

/// The client's first message.
#[derive(Serialize, Deserialize)]
struct Start<R> {
    name: String,
    request: R,
    timeout: Option<Duration>,
    terminal: Option<Size>,
}

#[derive(Serialize, Deserialize)]
enum Message {
    /// The payload belongs to the standard stream with this number.
    Bytes(usize),
    EndOfInput,
    Resize(Size),
    /// The node's last message.
    Response(Value),
}

/// Writes to one standard stream of the other end.
struct Sender(Arc<Stream>, usize);

impl Write for Sender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0
            .send(&Message::Bytes(self.1), bytes)
            .map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A private instance of devpts. An appliance has no other.
pub(crate) struct Terminals(Result<OwnedFd, Errno>);

impl Terminals {
    /// Needs `CAP_SYS_ADMIN`. A failure is reported when a command needs a terminal.
    pub(crate) fn mount() -> Self {
        Self(
            fsopen("devpts", FsOpenFlags::FSOPEN_CLOEXEC).and_then(|context| {
                fsconfig_set_string(&context, "ptmxmode", "600")?;
                fsconfig_create(&context)?;
                fsmount(
                    &context,
                    FsMountFlags::FSMOUNT_CLOEXEC,
                    MountAttrFlags::empty(),
                )
            }),
        )
    }

    fn open(&self, size: Size) -> io::Result<Stdio> {
        let mount = self.0.as_ref().map_err(|errno| *errno)?;
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let master = rustix::fs::openat(mount, "ptmx", flags, Mode::empty())?;
        resize(&master, size)?;
        Stdio::terminal(master)?.allow_reopening()
    }
}

/// The client's end of [`running_application::call`].
pub(crate) fn call(
    name: &str,
    request: &Request,
    stdio: &[BorrowedFd<'_>],
    timeout: Option<Duration>,
) -> io::Result<Value> {
    let file = |number: usize| {
        stdio
            .get(number)
            .ok_or(ErrorKind::InvalidInput)?
            .try_clone_to_owned()
            .map(File::from)
    };
    let (mut input, window) = (file(0)?, file(0)?);
    if let Ok(mut settings) = tcgetattr(&input) {
        // The terminal on the node echoes, and generates the signals.
        settings.make_raw();
        tcsetattr(&input, OptionalActions::Now, &settings)?;
    }
    let size = move || {
        tcgetwinsize(&window)
            .ok()
            .map(|size| (size.ws_row, size.ws_col))
    };
    let (stream, mut terminal) = (Arc::new(context::open(&Target::Application)?), size());
    stream.send(
        &Start {
            name: name.into(),
            request,
            timeout,
            terminal,
        },
        &[],
    )?;
    let (mut sender, resizer) = (Sender(stream.clone(), 0), stream.clone());
    spawn(move || {
        io::copy(&mut input, &mut sender).and_then(|_| sender.0.send(&Message::EndOfInput, &[]))
    });
    spawn(move || {
        while let Some(new) = size().filter(|_| !resizer.is_closed()) {
            if terminal.replace(new) != Some(new) {
                let _ = resizer.send(&Message::Resize(new), &[]);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    });
    loop {
        match stream.receive()? {
            (Message::Bytes(number @ (1 | 2)), bytes) => file(number)?.write_all(&bytes)?,
            (Message::Response(value), _) => return Ok(value),
            _ => return Err(ErrorKind::InvalidData.into()),
        }
    }
}

/// The node's end.
pub(super) fn serve(stream: &Arc<Stream>, data: &Path, terminals: &Terminals) -> Result<()> {
    let Start::<Request> {
        name,
        request,
        timeout,
        terminal,
    } = stream.receive()?.0;
    let stdio = terminal.map_or_else(Stdio::pipes, |size| terminals.open(size))?;
    let receiver = stream.clone();
    let copy_input = move |mut input: File| loop {
        match receiver.receive()? {
            (Message::Bytes(0), bytes) => write_input(&mut input, &bytes)?,
            (Message::Resize(size), _) => resize(&input, size)?,
            _ => return Ok(()),
        }
    };
    let outputs = [1, 2].map(|number| Sender(stream.clone(), number));
    let perform =
        |stdio: &[BorrowedFd<'_>]| running_application::call(data, &name, &request, stdio, timeout);
    let response = stdio.run(copy_input, outputs, perform)?;
    Ok(stream.send(&Message::Response(response), &[])?)
}

/// A terminal does not block, because its output is read from the same open file.
fn write_input(input: &mut File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match input.write(bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                std::thread::sleep(POLL_INTERVAL)
            }
            written => bytes = bytes.get(written?..).unwrap_or_default(),
        }
    }
    Ok(())
}

fn resize(terminal: impl AsFd, (ws_row, ws_col): Size) -> io::Result<()> {
    let (ws_xpixel, ws_ypixel) = (0, 0);
    Ok(tcsetwinsize(
        terminal,
        Winsize {
            ws_row,
            ws_col,
            ws_xpixel,
            ws_ypixel,
        },
    )?)
}
