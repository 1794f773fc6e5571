//! The client of the control socket in the data directory: sends a command to the running node and
//! shows the response.

use crate::output::{notice, show};
use crate::{context, text_file};
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use protocol::inspect::{INPUT_BYTES_MAX, Operator, OperatorCommand, Outcome};
use protocol::roles::Role;
use protocol::wire::Numbered;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketAddrUnix, SocketFlags, SocketType, connect,
    socket_with,
};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Duration;

/// The default for `--data`.
pub const DEFAULT_DATA: &str = "./trousseau-data";

/// `run` is the bus's root directory.
const SOCKET: &str = "run/control.sock";

/// The exit status of a usage error, which an earlier release also gives for a newer command.
pub const UNKNOWN_COMMAND: u8 = 2;

/// The timeout for a response. Even slow commands, which wait for a sweep or a service restart,
/// take less, or send their progress.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

static CALLER: OnceLock<String> = OnceLock::new();

/// Attributes all later commands of this process to `caller` in the audit log.
pub fn act_for(caller: &str) {
    CALLER.get_or_init(|| caller.into());
}

/// Connects to the `backup` service of the node running in `data`.
pub fn connect_for_backup(data: &Path) -> Result<Channel, String> {
    if context::is_selected() {
        return context::connect_for_backup().map_err(|error| error.to_string());
    }
    connect_to(&data.join("run/backup.sock"), data)
}

/// Connects to a socket of the node running in `data`. Errors include a remedy.
fn connect_to(path: &Path, data: &Path) -> Result<Channel, String> {
    let data_path = data.display();
    open(path).map_err(|errno| match errno {
        Errno::ACCESS => {
            format!("{data_path} belongs to root or to another user: use sudo")
        }
        Errno::NOENT | Errno::CONNREFUSED => format!(
            "no node is running in {data_path}; start one with `trousseau up`, or select another with --data or --context"
        ),
        errno => format!("cannot connect to {}: {errno}", path.display()),
    })
}

/// Adds `--data` or `--context` to the commands that a response suggests, so that they can be pasted.
/// `up` and `node image` are left alone, because they refer to other nodes.
pub fn with_data(text: &str, data: &Path) -> String {
    const COMMAND: &str = "`trousseau ";
    if data == Path::new(DEFAULT_DATA) {
        return text.into();
    }
    let path = data.to_string_lossy();
    let is_plain = |one: char| one.is_alphanumeric() || "/._-".contains(one);
    let option = match context::selection().map(|selection| &selection.option) {
        Some(Some(name)) => format!("--context {name} "),
        Some(None) => return text.into(),
        None if path.chars().all(is_plain) => format!("--data {path} "),
        None => format!("--data '{}' ", path.replace('\'', r"'\''")),
    };
    let mut parts = text.split(COMMAND);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        match Vec::from_iter(part.split([' ', '`']).take(2)).as_slice() {
            ["up" | "image", ..] | ["node", "image"] => text + COMMAND + part,
            _ => text + COMMAND + &option + part,
        }
    })
}

/// Sends a command to the node running in `data` and shows the response.
pub fn run(data: &Path, args: &[String], json: bool) -> Result<ExitCode, String> {
    let response = match args.first().is_some_and(|first| first == "move") {
        true => call_with_progress(data, args, json, notice),
        false => call(data, args, json, input(args)?),
    };
    Ok(match response? {
        // JSON output and log lines are printed unchanged.
        (0, text) if json || args.first().is_some_and(|first| first == "logs") => show(0, &text),
        // Only the token goes to the standard output, so that `invite > file` is safe to use.
        (0, text) if args.first().is_some_and(|first| first == "invite") => {
            let (token, instructions) = text.split_once('\n').unwrap_or((&text, ""));
            let status = show(0, &format!("{token}\n"));
            eprint!("{instructions}");
            status
        }
        (status, text) => show(status, &with_data(&text, data)),
    })
}

/// The contents of the `--file` arguments. This process reads them, because the node cannot open
/// the operator's files.
fn input(args: &[String]) -> Result<Option<String>, String> {
    // As over ssh. Only an appliance has a recovery key.
    if context::is_selected() && (args == ["unlock"] || args == ["recovery-key", "confirm"]) {
        return read_files(&["/dev/stdin"]).map(Some);
    }
    let options = args.iter().zip(args.iter().skip(1));
    let paths = options.filter(|(option, _)| *option == "--file");
    let paths: Vec<&Path> = paths.map(|(_, path)| Path::new(path)).collect();
    match paths.is_empty() {
        true => Ok(None),
        false => read_files(&paths).map(Some),
    }
}

/// The concatenated contents of files, as the input of a command.
pub fn read_files(paths: &[impl AsRef<Path>]) -> Result<String, String> {
    let mut all = String::new();
    for path in paths {
        let path = path.as_ref();
        all += &text_file::read(path)?;
        if paths.len() > 1 {
            all += "\n";
        }
        if all.len() > INPUT_BYTES_MAX {
            return Err(format!(
                "{}: longer than {INPUT_BYTES_MAX} bytes",
                path.display()
            ));
        }
    }
    Ok(all)
}

/// Sends a command and waits for the response: exit status and text.
pub fn call(
    data: &Path,
    args: &[impl AsRef<str>],
    json: bool,
    input: Option<String>,
) -> Result<(u8, String), String> {
    exchange(data, command(args, json, input), None)
}

/// Like [`call`], for a command whose response is one chunk. Earlier chunks go to `on_progress`.
pub fn call_with_progress(
    data: &Path,
    args: &[impl AsRef<str>],
    json: bool,
    on_progress: fn(&str),
) -> Result<(u8, String), String> {
    exchange(data, command(args, json, None), Some(on_progress))
}

/// A command of this process.
pub fn command(args: &[impl AsRef<str>], json: bool, input: Option<String>) -> OperatorCommand {
    let command = OperatorCommand {
        words: args.iter().map(|arg| arg.as_ref().into()).collect(),
        json,
        input,
        // Only the owner of the node can open the directory of the socket.
        role: Role::Admin,
    };
    match CALLER.get() {
        Some(caller) => command.by(caller.clone()),
        None => command,
    }
}

/// Sends a command on a new connection to the control socket in `data`.
pub fn send(data: &Path, body: OperatorCommand) -> Result<Channel, String> {
    let path = data.join(SOCKET);
    let channel = connect_to(&path, data)?;
    let sent = channel.send_message::<Operator>(&Numbered { id: 0, body }, &[], SendFlags::empty());
    sent.map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(channel)
}

/// Like [`call_with_progress`], for any command.
pub fn exchange(
    data: &Path,
    command: OperatorCommand,
    on_progress: Option<fn(&str)>,
) -> Result<(u8, String), String> {
    if context::is_selected() {
        return context::login()?.call(command, on_progress);
    }
    let mut request = Request::on(send(data, command)?)?;
    loop {
        match request.receive(RecvFlags::empty())? {
            Response::Complete(status, text) => return Ok((status, text)),
            Response::Partial => {
                if let Some(show) = on_progress {
                    show(&std::mem::take(&mut request.text));
                }
            }
            Response::Pending => {
                return Err(format!(
                    "no response within {} seconds; see `trousseau logs`",
                    RESPONSE_TIMEOUT.as_secs()
                ));
            }
        }
    }
}

/// A command that has been sent, and the part of its response received so far.
pub struct Request {
    channel: Channel,
    buffer: ReceiveBuffer,
    text: String,
}

/// The state of a response.
pub enum Response {
    /// The exit status and the whole text.
    Complete(u8, String),
    /// Part of the response has been buffered, and more follows.
    Partial,
    /// Nothing has arrived.
    Pending,
}

impl Request {
    /// Sends a command to the node running in `data`.
    pub fn send(
        data: &Path,
        args: &[impl AsRef<str>],
        json: bool,
        input: Option<String>,
    ) -> Result<Self, String> {
        Self::on(send(data, command(args, json, input))?)
    }

    fn on(channel: Channel) -> Result<Self, String> {
        let bounded = set_socket_timeout(&channel, Timeout::Recv, Some(RESPONSE_TIMEOUT));
        bounded.map_err(|errno| format!("{SOCKET}: {errno}"))?;
        Ok(Self {
            channel,
            buffer: ReceiveBuffer::new(),
            text: String::new(),
        })
    }

    /// Receives the next part of the response. With DONTWAIT, it does not wait for one.
    pub fn receive(&mut self, flags: RecvFlags) -> Result<Response, String> {
        let piece = self
            .channel
            .receive_message::<Operator, Numbered<Outcome>>(&mut self.buffer, flags);
        match piece {
            Ok(Some((Numbered { body, .. }, _))) => {
                self.text.push_str(&body.text);
                Ok(match body.more {
                    true => Response::Partial,
                    false => Response::Complete(body.status, std::mem::take(&mut self.text)),
                })
            }
            Err(error) if error.would_block() => Ok(Response::Pending),
            Ok(None) => Err("the `console` service exited before it responded; try again".into()),
            Err(error) => Err(format!("invalid response from the node: {error}")),
        }
    }
}

impl AsFd for Request {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.channel.as_fd()
    }
}

/// Connects to the socket at `path`.
pub fn open(path: &Path) -> Result<Channel, Errno> {
    socket_at(path, |socket, address| connect(socket, address)).map(Channel::from)
}

/// Creates a socket, which `attach` connects or binds to `path`.
pub fn socket_at(
    path: &Path,
    attach: fn(&OwnedFd, &SocketAddrUnix) -> Result<(), Errno>,
) -> Result<OwnedFd, Errno> {
    // Go through a directory descriptor, because a socket path is limited to 107 bytes
    // (unix(7)).
    let directory = path.parent().unwrap_or(Path::new("."));
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = rustix::fs::open(directory, flags, Mode::empty())?;
    let file = path.file_name().unwrap_or_default();
    let short = Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())).join(file);
    let flags = SocketFlags::CLOEXEC;
    let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    attach(&socket, &SocketAddrUnix::new(short)?)?;
    Ok(socket)
}
